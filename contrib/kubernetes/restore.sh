#!/usr/bin/env bash
# Replaces all data of the StatefulSet by a backup, and so discards all writes since that backup:
#
#   contrib/kubernetes/restore.sh monday.backup
#
#   --context NAME        the kubectl context, instead of the current one
#   -n, --namespace NAME  the namespace, instead of that of the context
#   --yes                 delete the volume claims without asking
#   --start-over          delete them again, instead of continuing an unfinished restore of this file
#   --timeout SECONDS     give up if one step waits for longer (900)
#
# It verifies the file, and asks before it deletes anything. After a failure, run the same command again.
set -euo pipefail

# Not with scripts/lib, because this file is copied along with the manifests.
if [[ " $* " =~ \ (-h|--help)\  ]]; then exec sed -n -e 1d -e '/^#/!q' -e 's/^# \{0,1\}//p' "$0"; fi

members=app.kubernetes.io/name=quorate
pods=$members,statefulset.kubernetes.io/pod-name
copy=/data/restore.backup

fail() { echo "$*" >&2 && exit 1; }
usage() { printf '%s\n' "$1" "usage: $0 [OPTION…] BACKUP_FILE; --help lists the options" >&2 && exit 2; }

# Every call names both, because the current context may change in another terminal while this runs.
kube() { kubectl --context="$context" --namespace="$namespace" "$@"; }
field() { kube get statefulset/quorate --output "jsonpath={$1}"; }
setting() { field ".spec.template.spec.containers[?(@.name=='quorate')].env[?(@.name=='$1')].value"; }
set_env() { kube set env statefulset/quorate --containers quorate "$@" >/dev/null; }
scale() { kube scale statefulset/quorate --replicas "$1" >/dev/null; }
first_pod() { kube get pod/quorate-0 --ignore-not-found --output "jsonpath={$1}"; }

# The progress is kept on the claim, so that it cannot outlive the data that it describes.
record() { kube annotate pvc/data-quorate-0 --overwrite "quorate/restore=$1 $checksum" >/dev/null; }
forget_progress() { kube annotate pvc --selector "$members" quorate/restore- >/dev/null; }

# await WHAT CONDITION…
await() {
  local deadline=$((SECONDS + timeout_s))
  until "${@:2}"; do
    if [ "$SECONDS" -ge "$deadline" ]; then
      kube get pods --selector "$pods" --output wide >&2
      fail "Gave up after $timeout_s s of waiting until $1. \`kubectl describe pod NAME\` says what a pod waits for."
    fi
    sleep 1
  done
}

# Until the controller has seen the last change, it may still create a pod, and its status is out of date.
is_observed() {
  local generations
  generations=$(field '.metadata.generation} {.status.observedGeneration') &&
    [ "${generations% *}" = "${generations#* }" ]
}

are_ready() { is_observed && [ "$(field .status.readyReplicas)" = "$size" ]; }

are_stopped() {
  local left
  is_observed && left=$(kube get pods --selector "$pods" --output name) && [ -z "$left" ]
}

first_runs() { [ "$(first_pod .status.phase)" = Running ]; }

first_is_ready() {
  if [[ $(first_pod ".status.containerStatuses[?(@.name=='quorate')].state.waiting.reason") == CrashLoopBackOff ]]; then
    kube logs quorate-0 --container quorate --tail 10 >&2
    fail "quorate-0 fails to start. Its last lines are above."
  fi
  [ "$(first_pod ".status.conditions[?(@.type=='Ready')].status")" = True ]
}

stop() {
  scale 0
  await "all pods have stopped" are_stopped
}

# start_first SETTING…: runs quorate-0 alone, with changed settings. It stops all pods instead of updating
# them: with the gate MaxUnavailableStatefulSet, the controller does not replace a pod that is not ready.
start_first() {
  stop
  set_env "$@"
  scale 1
  await "quorate-0 runs" first_runs
}

# is_intact COMMAND…: goes by the output, because `kubectl exec` may exit with 0 when its connection breaks.
is_intact() {
  local summary
  summary=$("$@" <"$file") && [[ $summary == *", sha256 "* ]] && echo "  ${summary#*: }"
}

# Prefers a pod, because a local quorate may be of another version than the one that has to read the file.
verify() {
  local pod running
  running=$(kube get pods --selector "$pods" --field-selector status.phase=Running --output name)
  for pod in $running; do
    if [[ $(kube exec "$pod" --container quorate -- quorate --version 2>/dev/null) == quorate* ]]; then
      is_intact kube exec --stdin "$pod" --container quorate -- quorate backup verify -
      return
    fi
  done

  command -v quorate >/dev/null || fail "No pod runs that could verify $file. Put quorate on the PATH. Nothing was changed."
  is_intact quorate backup verify -
}

confirm() {
  local claims reply
  claims=$(kube get pvc --selector "$members" --output 'jsonpath={.items[*].metadata.name}')
  echo "This stops all pods, DELETES their volume claims, and starts a cluster of $size from $file."
  echo "All writes since that backup are lost. The claims are: ${claims:-none}"
  if $is_confirmed; then return; fi

  printf 'To go on in context "%s", type the name of the namespace, "%s": ' "$context" "$namespace"
  read -r reply || echo
  [ "$reply" = "$namespace" ] || fail "Not confirmed. Nothing was changed."
}

delete_data() {
  # A second run needs these: it may find the settings empty, and no pod that can verify the file.
  kube annotate statefulset/quorate --overwrite "quorate/restore-peers=$peers" "quorate/restore-size=$size" \
    "quorate/restore-verified=$checksum" >/dev/null
  forget_progress

  echo "Stopping all pods. One on a dead machine stops only after \`kubectl delete node NAME\`."
  stop
  # An interrupted rollout may have left a partition, below which new pods would get old settings.
  kube patch statefulset/quorate --type merge \
    --patch '{"spec":{"updateStrategy":{"type":"RollingUpdate","rollingUpdate":{"partition":0}}}}' >/dev/null

  echo "Deleting the claims."
  kube delete pvc --selector "$members" --timeout "${timeout_s}s" >/dev/null
}

copy_backup() {
  echo "Copying the backup to a new claim."
  # With PEERS but without EXPECT_NODES, the member waits for a cluster, and forms none.
  start_first "PEERS=$peers" EXPECT_NODES= RESTORE_FROM-
  is_intact kube exec --stdin quorate-0 --container quorate -- quorate backup verify - --copy-to "$copy" >/dev/null ||
    fail "The backup was not copied."
  record copied
}

load_backup() {
  echo "Loading the backup into quorate-0."
  start_first PEERS= EXPECT_NODES= "RESTORE_FROM=$copy"
  await "quorate-0 has loaded the backup" first_is_ready
  record loaded
}

# Before the others start, because one of them could otherwise take the machine that has the volume.
reset_settings() {
  echo "Restarting quorate-0 with its usual settings."
  start_first "PEERS=$peers" "EXPECT_NODES=$size" RESTORE_FROM-
  record restarted
}

start_others() {
  echo "Waiting for $size of $size members. Each needs a machine of its own."
  scale "$size"
  await "all members are ready" are_ready

  kube annotate statefulset/quorate quorate/restore-{peers,size,verified}- >/dev/null
  forget_progress
}

file='' context='' namespace='' timeout_s=900 is_confirmed=false starts_over=false
while [ $# -gt 0 ]; do
  case $1 in
    --context=* | --namespace=* | --timeout=*) set -- "${1%%=*}" "${1#*=}" "${@:2}" && continue ;;
    --context | --namespace | -n | --timeout)
      # kubectl would take an empty name for the current one.
      [ -n "${2:-}" ] || usage "$1 needs a value"
      case $1 in
        --context) context=$2 ;;
        --timeout) timeout_s=$2 ;;
        *) namespace=$2 ;;
      esac
      shift
      ;;
    --yes) is_confirmed=true ;;
    --start-over) starts_over=true ;;
    -*) usage "unknown option $1" ;;
    *)
      [ -z "$file" ] || usage "more than one backup is named"
      file=$1
      ;;
  esac
  shift
done
[[ $timeout_s =~ ^[1-9][0-9]*$ ]] || usage "--timeout takes a number of seconds, such as 900"
[ -n "$file" ] || usage "no backup is named"
[[ -f $file && -r $file ]] || usage "$file is not a file that can be read"

[ -n "$context" ] || context=$(kubectl config view --output 'jsonpath={.current-context}')
namespace=$(field .metadata.namespace)
echo "Context:   $context"
echo "Namespace: $namespace"

peers=$(setting PEERS)
[ -n "$peers" ] || peers=$(field .metadata.annotations.quorate/restore-peers)
# Not `replicas`, which may have been lowered during the outage.
size=$(setting EXPECT_NODES)
[ -n "$size" ] || size=$(field .metadata.annotations.quorate/restore-size)
[[ -n $peers && $size =~ ^[1-9][0-9]*$ ]] ||
  fail "The StatefulSet needs values for PEERS and EXPECT_NODES. Apply your manifests first. Nothing was changed."

checksum=$(if command -v sha256sum >/dev/null; then sha256sum; else shasum -a 256; fi <"$file")
checksum=${checksum%% *}
progress=$(kube get pvc/data-quorate-0 --ignore-not-found --output 'jsonpath={.metadata.annotations.quorate/restore}')

# Once the backup is copied, a member may have loaded it and acknowledged writes, which must be kept.
if [[ $progress == *" $checksum" ]] && ! $starts_over; then
  finished=${progress%% *}
  echo "Continuing the unfinished restore of $file, without deleting anything. --start-over would begin again."
else
  finished=nothing
  if [ "$(field .metadata.annotations.quorate/restore-verified)" = "$checksum" ]; then
    echo "An earlier run has verified $file."
  else
    echo "Verifying $file."
    verify || fail "$file could not be verified. Nothing was changed."
  fi
  confirm
fi

trap 'echo "The restore is not finished. To finish it, run the same command again, without --start-over." >&2' EXIT
case $finished in
  nothing) steps=(delete_data copy_backup load_backup reset_settings start_others) ;;
  copied) steps=(load_backup reset_settings start_others) ;;
  loaded) steps=(reset_settings start_others) ;;
  *) steps=(start_others) ;;
esac
for step in "${steps[@]}"; do "$step"; done
trap - EXIT
echo "Restored $file. All members are ready."
