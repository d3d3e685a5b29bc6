#!/usr/bin/env bash
# Upgrades clusters of every release to this tree, node by node under 16 writers: both modes, leader first and leader last.
# `scripts/upgrade_test.sh COMMIT…` tests only these releases.
#
# The releases are built from the git history, once, into target/released. RELEASED_BINARIES names another directory, which may
# already hold them as quorate-COMMIT. ONLY_BUILD=1 runs no test.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/test_build.sh
. scripts/lib/test_build.sh

target="$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")"
RELEASED_BINARIES="$(realpath --canonicalize-missing "${RELEASED_BINARIES:-$target/released}")"
export RELEASED_BINARIES
# Outside of this tree, where cargo would take a release for a member of the workspace.
sources="$(mktemp -d)"
trap 'rm -rf "$sources"' EXIT

build() {
  local commit=$1 manifest=$sources/$1/Cargo.toml
  if ! git cat-file -e "$commit" && [ "$(git rev-parse --is-shallow-repository)" = true ]; then git fetch --unshallow; fi
  # With the time of its commit, a file would look older than the build of the release before.
  git archive --prefix="$commit/" "$commit" | tar --extract --touch --directory "$sources"
  # As an example with our profile, the program shares its dependencies with `cargo test`, and does not replace target/debug/quorate.
  cp "$sources/$commit/src/main.rs" "$sources/$commit/src/released.rs"
  printf '\n[[example]]\nname = "released"\npath = "src/released.rs"\n' >>"$manifest"
  sed -n '/^\[profile\.dev[].]/,/^$/p' Cargo.toml >"$sources/profile.toml"
  CARGO_INCREMENTAL=0 cargo build --locked --example released --manifest-path "$manifest" --target-dir "$target" \
    --config="$sources/profile.toml" \
    --config=profile.dev.package.{quorate,quorate-client}.{opt-level=0,debug=false}
  install -D "$target/debug/examples/released" "$RELEASED_BINARIES/quorate-$commit"
}

if [ $# -eq 0 ]; then set -- 3ea0dad 2e27b1b 238556a d15c8fc9 7a9db291 625937ec e41c6999 a3f452bd 746307cc 572aca6d; fi
for commit; do
  if [ ! -x "$RELEASED_BINARIES/quorate-$commit" ]; then build "$commit"; fi
  if [ -n "${ONLY_BUILD:-}" ]; then continue; fi
  # Each test has its release in its name.
  cargo test --locked --test it -- --ignored --test-threads 1 "_$commit" | tee "$sources/log"
  grep -q '^test result: ok\. [1-9]' "$sources/log"
done
