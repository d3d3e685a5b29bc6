#!/usr/bin/env bash
# Installs the Python client with pip, as a user does, and tests it on clusters of both modes, on free ports of loopback.
# The tests also run the examples of docs/clients.md. Arguments go to pytest.
#
#   scripts/python_test.sh                                        what `cargo build` has built
#   QUORATE_BIN=target/release/quorate scripts/python_test.sh     another program
#   scripts/python_test.sh -k "lock and raft"                     some tests
#
# Installs nodejs with apt-get (Debian) if it is missing, and the Python packages into the target directory.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/parts.sh
. scripts/lib/parts.sh

QUORATE_BIN=$(realpath --canonicalize-missing "${QUORATE_BIN:-$target/debug/quorate}")
if [ ! -x "$QUORATE_BIN" ]; then
  echo "$QUORATE_BIN is missing: run cargo build, or set QUORATE_BIN" >&2
  exit 2
fi

need node nodejs
# An environment of its own, in which only the package can bring its dependencies.
tools=$target/python
wheel pytest==9.2.0 ./clients/python

export QUORATE_BIN PYTHONDONTWRITEBYTECODE=1
"$tools/bin/python" scripts/python_api.py
cd clients/python
exec "$tools/bin/pytest" --quiet -p no:cacheprovider "$@"
