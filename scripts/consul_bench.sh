#!/usr/bin/env bash
# Compares three raft members with three Consul servers through Consul's KV API, both with fsync, on loopback: writes,
# consistent reads, writes while blocking queries wait for other keys, and memory. Takes about three minutes.
#
#   scripts/consul_bench.sh target/release/quorate
#   scripts/consul_bench.sh target/debug/quorate --keys 1000 --seconds 1
#
# The data goes into the target directory, or `--directory`. Installs Consul there with micromamba, and wrk with apt-get (Debian).
set -euo pipefail
# shellcheck source=scripts/lib/help.sh
. "$(dirname "$0")/lib/help.sh"
binary=$(realpath --canonicalize-missing -- "${1:?usage: $0 BINARY [--keys N] [--seconds N] [--directory DIR]}")
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/consul.sh
. scripts/lib/consul.sh

tools=$target/consul-python
prepare "$binary"
need wrk
PYTHONPATH=clients/python/tests exec python3 tests/consul/bench.py --directory "$target" "${@:2}"
