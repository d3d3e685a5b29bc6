#!/usr/bin/env bash
# Puts the known bugs of tests/mutants.toml back, one at a time, and shows which test catches each. Exits with 1 if one is
# not caught or does not compile.
#
#   scripts/mutants.sh        all of them
#   scripts/mutants.sh ID…    only these
#
# Everything happens in target/mutants, which is kept: the next run builds only what has changed.
set -euo pipefail
# shellcheck source=scripts/lib/help.sh
. "$(dirname "$0")/lib/help.sh"
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/test_build.sh
. scripts/lib/test_build.sh
MUTANTS="$*" cargo test --quiet --test mutants -- --exact --ignored --nocapture every_mutant_is_caught || exit 1
