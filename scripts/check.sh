#!/usr/bin/env bash
# The checks of the Rust code. Warnings are errors, and the first failure ends the run.
#
#   scripts/check.sh         format, clippy (needs g++), test and doc
#   scripts/check.sh test    only `cargo test`, in the build that all scripts share
#   scripts/check.sh unit    only its unit tests, which need about half of that build
#
# It writes nothing outside cargo's target directory; scripts/fix.sh is the one that writes.
set -euo pipefail
# shellcheck source=scripts/lib/help.sh
. "$(dirname "$0")/lib/help.sh"
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/test_build.sh
. scripts/lib/test_build.sh
# shellcheck source=scripts/lib/parts.sh
. scripts/lib/parts.sh

# A test that fails must not leave its seed behind in the tree.
export PROPTEST_DISABLE_FAILURE_PERSISTENCE=true

part_format() { cargo fmt --all --check; }

part_clippy() {
  CARGO_BUILD_WARNINGS=deny cargo clippy --locked --workspace --all-targets
  # Without `bench`, and without the `internals` that the other members turn on.
  CARGO_BUILD_WARNINGS=deny cargo clippy --locked --no-default-features
}

part_unit() { cargo test --locked --no-fail-fast --lib; }

part_test() { cargo test --locked --no-fail-fast; }

part_doc() { CARGO_BUILD_WARNINGS=deny cargo doc --locked --no-deps --document-private-items; }

gates=(format clippy unit test doc)
left_out=(unit)
run_parts "${gates[*]}" "$@"
