#!/usr/bin/env bash
# Runs scripts/mutants.sh on bugs selected by their numbered names (tools/mutants/numbered.txt).
#
#   scripts/put_bugs_back.sh          all known bugs
#   scripts/put_bugs_back.sh 03 17    those whose names start with 03 or 17
#
# A leading --first is accepted and changes nothing: each bug's run ends with the first test that catches it.
# Exits with 1 if a bug is not caught, and with 2 if there is no such bug.
set -euo pipefail
cd "$(dirname "$0")/.."

if [ "${1:-}" = --first ]; then shift; fi
ids=()
for wanted in "$@"; do
  count=${#ids[@]}
  while read -r name id; do
    if [[ $name == "$wanted"* ]]; then ids+=("$id"); fi
  done <tools/mutants/numbered.txt
  if [ ${#ids[@]} -eq "$count" ]; then
    echo "no bug $wanted in tools/mutants/numbered.txt" >&2
    exit 2
  fi
done
exec bash scripts/mutants.sh "${ids[@]}"
