#!/bin/sh
# Kills (50) and freezes (20) leaders of a raft cluster of five under load at the other four, and judges that each write was
# applied once and that none of a survivor's was left unknown: scripts/lose_leaders.sh [kills] [freezes].
# It prints the longest wait of a write.
set -eu
cd "$(dirname "$0")/.."
LOST_LEADERS=${1:-50} FROZEN_LEADERS=${2:-20} exec cargo test --release --test it -- --ignored --exact --nocapture \
    faults::repeats::many_lost_leaders_leave_no_write_of_a_survivor_unknown
