#!/usr/bin/env bash
# How the cost of a write grows: with the clients, the size of values, the number of keys, the followers; and with one
# slow or dead follower among five. Then a million keys: writes, memory, restarts.
#
#   scripts/how_cost_grows.sh                             everything, three times: about twenty minutes
#   scripts/how_cost_grows.sh --peers quorate,raft        without Valkey and etcd, so nothing is installed
#   scripts/how_cost_grows.sh --markdown FILE             also writes the tables into that file, and charts
#   scripts/measure.sh growth --help                      builds the measuring program, and lists all its options
#
# Installs what scripts/compare_peers.sh does, builds, measures on loopback alone, prints tables, and leaves no process behind.
set -euo pipefail
# shellcheck source=scripts/lib/help.sh
. "$(dirname "$0")/lib/help.sh"
cd "$(dirname "$0")/.."
scripts/compare_peers.sh growth "$@"
case " $* " in
    # These are about the rows of the first half.
    *" --rows"* | *" --list "* | *" --report-only "*) ;;
    *) scripts/compare_peers.sh scale "$@" ;;
esac
