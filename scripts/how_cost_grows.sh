#!/usr/bin/env bash
# How the cost of a write grows: with the clients, the size of values, the number of keys, the followers; and with one
# slow or dead follower among five. Then a million keys: writes, memory, restarts.
#
#   scripts/how_cost_grows.sh                             everything, three times: about twenty minutes
#   scripts/how_cost_grows.sh --peers quorate,raft        without Valkey and etcd, so nothing is installed
#   scripts/how_cost_grows.sh --markdown FILE             also writes the tables into that file, and charts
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
