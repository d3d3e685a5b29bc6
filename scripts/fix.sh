#!/usr/bin/env bash
# Repairs what can be repaired without thinking: format, and the lints that know their own remedy. Writes into the
# Rust sources; scripts/check.sh says what is left.
set -euo pipefail
cd "$(dirname "$0")/.."

cargo clippy --fix --allow-dirty --allow-staged --workspace --all-targets
cargo fmt --all
