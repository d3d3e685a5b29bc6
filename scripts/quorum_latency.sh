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
# The keys are deleted after a successful run. Exit code 1 if a follower ends up different from the leader.
#
# Before it starts a cluster, it builds your sources, unless QUORATE_IMAGE names an image and it finds no
# edits (docs/compose.md). It replaces only an image that it has built itself, in this clone.
#
# The cluster of docker-compose.tls.yml needs QUORATE_TOKEN: a token that may write (docs/compose.md).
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

# ---- which image is measured ------------------------------------------------------------------------------

number_for() { cksum <<<"$1" | cut -d ' ' -f 1; }

# Where the compose file is.
clone=$(cd "$root" >/dev/null && dirname "$(realpath "${QUORATE_COMPOSE:-docker-compose.yml}")")
# Docker does not record which clone has built an image, so this script builds under a name of the clone's own.
own_name=quorate-clone-$(number_for "$clone")

# inspect IMAGE TEMPLATE: prints nothing if there is no such image.
inspect() { docker image inspect --format "$2" "$1" 2>/dev/null || true; }

id_of() { inspect "$1" '{{.Id}}'; }

# receipt_for NAME: the tag that records to which build this script has last given that name.
receipt_for() { echo "$own_name:$(number_for "$1")"; }

is_own_build() { [[ -n $(id_of "$1") && $(id_of "$1") == "$(id_of "$(receipt_for "$1")")" ]]; }

# Prints "SERVICE: IMAGE" for each service that names an image, and a third word if it has a `build`.
service_images() {
  "${compose[@]}" config | tr -d "\"'" | awk '
    /^  [^ ]/ { service = $1; built = "" }
    /^    build:/ { built = "built" }
    /^    image: / { sub(/:latest$/, "", $2); print service, $2, built }'
}

# As in compose, the last line of .env counts, and even an empty variable overrides it.
is_image_chosen() {
  local in_file
  in_file=$(grep -s '^[^#]*QUORATE_IMAGE *[=:]' "$clone/.env" | tail -n 1 | grep "IMAGE *[=:][ \"']*[[:alnum:]$]")
  [ -n "${QUORATE_IMAGE-$in_file}" ]
}

# differ_from COMMIT SOURCE…: in more than line endings and modes.
differ_from() { ! git -c core.fileMode=false diff --quiet --ignore-cr-at-eol "$1" -- "${@:2}"; }

# were_edited TIME SOURCE…: git shows edits that are not pushed, or that came after both the cloning and that time.
were_edited() {
  local cloned pushed earlier
  cloned=$(git rev-list --walk-reflogs HEAD | tail -n 1)
  # A new branch has no upstream, and a shallow clone of a tag no remote branch at all.
  # shellcheck disable=SC2046 # ids, one a word
  pushed=$(git merge-base HEAD '@{upstream}' || git merge-base HEAD $(git rev-parse --remotes) || echo "${cloned:-HEAD}")
  if differ_from "$pushed" "${@:2}"; then return; fi

  earlier=$(git rev-list --max-count=1 --before="$1" "$pushed")
  differ_from "${cloned:-HEAD}" "${@:2}" && differ_from "${earlier:-$cloned}" "${@:2}"
}

# were_modified TIME SOURCE…: one was written after that time, and not just because all of them were copied here.
were_modified() {
  local files newest oldest
  touch -d "$1" "$work/time"
  files=$(find "${@:2}" -type f ! -name '.*' -exec ls -t {} +)
  newest=$(head -n 1 <<<"$files")
  oldest=$(tail -n 1 <<<"$files")

  [ "$newest" -nt "$work/time" ] || return 1
  [ "$oldest" -ot "$work/time" ] || (($(date -r "$newest" +%s) > $(date -r "$oldest" +%s) + 60))
}

# is_outdated IMAGE: the sources have changes that it lacks.
is_outdated() (
  created=$(inspect "$1" '{{.Created}}')
  # Empty for an image that was only pulled or loaded, unless containerd stores it.
  named=$(inspect "$1" '{{with .Metadata.LastTagTime}}{{if not .IsZero}}{{.UTC.Format "2006-01-02T15:04:05.000Z"}}{{end}}{{end}}')

  cd "$clone"
  # shellcheck disable=SC2046 # patterns, one a word
  set -- Dockerfile $(tr -d '\r' <.dockerignore | sed -n 's/^!//p')
  if git ls-files --error-unmatch Dockerfile >/dev/null; then
    # File times would also count the `git pull` that has brought the sources of a loaded image.
    were_edited "$created" "$@" || { [ -n "$named" ] && were_modified "$named" "$@"; }
  else
    were_modified "${named:-$created}" "$@"
  fi
) 2>/dev/null

# build_sources IMAGE: builds them as $own_name, and lets that stand in for the image in this run.
build_sources() {
  service_images | awk -v name="$1" -v own="$own_name" '
    BEGIN { print "services:" }
    $2 == name { print "  " $1, "{ image:", own, "}" }' >"$work/image.yml"
  compose+=(--file "$work/image.yml")

  # Services that build one image at the same time can collide.
  "${compose[@]}" build leader
  echo "measuring your sources, built as $own_name"
}

# name_build NAME: lets `docker compose up` run the build too, unless that takes another image's place. A name
# in a registry stays free, because compose would not pull it any more.
name_build() {
  local current
  current=$(id_of "$1")
  if [[ -z $current && $1 != */* ]] || is_own_build "$1"; then
    docker tag "$own_name" "$1"
    docker tag "$own_name" "$(receipt_for "$1")"
  elif [[ -n $current && $current != "$(id_of "$own_name")" ]]; then
    echo "this script has not built the image $1, and leaves it alone: \`docker compose up\` runs that until" \
      "\`docker compose build leader\` replaces it"
  fi
}

# check_architecture IMAGE NAME: an emulator would spoil the measurement, and without one no node starts.
check_architecture() {
  local found native asked_for
  found=$(docker image inspect --format '{{.Architecture}}' "$1")
  native=$(docker version --format '{{.Server.Arch}}')
  if [ "$found" = "$native" ]; then return; fi

  asked_for="${DOCKER_DEFAULT_PLATFORM:-} $("${compose[@]}" config | sed -n 's/^ *platform: //p')"
  [[ $asked_for == *"$found"* ]] ||
    fail "the image $2 is for $found, but this machine is $native, so nothing was measured:" \
      "get an image for $native, or build one with \`docker compose build leader\`"
}

provide_image() {
  local name
  name=$(service_images | awk '$1 == "leader:" && $3 { print $2 }')
  # An override has removed the leader's `build`, or leaves the name to compose.
  if [ -z "$name" ]; then
    "${compose[@]}" build leader
    return
  fi

  if is_image_chosen && ! is_own_build "$name"; then
    if [[ $name == */* && -z $(id_of "$name") ]]; then docker pull "$name" || true; fi

    if [ -z "$(id_of "$name")" ]; then
      echo "there is no image $name: building your sources"
    elif is_outdated "$name"; then
      echo "your sources have changed: building them. To measure the image $name instead, first run" \
        "\`docker compose up --wait --no-build\`"
    else
      check_architecture "$name" "$name"
      echo "measuring the image $name as it is. To measure your sources instead, run \`QUORATE_IMAGE= $0\`"
      return
    fi
  fi
  build_sources "$name"
  name_build "$name"
}

# ---- the measurement --------------------------------------------------------------------------------------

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
image=$(docker inspect --format '{{.Image}}' "$leader")
image_name=$(docker inspect --format '{{.Config.Image}}' "$leader")
check_architecture "$image" "$image_name"

image_version=$(docker run --rm --network none "$image" --version)
clone_version="quorate $(sed -n '/^version = /{s/[^"]*"\([^"]*\)".*/\1/p;q;}' "$root/Cargo.toml")"
if [ "$image_version" != "$clone_version" ]; then
  echo "warning: the image $image_name has $image_version, but this clone is $clone_version" >&2
fi

# The leader has networks that the followers are not on. If an override has renamed theirs, it is the one with
# the most nodes.
# shellcheck disable=SC2046,SC2086 # names and ids, one a word
networks=$(docker inspect --format '{{range $name, $_ := .NetworkSettings.Networks}}{{println $name}}{{end}}' $(running $nodes) |
  grep . | sort | uniq -c | sort -rn | awk '{ print $2 }')
network=$(grep -m 1 '_quorate$' <<<"$networks" || head -n 1 <<<"$networks")

scheme=http
options=(--env QUORATE_TOKEN --env QUORATE_OMIT_REPORT_PATH=true)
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

# A mistyped delay spoils the measurement. The leader warns of it at its start.
docker logs "$leader" 2>&1 | head -n 50 | grep -o '[A-Za-z_]* is not a setting[^"]*' | sort -u | sed 's/^/warning: /' >&2 || true

status=0
# Ctrl-C reaches the bench too, which ends with a report of what it has measured: that is still worth something.
trap : INT
docker run --name "$bench" --network "$network" --workdir /home/nonroot "${options[@]}" "$image" bench \
  --leader "$scheme://leader:5000" --report . "$@" || status=$?
# In the container, because the directory may hold the report of an earlier run.
if ! docker cp "$bench:/home/nonroot/results.json" - 2>/dev/null | grep -a '"quorum":' >/dev/null; then
  echo "nothing was measured, so there is no new report" >&2
  exit 1
fi
docker cp "$bench:/home/nonroot/." "$folder" >/dev/null
echo "report: $folder/report.html"
[ "$status" -eq 0 ]
