#!/usr/bin/env bash
# Builds what is measured and what measures it, and runs the latter: scripts/measure.sh page|failover [options].
# `--quorate BINARY` measures a program that is already built. MEASURE_BIN names a kit that is.
set -euo pipefail
cd "$(dirname "$0")/.."

if [[ " $* " != *" --quorate"* ]]; then
    # The program by itself: built together with the example it would get the features that only tests need.
    cargo build --quiet --release --bin quorate
    if [[ " $* " != *" --commit"* ]]; then
        commit=$(git rev-parse --short=10 HEAD 2>/dev/null || echo unknown)
        git diff --quiet HEAD -- src Cargo.toml Cargo.lock 2>/dev/null || commit+=" with changes"
        set -- "$@" --commit "$commit"
    fi
    set -- "$@" --quorate "${CARGO_TARGET_DIR:-target}/release/quorate"
fi
[ -n "${MEASURE_BIN:-}" ] || cargo build --quiet --release --example measure

valkey=${CARGO_TARGET_DIR:-target}/valkey/bin/valkey-server
if [ -x "$valkey" ]; then export VALKEY_BIN=${VALKEY_BIN:-$valkey}; fi
redis=${CARGO_TARGET_DIR:-target}/redis/bin/redis-server
if [ -x "$redis" ]; then export REDIS_BIN=${REDIS_BIN:-$redis}; fi
etcd=${CARGO_TARGET_DIR:-target}/etcd/usr/bin/etcd
if "$etcd" --version &>/dev/null; then
    # One on the PATH may be newer.
    version() { "$1" --version 2>/dev/null | sed -n "1s|.* \(.*\)|\1 $1|p" || true; }
    newest=$({ version etcd && version "$etcd"; } | sort --version-sort | tail -n 1)
    export ETCD_BIN=${ETCD_BIN:-${newest#* }}
fi
exec "${MEASURE_BIN:-${CARGO_TARGET_DIR:-target}/release/examples/measure}" "$@"
