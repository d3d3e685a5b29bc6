#!/bin/sh
# Raft mode when leaders are killed or frozen (compared with etcd, if that is installed), when a node comes back 10,000 entries behind,
# and under full load on a quiet and on a busy machine.
#
#   scripts/failover.sh [--markdown FILE]               everything: about five minutes
#   scripts/failover.sh --rows busy --against BINARY    needless elections of two builds, with busy cores and a slow disk
exec "$(dirname "$0")/measure.sh" failover "$@"
