#!/usr/bin/env bash
# Builds quorate with profile-guided optimisation (PGO), and prints the path of the binary: target/pgo/quorate.
# It builds an instrumented binary, trains that on loopback for a few minutes, and builds again with the profile.
#
#   LLVM_PROFDATA    the llvm-profdata of rustc's LLVM; by default that of `rustup component add llvm-tools`
#
# Needs curl 7.82 or newer, and 2 GB in TMPDIR. Without curl or llvm-profdata, it builds nothing and exits with 3.
set -euo pipefail
# shellcheck source=scripts/lib/help.sh
. "$(dirname "$0")/lib/help.sh"
profdata=${LLVM_PROFDATA:+$(realpath --canonicalize-existing "$(type -P "$LLVM_PROFDATA" || echo "$LLVM_PROFDATA")")}
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/parts.sh
. scripts/lib/parts.sh
[ $# -eq 0 ] || { echo "usage: $0" >&2 && exit 2; }

host=$(rustc --print host-tuple)
profdata=${profdata:-$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata}
out=$target/pgo
built=$out/$host/release/quorate
profile=$out/quorate.profdata

# fail MESSAGE [EXIT CODE]
fail() { echo "$0: $1" >&2 && exit "${2:-1}"; }

# A cluster stops its nodes before it ends.
clean_up() {
  jobs -pr | xargs --no-run-if-empty kill 2>/dev/null || true
  wait
  rm -rf "$work"
}
work=$(mktemp --directory)
trap clean_up EXIT

# ---- training ---------------------------------------------------------------------------------------------
# Code that the training does not run is compiled for size, so it does all that users do. A process writes its
# counts when it exits, so none may get SIGKILL.

quorate() { "$built" "$@" >/dev/null; }

# request CURL_ARGUMENT…: a range such as [1-100] in a URL repeats it, on one connection.
request() {
  curl --disable --no-progress-meter --fail --fail-early --retry 5 --max-time 60 "${credentials[@]}" "$@" >/dev/null
}

crowd() { request --parallel --parallel-immediate --parallel-max 32 "$@"; }

# load DURATION BENCH_OPTION…
load() { quorate bench --leader "$leader" --ordinary-keys --repeats 1 --duration "$@"; }

# On a busy machine, another member may have been elected.
load_raft() {
  quorate transfer node1
  load "$@" --mode raft
}

# The backlog and the watch history of a long-running node are full.
fill_buffers() { crowd --json @"$work/transaction.json" "$leader/txn#[1-4000]"; }

in_sync() { quorate health --url "$(IFS=, && echo "${nodes[*]}")" --sync 10s --wait 60s; }

# start_cluster OPTION…: sets $nodes, $leader, $follower and the credentials.
start_cluster() {
  : >"$work/announcement"
  "$built" cluster --consul --log error "$@" <&"$console" >"$work/announcement" &
  cluster=$!
  until grep --quiet '^Ctrl-C' "$work/announcement"; do
    kill -0 "$cluster" 2>/dev/null || fail "the cluster did not start: quorate cluster $*"
    sleep 0.1
  done

  mapfile -t nodes < <(awk '$3 == "process" { print $2 }' "$work/announcement")
  leader=${nodes[0]}
  follower=${nodes[1]}

  CLUSTER_TOKEN=$(sed -n 's/^Their CLUSTER_TOKEN.*: //p' "$work/announcement")
  export CLUSTER_TOKEN
  unset QUORATE_URL QUORATE_CA QUORATE_TOKEN
  eval "$(grep '^  export ' "$work/announcement")"
  export QUORATE_URL=$leader
  credentials=(${QUORATE_CA:+--cacert "$QUORATE_CA" --oauth2-bearer "$QUORATE_TOKEN"})
}

# The watches end with their nodes.
stop_cluster() {
  kill "$cluster"
  wait "$cluster"
  wait
}

# without_node NAME COMMAND…: stops a node, runs the command, and lets the node catch up.
without_node() {
  local pid
  pid=$(awk -v name="$1" '$1 == name && $3 == "process" { print $4 }' "$work/announcement")
  kill "$pid"
  while kill -0 "$pid" 2>/dev/null; do sleep 0.1; done

  "${@:2}"
  echo "start $1" >&"$console"
  in_sync
}

make_inputs() {
  local text
  text=$(printf '%0100d' 0)
  seq 100000 | awk -v text="$text" '{
    value = $1 % 2 ? "\"" text "\"" : "{\"port\":" $1 ",\"on\":true,\"tags\":[\"é\\n\",0.5,null]}"
    print "{\"key\":\"" ($1 % 3 ? "app/" : "app/services/web/") $1 "\",\"value\":" value "}"
  }' >"$work/keys.jsonl"
  head -n 400 "$work/keys.jsonl" | paste --serial --delimiters=, | sed 's/.*/[&]/' >"$work/document.json"
  head --bytes 20000 /dev/urandom >"$work/bytes"

  local writes
  writes=$(seq 100 | awk -v text="$text" '{ print "{\"op\":\"write\",\"key\":\"t/" $1 "\",\"value\":\"" text "\"}" }')
  echo "{\"then\":[$(paste --serial --delimiters=, <<<"$writes")]}" >"$work/transaction.json"
}

# use_keys READ_OPTIONS: the HTTP API. The options are those of the mode's strongest read.
use_keys() {
  crowd --request PUT --json '{"users":3,"name":"shop"}' "$leader/kv/config/[1-2000]"
  crowd --request PUT --json @"$work/document.json" "$leader/kv/document/[1-100]"
  crowd --request PUT --header 'content-type: application/octet-stream' --data-binary @"$work/bytes" \
    "$leader/kv/bytes/[1-100]"
  crowd --json '{"key":"session","value":"ann"}' "$leader/write?ttl=1s#[1-1000]"
  crowd --request PUT --json 1 "$leader/kv/expiring/[1-1000]?ttl=1s&if_version=0"
  crowd --header 'idempotency-key: order' --json '{"key":"order","value":1}' "$leader/write#[1-500]"
  crowd --json '{"key":"visits"}' "$leader/increment?ttl=1m#[1-1000]"
  in_sync

  crowd "$leader/read?key=config/[1-2000]{,&consistency=local,&$1,&$1,&$1}" \
    "$follower/read?key=config/[1-2000]&min_version=1"
  request "$leader/read?key=config/[1-1000]&$1" "$follower/kv/config/[1-1000]"
  crowd "$leader/read?key={document,bytes}/[1-100]&base64=true#[1-5]" "$leader/kv/document/[1-100]#[1-5]"
  crowd "$leader/data?prefix=config/&limit=[1-400]" "$follower/data?prefix=document/#[1-10]"

  crowd --json @"$work/transaction.json" "$leader/txn#[1-100]"
  crowd --json '{"if":[{"key":"absent","version":0}],"then":[{"op":"write","key":"a","value":1},
    {"op":"read","key":"config/1"},{"op":"delete","key":"b"}]}' "$leader/txn#[1-1000]"
  crowd --request DELETE "$leader/kv/config/[1-1000]"
  quorate delete --prefix document/

  # The loads above fill the key history, because their values differ.
  request "$leader/history?{prefix=,prefix=config/,key=a}#[1-20]"
  quorate revert --prefix document/ --before "$("$built" history --prefix document/ | awk 'NR == 2 { print $1 }')"
  quorate delete --prefix document/

  local lease
  lease=$("$built" lease grant 1m)
  crowd --request PUT --json 1 "$leader/kv/leased/[1-100]?lease=$lease"
  crowd --json "{\"lease\":\"$lease\"}" "$leader/lease/keep_alive#[1-500]"
  quorate lease revoke "$lease"
  quorate lock job -- true
}

use_consul() {
  crowd --request PUT --data green "{$leader,$follower}/v1/kv/consul/[1-1000]"
  crowd "$leader/v1/kv/consul/[1-1000]?{consistent,stale,raw}" "$leader/v1/kv/consul/1?{recurse,keys}#[1-50]"
  crowd --request PUT --data blue "$follower/v1/kv/consul/[501-1500]?cas=0"
  crowd --request PUT --json '[{"KV":{"Verb":"set","Key":"consul/a","Value":"AAH/"}},
    {"KV":{"Verb":"get","Key":"consul/1"}}]' "$leader/v1/txn#[1-500]"

  request --request PUT --json '{"TTL":"60s"}' --output "$work/session" "$leader/v1/session/create"
  local session
  session=$(cut --delimiter='"' --fields=4 "$work/session")
  request --request PUT "$leader/v1/kv/lock/[1-200]?acquire=$session" "$leader/v1/session/renew/$session#[1-100]" \
    "$leader/v1/kv/lock/[1-100]?release=$session" "$leader/v1/session/destroy/$session"
}

# Watches, blocking queries and a dashboard, which follow the writes until the cluster stops.
observe() {
  local follow=(curl --disable --silent --no-progress-meter --parallel --parallel-immediate "${credentials[@]}")
  "${follow[@]}" "{$leader,$follower}/watch?{prefix=,prefix=config/,key=session,key=idle}" \
    "$leader/v1/kv/idle/[1-20]?index=1000000000" "$leader/api/events" >/dev/null &

  request "{$leader,$follower}/{health,ready,metrics}#[1-50]" "$leader/predict#[1-5]"
}

move_data() {
  quorate import "$work/keys.jsonl"
  quorate ls app/
  quorate export --prefix app/
  quorate backup "$work/backup"
  quorate doctor
}

# More than the backlog and the log keep, so that a node that misses it needs a snapshot.
write_large_values() {
  printf '"%0131072d"' 0 >"$work/large.json"
  request --parallel --parallel-max 4 --request PUT --json @"$work/large.json" "$leader/kv/large/[1-20]#[1-60]"
}

train() {
  # The caller's environment must lead to no other cluster or proxy.
  unset "${!QUORATE_@}" CLUSTER_TOKEN CLUSTER_TOKEN_FILE
  export no_proxy='*' NO_PROXY='*' TMPDIR=$work LLVM_PROFILE_FILE=$work/profiles/%m.profraw
  mkfifo "$work/console"
  exec {console}<>"$work/console"
  make_inputs

  echo "training: quorum mode with delays"
  quorate bench --repeats 1 --duration 1s --writers 1 --report "$work/report"
  quorate bench --repeats 1 --duration 1s --quorums 1,3,5

  echo "training: quorum mode without delays"
  start_cluster --base-port 0 --min-delay 0 --max-delay 0
  fill_buffers
  load 12s --quorums 3 --durability memory --writers 1
  load 8s --quorums 3 --durability memory --writers 64
  load 6s --quorums 3 --durability disk --writers 1
  load 6s --quorums 3 --durability disk --writers 64
  load 1s --quorums 1,5 --keys 20000 --value-bytes 256
  observe
  load 1s --quorums 3
  use_keys min_acks=3
  use_consul
  move_data
  without_node follower5 write_large_values
  without_node leader true
  stop_cluster

  echo "training: quorum mode with TLS, and a restart from its disks"
  local disks=(--data "$work/disks" --tls --followers 3 --write-quorum 2 --min-delay 0 --max-delay 0)
  start_cluster --base-port 0 "${disks[@]}"
  load 2s --quorums 2 --durability both --writers 1
  load 2s --quorums 2 --durability both --writers 64
  use_keys quorum=2
  quorate import "$work/backup"
  without_node follower3 write_large_values
  stop_cluster
  start_cluster "${disks[@]}"
  stop_cluster

  echo "training: raft mode"
  local raft=(--mode raft --nodes 3 --data "$work/raft")
  start_cluster --base-port 0 "${raft[@]}"
  fill_buffers
  load_raft 5s --writers 1
  load_raft 5s --writers 64
  load_raft 1s --writers 500 --keys 20000 --value-bytes 256
  observe
  use_keys consistency=linearizable
  use_consul
  move_data
  without_node node3 write_large_values
  without_node node1 quorate put --url "$follower" failover true
  stop_cluster
  start_cluster "${raft[@]}"
  stop_cluster

  echo "training: raft mode with TLS"
  quorate bench --mode raft --nodes 3 --tls --repeats 1 --duration 2s
}

# ---- building ---------------------------------------------------------------------------------------------

check_tools() {
  curl --disable --json '' --version &>/dev/null || fail "curl 7.82 or newer is missing: install it" 3
  [ -x "$profdata" ] ||
    fail "llvm-profdata is missing: run \`rustup component add llvm-tools\`, or set LLVM_PROFDATA" 3

  # The format of a profile changes with LLVM. An empty program shows that now, and not after the first build.
  rustc -Cprofile-generate -o "$work/probe" - <<<'fn main() {}'
  LLVM_PROFILE_FILE=$work/probe.profraw "$work/probe"
  "$profdata" merge --output "$work/probe.profdata" "$work/probe.profraw" ||
    fail "$profdata does not match rustc, which has $(rustc -vV | grep LLVM): set LLVM_PROFDATA to one that does"
}

# build RUSTC_FLAG: with --target, build scripts and macros do not get the flag, and both builds share them.
build() {
  local flags
  read -ra flags <<<"${RUSTFLAGS:-}"
  flags+=("$1")
  # The encoded form allows spaces in a path. The symbol table stays, for backtraces.
  CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && echo "${flags[*]}") CARGO_PROFILE_RELEASE_STRIP=debuginfo \
    cargo build --locked --release --bin quorate --target "$host" --target-dir "$out"
}

# The symbols of our functions among those that ran most.
hot_functions() {
  "$profdata" show --topn=500 "$profile" | sed -n 's/.*\(_[ZR]N[^ ]*quorate[^ ]*\), max count = [1-9].*/\1/p'
}

main() {
  rm -f "$out/quorate"
  build -Cprofile-generate
  train

  "$profdata" merge --output "$profile" "$work"/profiles/*.profraw || fail "the training has left no valid profile"
  hot_functions >"$work/hot"
  [ -s "$work/hot" ] || fail "the profile is empty"

  # LLVM only warns of a function that has changed since the training, and ignores one with another symbol.
  build -Cprofile-use="$profile" 2>&1 | tee "$work/build.log"
  if grep --quiet 'hash mismatch' "$work/build.log" || ! grep --quiet --fixed-strings --file "$work/hot" "$built"; then
    fail "the profile does not match the build: run this again, and change no source meanwhile"
  fi
  cp "$built" "$out/quorate"
}

check_tools
main >&2
echo "$out/quorate"
