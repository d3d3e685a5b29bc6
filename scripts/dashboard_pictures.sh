#!/usr/bin/env bash
# Takes the screenshots in docs/dashboard. The charts come from the running compose cluster, whose Load must
# be off; export LEADER_PORT and CLUSTER_TOKEN if they are not the defaults. The latencies agree with the
# README's plot only on an idle machine. Installs what scripts/dashboard_test.sh needs.
#
#   docker compose build leader && docker compose up --wait
#   cargo build --release && scripts/dashboard_pictures.sh
export QUORATE_BIN=${QUORATE_BIN:-${CARGO_TARGET_DIR:-target}/release/quorate}
exec "$(dirname "$0")/dashboard_test.sh" pictures
