#!/usr/bin/env bash
# Takes the screenshots in docs/dashboard, from a real cluster with the default delays and the dashboard's own load. Their latencies
# agree with the README's plot only on an idle machine. Installs what scripts/dashboard_test.sh needs.
#
#   cargo build --release && scripts/dashboard_pictures.sh
export QUORATE_BIN=${QUORATE_BIN:-${CARGO_TARGET_DIR:-target}/release/quorate}
exec "$(dirname "$0")/dashboard_test.sh" pictures
