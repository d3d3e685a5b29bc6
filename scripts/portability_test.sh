#!/usr/bin/env bash
# Tests how a build begins on other people's machines. It compiles no dependency: scripts/docker_test.sh has the whole build.
set -euo pipefail
cd "$(dirname "$0")/.."

work=$(mktemp --directory)
trap 'rm -rf "$work"' EXIT
fail() { echo "FAILED: $*" >&2 && exit 1; }

echo "-- core.autocrlf changes no file"
for autocrlf in true false; do git -c core.autocrlf=$autocrlf checkout-index --all --prefix="$work/$autocrlf/"; done
diff --recursive --brief "$work/true" "$work/false"

echo "-- cargo's configuration and the build script work with CRLF and no exec bits"
scripts/lib/windows_copy.sh "$work/sources"
cp rust-toolchain.toml "$work/sources"
cd "$work/sources"
unset CARGO_BUILD_RUSTC_WORKSPACE_WRAPPER RUSTC_WORKSPACE_WRAPPER CARGO_TARGET_DIR
printf '[package]\nname = "empty"\nedition = "2024"\n' >Cargo.toml
rm Cargo.lock src/main.rs
: >src/lib.rs
cargo build --quiet

for system in aarch64-apple-darwin x86_64-pc-windows-msvc; do
  echo "-- for $system, the build script stops the build"
  cargo check --target "$system" 2>"$work/log" && fail "it does not stop"
  grep -q 'only on Linux.*docker compose' "$work/log" || fail "$(<"$work/log")"
done
