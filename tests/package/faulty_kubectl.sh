#!/usr/bin/env bash
# The kubectl that restore.py gives to restore.sh. It plays `kubectl exec`, and makes changes fail.
# A volume is the directory volumes/UID, named for its claim.
set -euo pipefail

# With the file `failed`, a change fails unless a run with the same changes so far has failed already.
# So each run gets one step further than the one before it.
if [[ -e failed && ${3:-} =~ ^(annotate|scale|patch|delete|set|exec)$ ]]; then
  echo "${*:3}" >>changes
  changes=$(cksum <changes)
  if ! grep -qxF "$changes" failed; then
    echo "$changes" >>failed
    # The real one may exit with 0 when its connection breaks.
    if [ "$3" = exec ]; then exit 0; fi
    echo "the connection broke at: ${*:3}" >&2 && exit 1
  fi
fi

[ "${3:-}" = exec ] || exec "$REAL_KUBECTL" "$@"

volume=volumes/$("$REAL_KUBECTL" "$1" "$2" get pvc/data-quorate-0 --output 'jsonpath={.metadata.uid}')
mkdir -p "$volume"
while [ "$1" != -- ]; do shift; done
shift 2
exec "$REAL_QUORATE" "${@/#\/data/$volume}"
