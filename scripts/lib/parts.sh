# shellcheck shell=bash
# What the scripts share: installing tools, and running a list of checks. A part named NAME is a function part_NAME.

target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")

# install_packages PACKAGE…: installs Debian packages.
install_packages() {
  local apt=(env DEBIAN_FRONTEND=noninteractive apt-get --quiet=2 --option DPkg::Lock::Timeout=300)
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
  mkdir "$1/empty"
  tac Dockerfile | sed '/^FROM /q' | tac | sed --regexp-extended 's#--from=build |/build/(target/release/)?##g' >"$1/Dockerfile"
}

is_among() { [[ " ${*:2} " == *" $1 "* ]]; }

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
  if [ "$status" -ne 0 ]; then verdict="FAILED (exit code $status)"; fi
  printf '%-12s %5d s  %s\n' "$1" $((SECONDS - started)) "$verdict" >>"$summary"
}

# A caller may list parts in these.
# If one of them fails, the run ends. Any other failure lets the later parts run.
gates=()
# They run in a second lane, on the CPU time that the parts after them leave over.
background=()
# They wait for that lane.
after_background=()

# run_parts "ALL PARTS" [PART…]: runs the named parts, or all, and fails unless each has passed.
# Never call it in a condition or before `||`: bash would then ignore failing commands inside the parts.
run_parts() {
  local all part summary passed queued=() lane=
  read -ra all <<<"$1"
  shift
  for part in "$@"; do
    if ! is_among "$part" "${all[@]}"; then
      printf 'usage: %s [PART…]\nparts: %s\n' "$0" "${all[*]}" >&2
      return 2
    fi
  done
  [ $# -gt 0 ] || set -- "${all[@]}"
  mkdir -p "$target"
  summary=$(mktemp --tmpdir="$target")
  trap 'exit 130' INT
  for part in "$@"; do
    if is_among "$part" "${background[@]}"; then
      queued+=("$part")
      continue
    fi
    if is_among "$part" "${after_background[@]}"; then finish_lane; else start_lane; fi
    run_part "$part"
    if is_among "$part" "${gates[@]}" && grep -q "^$part .*FAILED" "$summary"; then break; fi
  done
  finish_lane
  passed=$(grep -c ' ok$' "$summary" || true)
  printf '\n%s\n%s: %d of %d parts passed in %d s\n' "$(<"$summary")" "$0" "$passed" $# "$SECONDS"
  rm -f "$summary" "$summary.log"
  [ "$passed" -eq $# ]
}

start_lane() {
  if [ -n "$lane" ] || [ ${#queued[@]} -eq 0 ]; then return; fi
  (
    # Bash would have a background job ignore Ctrl-C.
    trap 'exit 130' INT
    chrt --idle --pid 0 "$BASHPID"
    for part in "${queued[@]}"; do run_part "$part"; done
  ) >"$summary.log" 2>&1 &
  lane=$! queued=()
}

# Parts that had nothing to run next to take the first lane.
finish_lane() {
  local part
  if [ -n "$lane" ]; then
    # If it has died, the summary lacks its parts.
    wait "$lane" || true
    cat "$summary.log"
  fi
  for part in "${queued[@]}"; do run_part "$part"; done
  lane='' queued=()
}
