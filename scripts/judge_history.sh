#!/bin/sh
# Lets a second judge, porcupine, which others have written, look at a history that a test has recorded (TORTURE_HISTORY): scripts/judge_history.sh FILE.
# It draws what cannot have happened, beside the file. A judge that lets all pass is none: the same history with a stale read must not pass.
set -eu
history=$(realpath "$1")
cd "$(dirname "$0")/.."
target=${CARGO_TARGET_DIR:-$PWD/target}
cargo build --quiet --locked -p quorate-judge --example judge
"$target/debug/examples/judge" --falsified "$history"
"$target/debug/examples/judge" "$history"
