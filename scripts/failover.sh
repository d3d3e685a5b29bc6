#!/bin/sh
# Raft mode when leaders are restarted, killed or frozen (compared with etcd, if that is installed), when a node comes back 10,000 entries behind,
# and under full load on a quiet and on a busy machine.
#
#   scripts/failover.sh [--markdown FILE]               everything: about five minutes
#   scripts/failover.sh --rows busy --against BINARY    needless elections of two builds, with busy cores and a slow disk
#   scripts/measure.sh failover --help                  builds the measuring program, and lists all its options
set -eu
# shellcheck source=scripts/lib/help.sh
. "$(dirname "$0")/lib/help.sh"
cd "$(dirname "$0")/.."
exec scripts/measure.sh failover "$@"
