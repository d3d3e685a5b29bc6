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

# The commits that no remote has, and those that the reflog shows were made here, except the first after `git init`.
own_commits() {
  local made='commit( \((amend|merge|cherry-pick)\))?|cherry-pick|revert|am|[^:]*\((pick|reword|squash|fixup|continue)\)'
  if [ -n "$(git rev-parse --remotes)" ]; then git rev-list HEAD --not --remotes --tags; fi
  git log --walk-reflogs --all --format='%H %gs' | sed -En "s/^([^ ]*) ($made):.*/\1/p"
}

# were_edited SOURCE…: in this repository, and in more than line endings and modes. What a pull brings is no edit.
were_edited() {
  local first
  first=$(git rev-list --topo-order HEAD -- "$@" | grep -xFf <(own_commits) | tail -n 1)
  ! git -c core.fileMode=false diff --quiet --ignore-cr-at-eol "${first:-HEAD}${first:+^}" -- "$@"
}

# were_written_since IMAGE NAMED SOURCE…: after the time at which the image was named here, or else built.
were_written_since() {
  local files newest oldest
  touch -d "${2:-$(inspect "$1" '{{.Created}}')}" "$work/time"
  files=$(find "${@:3}" -type f ! -name '.*' -exec ls -t {} +)
  newest=$(head -n 1 <<<"$files")
  oldest=$(tail -n 1 <<<"$files")
  [ "$newest" -nt "$work/time" ] || return 1

  # A new clone or copy writes all files at once. That outdates only what compose has built on this machine.
  if [[ -n $2 && $(inspect "$1" '{{.Config.Labels}}') == *com.docker.compose.* ]]; then return 0; fi
  [ "$oldest" -ot "$work/time" ] || (($(date -r "$newest" +%s) > $(date -r "$oldest" +%s) + 60))
}

# is_outdated IMAGE: the sources have changes that it may lack.
is_outdated() (
  # Empty for an image that was only pulled or loaded, unless containerd stores it.
  named=$(inspect "$1" '{{with .Metadata.LastTagTime}}{{if not .IsZero}}{{.UTC.Format "2006-01-02T15:04:05.000Z"}}{{end}}{{end}}')

  cd "$clone" || return
  # shellcheck disable=SC2207 # patterns, one a word
  sources=(Dockerfile $(tr -d '\r' <.dockerignore | sed -n 's/^!//p'))

  if git ls-files --error-unmatch Dockerfile >/dev/null; then
    if were_edited "${sources[@]}"; then return 0; fi
    # File times would also count a `git pull`, after which a loaded image is still the one to measure.
    [ -n "$named" ] || return 1
  fi
  were_written_since "$1" "$named" "${sources[@]}"
) 2>/dev/null

# ---- an image that somebody else has built ------------------------------------------------------------------

# As in compose, the last line of .env counts, and even an empty variable overrides it.
is_image_chosen() {
  local in_file
  in_file=$(grep -s '^[^#]*QUORATE_IMAGE *[=:]' "$clone/.env" | tail -n 1 | grep "IMAGE *[=:][ \"']*[[:alnum:]$]")
  [ -n "${QUORATE_IMAGE-$in_file}" ]
}

# accept_image NAME: says whether that image is measured as it is, and fails if the sources have to be built.
accept_image() {
  local tags
  if [[ $1 == */* && -z $(id_of "$1") ]]; then docker pull "$1"; fi
  tags=$(inspect "$1" '{{.RepoTags}}')

  if [ -z "$tags" ]; then
    echo "there is no image $1: building your sources"
  elif [[ $tags == *quorate-clone-* ]]; then
    echo "this script has built the image $1 on this machine: building your sources"
  elif is_outdated "$1"; then
    echo "your sources have changed: building them. To measure the image $1 instead, first run" \
      "\`docker compose up --wait --no-build\`"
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
    echo "this script has not built the image $1 in this clone, and leaves it alone: \`docker compose up\` runs that" \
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
