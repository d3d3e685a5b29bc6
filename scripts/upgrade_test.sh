#!/usr/bin/env bash
# Upgrades clusters of every release to this tree, node by node under 16 writers: both modes, leader first and leader last.
#
# The releases are built from the git history, once, into target/released. RELEASED_BINARIES names another directory, which may
# already hold them as quorate-COMMIT.
set -euo pipefail
cd "$(dirname "$0")/.."

RELEASED_BINARIES="$(realpath --canonicalize-missing "${RELEASED_BINARIES:-${CARGO_TARGET_DIR:-target}/released}")"
export RELEASED_BINARIES
# Outside of this tree, where cargo would take a release for a member of the workspace.
sources="$(mktemp -d)"
trap 'rm -rf "$sources"' EXIT

for commit in 3ea0dad 2e27b1b 238556a; do
  if [ -x "$RELEASED_BINARIES/quorate-$commit" ]; then continue; fi
  # With the time of its commit, a file would look older than the build of the release before.
  git archive --prefix="$commit/" "$commit" | tar --extract --touch --directory "$sources"
  cargo build --locked --bin quorate --manifest-path "$sources/$commit/Cargo.toml" --target-dir "$RELEASED_BINARIES/build" \
    --config profile.dev.package.quorate.opt-level=0
  cp "$RELEASED_BINARIES/build/debug/quorate" "$RELEASED_BINARIES/quorate-$commit"
done

cargo test --test it -- --ignored --test-threads 1 upgrades::
