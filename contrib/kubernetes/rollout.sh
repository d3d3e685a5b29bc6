#!/usr/bin/env bash
# Changes the StatefulSet with a kubectl command, and replaces its pods without losing the majority:
#
#   contrib/kubernetes/rollout.sh apply --filename contrib/kubernetes
#   contrib/kubernetes/rollout.sh rollout undo statefulset/quorate
#
# A rolling update deletes pods, which bypasses the disruption budget. So this turns it off meanwhile, and evicts them.
set -euo pipefail

# Not with scripts/lib, because this file is copied along with the manifests.
if [[ " $* " =~ \ (-h|--help)\  ]]; then exec sed -n -e 1d -e '/^#/!q' -e 's/^# \{0,1\}//p' "$0"; fi

if [[ $# -eq 0 || $1 == -* || " $*" =~ \ (-n|-s|--namespace|--context|--cluster|--kubeconfig|--server[\ =]) ]]; then
  echo "usage: $0 KUBECTL_COMMAND…, such as: apply --filename contrib/kubernetes" >&2
  echo "It takes the cluster and the namespace only from kubectl's current context." >&2
  exit 2
fi

field() { kubectl get statefulset/quorate --output "jsonpath={$1}"; }
strategy() { kubectl patch statefulset/quorate --type merge --patch "{\"spec\":{\"updateStrategy\":$1}}" >/dev/null; }
evict() {
  kubectl create --raw "/api/v1/namespaces/$namespace/pods/$1/eviction" --filename - \
    <<<"{\"apiVersion\":\"policy/v1\",\"kind\":\"Eviction\",\"metadata\":{\"name\":\"$1\"}}"
}

# Fails without the budget, when every eviction would be granted.
namespace=$(kubectl get poddisruptionbudget/quorate --output 'jsonpath={.metadata.namespace}')
strategy '{"type":"OnDelete","rollingUpdate":null}'
trap 'echo "The rollout is not finished. No pod is updated until you run $0 again." >&2' EXIT
kubectl "$@"
kubectl wait statefulset/quorate --for "jsonpath={.status.observedGeneration}=$(field .metadata.generation)" >/dev/null

shown=
while :; do
  revision=$(field .status.updateRevision)
  outdated=$(kubectl get pods --output 'jsonpath={.items[*].metadata.name}' \
    --selector "app.kubernetes.io/name=quorate,statefulset.kubernetes.io/pod-name,controller-revision-hash!=$revision")
  [ -n "$outdated" ] || break
  # Each is tried, because a pod that is down may go when no other may.
  state=$(for pod in $outdated; do
    if response=$(evict "$pod" 2>&1); then echo "$pod is stopping"; else echo "$pod waits: ${response##*): }"; fi
  done)
  [ "$state" = "$shown" ] || echo "$state"
  shown=$state
  sleep 2
done

strategy '{"type":"RollingUpdate","rollingUpdate":{"partition":0}}'
trap - EXIT
kubectl rollout status statefulset/quorate
