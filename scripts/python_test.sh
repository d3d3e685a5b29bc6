#!/usr/bin/env bash
# Installs the Python client with pip, as a user does, and tests it on clusters of both modes, on free ports of loopback.
# The tests also run the examples of docs/clients.md and docs/recipes.md. Arguments go to pytest.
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
wheel ./clients/python
"$tools/bin/python" scripts/python_api.py
wheel --no-compile pytest==9.2.0 httpx==0.29.0 gevent==26.9.0 gunicorn==27.0.1 celery==5.7.0 build==1.6.1 twine==7.0.0 flit_core==3.12.0

# The wheel is built from the sdist, by the oldest flit_core that the package allows.
rm -rf "$tools/dist"
"$tools/bin/python" -m build --no-isolation --outdir "$tools/dist" clients/python >/dev/null
"$tools/bin/twine" check --strict "$tools"/dist/*
wheel --upgrade --no-deps --target "$tools/oldest" httptools==0.7.1 msgspec==0.19.0 pybase64==1.4.0

export QUORATE_BIN PYTHONPYCACHEPREFIX=$tools/bytecode
cd clients/python
"$tools/bin/pytest" --quiet -p no:cacheprovider "$@"
if [ $# -eq 0 ]; then
  # What depends on the parsers, with the oldest versions that the package allows.
  PYTHONPATH=$tools/oldest "$tools/bin/pytest" --quiet -p no:cacheprovider -k "quorum and (socket or tls or read_back or bytes or decoded or lists_again) or test_http"
fi
