#!/usr/bin/env bash
# How the cost of a write grows: with the clients, the size of values, the number of keys, the followers; and that one
# slow or dead follower beside four fast ones does not slow a quorum of three. Then a million keys: writes, memory, restarts.
#
#   scripts/how_cost_grows.sh                             everything, three times: about twenty minutes
#   scripts/how_cost_grows.sh --peers quorate,raft        without Redis and etcd, so nothing is installed
#   scripts/how_cost_grows.sh --markdown docs/bench.md    also writes the tables and the pictures of that page
#   scripts/how_cost_grows.sh --help                      rows, repetitions, seconds, where the lines of JSON go
#
# Installs what scripts/compare_peers.sh does, builds, measures on loopback alone, prints tables, and leaves no process behind.
set -euo pipefail
cd "$(dirname "$0")/.."
scripts/compare_peers.sh growth "$@"
case " $* " in
    # These are about the rows of the first half.
    *" --rows"* | *" --list "* | *" --help "* | *" --report-only "*) ;;
    *) scripts/compare_peers.sh scale "$@" ;;
esac
