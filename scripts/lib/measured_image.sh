# shellcheck shell=bash
# Variables of quorum_latency.sh, which sources this.
# shellcheck disable=SC2154
# Which image quorum_latency.sh starts its cluster with: one that somebody else has built, or a build of the sources.

number_for() { cksum <<<"$1" | cut -d ' ' -f 1; }

# Where the compose file is.
clone=$(cd "$root" >/dev/null && dirname "$(realpath "${QUORATE_COMPOSE:-docker-compose.yml}")")
# Docker does not record which clone has built an image, so the script builds under a name of the clone's own.
own_name=quorate-clone-$(number_for "$clone")

# inspect IMAGE TEMPLATE: prints nothing if there is no such image.
inspect() { docker image inspect --format "$2" "$1" 2>/dev/null || true; }

id_of() { inspect "$1" '{{.Id}}'; }

# ---- whether the sources have changed -----------------------------------------------------------------------

# own_commits TIME: those that were made in this repository, and those that its user has made anywhere since then.
own_commits() {
  local made='commit[^:]*|cherry-pick|revert|am|[^:]*\((pick|reword|squash|fixup|continue)\)'
  git log --walk-reflogs --all --format='%H %gs' | sed -En "s/^([^ ]*) ($made):.*/\1/p"
  git rev-list --fixed-strings --author="<$(git config user.email)>" --since="$1" HEAD
}

# were_edited IMPORT OWN_COMMITS SOURCE…: after the commit IMPORT, and in more than line endings and modes.
were_edited() {
  local first
  first=$(git rev-list --topo-order "$1..HEAD" -- "${@:3}" | grep -xFf <(echo "$2") | tail -n 1)
  ! git -c core.fileMode=false diff --quiet --ignore-cr-at-eol "${first:-HEAD}${first:+^}" -- "${@:3}"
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

# is_outdated IMAGE: the sources have changes that it may lack.
is_outdated() (
  created=$(inspect "$1" '{{.Created}}')
  # Empty for an image that was only pulled or loaded, unless containerd stores it.
  named=$(inspect "$1" '{{with .Metadata.LastTagTime}}{{if not .IsZero}}{{.UTC.Format "2006-01-02T15:04:05.000Z"}}{{end}}{{end}}')

  cd "$clone" || return
  # shellcheck disable=SC2207 # patterns, one a word
  sources=(Dockerfile $(tr -d '\r' <.dockerignore | sed -n 's/^!//p'))
  # The commit that has brought the sources into git.
  import=$(git log --diff-filter=A --format=%H -- Dockerfile | tail -n 1)
  own=$(own_commits "$created")
  if [ -n "$import" ] && were_edited "$import" "$own" "${sources[@]}"; then return 0; fi

  # Git knows nothing of edits before the user's own import.
  if [[ -z $import || $own == *"$import"* ]] && were_modified "$created" "${sources[@]}"; then return 0; fi

  # Not for an image that was only loaded, because file times count a `git pull` too.
  [ -n "$named" ] && were_modified "$named" "${sources[@]}"
) 2>/dev/null

# ---- an image that somebody else has built ------------------------------------------------------------------

# As in compose, the last line of .env counts, and even an empty variable overrides it.
is_image_chosen() {
  local in_file
  in_file=$(grep -s '^[^#]*QUORATE_IMAGE *[=:]' "$clone/.env" | tail -n 1 | grep "IMAGE *[=:][ \"']*[[:alnum:]$]")
  [ -n "${QUORATE_IMAGE-$in_file}" ]
}

# is_local_build IMAGE: this script or compose has built it on this engine, from whichever clone.
is_local_build() {
  local marks
  marks=$(inspect "$1" '{{.RepoTags}} {{.Config.Labels}}')
  if [[ $marks == *quorate-clone-* ]]; then return 0; fi
  [[ $marks == *com.docker.compose.* ]] || return 1

  # Labels travel with an image, but the classic builder's record of a parent does not, nor a new engine's of a build.
  if [ -n "$(inspect "$1" '{{.Parent}}')$(inspect "$1" '{{if .Identity.Build}}built{{end}}')" ]; then return 0; fi
  # Without either, a loaded image has no time of its tag, a pulled one a digest, and a renamed one a second name.
  [ "$(inspect "$1" '{{.Comment}} {{.Metadata.LastTagTime.IsZero}} {{len .RepoDigests}} {{len .RepoTags}}')" = \
    'buildkit.dockerfile.v0 false 0 1' ]
}

# accept_image NAME: says whether that image is measured as it is, and fails if the sources have to be built.
accept_image() {
  if [[ $1 == */* && -z $(id_of "$1") ]]; then docker pull "$1"; fi

  if [ -z "$(id_of "$1")" ]; then
    echo "there is no image $1: building your sources"
  elif is_local_build "$1"; then
    echo "the image $1 was built from a clone on this machine: building your sources"
  elif is_outdated "$1"; then
    echo "your sources have changes that the image may lack: building them. To measure the image $1 instead," \
      "first run \`docker compose up --wait --no-build\`"
  else
    check_architecture "$1" "$1"
    echo "measuring the image $1 as it is. To measure your sources instead, run \`QUORATE_IMAGE= $0\`"
    return 0
  fi
  return 1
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

# ---- a build of the sources ---------------------------------------------------------------------------------

# build_sources NAME IMAGES: builds them as $own_name, which stands in for that name in this run.
build_sources() {
  awk -v name="$1" -v own="$own_name" '
    BEGIN { print "services:" }
    $2 == name { print "  " $1, "{ image:", own, "}" }' <<<"$2" >"$work/image.yml"
  compose+=(--file "$work/image.yml")

  # Services that build one image at the same time can collide.
  "${compose[@]}" build leader
  echo "measuring your sources, built as $own_name"
}

# name_build NAME: lets `docker compose up` run the build too, unless that takes another image's place. A name
# in a registry stays free, because compose would not pull it any more.
name_build() {
  local current receipt
  current=$(id_of "$1")
  # This tag records to which build the script has last given the name.
  receipt=$own_name:$(number_for "$1")

  if [[ -z $current && $1 != */* ]] || [[ -n $current && $current == "$(id_of "$receipt")" ]]; then
    docker tag "$own_name" "$1"
    docker tag "$own_name" "$receipt"
  elif [[ -n $current && $current != "$(id_of "$own_name")" ]]; then
    echo "this script has no record of building the image $1 here, and leaves it alone: \`docker compose up\` runs that" \
      "until \`docker compose build leader\` replaces it"
  fi
}

# ---- the choice ---------------------------------------------------------------------------------------------

# Prints "SERVICE: IMAGE" for each service that names an image, and a third word if it has a `build`.
service_images() {
  "${compose[@]}" config | tr -d "\"'" | awk '
    /^  [^ ]/ { service = $1; built = "" }
    /^    build:/ { built = "built" }
    /^    image: / { sub(/:latest$/, "", $2); print service, $2, built }'
}

provide_image() {
  local images name
  images=$(service_images)
  name=$(awk '$1 == "leader:" && $3 { print $2 }' <<<"$images")

  if [ -z "$name" ]; then
    # An override has removed the leader's `build`, or leaves the name to compose.
    "${compose[@]}" build leader
  elif ! { is_image_chosen && accept_image "$name"; }; then
    build_sources "$name" "$images"
    name_build "$name"
  fi
}
