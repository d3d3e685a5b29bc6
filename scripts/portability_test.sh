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

echo "-- cargo builds a member of the workspace from sources with CRLF and no exec bits"
scripts/lib/windows_copy.sh "$work/sources"
cp rust-toolchain.toml "$work/sources"
cd "$work/sources"
unset CARGO_BUILD_RUSTC_WORKSPACE_WRAPPER RUSTC_WORKSPACE_WRAPPER CARGO_TARGET_DIR
cargo build --quiet --locked --manifest-path tools/linux-only/Cargo.toml

for system in aarch64-apple-darwin x86_64-pc-windows-msvc; do
  echo "-- for $system, the server's build stops before cfg-if, and the client's does not"
  cargo check --locked --target "$system" --package cfg-if 2>"$work/log" && fail "it does not stop"
  grep -q 'only on Linux.*docker compose' "$work/log" || fail "$(<"$work/log")"
  crates=$(cargo tree --quiet --locked --target "$system" --package quorate-client)
  [[ $crates != *linux-only* ]] || fail "the client depends on tools/linux-only"
done
