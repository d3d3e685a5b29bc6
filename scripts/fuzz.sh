#!/usr/bin/env bash
# Feeds the parsers with what a fuzzer (libFuzzer) makes up, guided by which code it reaches. Exits with 1 at the first panic, and
# prints where the input is. Works with a stable Rust; needs g++.
#
#   scripts/fuzz.sh                     all targets, 60 s each, as many at a time as there are processors
#   scripts/fuzz.sh 600 snapshot json   these, ten minutes each
#
# What was found interesting is kept in target/fuzz/TARGET and used by the next run.
set -euo pipefail
cd "$(dirname "$0")/.."
seconds="${1:-60}"
shift || true
targets=("$@")
if [ ${#targets[@]} = 0 ]; then targets=(json query peer_messages snapshot high_water_mark); fi

host="$(rustc -vV | sed -n 's/^host: //p')"
# The instrumentation that libFuzzer needs. With --target it is not applied to build scripts and macros.
export RUSTFLAGS="-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
-Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
-Cllvm-args=-sanitizer-coverage-trace-compares -Ccodegen-units=16"
built="${CARGO_TARGET_DIR:-$PWD/target}/fuzz"
cargo build --profile fuzz --quiet --locked -p quorate-fuzz --examples --target "$host" --target-dir "$built/build"

run() {
  mkdir -p "$built/$1" "$built/found"
  if "$built/build/$host/fuzz/examples/$1" "$built/$1" "fuzz/seeds/$1" -max_total_time="$seconds" -timeout=10 -rss_limit_mb=2048 \
    -artifact_prefix="$built/found/$1-" -print_final_stats=1 >"$built/$1.log" 2>&1; then
    printf 'fuzz: %s passed, %s inputs\n' "$1" "$(sed -n 's/^stat::number_of_executed_units: *//p' "$built/$1.log")"
  else
    tail -n 40 "$built/$1.log" >&2
    printf 'fuzz: %s FAILED\n' "$1"
    return 1
  fi
}

failed=0
running=0
for target in "${targets[@]}"; do
  if [ "$running" -ge "$(nproc)" ]; then
    wait -n || failed=1
    running=$((running - 1))
  fi
  run "$target" &
  running=$((running + 1))
done
while [ "$running" -gt 0 ]; do
  wait -n || failed=1
  running=$((running - 1))
done
exit "$failed"
