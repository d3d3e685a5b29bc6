# shellcheck shell=bash
# What the scripts share: installing tools, and running a list of checks. A part named NAME is a function part_NAME.

target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")

# install_packages PACKAGE…: installs Debian packages.
install_packages() {
  # One lane at a time: `update` does not wait for apt's own lock.
  local apt=(flock /etc/apt env DEBIAN_FRONTEND=noninteractive apt-get --quiet=2 --option DPkg::Lock::Timeout=300)
  [ "$(id -u)" -eq 0 ] || apt=(sudo "${apt[@]}")
  echo "installing $*"
  "${apt[@]}" update
  "${apt[@]}" install --yes --no-install-recommends "$@" >/dev/null
}

# need COMMAND [PACKAGE]: installs the package if the command is missing.
need() { command -v "$1" >/dev/null || install_packages "${2:-$1}"; }

tools=$target/tools

# wheel PACKAGE==VERSION…: installs into $tools/bin.
wheel() {
  if [ ! -x "$tools/bin/pip" ]; then
    python3 -c 'import ensurepip' 2>/dev/null || install_packages python3-venv
    python3 -m venv "$tools"
  fi
  "$tools/bin/pip" install --quiet --disable-pip-version-check "$@"
}

# conda_run PROGRAM VERSION ARGUMENT…: runs a program of conda-forge, which it installs into the target directory first.
conda_run() {
  local prefix=$target/$1-$2
  [ -x "$prefix/bin/$1" ] || micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge "$1=$2" </dev/null
  "$prefix/bin/$1" "${@:3}"
}

need_docker() {
  docker info >/dev/null
  # Debian 12 has only compose 1.
  need docker-compose
  if ! docker compose version >/dev/null 2>&1; then
    local version=5.5.1
    conda_run docker-compose "$version" version
    install -D --target-directory "${DOCKER_CONFIG:-$HOME/.docker}/cli-plugins" "$target/docker-compose-$version/bin/docker-compose"
  fi
  need curl
  need jq
  need zsh
  # Makes the base images where none can be pulled.
  need mmdebstrap
}

# add_dockerfile DIRECTORY: makes a build context of a directory with `quorate`, LICENSE* and THIRD-PARTY-NOTICES.
# Its Dockerfile is the last stage of ours, which takes those files from the context instead of the build stage.
add_dockerfile() {
  mkdir "$1/empty" "$1/workdir"
  ln --symbolic /data "$1/workdir/data"
  tac Dockerfile | sed '/^FROM /q' | tac | sed --regexp-extended 's#--from=build |/build/(target/release/)?##g' >"$1/Dockerfile"
}

is_among() { [[ " ${*:2} " == *" $1 "* ]]; }

# A caller may list parts in these.
# If one of them fails, the run ends. Any other failure lets the later parts run.
gates=()
# They run only if they are named.
left_out=()

# run_part PART: runs it, and adds its verdict to the file $summary.
run_part() {
  local started=$SECONDS status verdict=ok
  printf '\n==== %s\n' "$1"
  set +e
  (
    set -e
    "part_$1"
  ) </dev/null
  status=$?
  set -e
  if [ "$status" -ne 0 ]; then
    verdict="FAILED (exit code $status)"
    printf '\n==== %s %s\n' "$1" "$verdict"
  fi
  printf '%-12s %5d s  %s\n' "$1" $((SECONDS - started)) "$verdict" >>"$summary"
  if [ "$status" -ne 0 ] && is_among "$1" "${gates[@]}"; then touch "$summary.ended"; fi
}

# run_lane [idle] PART…: runs those that are $wanted, in this order. `idle` takes only the CPU time that others leave.
run_lane() (
  # Bash would have a background job ignore Ctrl-C.
  trap 'exit 130' INT
  for part; do
    if [ "$part" = idle ]; then chrt --idle --pid 0 "$BASHPID"; fi
    if is_among "$part" "${wanted[@]}" && [ ! -e "$summary.ended" ]; then run_part "$part"; fi
  done
)

# run_stage "LANE [| LANE]": runs the lanes side by side. The output of the second follows at the end.
# shellcheck disable=SC2086 # parts, one a word
run_stage() {
  local first=${1//idle /} second=
  [ "${LANES:-}" = 1 ] || IFS='|' read -r first second <<<"$1"

  run_lane $second >"$summary.log" 2>&1 &
  run_lane $first
  # If it has died, the summary lacks its parts.
  wait $! || true
  cat "$summary.log"
}

# run_parts "STAGES" [PART…]: runs the stages, one a line, or only the named parts, one after the other.
# Fails unless each part has passed.
# Never call it in a condition or before `||`: bash would then ignore failing commands inside the parts.
run_parts() {
  local all part stage stages summary passed wanted=("${@:2}") words=${1//idle /}
  read -ra all <<<"${words//[|$'\n']/ }"
  for part in "${wanted[@]}"; do
    if ! is_among "$part" "${all[@]}"; then
      printf 'usage: %s [PART…]\nparts: %s\n' "$0" "${all[*]}" >&2
      return 2
    fi
  done

  stages=("${wanted[@]}")
  if [ $# -eq 1 ]; then
    mapfile -t stages <<<"$1"
    for part in "${all[@]}"; do is_among "$part" "${left_out[@]}" || wanted+=("$part"); done
  fi

  mkdir -p "$target"
  summary=$(mktemp --tmpdir="$target")
  trap 'wait; cat "$summary.log"; rm -f "$summary" "$summary".*; exit 130' INT
  for stage in "${stages[@]}"; do run_stage "$stage"; done

  passed=$(grep -c ' ok$' "$summary" || true)
  printf '\n%s\n%s: %d of %d parts passed in %d s\n' "$(<"$summary")" "$0" "$passed" ${#wanted[@]} "$SECONDS"
  rm -f "$summary" "$summary".*
  [ "$passed" -eq ${#wanted[@]} ]
}
