# shellcheck shell=bash
# Sourced by the scripts that run tests/consul.

# shellcheck source=scripts/lib/parts.sh
. scripts/lib/parts.sh

# conda PACKAGE=VERSION…: installs from conda-forge into the target directory, and puts the programs on the PATH.
conda() {
  local package prefix
  for package in "$@"; do
    prefix=$target/${package/=/-}
    [ -d "$prefix/bin" ] || micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge "$package"
    PATH=$prefix/bin:$PATH
  done
}

# prepare BINARY: installs the reference and what the harness imports.
prepare() {
  QUORATE_BIN=$(realpath --canonicalize-missing "$1")
  if [ ! -x "$QUORATE_BIN" ]; then
    echo "$QUORATE_BIN is missing: run cargo build, or name another binary" >&2
    exit 2
  fi
  export QUORATE_BIN PYTHONDONTWRITEBYTECODE=1
  conda consul=1.7.3
  wheel pytest==9.2.0 httpx==0.29.0 py-consul==1.9.0
  PATH=$tools/bin:$PATH
}
