# shellcheck shell=bash
# Variables of docker_test.sh, which sources this.
# shellcheck disable=SC2154
# The part of docker_test.sh about images that somebody else has built: "For a class" of docs/compose.md, through a
# registry on loopback and as a file, and the image of a release.

registry=127.0.0.1:${ports[11]}
repository=$registry/$project
other_images=("$repository:class" "$project-class")
architecture=$(docker version --format '{{.Server.Arch}}')
release=$(docker run --rm --network none "$image" --version | cut -d ' ' -f 2)

# Both clones are called quorate, as most are. The teacher's builds compile nothing. The student's has no
# Dockerfile, so any build there fails.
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
printf '%s\r\n' '*' '!source' '!LICENSE*' >"$teacher/.dockerignore"
echo first >"$teacher/source"

# One follower is enough, and starts sooner. Only the timed start has all five.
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

# With the release's source, the build cache would return that image, and the student's would be no loaded one.
echo second >"$teacher/source"
in_clone "$teacher" '' "$(class_block 1)" || fail "the teacher's image was not saved"
mv "$teacher/quorate-image.tar.gz" "$student"
docker image rm --no-prune "$project-class" >/dev/null
started=$SECONDS
COMPOSE_FILE=docker-compose.yml in_clone "$student" '' "$(class_block 2)" ||
  fail "the student's cluster did not start from the file"
until_true 30 "the student's first write" \
  curl --silent --fail --output /dev/null --json '{"key":"class","value":1}' "$(url leader)/write"
ok "a student needs $((SECONDS - started)) s from the file to the first write"
run scripts/lib/compose.sh down --volumes || fail "the student's cluster did not go down"

# ---- whose image it is ----------------------------------------------------------------------------------------

# measures DIRECTORY IMAGE SOURCE: the script succeeds there, and all nodes ran a build of that source.
measures() {
  local since used holder found
  since=$(date +%s.%N)
  in_clone "$1" "$2" "$measure" || fail "nothing was measured instead of the source '$3'"
  # The log of a build is how its layers and tags are found and removed.
  cat "$1/said" >>"$log"
  mapfile -t -O "${#other_images[@]}" other_images < <(sed -n 's/^measuring your sources, built as //p' "$1/said" |
    xargs --no-run-if-empty docker image ls --format '{{.Repository}}:{{.Tag}}')

  used=$(docker events --since "$since" --until "$(date +%s.%N)" --filter event=stop \
    --filter "label=com.docker.compose.project=$project" --format '{{.Actor.Attributes.image}}' | sort --unique)
  holder=$(docker container create "$used") || fail "the nodes did not run one image: $used"
  found=$(docker container cp "$holder:/source" - | tar --extract --to-stdout)
  docker container rm "$holder" >/dev/null
  [ "$found" = "$3" ] || fail "the source '$found' was measured instead of '$3': $(<"$1/said")"
}

# in_git COMMANDS: runs them in the teacher's clone, and commits under another address than that of its user.
in_git() {
  in_clone "$teacher" '' "
    git() { command git -c user.name=test -c user.email=other@example.org -c commit.gpgSign=false \"\$@\"; }
    $1" || fail "git has failed: $1"
}

# Only containerd notes the time of a load. There, it has to follow the changes that the image is meant to have.
name_after_changes() {
  if [[ $(docker info --format '{{.DriverStatus}}') == *containerd* ]]; then docker tag "$project-class"{,}; fi
}

# edit_later TEXT: the clock for files lags by milliseconds, so an edit could seem older than the tag before it.
edit_later() {
  echo "$1" >"$teacher/source"
  touch --date '1 second' "$teacher/source"
}

loaded=$(id_of "$project-class")
echo unchosen >"$teacher/source"
measures "$teacher" '' unchosen

sed --in-place "s/leader: {/& image: '$project-class:latest',/" "$teacher/docker-compose.override.yml"
echo pinned >"$teacher/source"
measures "$teacher" '' pinned
cp "$student/docker-compose.override.yml" "$teacher"
ok "without QUORATE_IMAGE, quorum_latency.sh builds the sources, also if an override names the image"

measures "$teacher" "$project-class" pinned
# Like a copy that was made after the image.
touch "$teacher"/{Dockerfile,source}
measures "$teacher" "$project-class" second
in_git 'git init --initial-branch main && git commit --allow-empty --message course
  git add Dockerfile source && git commit --message import'
measures "$teacher" "$project-class" second

# From here on, the teacher's directory is a clone of another. CRLF and modes are no edits.
in_git 'git clone . ../origin && git clone ../origin ../fresh && rm --recursive --force .git && mv ../fresh/.git .
  git config user.email me@example.org
  (cd ../origin && echo pulled >source && git commit --all --message pulled)
  git pull ../origin main
  sed --in-place "s/$/\r/" source && chmod +x source'
name_after_changes
measures "$teacher" "$project-class" second
ok "with QUORATE_IMAGE, quorum_latency.sh measures a loaded image in a new copy, after an import into git, and after a pull"

in_git 'git reset --hard
  (cd ../origin && echo elsewhere >source && git commit --all --message elsewhere --author "Me <me@example.org>")
  git pull'
name_after_changes
measures "$teacher" "$project-class" elsewhere

in_git 'git reset --hard HEAD^ && echo uncommitted >source'
measures "$teacher" "$project-class" uncommitted
in_git 'echo pushed >source && GIT_COMMITTER_DATE=2020-01-01T00:00:00Z git commit --all --message "older than the image"
  git push origin main:pushed'
name_after_changes
measures "$teacher" "$project-class" pushed

touch --date 2020-01-01 "$teacher/Dockerfile"
echo edited >"$teacher/source"
in_git 'rm --recursive --force .git && git init && git add Dockerfile source && git commit --message "import with an edit"'
# A later name does not make the image any newer.
docker tag "$project-class"{,}
measures "$teacher" "$project-class" edited
[ "$(id_of "$project-class")" = "$loaded" ] || fail "a loaded image was replaced"
rm --recursive --force "$teacher/.git"
ok "with QUORATE_IMAGE, quorum_latency.sh builds edits, with or without git, and keeps the loaded image"

measures "$teacher" "$repository:absent" edited
if id_of "$repository:absent" &>/dev/null; then fail "a build hides an image that could not be pulled"; fi
ok "quorum_latency.sh builds the sources if a pull fails, and leaves the name free"

other_images+=("$project-new" "$project-baseline")
measures "$teacher" "$project-new" edited
docker tag "$project-new" "$project-baseline"
edit_later last
measures "$teacher" "$project-baseline" last
[ "$(id_of "$project-baseline")" = "$(id_of "$project-new")" ] || fail "a second name of a build was moved"
measures "$teacher" "$project-new" last
[ "$(id_of "$project-baseline")" != "$(id_of "$project-new")" ] || fail "the script's own image was not replaced"
ok "quorum_latency.sh replaces its own image"

# Older than the image, so that no file time gives the difference away.
copy=$work/copy/quorate
mkdir "$work/copy"
cp --recursive "$teacher" "$copy"
echo copied >"$copy/source"
touch --date 2020-01-01 "$copy"/{Dockerfile,source}
built=$(id_of "$project-new")
measures "$copy" "$project-new" copied
[ "$(id_of "$project-new")" = "$built" ] || fail "the image of another clone was replaced"
ok "quorum_latency.sh neither measures nor replaces what it has built in another clone"

sed --in-place '0,/^version = .*/s//version = "0.0.1"/' "$student/Cargo.toml"
measures "$student" "$project-class" second
[ "$(grep -c "^warning: .* quorate $release, .* quorate 0\.0\.1\$" "$student/said")" = 1 ] ||
  fail "not one warning of another version: $(<"$student/said")"
ok "quorum_latency.sh warns of an image of another version"

# Compose 1 cannot read the override, and five followers cannot recover from the data of one.
rm "$teacher/docker-compose.override.yml"
in_clone "$teacher" '' 'docker compose down --volumes' || fail "the teacher's volumes were not removed"
# As in a clone, the commit is not the user's own, so only the time of the image's tag shows the edit.
in_git 'git init && git add Dockerfile && git commit --message first && git reflog expire --expire=all --all'
other_images+=("$project-own")
for builder in docker-compose 'docker compose'; do
  echo "built by $builder" >"$teacher/source"
  in_clone "$teacher" "$project-own" "$builder build leader" || fail "$builder has not built the teacher's image"
  built=$(id_of "$project-own")

  edit_later "edited after $builder"
  COMPOSE=$builder measures "$teacher" "$project-own" "edited after $builder"
  [ "$(id_of "$project-own")" = "$built" ] || fail "an image that the script has not built was replaced"
  if grep '^warning: the image' "$teacher/said"; then fail "an image of the clone's version got a warning"; fi
done
in_clone "$teacher" '' 'docker compose down --volumes' || fail "the teacher's volumes were not removed"
measures "$copy" "$project-own" copied
in_clone "$copy" '' 'docker compose down --volumes' || fail "the copy's volumes were not removed"
ok "quorum_latency.sh builds the sources in place of what compose has built here, even if git shows no edit"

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
grep -q "is for s390x, but this machine is $architecture" "$student/said" ||
  fail "another architecture was rejected with $(<"$student/said")"
[ -z "$(container leader)" ] || fail "a cluster of another architecture was started"
ok "quorum_latency.sh rejects an image of another architecture"
