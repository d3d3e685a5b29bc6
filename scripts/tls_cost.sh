#!/usr/bin/env bash
# Measures what TLS everywhere and a token cost: `quorate bench` without and with --tls, in turns. Options go to both.
#
#   scripts/tls_cost.sh                  quorum mode: 64 clients, quorum 3 of 5, no injected delays
#   scripts/tls_cost.sh --mode raft      any other options of `quorate bench` replace those of quorum mode
#
# Needs jq. QUORATE_BIN names a program that is already built.
set -euo pipefail
# shellcheck source=scripts/lib/help.sh
. "$(dirname "$0")/lib/help.sh"
cd "$(dirname "$0")/.."

[ -n "${QUORATE_BIN:-}" ] || cargo build --quiet --release --bin quorate
program=${QUORATE_BIN:-${CARGO_TARGET_DIR:-target}/release/quorate}
[ $# -gt 0 ] || set -- --quorums 3 --min-delay 0 --max-delay 0
work=$(mktemp --directory)
trap 'rm -r "$work"' EXIT

writes_per_s() {
  "$program" bench --writers 64 --duration 2s --warmup 2000 --repeats 1 --json "$work/run.json" "$@" >/dev/null
  jq '.quorums[0].writes_per_s' "$work/run.json"
}

for _ in 1 2 3 4 5; do
  writes_per_s "$@"
  writes_per_s --tls "$@"
done | jq --slurp --raw-output '
  [range(0; length; 2) as $at | { plain: .[$at], tls: .[$at + 1] } | .ratio = .tls / .plain] | sort_by(.ratio)
  | (.[] | "plain \(.plain | round)/s  secured \(.tls | round)/s  ratio \(.ratio * 100 | round / 100)"),
    "median ratio \(.[2].ratio * 100 | round / 100)"'
