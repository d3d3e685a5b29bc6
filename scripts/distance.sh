#!/usr/bin/env bash
# Measures how many round trips a request takes when three nodes are ROUND_TRIP_MS (100) apart, in both modes.
set -eu
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/parts.sh
. scripts/lib/parts.sh
offer_help "$@"
exec cargo test --release --test it -- --ignored --exact faults::distance::round_trips_of_each_request
