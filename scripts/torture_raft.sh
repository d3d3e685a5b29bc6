#!/bin/sh
# Kills and freezes members of a raft cluster of five at random, up to two at a time or all at once, under load, until so
# many processes were killed (60), and judges whether what the clients saw is linearizable: scripts/torture_raft.sh [kills].
# It prints its seed; TORTURE_SEED=… deals the same blows again, though not at the same instants: these are real processes.
# scripts/judge_history.sh lets a second judge look at the same history.
set -eu
cd "$(dirname "$0")/.."
target=${CARGO_TARGET_DIR:-$PWD/target}
history=$target/torture/history.json
mkdir -p "$target/torture"
rm -f "$target/torture"/history.*
status=0
TORTURE_HISTORY=$history TORTURE_KILLS=${1:-60} cargo test --release --test it -- --ignored --exact \
    faults::histories::members_killed_for_a_long_time_leave_a_linearizable_history || status=$?
scripts/judge_history.sh "$history" || status=$?
exit "$status"
