#!/usr/bin/env bash
# Tests /openapi.json as other programs use it, on a cluster of each mode: schemathesis tries the API by it, and a client that
# openapi-python-client generates from it works. What is checked is in tests/openapi/check.py.
# Takes about two minutes, and exits with 1 if a check fails.
#
#   scripts/api_test.sh                                        what `cargo build` has built
#   SEED=7 scripts/api_test.sh                                 other requests
#   QUORATE_BIN=target/release/quorate scripts/api_test.sh     another program
#
# Both tools come from PyPI, into the target directory. Needs Python and pip. Ports are free ones on loopback.
set -euo pipefail
cd "$(dirname "$0")/.."

target=${CARGO_TARGET_DIR:-target}
program=${QUORATE_BIN:-$target/debug/quorate}
packages=$target/openapi

if [ ! -x "$program" ]; then
  echo "$program is missing: run cargo build, or set QUORATE_BIN" >&2
  exit 2
fi
if [ ! -d "$packages/schemathesis" ]; then
  echo "installing schemathesis and openapi-python-client" >&2
  pip3 install --quiet --root-user-action=ignore --target "$packages" schemathesis==4.32.5 openapi-python-client==0.29.1
fi

PYTHONPATH=tests/dashboard:$(realpath "$packages") PYTHONDONTWRITEBYTECODE=1
export PYTHONPATH PYTHONDONTWRITEBYTECODE
exec python3 tests/openapi/check.py "$(realpath "$program")"
