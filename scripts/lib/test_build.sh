# shellcheck shell=bash
# Sourced, in the repository's root, by every script that builds tests in the dev profile, so that they share one build.
# In .cargo/config.toml, the wrapper would break every build from an archive without exec bits.
CARGO_BUILD_RUSTC_WORKSPACE_WRAPPER=$(pwd -P)/.cargo/rustc-wrapper
export CARGO_BUILD_RUSTC_WORKSPACE_WRAPPER
