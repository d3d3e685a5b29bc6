#!/usr/bin/env bash
# Checks the crate quorate-client as a program gets it: packaged, with the oldest dependencies that it allows, and with the crypto
# providers that the workspace does not build.
set -euo pipefail
cd "$(dirname "$0")/.."

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export CARGO_TARGET_DIR=$work/target CARGO_PROFILE_DEV_DEBUG=false

fail() {
  echo "$1" >&2
  exit 1
}

cargo package --package quorate-client --no-verify --allow-dirty 2>&1 | tee "$work/log"
if grep -q '^warning' "$work/log"; then fail "cargo package has warnings"; fi
mkdir "$work/client"
tar -xzf "$CARGO_TARGET_DIR"/package/quorate-client-*.crate -C "$work/client" --strip-components 1
for licence in LICENSE-APACHE LICENSE-MIT; do cmp "$licence" "$work/client/$licence"; done
# Pins each dependency to its declared minimum.
sed -i -E '/^\[(target\..*\.)?dependencies\./,/^version/ s/^version = "/&=/' "$work/client/Cargo.toml"

cargo new --quiet --vcs none "$work/program"
cd "$work/program"
cat >>Cargo.toml <<'END'
quorate-client = { path = "../client", default-features = false }
rustls = { version = "0.23", default-features = false, features = ["ring", "std"] }
END
cat >src/main.rs <<'END'
fn main() {
    // Installs the default provider, and panics if rustls has two.
    let _ = rustls::ClientConfig::builder();
    quorate_client::Client::new(["https://localhost:8000"]).unwrap();
}
END
for provider in ring custom-provider; do cargo run --quiet --features "quorate-client/$provider"; done
# Without any feature, and without an installed provider.
sed -i '/ClientConfig::builder/d' src/main.rs
cargo run --quiet
echo "the crate works"
