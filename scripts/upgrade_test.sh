#!/usr/bin/env bash
# Upgrades clusters of the last release to this tree and rolls them back, node by node under 16 writers: both modes,
# leader first and leader last.
#
# That release is built from the git history, once, into target/released. ONLY_BUILD=1 runs no test.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/test_build.sh
. scripts/lib/test_build.sh

# Only the last release has a recording of its interface.
commit=$(basename "$(dirname tests/fixtures/released/*/conversations.json)")
target="$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")"
export RELEASED_BINARY=$target/released/quorate-$commit
# Outside of this tree, where cargo would take the release for a member of the workspace.
sources="$(mktemp -d)"
trap 'rm -rf "$sources"' EXIT

if [ ! -x "$RELEASED_BINARY" ]; then
  if ! git cat-file -e "$commit" && [ "$(git rev-parse --is-shallow-repository)" = true ]; then git fetch --unshallow; fi
  # With the time of its commit, a file could look older than the build of another release.
  git archive "$commit" | tar --extract --touch --directory "$sources"
  # As an example with our profile, the program shares its dependencies with `cargo test`, and does not replace target/debug/quorate.
  cp "$sources/src/main.rs" "$sources/src/released.rs"
  printf '\n[[example]]\nname = "released"\npath = "src/released.rs"\n' >>"$sources/Cargo.toml"
  sed -n '/^\[profile\.dev[].]/,/^$/p' Cargo.toml >"$sources/profile.toml"
  CARGO_INCREMENTAL=0 cargo build --locked --example released --manifest-path "$sources/Cargo.toml" --target-dir "$target" \
    --config="$sources/profile.toml" \
    --config=profile.dev.package.{quorate,quorate-client}.{opt-level=0,debug=false}
  install -D "$target/debug/examples/released" "$RELEASED_BINARY"
fi
if [ -n "${ONLY_BUILD:-}" ]; then exit; fi

cargo test --locked --test it -- --ignored --test-threads 1 faults::upgrades:: | tee "$sources/log"
grep -q '^test result: ok\. [1-9]' "$sources/log"
