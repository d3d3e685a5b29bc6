#!/usr/bin/env bash
# Brings the composed cluster up for real and hurts it: builds the image, follows the tutorials, kills all nodes, kills a follower,
# cuts one off from the network and joins it again, restarts and kills the leader, changes the quorum. Meanwhile writers
# write and delete, and keep an account of every answer. At the end all six nodes must be equal, with every acknowledged
# write and none that was refused. Then images that somebody else has built (scripts/docker_test/class.sh), a secured cluster
# (scripts/docker_test/tls.sh), and the five members of raft mode (scripts/docker_test/raft.sh).
# It is a shell script because half of its work is creating, breaking and removing containers.
#
#   scripts/docker_test.sh             both clusters
#   scripts/docker_test.sh raft        only the one of raft mode
#   scripts/docker_test.sh tls         only the secured one
#   scripts/docker_test.sh class       only the images that somebody else has built
#
# With QUORATE_BIN, it compiles nothing: the image is the Dockerfile's last stage around that binary, as in the tarball.
#
# Needs a Docker engine, curl, jq, zsh, Python, `docker compose` and `docker-compose`; where no registry of images is in
# reach, also what scripts/base_images.sh needs. It installs Debian's docker-registry, and runs one on loopback.
# Image, project and ports are its own, so it runs beside a cluster that is up. Whatever
# happens it leaves no container, network, volume or image behind. Images and layers of the build cache that were there before
# stay: it removes what its own builds have made, by id, and lets the engine prune nothing.
set -euo pipefail
# shellcheck source=scripts/lib/help.sh
. "$(dirname "$0")/lib/help.sh"
binary=${QUORATE_BIN:+$(realpath --canonicalize-existing "$QUORATE_BIN")}
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/parts.sh
. scripts/lib/parts.sh

only=${1:-both}
case $only in
  both | class) need docker-registry ;;
  raft | tls) ;;
  *) echo "usage: $0 [raft|tls|class]" >&2 && exit 2 ;;
esac

nodes=(leader follower1 follower2 follower3 follower4 follower5)
writers=3
project=quorate-test-$$
network=${project}_kept
image=$project
build_image=$project-build
work=$(mktemp --directory)
log=$work/log
passed=0

# Empty, not unset: compose would take an unset variable from the user's .env.
while read -r name; do export "$name="; done < <(sed -n 's/^#\([A-Z0-9_]*\)=.*/\1/p' .env.example)
export COMPOSE_PROJECT_NAME=$project QUORATE_IMAGE=$image
# Twelve free ports below those that the system hands out. The nodes name them to clients, so they must be known beforehand.
# The Rust tests take ports below 17000, and the Python tests those from 20000, also while a container is down.
used_ports=$(cat /proc/net/tcp /proc/net/tcp6 2>/dev/null | awk '{ sub(/.*:/, "", $2); print $2 }' || true)
ports=()
for ((port = 17000 + $$ % 2900; ${#ports[@]} < 12; port++)); do
  grep -qx "$(printf %04X "$port")" <<<"$used_ports" || ports+=("$port")
done
export LEADER_PORT=${ports[0]} FOLLOWER1_PORT=${ports[1]} FOLLOWER2_PORT=${ports[2]} FOLLOWER3_PORT=${ports[3]}
export FOLLOWER4_PORT=${ports[4]} FOLLOWER5_PORT=${ports[5]} ALLOW_FAULTS=1
export N0_PORT=${ports[6]} N1_PORT=${ports[7]} N2_PORT=${ports[8]} N3_PORT=${ports[9]} N4_PORT=${ports[10]}
export RESTORE_FROM=
unset QUORATE_TOKEN CLUSTER_TOKEN ALLOW_ANONYMOUS
# Meant for other programs. Each would stop a node.
export LOG=/var/log/other.log BACKUP_DIR=s3://other WRITE_TIMEOUT=30

# shellcheck source=scripts/docker_test/account.sh
. scripts/docker_test/account.sh

# ---- leaving nothing behind -------------------------------------------------------------------------------------------

images() { docker image ls --all --quiet | sort --unique; }

# The images that this run has made, base images not included: those under its own names, what they are built upon, and the
# layers that its builds have named. What others made meanwhile is not among them.
made() {
  local name
  {
    docker image history --quiet "$image"
    docker image history --quiet "$build_image"
    for name in "${other_images[@]}"; do docker image history --quiet "$name"; done
    # The engine's old builder says so for each layer, also of a build that was broken off.
    sed -n 's/^ ---> \([0-9a-f]\{12\}\)$/\1/p; s/^Successfully built \([0-9a-f]\{12\}\)$/\1/p' "$log"
  } 2>/dev/null | sed 's/^sha256://' | cut -c 1-12 | sort --unique | grep -v missing |
    comm -23 - "$work/images_before" | comm -12 - <(images) | comm -23 - <(base_ids)
}

# The base images that this run has made or pulled.
base_ids() {
  for base in "${base_images[@]}"; do docker image ls --quiet "$base"; done | sort --unique
}

# Its own, and those that compose makes for quorum_latency.sh.
networks() { docker network ls --filter "name=^${project}_" --format '{{.Name}}'; }

# What there is of this run, a line each.
left_behind() {
  local name
  docker container ls --all --filter "label=com.docker.compose.project=$project" --format 'container {{.Names}}'
  docker volume ls --filter "label=com.docker.compose.project=$project" --format 'volume {{.Name}}'
  for name in $(networks); do
    if [ "$(docker network inspect --format '{{len .Containers}}' "$name")" = 0 ]; then
      echo "warning: the engine keeps the empty network $name: restart it, then remove that" >&2
    else
      echo "network $name"
    fi
  done
  made | sed 's/^/image /'
}

clean_up() {
  local status=$? left base
  # From here on everything is tried, whatever failed before it.
  set +e +o pipefail
  trap '' INT TERM
  touch "$work/stop"
  if [ -n "$child" ]; then kill -TERM -- "-$child"; fi
  if [ -n "$registry_process" ]; then kill "$registry_process"; fi
  if [ "$status" -ne 0 ] && [ "$status" -lt 128 ] && [ -s "$log" ]; then
    echo "--- the last of the log" >&2
    grep -Ev ' \.\.\. (done)?\s*$' "$log" | tail -n 40 >&2
    scripts/lib/compose.sh logs --tail=30 2>&1 | tail -n 120 >&2
    if [ -p "$work/keyboard" ]; then tail -n 40 "$work/screen" | cat --show-nonprinting >&2; fi
  fi
  wait
  {
    if [ -n "${secured:-}" ]; then "${secured[@]}" down --volumes --remove-orphans --timeout 5; fi
    scripts/lib/compose.sh down --volumes --remove-orphans --timeout 5
    docker rm --force "$project-lone"
    docker volume rm "${project}_backups"
    # Those of the other cluster, if both were up.
    docker volume ls --quiet --filter "label=com.docker.compose.project=$project" | xargs --no-run-if-empty docker volume rm
    networks | xargs --no-run-if-empty docker network rm
    left=$(made)
    # Without pruning, which would take layers of the user's build cache as well. Each is in the way of the one below.
    docker image rm --no-prune "${other_images[@]}" "$image" "$build_image"
    while [ -n "$left" ]; do
      # shellcheck disable=SC2086 # ids, one a word
      docker image rm --no-prune $left 2>/dev/null | grep '^Deleted' || break
      left=$(comm -12 <(sort <<<"$left") <(images))
    done
    for base in "${base_images[@]}"; do docker image rm --no-prune "$base"; done
  } >/dev/null 2>&1
  left=$(left_behind)
  if [ -n "$left" ]; then
    printf 'left behind:\n%s\n' "$left" >&2
    status=1
  fi
  rm -rf "$work"
  if [ "$status" -eq 0 ]; then echo "docker: $passed passed, 0 failed"; fi
  exit "$status"
}

child=
registry_process=
base_images=()
other_images=()
images >"$work/images_before"
trap clean_up EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

# Runs a command that takes long, in a process group of its own: a signal is heard meanwhile, and ends all of it.
run() {
  setsid --wait "$@" >>"$log" 2>&1 &
  child=$!
  local status=0
  wait "$child" || status=$?
  child=
  return "$status"
}

# When containers start and stop side by side, the engine can miscount the endpoints of their network, and then refuses to remove it
# (https://github.com/moby/moby/issues/42119). So that `down` need not, the clusters run in networks of this script.
docker network create "$network" >/dev/null
docker network create "${project}_apps" >/dev/null
for file in docker-compose.yml docker-compose.raft.yml; do
  sed "s/^    driver: bridge\$/    external: true\n    name: $network/" "$file" >"$work/$file"
  echo "  default: { external: true, name: ${project}_apps }" >>"$work/$file"
done
export QUORATE_COMPOSE=$work/docker-compose.yml

# ---- looking at the cluster -------------------------------------------------------------------------------------------

fail() {
  echo "FAILED: $*" >&2
  exit 1
}

ok() {
  passed=$((passed + 1))
  printf 'ok %3ds  %s\n' "$SECONDS" "$*"
}

# until_true SECONDS WHAT COMMAND…: waits for the command to succeed.
until_true() {
  local deadline=$((SECONDS + $1)) what=$2
  shift 2
  until "$@"; do
    if [ "$SECONDS" -ge "$deadline" ]; then fail "in vain waited for: $what"; fi
    sleep 0.1
  done
}

container() {
  docker container ls --all --quiet --no-trunc --filter "label=com.docker.compose.project=$project" \
    --filter "label=com.docker.compose.service=$1"
}

containers() { for node in "${nodes[@]}"; do echo "$node $(container "$node")"; done; }

# Where a node is reached from this machine now.
url() {
  local address
  address=$(docker port "$(container "$1")" | sed -n '1s/.* -> //p')
  echo "http://$address"
}

# Writers take the address from a file.
publish_leader() {
  url leader >"$work/leader.new"
  mv "$work/leader.new" "$work/leader"
}

# A quorate command in the container of a node.
in_node() {
  local node=$1
  shift
  docker exec "$(container "$node")" quorate "$@"
}

# A quorate command in the network of this machine, where the names of the containers mean nothing.
on_host() { docker run --rm --network host "$image" "$@"; }

# serves_the_host LEADER FOLLOWER NODES [OPTION…]: clients on this machine are given addresses that they can use. OPTION: of `bench`.
serves_the_host() {
  local leader follower count=$3 inside=$2 shown
  leader=$(url "$1") follower=$(url "$2")
  shift 3
  shown=$(curl --silent --request PUT --oauth2-bearer local-only --json '{"running":false}' "$follower/api/load")
  [[ $shown == *'"leader":"'"$leader"'"'* ]] || fail "a 421 does not name the leader's published port: $shown"
  shown=$(on_host status --url "$follower") || fail "status has failed on the host: $shown"
  if [[ $shown == *'no response'* ]] || [ "$(grep -c ' http://127\.0\.0\.1:[0-9]*$' <<<"$shown")" -ne "$count" ]; then
    fail "status does not reach all nodes from the host: $shown"
  fi
  shown=$(in_node "$inside" status) || fail "status has failed in a container: $shown"
  if [[ $shown == *'no response'* ]] || [ "$(grep -c ' http://[a-z0-9]*:500[01]$' <<<"$shown")" -ne "$count" ]; then
    fail "status does not reach all nodes from a container: $shown"
  fi
  on_host bench --leader "$leader" --writes 50 --warmup 5 "$@" >>"$log" 2>&1 || fail "bench --leader has failed on the host"
  curl --silent --fail --output /dev/null "$follower/faults" || fail "ALLOW_FAULTS has not reached $inside"
  ok "from the host, 421 responses, status and bench --leader use the published ports"
}

is_healthy() { [ "$(docker inspect --format '{{.State.Health.Status}}' "$(container "$1")")" = healthy ]; }

is_ready() { curl --silent --fail --max-time 5 --output /dev/null "$(url "$1")/ready"; }

# Stops and starts a container. Were the node not done within the time that compose grants it, the engine would kill it.
restart() {
  local id code
  id=$(container "$1")
  docker stop "$id" >/dev/null
  code=$(docker inspect --format '{{.State.ExitCode}}' "$id")
  [ "$code" -eq 0 ] || fail "$1 did not stop by itself: exit code $code"
  docker start "$id" >/dev/null
}

# How the leader calls a follower.
has_state() { in_node leader status 2>/dev/null | grep -Eq "^[^ ]+ +follower +$2(,.*[^ ])? .* http://$1:5000\$"; }

is_whole() { [ "$(in_node leader status 2>/dev/null | grep -Ec '^[^ ]+ +follower +up ')" -eq 5 ]; }

has_acknowledged() { [ "$(count acked)" -ge "$1" ]; }

# writes_go_on WHILE: so many more are acknowledged.
writes_go_on() {
  until_true 60 "300 more acknowledged writes, $1" has_acknowledged $(($(count acked) + 300))
  ok "writes are acknowledged $1"
}

# What a node holds, as lines of key, version, value.
holdings() { in_node "$1" data --local; }

are_equal() {
  local node
  holdings leader >"$work/data.leader" 2>>"$log" || return 1
  for node in "${nodes[@]:1}"; do
    holdings "$node" >"$work/data.$node" 2>>"$log" || return 1
    cmp --silent "$work/data.leader" "$work/data.$node" || return 1
  done
}

# is_measured DIR [HIGHEST]: its report has the quorums from 1 to HIGHEST, by default 5, and no others.
is_measured() {
  [ "$(grep -Eo '"quorum": ?[0-9]+' "$1/results.json" | grep -Eo '[0-9]+' | sort --unique)" = "$(seq "${2:-5}")" ]
}

# at NODE ARGUMENT…: as in_node, with QUORATE_TOKEN, and with its remarks in the log.
at() { docker exec --env QUORATE_TOKEN "$(container "$1")" quorate "${@:2}" 2>>"$log"; }

# exports_and_imports NODE: both commands work in its container, which is read-only and has no temporary directory.
exports_and_imports() {
  at "$1" put exported/key '[1]' >/dev/null || fail "no write before the export"
  at "$1" export --prefix exported/ >"$work/export" || fail "export has failed in $1"
  at "$1" put exported/key '[2]' >/dev/null || fail "no write after the export"
  docker exec --interactive --env QUORATE_TOKEN "$(container "$1")" quorate import - <"$work/export" >>"$log" 2>&1 ||
    fail "import has failed in $1"
  at "$1" export --prefix exported/ | cmp - "$work/export" || fail "the import has not brought the value back"
  grep -qF '"value":[1]' "$work/export" || fail "the export lacks the value"
  ok "export and import work in the container of $1"
}

# restores NODE OTHER [OPTION…]: the documented backup and restore at NODE bring OTHER back to the state of the backup. OPTION: of compose.
restores() {
  local node=$1 other=$2 compose
  shift 2
  compose=$(printf '%q ' "$PWD/scripts/lib/compose.sh")
  # documented N: that block of commands in the section. Only `down` goes without the options.
  documented() {
    local lines
    lines=$(sh_block docs/backup.md 'With docker compose' "$1")
    shift
    lines=${lines// leader / $node }
    lines=${lines//docker compose down/$compose down}
    (cd "$work" && bash -e -c "${lines//docker compose/$compose \"\$@\"}" bash "$@") >>"$log" 2>&1
  }
  is_restored() { at "$other" data --local | cmp --silent - "$work/data.saved"; }
  at "$node" put saved 1 >/dev/null || fail "no write before the backup"
  documented 1 "$@" || fail "the documented backup has failed at $node"
  [ "$(stat --format %a "$work/monday.backup")" = 600 ] || fail "others can read the backup"
  at "$node" data >"$work/data.saved"
  at "$node" put not-saved 1 >/dev/null || fail "no write after the backup"
  documented 2 "$@" || fail "the documented restore has failed at $node"
  until_true 60 "$other to hold the backup's keys and no others" is_restored
  rm "$work/monday.backup"
  ok "the documented backup and restore work at $node $*"
}

# serves_added_services NODE OTHER: a service of an override reaches NODE, and on the nodes' network
# OTHER too.
serves_added_services() {
  local added=(scripts/lib/compose.sh --file "$work/added.yml" run --rm --no-deps -T)
  echo "services: { plain: { image: $image }, joined: { image: $image, networks: [quorate] } }" >"$work/added.yml"
  run "${added[@]}" plain health --url "$1" || fail "a service of an override does not reach $1"
  run "${added[@]}" joined health --url "$2" || fail "a service on the nodes' network does not reach $2"
  ok "the services of an override reach $1 and $2"
}

# ---- a reader's terminal ----------------------------------------------------------------------------------------------

# open_terminal SHELL: starts that command line on a pseudo-terminal, in the clone. It prints to $work/screen.
open_terminal() {
  mkfifo "$work/keyboard"
  : >"$work/screen"
  # Bash would have a background job ignore Ctrl-C.
  setsid env --chdir "$clone" --default-signal=INT SHELL=/bin/sh TERM=xterm HISTFILE= \
    script --quiet --command "exec env PS1='prompt> ' $1" /dev/null <"$work/keyboard" >>"$work/screen" &
  child=$!
  exec {keyboard}>"$work/keyboard"
  until_true 30 "the prompt of $1" screen_shows 'prompt> '
}

# Types its input, without waiting for the commands in it.
type_in() { cat >&"$keyboard"; }

screen_shows() { grep -qaF "$1" "$work/screen"; }

has_ended() { ! kill -0 "$1" 2>/dev/null; }

close_terminal() {
  type_in <<<exit
  until_true 60 "the shell to exit" has_ended "$child"
  exec {keyboard}>&-
  child=
  rm "$work/keyboard"
}

# sh_block PAGE HEADING N: that block of commands in the section.
sh_block() { sed -n "/^## $2\$/,/^## /p" "$1" | awk -v n="$3" '/^```/ { fence++; next } fence == 2 * n - 1'; }

# ---- the images -------------------------------------------------------------------------------------------------------

check_judge

scripts/lib/windows_copy.sh "$work/sources"
if [ -n "$binary" ]; then
  rm "$work/sources/.dockerignore"
  install --strip --mode 755 "$binary" "$work/sources/quorate"
  scripts/notices.sh >"$work/sources/THIRD-PARTY-NOTICES"
  add_dockerfile "$work/sources"
fi

mapfile -t from < <(sed -n 's/^FROM \([^ ]*\).*/\1/p' "$work/sources/Dockerfile")
for base in "${from[@]}"; do
  docker image inspect "$base" >/dev/null 2>&1 || base_images+=("$base")
done
for base in "${base_images[@]}"; do
  if ! run timeout 300 docker pull "$base"; then
    echo "$base cannot be pulled: making the base images here"
    run scripts/base_images.sh make ${binary:+node} || fail "the base images cannot be made"
    break
  fi
done
ok "the images that the Dockerfile starts from are there"

# $with_shell: the arguments of `docker run` for a shell, which the node's image lacks.
if [ -n "$binary" ]; then
  with_shell=(--volume /bin/sh:/bin/sh:ro --entrypoint '' "$image" sh)
else
  # By itself and with a name, so that its layers can be removed.
  run docker build --target build --tag "$build_image" "$work/sources" || fail "the program was not built"
  with_shell=("$build_image" sh)
fi
run docker build --tag "$image" "$work/sources" || fail "the image was not built"

bytes=$(docker image inspect --format '{{.Size}}' "$image")
# The limit keeps build tools and sources out, and has room for the unoptimised program of CI.
[ "$bytes" -lt 70000000 ] || fail "the image has $bytes bytes"
settings=$(docker image inspect --format '{{range .Config.Env}}{{println .}}{{end}}' "$image" | sed 's/=.*//' | xargs)
for setting in $settings; do
  case $setting in
    PATH | SSL_CERT_FILE | HOST | PORT | QUORATE_URL) ;;
    *) fail "the image has a variable of the machine that made it: $setting" ;;
  esac
done
ok "the image of ${binary:-sources with CRLF and no exec bits} has $((bytes / 1000000)) MB, and nothing of this machine's settings"

# With the project's label, by which a container or a volume that is left behind is found.
lone=$project-lone
lone_label=com.docker.compose.project=$project
start_lone() {
  docker run --detach --name "$lone" --label "$lone_label" --network none --read-only --volume "$lone:/data" \
    --env MODE=raft --env ADVERTISE=127.0.0.1:5000 --env CLUSTER_TOKEN=secret "$image" >/dev/null
  docker exec "$lone" quorate health --ready --wait 30s >>"$log" 2>&1 ||
    fail "a lone container is not ready: $(docker logs "$lone" 2>&1)"
}

docker volume create --label "$lone_label" "$lone" >/dev/null
start_lone
docker exec "$lone" quorate put kept 1 --token secret >>"$log" 2>&1 || fail "a lone container rejects its token"
answer=$(docker exec "$lone" quorate get kept 2>&1 || true)
[[ $answer == *unauthorized* ]] || fail "a read without a token got $answer"

docker rm --force "$lone" >/dev/null
start_lone
answer=$(docker exec "$lone" quorate get kept --linearizable --token secret 2>&1 || true)
[ "$answer" = 1 ] || fail "after the container was replaced, a read got $answer"
docker rm --force "$lone" >/dev/null
docker volume rm "$lone" >/dev/null
ok "a lone container requires its token, and keeps its data on the volume without DATA_DIR"

# Where the commands of the manual run.
clone=$work/clone
cp --recursive "$work/sources" "$clone"
cp --recursive --parents scripts/quorum_latency.sh scripts/quorate.sh scripts/lib docker-compose.tls.yml "$clone"
cp "$work"/docker-compose{,.raft}.yml "$clone"

if [ "$only" = tls ]; then
  # shellcheck source=scripts/docker_test/tls.sh
  . scripts/docker_test/tls.sh
  exit 0
elif [ "$only" = class ]; then
  # shellcheck source=scripts/docker_test/class.sh
  . scripts/docker_test/class.sh
  exit 0
elif [ "$only" = raft ]; then
  # shellcheck source=scripts/docker_test/raft.sh
  . scripts/docker_test/raft.sh
  exit 0
fi

# ---- a cluster as it should be ----------------------------------------------------------------------------------------

# shellcheck source=scripts/docker_test/docs.sh
. scripts/docker_test/docs.sh

for node in "${nodes[@]}"; do
  is_healthy "$node" || fail "$node is not healthy"
  [ "$(docker top "$(container "$node")" -o pid,uid | awk 'NR > 1 && $2 == 0' | wc -l)" -eq 0 ] || fail "$node runs as root"
done
ok "all six are healthy, and none runs as root"

answer=$(docker run --rm --network none --user 1234:1235 -e ROLE=follower -e HOST=127.0.0.1 -e DATA_DIR=/data "$image" 2>&1 || true)
[[ $answer == *'chown -R 1234:1235'* ]] || fail "a directory of another owner was rejected with $answer"
ok "a node names the owner that its directory needs"

answer=$(curl --silent --json '{"key":"greeting","value":{"text":"hello","n":1.0}}' "$(url leader)/write")
[[ $answer =~ '"version":'([0-9]+)',"acks":3,"quorum":3,"node_id":"leader"' ]] || fail "a write was answered with $answer"
version=${BASH_REMATCH[1]}
for node in "${nodes[@]}"; do
  answer=$(curl --silent "$(url "$node")/read?key=greeting&min_version=$version")
  [[ $answer == *'"value":{"text":"hello","n":1.0},"version":'"$version"',"node_id":"'"$node"'"'* ]] || fail "$node answered a read with $answer"
done
answer=$(curl --silent --json '{"key":"greeting","value":1}' "$(url follower1)/write")
[[ $answer == *'"error":"not_leader"'* ]] || fail "a follower answered a write with $answer"
ok "what curl writes to the leader it reads from all six"

# ---- a crash of all nodes ---------------------------------------------------------------------------------------------

# Once the writers have stopped, all six must be equal and agree with the accounts.
has_lost_nothing() {
  local complaints
  until_true 30 "all six to be equal" are_equal
  ok "all six hold the same $(wc -l <"$work/data.leader") keys, values and versions"
  sed '/^greeting\t/d' "$work/data.leader" >"$work/data"
  complaints=$(judge "$work/data" "$work"/account.[0-9])
  [ -z "$complaints" ] || fail "$complaints"
  ok "of $(count acked) acknowledged writes none is lost; $(count unknown) were unknown, $(count refused) refused"
}

# start_writers FIRST: each number has its own keys and account, so it serves only once.
start_writers() {
  local writer
  rm -f "$work/stop"
  publish_leader
  for ((writer = $1; writer < $1 + writers; writer++)); do
    : >"$work/account.$writer"
    write_and_account "$writer" &
  done
}

in_node leader serve --print-settings | grep -E '^DURABILITY +disk ' >/dev/null || fail "writes do not wait for disks"
mapfile -t all_six < <(containers | cut -d ' ' -f 2)
start_writers 1
writes_go_on "with all nodes up"

# The writers stop before the nodes return, because a later write to a key would hide the loss of an earlier one.
docker kill "${all_six[@]}" >/dev/null
touch "$work/stop"
wait
docker start "${all_six[@]}" >/dev/null
until_true 60 "the leader to be ready after kill -9 of all nodes" is_ready leader
until_true 30 "all followers to be up" is_whole
has_lost_nothing

# ---- faults -----------------------------------------------------------------------------------------------------------

start_writers $((1 + writers))
writes_go_on "after kill -9 of all nodes"

docker kill "$(container follower2)" >/dev/null
until_true 10 "follower2 to be called down" has_state follower2 down
writes_go_on "without a follower that was killed"
docker start "$(container follower2)" >/dev/null
until_true 30 "follower2 to be up again" has_state follower2 up
ok "a follower that was killed comes back, and catches up"

docker network disconnect "$network" "$(container follower4)"
until_true 10 "follower4 to be called down" has_state follower4 down
writes_go_on "without a follower that is cut off"
in_node follower4 get greeting >/dev/null || fail "a follower that is cut off does not answer with what it holds"
in_node follower4 health --ready >/dev/null || fail "a follower that is cut off is no longer ready to read from"
[ "$(in_node follower4 health)" = degraded ] || fail "a follower that is cut off does not say that it misses its leader"
docker network connect --alias follower4 "$network" "$(container follower4)"
until_true 30 "follower4 to be up again" has_state follower4 up
curl --silent --fail --output /dev/null "$(url follower4)/read?key=greeting" || fail "its port is not published again"
ok "a follower that was cut off goes on reading, and catches up when it is joined again"

restart leader
publish_leader
until_true 30 "the restarted leader to be ready" is_ready leader
writes_go_on "by a leader that was restarted"
until_true 30 "all followers to be up" is_whole

docker kill "$(container leader)" >/dev/null
docker start "$(container leader)" >/dev/null
publish_leader
until_true 30 "the killed leader to be ready" is_ready leader
writes_go_on "by a leader that was killed and started"
until_true 30 "all followers to be up" is_whole

restart follower1
until_true 30 "all followers to be up" is_whole
ok "nodes that are told to stop do so by themselves, in time"

# As when the machine shuts down: the node exits with 0, and nobody has told the engine to stop it. `docker kill` would count as that.
was_restarted() { [ "$(docker inspect --format '{{.RestartCount}} {{.State.Status}}' "$(container "$1")")" = "1 running" ]; }
# The shell may end with the node, so its exit code says nothing.
run docker run --rm --network none --pid "container:$(container follower3)" "${with_shell[@]}" -c 'kill 1' || true
until_true 30 "the engine to restart follower3" was_restarted follower3
until_true 30 "follower3 to be ready" is_ready follower3
until_true 30 "all followers to be up" is_whole
ok "a node that exits cleanly, as before a reboot, is started again"

# ---- another quorum ---------------------------------------------------------------------------------------------------

containers >"$work/containers_before"
has_history() { [[ $(curl --silent "$(url leader)/history?key=$1") == *"\"key\":\"$1\""* ]]; }
at leader put forgotten 1 >/dev/null || fail "no write before the quorum is changed"
at leader delete forgotten >/dev/null || fail "no delete before the quorum is changed"
has_history forgotten || fail "the key history lacks a change"
WRITE_QUORUM=9 run scripts/lib/compose.sh up --wait && fail "up --wait has passed a wrong setting"
WRITE_QUORUM=5 run scripts/lib/compose.sh up --detach || fail "the quorum was not changed"
export WRITE_QUORUM=5
containers >"$work/containers_after"
changed=$(comm -13 <(sort "$work/containers_before") <(sort "$work/containers_after") | cut -d ' ' -f 1 | xargs)
[ "$changed" = leader ] || fail "another quorum made these anew: $changed"
publish_leader
until_true 30 "the leader with another quorum to be ready" is_ready leader
if has_history forgotten; then fail "docs/compose.md says that a changed setting empties the key history"; fi
answer=$(curl --silent --json '{"key":"greeting","value":"all of you"}' "$(url leader)/write")
[[ $answer == *'"acks":5,"quorum":5,'* ]] || fail "with WRITE_QUORUM=5 a write was answered with $answer"
writes_go_on "by all five, with WRITE_QUORUM=5, and only the leader was made anew"

# ---- nothing is lost --------------------------------------------------------------------------------------------------

touch "$work/stop"
wait
has_lost_nothing

serves_the_host leader follower1 6
serves_added_services leader:5000 follower1:5000

# ---- the disks --------------------------------------------------------------------------------------------------------

# kept_after WHAT: all six come back with what they held.
kept_after() {
  until_true 60 "the leader to be ready after $1" is_ready leader
  until_true 30 "all six to be equal after $1" are_equal
  cmp "$work/data.before" "$work/data.leader" || fail "$1 has changed the data"
  ok "$1 keeps the data"
}
until_true 30 "all six to be equal before a restart" are_equal
cp "$work/data.leader" "$work/data.before"
run scripts/lib/compose.sh restart || fail "the cluster was not restarted"
kept_after "restart"
run scripts/lib/compose.sh down || fail "the cluster did not go down"
run scripts/lib/compose.sh up --no-build --detach || fail "the cluster did not come up again"
kept_after "down and up"

exports_and_imports leader
restores leader follower5
until_true 30 "all followers to be up" is_whole

# status_of PATH [CURL_OPTION…]: the status of the leader's response.
status_of() { curl --silent --max-time 10 --output /dev/null --write-out '%{http_code}' "${@:2}" "$(url leader)$1"; }

# Any starting leader fails its health check. One that names its file has heard the followers, and rejected them.
waits_for_its_data() { [[ $(docker inspect --format '{{json .State.Health}}' "$(container leader)") == *leader.json* ]]; }

run scripts/lib/compose.sh down || fail "the cluster did not go down"
docker volume rm "$project"_follower{1..5} >/dev/null
run scripts/lib/compose.sh up --no-build --detach || fail "the cluster did not come up with empty followers"
until_true 60 "the leader to wait for its data" waits_for_its_data
if is_healthy leader; then fail "a leader with empty followers is healthy"; fi
[ "$(status_of '/read?key=saved')" = 503 ] || fail "a leader with empty followers serves a read"
[ "$(status_of /write --json '{"key":"saved","value":2}')" = 503 ] || fail "a leader with empty followers takes a write"
ok "a leader whose followers have lost their volumes does not serve an empty store"

run scripts/lib/compose.sh down --volumes || fail "the cluster did not go down"
MAX_DELAY=2s run scripts/lib/compose.sh up --no-build --wait || fail "no new cluster came up"
is_ready leader || fail "up --wait has not waited for the leader to be ready"
until_true 30 "all followers to be up" is_whole
[ "$(status_of '/read?key=saved')" = 404 ] || fail "down --volumes has kept a key"
at leader put fresh 1 >/dev/null || fail "the new cluster takes no write"
ok "down --volumes gives a fresh cluster, and MAX_DELAY=2s needs no other setting"

# ---- the measurement --------------------------------------------------------------------------------------------------

export WRITE_QUORUM=
printf '%s\n' QUORATE_BACKUP_DIR=/scheduled-backups QUORATE_BACKUP_EVERY=1s >"$work/env"
run env --unset QUORATE_BACKUP_DIR --unset QUORATE_BACKUP_EVERY scripts/lib/compose.sh --env-file "$work/env" up --no-build --detach ||
  fail "the settings of a file were not applied"
has_backup() { docker cp "$(container leader):$1" - | tar --list | grep '\.backup$' >/dev/null; }
until_true 30 "a scheduled backup in the volume" has_backup /scheduled-backups
ok "settings come from a file, and scheduled backups go to a volume"

printf '%s\n' BACKUP_DIR=/restore/own BACKUP_EVERY=1s >"$work/own.env"
echo "services: { leader: { env_file: own.env } }" >"$work/override.yml"
run scripts/lib/compose.sh --file "$work/override.yml" up --no-build --detach || fail "the override was not applied"
until_true 30 "a scheduled backup where the override's env_file says" has_backup /restore/own
ok "the compose file leaves the settings of an override's env_file in force"

until_true 30 "all followers to be up" is_whole
docker stop "$(container follower2)" >/dev/null
run scripts/quorum_latency.sh "$work/four" --writes 50 --warmup 5 --repeats 1 || fail "nothing was measured with a stopped follower"
is_measured "$work/four" 4 || fail "not quorums 1 to 4 were measured"
ok "quorum_latency.sh measures the quorums that a stopped follower leaves"

echo 'services: { leader: { environment: { FOLLOWERS: "http://follower1:5000, follower2:5000, follower3:5000/,follower4:5000" } } }' \
  >"$work/override.yml"
run scripts/lib/compose.sh --file "$work/override.yml" up --no-build --no-deps --detach leader || fail "FOLLOWERS was not changed"
run scripts/quorum_latency.sh "$work/three" --writes 50 --warmup 5 --repeats 1 || fail "nothing was measured with other FOLLOWERS"
is_measured "$work/three" 3 || fail "not quorums 1 to 3 were measured"
ok "quorum_latency.sh measures only the followers that the leader has"

# With one of its four followers, the leader cannot recover.
docker stop "$(container follower3)" "$(container follower4)" >/dev/null
restart leader
scripts/quorum_latency.sh "$work/late" --writes 50 --warmup 5 --repeats 1 >"$work/late.log" 2>&1 &
measurement=$!
until_true 30 "the measurement to wait for the leader" grep -qs '^waiting up to' "$work/late.log"
docker start "$(container follower3)" "$(container follower4)" >/dev/null
wait "$measurement" || fail "nothing was measured with a restarting leader: $(<"$work/late.log")"
is_measured "$work/late" 1 || fail "not the quorum of the one running follower was measured"
ok "quorum_latency.sh waits for a leader that restarts"

docker volume create "${project}_backups" >/dev/null
run scripts/lib/compose.sh down --volumes || fail "the cluster did not go down"
docker volume rm "${project}_backups" >/dev/null || fail "down has removed the volume of another compose file"
ok "down --volumes keeps a volume that an override has named backups"

echo 'services: { leader: { environment: { MAX_DELAY: 3ms } } }' >"$work/sources/docker-compose.override.yml"
MAX_DELAY_MS=1000 QUORATE_COMPOSE=$work/sources/docker-compose.yml \
  run scripts/quorum_latency.sh "$work/own" --writes 50 --warmup 5 --repeats 1 || fail "no cluster was started and measured"
is_measured "$work/own" || fail "not all five quorums were measured"
grep -q '"max_delay_us": 3000' "$work/own/results.json" || fail "the override was ignored"
grep -q '^warning: MAX_DELAY_MS is not a setting' "$log" || fail "MAX_DELAY_MS was ignored without a word"
[ -z "$(container leader)" ] || fail "the measurement has left its cluster behind"
ok "quorum_latency.sh starts a cluster with its override, warns of a mistyped delay, and takes it down"

old=(env COMPOSE=docker-compose scripts/lib/compose.sh)
run "${old[@]}" --file docker-compose.tls.yml --file "$work/docker-compose.raft.yml" config --quiet || fail "compose 1 rejects a file"
run "${old[@]}" up --no-build --detach || fail "the cluster did not come up with compose 1"
COMPOSE=docker-compose run scripts/quorum_latency.sh "$work/old" --writes 50 --warmup 5 --repeats 1 ||
  fail "nothing was measured with compose 1"
COMPOSE=docker-compose serves_added_services leader:5000 follower1:5000
run "${old[@]}" down --volumes || fail "the volumes were not removed"
ok "compose 1 reads the files, and runs a cluster that can be measured"

# shellcheck source=scripts/docker_test/class.sh
. scripts/docker_test/class.sh

# shellcheck source=scripts/docker_test/tls.sh
. scripts/docker_test/tls.sh

# shellcheck source=scripts/docker_test/raft.sh
. scripts/docker_test/raft.sh
