#!/usr/bin/env bash
# The gate: format, lints (warnings are errors), tests, documentation. It is the Rust part of .ci/run.
# It writes nothing outside cargo's target directory; scripts/fix.sh is the one that writes.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/test_build.sh
. scripts/lib/test_build.sh

# A test that fails must not leave its seed behind in the tree.
export PROPTEST_DISABLE_FAILURE_PERSISTENCE=true

step() {
  printf '\n== %s\n' "$*"
  "$@"
}

# Fails if Cargo.lock would have to change; the steps after it then leave it alone.
step cargo fetch --locked
step cargo fmt --all --check
step cargo clippy --all-targets -- -D warnings
step cargo clippy --all-targets --no-default-features -- -D warnings
# The other members, and the library with the `internals` feature that they use. Their features make cargo compile the
# C and C++ dependencies again; clippy links nothing, so those need no optimisation.
step cargo clippy --workspace --exclude quorate --exclude quorate-client --all-targets \
  --config=profile.dev.package.{aws-lc-sys,libfuzzer-sys,libmimalloc-sys,libsqlite3-sys}.opt-level=0 -- -D warnings
step cargo test
RUSTDOCFLAGS="-D warnings" step cargo doc --no-deps --document-private-items
