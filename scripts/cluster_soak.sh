#!/usr/bin/env bash
# Runs three raft voters and two replicas from the Debian package, with TLS and tokens, each in a network namespace of its own,
# under load, partitions, kills, freezes and a rolling restart. Passes if porcupine accepts the history, all nodes have served
# and agree, and memory and disk level off (tests/cluster_soak/resources.py has that criterion).
#
#   SOAK_MINUTES       30; every fault happens at least once, which takes about three minutes
#   SOAK_SEED          random; chooses the faults and the operations
#   SOAK_REPLICAS      2
#   SOAK_DIR           where each run gets a directory for its logs, history and samples: target/cluster_soak
#   QUORATE_DEB        the package; otherwise scripts/release.sh builds it
#   QUORATE_BIN        a program to run instead of the package's
#   JUDGE_BIN          a judge that is already built
#
# Needs /dev/net/tun, and root or user namespaces. Packets are delayed in user space, so the kernel needs no netem. The run has
# its own network, mount and PID namespaces: it reaches no other host, and however it ends, it leaves no device or process.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/parts.sh
. scripts/lib/parts.sh

PATH=$PATH:/usr/sbin
need ip iproute2

if [ -z "${JUDGE_BIN:-}" ]; then
  cargo build --quiet --locked -p quorate-judge --example judge
  JUDGE_BIN=$target/debug/examples/judge
fi
JUDGE_BIN=$(realpath --canonicalize-existing "$JUDGE_BIN")

runs=$(realpath --canonicalize-missing "${SOAK_DIR:-$target/cluster_soak}")
mkdir -p "$runs"
work=$(mktemp --directory "$runs/run-XXXXXX")

if [ -n "${QUORATE_BIN:-}" ]; then
  # A copy, so that a rebuild does not change the program in the middle of the run.
  program=$work/quorate
  cp "$QUORATE_BIN" "$program"
else
  if [ -z "${QUORATE_DEB:-}" ]; then
    scripts/release.sh
    for package in "$target"/dist/quorate_*.deb; do
      if [ "$package" -nt "${QUORATE_DEB:-}" ]; then QUORATE_DEB=$package; fi
    done
  fi
  dpkg-deb --extract "${QUORATE_DEB:?scripts/release.sh has left no package}" "$work/package"
  program=$work/package/usr/bin/quorate
fi

isolated=(unshare --net --mount --pid --fork --kill-child --mount-proc)
[ "$(id -u)" -eq 0 ] || isolated+=(--map-root-user)
export JUDGE_BIN PYTHONDONTWRITEBYTECODE=1
# `ip netns` keeps its names in /run.
exec "${isolated[@]}" sh -c 'mount -t tmpfs tmpfs /run && exec "$@"' - \
  python3 tests/cluster_soak/main.py --program "$program" --work "$work" --minutes "${SOAK_MINUTES:-30}" \
  --seed "${SOAK_SEED:-$SRANDOM}" --replicas "${SOAK_REPLICAS:-2}"
