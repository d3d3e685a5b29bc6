#!/usr/bin/env bash
# Whether predictions are true: what a leader predicts for every quorum while it runs at one, compared with what the same cluster does
# when it really runs at the others. Ten settings of the delays, single writes and batches, each three times: about forty minutes.
#
#   scripts/prediction_truth.sh                              prints the table
#   scripts/prediction_truth.sh --markdown FILE              and puts it into that file
#   scripts/prediction_truth.sh --delays 2 --repetitions 1   fewer settings, each once: about three minutes
#   scripts/prediction_truth.sh --rows disks                 only the predictions for durability=disk: about a minute
exec "$(dirname "$0")/measure.sh" truth "$@"
