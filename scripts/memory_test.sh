#!/usr/bin/env bash
# Fills clusters of both modes whose nodes run in containers of 256 MiB, and prints the peak memory of each node.
#
#   scripts/memory_test.sh [BINARY]      by default the one that `cargo build` or `cargo test` has built
#
# Needs a local Docker engine and Python 3.11. It builds nothing, and removes the containers, the network and the image that it makes.
set -euo pipefail
binary=$(realpath "${1:-${CARGO_TARGET_DIR:-$(dirname "$0")/../target}/debug/quorate}")
exec python3 "$(dirname "$0")/../tests/memory/check.py" "$binary"
