#!/usr/bin/env bash
# Measures what each write quorum costs in the composed cluster, and writes the report:
#
#   scripts/quorum_latency.sh [DIR] [OPTION…]      DIR: target/quorum_latency; OPTION: of `quorate bench` (docs/cli.md)
#   scripts/quorum_latency.sh --writers 1          the latency of a lone write
#   scripts/quorum_latency.sh report --quorums 1,5 --writes 1000
#
# The load is made by `quorate bench` in a container of its own on the cluster's network, quorum by quorum from 1 to the number
# of followers that are running. A quorum-mode cluster that is up is measured as it is; where there is none, one is started for
# the measurement and taken down after it. DIR gets report.html, its charts as SVG, and results.json.
# Without --repeats, --writes, --duration and --rate, it takes about 20 s, or as long as 100 writes for each quorum need.
# The writes ask for durability=memory, because a busy disk flattens the curve. --durability disk measures the default.
# The keys are deleted after a successful run. Exit code 1 if a follower ends up different from the leader.
#
# It starts a cluster with the image in QUORATE_IMAGE, if that is set in the shell or in .env. Otherwise it
# first runs `docker compose build leader`.
#
# With docker-compose.tls.yml or a CLUSTER_TOKEN, it needs QUORATE_TOKEN: a token that may write (docs/compose.md).
set -euo pipefail
# shellcheck source=scripts/lib/help.sh
. "$(dirname "$0")/lib/help.sh"
root=$(realpath "$(dirname "$0")/..")
compose=("$root/scripts/lib/compose.sh")

folder=$root/target/quorum_latency
if [ $# -gt 0 ] && [[ $1 != -* ]]; then
  folder=${1:-$folder}
  shift
fi
mkdir -p "$folder"
folder=$(realpath "$folder")

fail() {
  echo "$*" >&2
  exit 1
}

bench=quorum-latency-$$
# Not in /tmp, which Docker's snap cannot read.
work=$(mktemp -d "$folder/tmp.XXXXXX")
# The arguments of compose that undo a start by this script.
undo=
clean_up() {
  trap '' INT TERM
  docker container rm --force "$bench" >/dev/null 2>&1 || true
  # That fails for the network if the raft cluster is on it too.
  # shellcheck disable=SC2086 # arguments, one a word
  if [ -n "$undo" ]; then "${compose[@]}" $undo >/dev/null 2>&1 || true; fi
  rm -rf "$work"
}
trap clean_up EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

# running SERVICE…: the containers of these services that are neither stopped nor paused.
running() {
  local id
  for id in $("${compose[@]}" ps --quiet "$@" 2>/dev/null); do
    docker inspect --format '{{if eq .State.Status "running" "restarting"}}{{.Id}}{{end}}' "$id"
  done
}

# Prints QUORATE_IMAGE as compose resolves it from the shell and .env. The leader's `image` cannot tell an unset
# variable from one that is set to the default name.
chosen_image() {
  # shellcheck disable=SC2016 # compose expands it
  echo 'services: { leader: { labels: { probe: "QUORATE_IMAGE=${QUORATE_IMAGE:-}" } } }' >"$work/probe.yml"
  "${compose[@]}" --file "$work/probe.yml" config | tr -d "\"'" | sed -n 's/^ *probe: QUORATE_IMAGE=//p'
}

# check_image NAME: pulls it if it is missing, and checks its architecture. An emulator would spoil the
# measurement, and without one no node starts.
check_image() {
  local found native asked_for
  docker image inspect "$1" >/dev/null 2>&1 || docker pull "$1" ||
    fail "the image $1 is missing and cannot be pulled, so nothing was measured:" \
      "check QUORATE_IMAGE, load the image, or build it with \`docker compose build leader\`"

  found=$(docker image inspect --format '{{.Architecture}}' "$1")
  native=$(docker version --format '{{.Server.Arch}}')
  if [ "$found" = "$native" ]; then return; fi

  asked_for="${DOCKER_DEFAULT_PLATFORM:-} $("${compose[@]}" config | sed -n 's/^ *platform: //p')"
  [[ $asked_for == *"$found"* ]] ||
    fail "the image $1 is for $found, but this machine is $native, so nothing was measured:" \
      "get an image for $native, or build one with \`docker compose build leader\`"
}

provide_image() {
  local chosen
  chosen=$(chosen_image)
  if [ -n "$chosen" ]; then
    echo "QUORATE_IMAGE is set: measuring the image $chosen, without building your sources"
    check_image "$chosen"
  else
    echo "QUORATE_IMAGE is not set: measuring your sources, after \`docker compose build leader\`"
    # Only one service, because services that build one image at the same time can collide.
    "${compose[@]}" build leader
  fi
}

services=$("${compose[@]}" config --services)
grep -qx leader <<<"$services" || fail "the compose file has no leader: measure raft mode with \`quorate bench --mode raft\`"
# By name, because the members of raft mode and the services of an override belong to the same project.
nodes=$(grep -E '^(leader|follower.*)$' <<<"$services")
# shellcheck disable=SC2086 # names, one a word
if [ -z "$(running $nodes)" ]; then
  echo "no quorum-mode cluster is up: starting one for the measurement"
  provide_image
  if [ -z "$(running $services)" ]; then
    undo=down
    "${compose[@]}" up --detach
  else
    undo="rm --stop --force $nodes"
    "${compose[@]}" up --detach $nodes
  fi
fi
leader=$(running leader)
[ -n "$leader" ] || fail "the leader is not running: see \`docker compose logs leader\`, and start it with \`docker compose start\`"

setting() { docker inspect --format '{{range .Config.Env}}{{println .}}{{end}}' "$leader" | sed -n "s/^$1=//p"; }
# By name: with Docker's containerd store, another build removes the id that the leader was started from
# (https://github.com/docker/compose/issues/14014).
image=$(docker inspect --format '{{.Config.Image}}' "$leader")
if [ -z "$undo" ]; then echo "measuring the running cluster as it is: it was started from the image $image"; fi
check_image "$image"

# The leader has networks that the followers are not on. If an override has renamed theirs, it is the one with
# the most nodes.
# shellcheck disable=SC2046,SC2086 # names and ids, one a word
networks=$(docker inspect --format '{{range $name, $_ := .NetworkSettings.Networks}}{{println $name}}{{end}}' $(running $nodes) |
  grep . | sort | uniq -c | sort -rn | awk '{ print $2 }')
network=$(grep -m 1 '_quorate$' <<<"$networks" || head -n 1 <<<"$networks")

scheme=http
options=(--env QUORATE_TOKEN)
# For the progress bar. A terminal merges the two streams.
if [ -t 1 ] && [ -t 2 ]; then options+=(--tty); fi
if [ -n "$(setting TLS_CERT)" ]; then
  scheme=https
  options+=(--volumes-from "$leader:ro" --env "QUORATE_CA=$(setting QUORATE_CA)")
fi

# The engine is asked, not the leader, to which a follower that is just starting is down too.
reachable=$(docker container ls --filter status=running --filter "network=$network" --format '{{.Label "com.docker.compose.service"}}')
followers='' missing=''
for follower in $(setting FOLLOWERS | tr , ' '); do
  address=${follower#*://}
  host=${address%:*}
  # The engine knows nothing of a follower outside of the compose file.
  if grep -qxF "$host" <<<"$services" && ! grep -qxF "$host" <<<"$reachable"; then
    missing+=" $host"
  else
    followers+=,$scheme://$address
  fi
done
if [ -n "$missing" ] && [[ " $* " != *" --followers"* ]]; then
  [ -n "$followers" ] || fail "no follower is running: start them with \`docker compose start\`"
  echo "stopped or disconnected:$missing. Only the quorums that the other followers reach are measured"
  set -- --followers "${followers#,}" "$@"
fi

if ! docker exec "$leader" quorate health --ready >/dev/null 2>&1; then
  echo "waiting up to 60 s for the leader to be ready"
  deadline=$((SECONDS + 60))
  until reason=$(docker exec "$leader" quorate health --ready 2>&1); do
    # With the log, because a cluster that was started here is taken down with it.
    [ "$SECONDS" -lt "$deadline" ] ||
      fail "the leader is not ready: $reason"$'\nits log ends with:\n'"$(docker logs --tail 10 "$leader" 2>&1)"
    sleep 0.2
  done
fi

# The leader is asked, because its image's name may belong to a newer build by now.
leader_version=$(docker exec "$leader" quorate --version)
clone_version="quorate $(sed -n '/^version = /{s/[^"]*"\([^"]*\)".*/\1/p;q;}' "$root/Cargo.toml")"
if [ "$leader_version" != "$clone_version" ]; then
  echo "warning: the leader runs $leader_version, but this clone is $clone_version" >&2
fi

# A mistyped delay spoils the measurement. The leader warns of it at its start.
docker logs "$leader" 2>&1 | head -n 50 | grep -o '[A-Za-z_]* is not a setting[^"]*' | sort -u | sed 's/^/warning: /' >&2 || true

status=0
# Ctrl-C reaches the bench too, which ends with a report of what it has measured: that is still worth something.
trap : INT
# The report gets a directory of its own: the image's has a link, and the leader's volumes may be here, read-only.
docker run --name "$bench" --network "$network" --workdir /home/nonroot "${options[@]}" "$image" bench \
  --leader "$scheme://leader:5000" --report report --omit-report-path "$@" || status=$?
# In the container, because the directory may hold the report of an earlier run.
if ! docker cp "$bench:/home/nonroot/report/results.json" - 2>/dev/null | grep -a '"quorum":' >/dev/null; then
  echo "nothing was measured, so there is no new report" >&2
  exit 1
fi
docker cp "$bench:/home/nonroot/report/." "$folder" >/dev/null
echo "report: $folder/report.html"
[ "$status" -eq 0 ]
