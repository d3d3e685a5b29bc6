#!/usr/bin/env bash
# The checks that are too slow for .ci/run. Both must pass before a release. A part that cannot run fails.
#
#   scripts/release_check.sh                 all parts (listed in the last line)
#   scripts/release_check.sh upgrade fuzz    only these
#
# SIM_SEEDS (5000), SIM_FIRST_SEED (random) and FUZZ_SECONDS (60 per target) size the searches.
# The parts prometheus, openapi, consul, measure, instructions, package and cluster_soak test QUORATE_BIN if it is set, and a release build otherwise.
set -euo pipefail
# shellcheck source=scripts/lib/help.sh
. "$(dirname "$0")/lib/help.sh"
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/parts.sh
. scripts/lib/parts.sh

need_program() {
  if [ -n "${QUORATE_BIN:-}" ]; then return; fi
  # With an example, cargo selects the same features as for the tests, so all parts share one build of the library.
  cargo build --quiet --locked --release --bin quorate --example measure
  export QUORATE_BIN=$target/release/quorate
}

# passes COUNT COMMAND…: the command selects tests by name, and cargo succeeds even if no test has that name.
passes() {
  "${@:2}" | tee "$target/release_check.log"
  grep -q "^test result: ok\. $1 passed" "$target/release_check.log"
}

# Rolling upgrades from the last release under load, in both modes and orders, and the rollbacks.
part_upgrade() { scripts/upgrade_test.sh; }

part_full() { scripts/test_full.sh; }

part_simulation() {
  unset SIM_SEED
  # Only the random searches. The other tests are fixed scenarios of a few slow seeds, and 5,000 of each would take hours.
  FULL_SIZE=1 SIM_FIRST_SEED=${SIM_FIRST_SEED:-$SRANDOM} SIM_SEEDS=${SIM_SEEDS:-5000} \
    passes 6 cargo test --locked --release --test sim -- keep_every_promise no_directory_that_returns
}

# All short lives of a quorum-mode cluster, at the largest bounds.
part_search() { passes 1 cargo test --locked --release --lib millions_of_states -- --ignored --nocapture; }

# Real processes that are killed and frozen under load.
part_torture() {
  passes 1 cargo test --locked --release --test it random_kills_and_freezes_lose_no -- --ignored
  passes 1 scripts/torture_raft.sh
  passes 1 cargo test --locked --release --test it many_lost_leaders -- --ignored --nocapture
  POWER_CUTS=200 passes 1 cargo test --locked --release --test it power_cuts_under_16_writers
}

# The leader's memory over a million writes.
part_soak() { passes 1 cargo test --locked --release --test it a_million_writes_beside -- --ignored; }

# The files in contrib, with a real Prometheus.
part_prometheus() {
  need_program
  scripts/prometheus_test.sh
}

# /openapi.json, with schemathesis and a generated client.
part_openapi() {
  need pip3 python3-pip
  need_program
  scripts/api_test.sh
}

# Fresh random requests compared with a real Consul, and the programs of docs/consul.md. Needs user namespaces.
part_consul() {
  need_program
  FULL_SIZE=1 CONSUL_SEED=${CONSUL_SEED:-$SRANDOM} scripts/consul_test.sh
}

# Shows that the measuring kit still works with the program. The runs are too short for their figures to count.
part_measure() {
  need_program
  cargo build --quiet --locked --release --example measure
  # That script installs the Python client, which some sections time.
  MEASURE_BIN=$target/release/examples/measure scripts/compare_peers.sh page --quorate "$QUORATE_BIN" --peers quorate,raft \
    --repetitions 1 --seconds 0.2 --warm-up 0.1 --keys 10000 --age 10000
}

# The leader's instructions per read and write stay within their budgets.
part_instructions() {
  need valgrind
  need_program
  scripts/instructions.py "$QUORATE_BIN"
}

# The image with the optimised build that users get.
part_image() {
  need_docker
  env --unset QUORATE_BIN scripts/docker_test.sh
}

# The Debian package under systemd, the tarball, their licence notices, and the Kubernetes manifests with their rollout and restore.
part_package() {
  need_program
  scripts/package_test.sh
}

# A secured raft cluster with read replicas, run from the package under load, delay and faults.
# Takes the package from QUORATE_DEB, or builds it.
part_cluster_soak() {
  if [ -z "${QUORATE_DEB:-}" ]; then
    need_program
    QUORATE_DEB=$(scripts/release.sh | grep '\.deb$')
  fi
  # With QUORATE_BIN, it would run that program instead of the package's.
  env --unset QUORATE_BIN QUORATE_DEB="$QUORATE_DEB" scripts/cluster_soak.sh
}

# quorate-client as packaged, with the oldest dependencies that it allows, and without aws-lc.
part_crate() {
  # By itself, because the product turns its default features on.
  CARGO_BUILD_WARNINGS=deny cargo clippy --locked --package quorate-client --no-default-features
  scripts/crate_test.sh
}

# Turn what it finds into a test.
part_fuzz() {
  need g++
  scripts/fuzz.sh "${FUZZ_SECONDS:-60}"
}

# A test catches each mutant.
part_mutants() { passes 1 scripts/mutants.sh; }

run_parts "upgrade full simulation search torture soak prometheus openapi consul measure instructions image package cluster_soak crate fuzz mutants" "$@"
