#!/bin/sh
# Lets a second judge, porcupine, which others have written, look at a history that a test has recorded (TORTURE_HISTORY): scripts/judge_history.sh FILE.
# It draws what cannot have happened, beside the file. A judge that lets all pass is none: the same history with a stale read must not pass.
# JUDGE_BIN names a judge that is already built.
set -eu
history=$(realpath "$1")
if [ -z "${JUDGE_BIN:-}" ]; then
  cd "$(dirname "$0")/.."
  cargo build --quiet --locked -p quorate-judge --example judge
  JUDGE_BIN=${CARGO_TARGET_DIR:-$PWD/target}/debug/examples/judge
fi
"$JUDGE_BIN" --falsified "$history"
"$JUDGE_BIN" "$history"
