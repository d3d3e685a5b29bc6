#!/usr/bin/env bash
# Measures what voters and replicas cost a raft cluster's writes, with 64 writers of
# `quorate bench` at the leader of a new cluster on loopback. The sizes take turns, seven times, which takes about a minute.
# The second table, which docs/limits.md#scaling shows, divides each run by that of the first size in the same turn: median (min–max).
#
#   scripts/members_cost.sh             3, 5 and 7 voters, and 3 voters with 2 replicas
#   scripts/members_cost.sh 3+0 3+4     other sizes, as VOTERS+REPLICAS
#
# Needs jq and curl. QUORATE_BIN names a program that is already built. The data is in TMPDIR.
set -euo pipefail
# shellcheck source=scripts/lib/help.sh
. "$(dirname "$0")/lib/help.sh"
cd "$(dirname "$0")/.."

[ $# -gt 0 ] || set -- 3+0 5+0 7+0 3+2
for size in "$@"; do
  if [[ ! $size =~ ^[2-9]\+[0-9]$ ]]; then
    echo "$size is no size: give 2 to 9 voters and up to 9 replicas, such as 3+2" >&2
    exit 2
  fi
done
[ -n "${QUORATE_BIN:-}" ] || cargo build --quiet --release --bin quorate
program=$(realpath --canonicalize-existing "${QUORATE_BIN:-${CARGO_TARGET_DIR:-target}/release/quorate}")
work=$(mktemp --directory)
nodes=()

stop_nodes() {
  if [ ${#nodes[@]} -gt 0 ]; then
    kill "${nodes[@]}" || true
    wait "${nodes[@]}" || true
  fi
  nodes=()
}
trap 'stop_nodes; rm -r "$work"' EXIT

# start_node DIRECTORY [SETTING=VALUE…]. The election timeouts are long, so that busy cores do not change the leader.
start_node() {
  env --ignore-environment MODE=raft PORT=0 NODE_ID="${1##*/}" DATA_DIR="$1" ELECTION_TIMEOUT_MIN=1s ELECTION_TIMEOUT_MAX=2s \
    "${@:2}" "$program" serve 2>"$1.log" &
  nodes+=($!)
}

# await COMMAND…
await() {
  local deadline=$((SECONDS + 30))
  until "$@"; do
    if [ "$SECONDS" -ge "$deadline" ]; then
      echo "not within 30 s: $*" >&2
      tail --lines 3 "$work"/run/*.log >&2
      exit 1
    fi
    sleep 0.1
  done
}

# has_members URL VOTERS REPLICAS
has_members() {
  [ "$(curl --silent "$1/cluster/members" | jq --raw-output '[.members[]?.kind] | "\(map(select(. == "voter")) | length) \(length)"')" \
    = "$2 $(($2 + $3))" ]
}

# measure VOTERS REPLICAS
measure() {
  local run=$work/run leader nth
  mkdir "$run"
  start_node "$run/n0" BOOTSTRAP=1
  await grep --quiet --no-messages 'listening on' "$run/n0.log"
  leader=$(grep --only-matching --max-count 1 --perl-regexp 'listening on \Khttp://[0-9.:]+' "$run/n0.log")
  for ((nth = 1; nth < $1 + $2; nth++)); do
    start_node "$run/n$nth" PEERS="$leader" VOTER=$((nth < $1))
  done
  await has_members "$leader" "$1" "$2"
  "$program" bench --mode raft --leader "$leader" --quorums $(($1 / 2)) --writers 64 --duration 1s --warmup 1000 --repeats 1 \
    --ordinary-keys --json "$run/bench.json" >/dev/null
  # A node that ignores VOTER would be promoted by now.
  await has_members "$leader" "$1" "$2"
  jq --argjson size "[$1, $2]" '.quorums[0] | { $size, writes_per_s } + (.repeats[0] | { p50_us, p99_us })' "$run/bench.json" \
    >>"$work/figures"
  stop_nodes
  rm -r "$run"
}

for _ in {1..7}; do
  for size in "$@"; do measure "${size%+*}" "${size#*+}"; done
done

jq --slurp --raw-output '
  def grouped: round | tostring | gsub("(?<digit>\\d)(?=(\\d{3})+$)"; "\(.digit),");
  def cell(figure): map(figure) | sort | "\(.[length / 2 | floor] | grouped) (\(first | grouped)–\(last | grouped))";
  "| voters | replicas | writes/s | p50 µs | p99 µs |", "|---|---|---:|---:|---:|",
  (group_by(.size | reverse)[] | "| \(.[0].size[0]) | \(.[0].size[1]) | \(cell(.writes_per_s)) | \(cell(.p50_us)) | \(cell(.p99_us)) |"),
  "", "| voters | replicas | relative writes/s |", "|---|---|---:|",
  (.[0].size as $first | map(select(.size == $first).writes_per_s) as $base
    | map(select(.size != $first)) | group_by(.size | reverse)[] | .[0].size as [$voters, $replicas]
    | [range($base | length) as $turn | .[$turn].writes_per_s / $base[$turn] * 100 | round / 100] | sort
    | (if first <= 1 and last >= 1 then ", no clear difference" else "" end) as $verdict
    | "| \($voters) | \($replicas) | \(.[length / 2 | floor]) (\(first)–\(last))\($verdict) |")
' "$work/figures"
