#!/bin/sh
# Measures how many round trips a request takes when three nodes are ROUND_TRIP_MS (100) apart, in both modes.
set -eu
# shellcheck source=scripts/lib/help.sh
. "$(dirname "$0")/lib/help.sh"
cd "$(dirname "$0")/.."
exec cargo test --release --test it -- --ignored --exact faults::distance::round_trips_of_each_request
