# shellcheck shell=bash
# Sourced by the scripts that run a list of checks. A part named NAME is a function part_NAME.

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
  docker compose version >/dev/null 2>&1 || need docker-compose
  need curl
  # Makes the base images where none can be pulled.
  need mmdebstrap
}

# run_parts "ALL PARTS" [PART…]: runs the named parts, or all. A failure does not stop the later parts, but fails the run.
# Never call it in a condition or before `||`: bash would then ignore failing commands inside the parts.
run_parts() {
  local all part status started verdict summary=() failed=0
  read -ra all <<<"$1"
  shift
  for part in "$@"; do
    if [[ " ${all[*]} " != *" $part "* ]]; then
      printf 'usage: %s [PART…]\nparts: %s\n' "$0" "${all[*]}" >&2
      return 2
    fi
  done
  [ $# -gt 0 ] || set -- "${all[@]}"
  mkdir -p "$target"
  trap 'exit 130' INT
  for part in "$@"; do
    printf '\n==== %s\n' "$part"
    started=$SECONDS
    set +e
    (
      set -e
      "part_$part"
    ) </dev/null
    status=$?
    set -e
    verdict=ok
    if [ "$status" -ne 0 ]; then verdict="FAILED (exit code $status)" failed=$((failed + 1)); fi
    summary+=("$(printf '%-12s %5d s  %s' "$part" $((SECONDS - started)) "$verdict")")
  done
  printf '%s\n' '' "${summary[@]}" "$0: $(($# - failed)) of ${#all[@]} parts passed, $failed failed"
  [ "$failed" -eq 0 ]
}
