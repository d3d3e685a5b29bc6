# shellcheck shell=bash
# Variables of docker_test.sh, which sources this.
# shellcheck disable=SC2154
# The part of docker_test.sh about images that somebody else has built: "For a class" of docs/compose.md, through a
# registry on loopback and as a file, the image of a release, and which image quorum_latency.sh measures.

registry=127.0.0.1:${ports[11]}
repository=$registry/$project
other_images=("$repository:class" "$project-class")
architecture=$(docker version --format '{{.Server.Arch}}')
release=$(docker run --rm --network none "$image" --version | cut -d ' ' -f 2)

# The teacher's builds compile nothing. The student's clone has no Dockerfile, so any build there fails.
teacher=$work/teacher/quorate
student=$work/student/quorate
for directory in "$teacher" "$student"; do
  mkdir -p "$directory"
  sed "0,/^version = .*/s//version = \"$release\"/" Cargo.toml >"$directory/Cargo.toml"
  cp --recursive --parents scripts/{quorum_latency.sh,quorate.sh,lib} "$directory"
  cp "$work"/docker-compose{,.raft}.yml "$directory"
  sed --in-place "s/{QUORATE_IMAGE:-quorate}/{QUORATE_IMAGE:-$project-class}/" "$directory"/docker-compose*.yml
done
printf 'FROM %s\nCOPY source /source\n' "$image" >"$teacher/Dockerfile"
printf '%s\n' '*' '!source' >"$teacher/.dockerignore"
echo first >"$teacher/source"

# One follower is enough, and starts sooner.
cat <<'END' | tee "$teacher/docker-compose.override.yml" >"$student/docker-compose.override.yml"
services:
  leader: { depends_on: !reset [], environment: { FOLLOWERS: "follower1:5000", WRITE_QUORUM: "1" } }
  follower2: &unused { profiles: [unused] }
  follower3: *unused
  follower4: *unused
  follower5: *unused
END

# in_clone DIRECTORY IMAGE COMMANDS: runs them there. An empty IMAGE leaves the name to .env.
in_clone() { run env --chdir "$1" --unset QUORATE_COMPOSE --unset QUORATE_IMAGE ${2:+"QUORATE_IMAGE=$2"} bash -e -c "$3"; }

# class_block N: that block of the manual, with this test's names for the images.
class_block() {
  sh_block docs/compose.md 'For a class' "$1" |
    sed -E "s#registry\.example\.org/course/quorate#$repository:class#; s/([ =])quorate( |\$)/\1$project-class\2/"
}

id_of() { docker image inspect --format '{{.Id}}' "$1"; }

measure='scripts/quorum_latency.sh report --quorums 1 --writes 20 --warmup 0 --repeats 1 >said 2>&1 || { cat said; false; }'

# ---- through a registry ---------------------------------------------------------------------------------------

cat >"$work/registry.yml" <<END
version: 0.1
storage: { filesystem: { rootdirectory: $work/registry } }
http: { addr: "$registry" }
END
docker-registry serve "$work/registry.yml" >"$work/registry.log" 2>&1 &
registry_process=$!
until_true 30 "the registry" curl --silent --fail --output /dev/null "http://$registry/v2/"

in_clone "$teacher" '' "$(class_block 3)" || fail "the teacher's image was not pushed"
docker image rm --no-prune "$repository:class" >/dev/null
in_clone "$student" '' "$(class_block 4)" || fail "the student's cluster did not start from the registry"
in_clone "$student" '' "
  docker compose --file docker-compose.raft.yml up --detach n0
  source scripts/quorate.sh
  quorate health --ready --wait 60s
  quorate put class 1
  quorate health --wait 60s --url localhost:$N0_PORT
  docker compose --file docker-compose.yml --file docker-compose.raft.yml down --volumes" ||
  fail "the pulled image does not serve both compose files and the tour's function"
rm "$student/.env"
ok "a student runs both compose files and the tour's function with an image from a registry"

# ---- the image of a release -----------------------------------------------------------------------------------

tarball=$work/quorate-$release-$(uname -m)-linux.tar.gz
other_images+=("$repository:$release" "$repository:$release-$architecture")
tar --create --gzip --file "$tarball" --directory "$work/teacher" quorate/{Dockerfile,source}
run scripts/release_image.sh "${repository^^}" "$tarball" || fail "the image of a release was not pushed"
listed=$(docker manifest inspect --insecure "$repository:$release" | jq --raw-output '.manifests[].platform.architecture')
[ "$listed" = "$architecture" ] || fail "the image of a release is for $listed"
run docker run --rm --network none "$repository:$release" --version || fail "the image of a release does not run"
kill "$registry_process"
registry_process=
ok "release_image.sh pushes an image that lists its architectures"

# ---- as a file ------------------------------------------------------------------------------------------------

echo second >"$teacher/source"
in_clone "$teacher" '' "$(class_block 1)" || fail "the teacher's image was not saved"
mv "$teacher/quorate-image.tar.gz" "$student"
docker image rm --no-prune "$project-class" >/dev/null
in_clone "$student" '' "$(class_block 2)" || fail "the student's cluster did not start from the file"
until_true 30 "the student's first write" \
  curl --silent --fail --output /dev/null --json '{"key":"class","value":1}' "$(url leader)/write"
ok "a student runs a cluster with an image from a file"
run scripts/lib/compose.sh down --volumes || fail "the student's cluster did not go down"

# ---- which image is measured ----------------------------------------------------------------------------------

# said DIRECTORY PATTERN: the last measurement there has printed such a line.
said() { grep -q "$2" "$1/said" || fail "the measurement has not said '$2': $(<"$1/said")"; }

# events_since TIME EVENT OPTION…: the name and the image of each container with that event.
events_since() {
  docker events --since "$1" --until "$(date +%s.%N)" --filter type=container --filter "event=$2" "${@:3}" \
    --format '{{.Actor.Attributes.name}} {{.Actor.Attributes.image}}'
}

# measures DIRECTORY IMAGE SOURCE: the script succeeds there, and all nodes ran a build of that source.
measures() {
  local since used holder found
  since=$(date +%s.%N)
  in_clone "$1" "$2" "$measure" || fail "nothing was measured instead of the source '$3'"
  # The log of a build is how its layers are found and removed.
  cat "$1/said" >>"$log"

  used=$(events_since "$since" stop --filter "label=com.docker.compose.project=$project" |
    cut -d ' ' -f 2 | sort --unique)
  holder=$(docker container create "$used") || fail "the nodes did not run one image: $used"
  found=$(docker container cp "$holder:/source" - | tar --extract --to-stdout)
  docker container rm "$holder" >/dev/null
  [ "$found" = "$3" ] || fail "the source '$found' was measured instead of '$3': $(<"$1/said")"

  # By id, because the next build takes its name.
  other_images+=("$(id_of "$used")")
}

# The student's .env has the default name, as the manual has left it.
measures "$student" '' second
said "$student" "^QUORATE_IMAGE is set: measuring the image $project-class,"
if grep '^warning: the leader' "$student/said"; then fail "the clone's own version got a warning"; fi
ok "quorum_latency.sh measures the image that .env names"

other_images+=("$project-loaded")
docker tag "$project-class" "$project-loaded"
echo edited >"$teacher/source"
measures "$teacher" "$project-loaded" second
ok "quorum_latency.sh measures the image that the shell names, even if the sources differ"

measures "$teacher" '' edited
said "$teacher" '^QUORATE_IMAGE is not set: measuring your sources'
echo "export QUORATE_IMAGE='$project-loaded' # the teacher's" >"$teacher/.env"
echo emptied >"$teacher/source"
measure="QUORATE_IMAGE= $measure" measures "$teacher" '' emptied
ok "quorum_latency.sh builds the sources if QUORATE_IMAGE is unset, or empty in the shell"

# The registry is down, and the teacher's clone could build.
if in_clone "$teacher" "$repository:absent" "$measure"; then fail "a missing image was measured"; fi
said "$teacher" "^the image $repository:absent is missing and cannot be pulled"
ok "quorum_latency.sh fails if the named image cannot be pulled"

in_clone "$teacher" "$project-class" '
  docker compose up --detach
  echo rebuilt >source
  docker compose build leader' || fail "the image of a running cluster was not built again"
running_leader=$(container leader)
since=$(date +%s.%N)
in_clone "$teacher" '' "$measure" || fail "nothing was measured after a second build"
said "$teacher" "^measuring the running cluster as it is: .* $project-class\$"
[ "$(container leader)" = "$running_leader" ] || fail "the running cluster was replaced"
# Only the containerd store removes the old id, so with the classic one a success alone proves nothing.
grep -qx "quorum-latency-[0-9]* $project-class" <<<"$(events_since "$since" die)" ||
  fail "the bench was not started by the name of the leader's image"
other_images+=("$(id_of "$project-class")")
in_clone "$teacher" '' 'docker compose down' || fail "the teacher's cluster did not go down"
ok "quorum_latency.sh measures a running cluster after a second build"

sed --in-place '0,/^version = .*/s//version = "0.0.1"/' "$student/Cargo.toml"
measures "$student" "$project-loaded" second
said "$student" "^warning: the leader runs quorate $release, but this clone is quorate 0\.0\.1\$"
ok "quorum_latency.sh warns of an image of another version"

# Compose 1 cannot read the override, and five followers cannot recover from the data of one.
rm "$teacher/docker-compose.override.yml"
in_clone "$teacher" '' 'docker compose down --volumes' || fail "the teacher's volumes were not removed"
echo 'built by compose 1' >"$teacher/source"
COMPOSE=docker-compose measures "$teacher" '' second
rm "$teacher/.env"
COMPOSE=docker-compose measures "$teacher" '' 'built by compose 1'
in_clone "$teacher" '' 'docker compose down --volumes' || fail "the teacher's volumes were not removed"
ok "quorum_latency.sh follows the same rule with compose 1"

# ---- the tour's function ---------------------------------------------------------------------------------------

long_name=$project-$(printf 'x%.0s' {1..60})
echo "services: { follower1: { container_name: $long_name } }" >"$student/long.yml"
in_clone "$student" "$image" "
  docker compose --file docker-compose.yml --file long.yml up --detach follower1
  source scripts/quorate.sh
  export -f quorate
  bash -c 'quorate health --wait 30s --json' | grep '\"node_id\": *\"follower1\"'
  docker compose down --volumes" || fail "the tour's function does not reach a container with a long name"
ok "the tour's function reaches a container whose name is too long for DNS, from a child shell"

other_images+=("$project-s390x")
# In the format of `docker save`, because older engines import and build only for their own architecture.
mkdir "$work/s390x"
tar --create --file "$work/s390x/layer.tar" --directory "$teacher" source
jq --null-input --arg layer "sha256:$(sha256sum <"$work/s390x/layer.tar" | cut -d ' ' -f 1)" \
  '{architecture: "s390x", os: "linux", config: {}, rootfs: {type: "layers", diff_ids: [$layer]}}' >"$work/s390x/config.json"
echo '[{"Config":"config.json","RepoTags":["'"$project"'-s390x:latest"],"Layers":["layer.tar"]}]' >"$work/s390x/manifest.json"
tar --create --directory "$work/s390x" manifest.json config.json layer.tar | docker load >/dev/null
if in_clone "$student" "$project-s390x" "$measure"; then fail "an image of another architecture was measured"; fi
said "$student" "is for s390x, but this machine is $architecture"
[ -z "$(container leader)" ] || fail "a cluster of another architecture was started"
ok "quorum_latency.sh rejects an image of another architecture"
