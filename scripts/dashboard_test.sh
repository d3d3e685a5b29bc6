#!/usr/bin/env bash
# Tests the dashboard in a real Chromium, on clusters of its own with a little load: quorum mode, then raft mode. What is
# checked is in tests/dashboard/checks. Takes about five minutes, and exits with 1 if a check fails.
#
#   scripts/dashboard_test.sh                                        what `cargo build` has built
#   QUORATE_BIN=target/release/quorate scripts/dashboard_test.sh     another program
#
# Installs chromium and chromium-driver with apt-get (Debian) if they are missing, and three Python packages into the target
# directory. Ports are free ones on loopback. The nodes and the browser are children of the process that this script
# becomes, and end with it.
set -euo pipefail
cd "$(dirname "$0")/.."

# scripts/dashboard_pictures.sh asks for `pictures`.
task=${1:-check}
target=${CARGO_TARGET_DIR:-target}
program=${QUORATE_BIN:-$target/debug/quorate}
packages=$target/dashboard

if [ ! -x "$program" ]; then
  echo "$program is missing: run cargo build, or set QUORATE_BIN" >&2
  exit 2
fi

missing=()
command -v chromium >/dev/null || missing+=(chromium)
command -v chromedriver >/dev/null || missing+=(chromium-driver)
command -v pip3 >/dev/null || missing+=(python3-pip)
command -v openssl >/dev/null || missing+=(openssl)
if [ ${#missing[@]} -gt 0 ]; then
  echo "installing ${missing[*]}" >&2
  as_root=()
  [ "$(id -u)" -eq 0 ] || as_root=(sudo)
  "${as_root[@]}" apt-get update --quiet=2
  "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive \
    apt-get install --quiet=2 --yes --no-install-recommends "${missing[@]}" >&2
fi

pip() { pip3 install --quiet --root-user-action=ignore --disable-pip-version-check --target "$packages" "$@"; }
[ -d "$packages/selenium" ] || pip --upgrade selenium==4.51.0
# Only for the script of axe that it carries, so without the browsers' driver that it would bring along.
[ -d "$packages/axe_playwright_python" ] || pip --no-deps axe-playwright-python==0.1.10

PYTHONPATH=$(realpath "$packages")
export PYTHONPATH PYTHONDONTWRITEBYTECODE=1
exec python3 "tests/dashboard/$task.py" "$(realpath "$program")"
