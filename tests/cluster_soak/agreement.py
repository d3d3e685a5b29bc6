"""That all nodes end with the same state: by their own hashes, and by their listings."""

import functools

from cluster import Cluster
from tasks import Failure, NotYet, until

# Written once, before the faults. They reach a restarted or lagging node only through snapshots.
KEPT = {f"kept/{nth}": f"{nth:0500}" for nth in range(100)}


def write_kept_keys(cluster: Cluster) -> None:
    writes = [{"op": "write", "key": key, "value": value} for key, value in KEPT.items()]
    until("the first keys are written", lambda: cluster.ask(cluster.voters[0], "/txn", {"then": writes}))


def check_agreement(cluster: Cluster) -> str:
    """Call it once the load has ended."""
    names = sorted(node.name for node in cluster.nodes)

    def agreed_version() -> int:
        healths = {node: cluster.ask(node, "/health") for node in cluster.nodes}
        for node, health in healths.items():
            if health["state_hash"]["mismatches"]:
                raise Failure(f"{node.name} reports {health['state_hash']}")
        leader = healths[cluster.leader()]
        agreed = leader["state_hash"]["agreed"]
        if not agreed or agreed["version"] != leader["version"] or sorted(agreed["nodes"]) != names:
            raise NotYet(f"at version {leader['version']}, the last agreement is {agreed}")
        return int(agreed["version"])

    version = until("the state hashes of all nodes agree", agreed_version)
    target = "/data?consistency=linearizable"
    first, *others = (
        until("a listing", functools.partial(cluster.ask, node, target))["data"] for node in cluster.nodes
    )
    if any(listing != first for listing in others):
        raise Failure("the nodes list different data")
    if lost := [key for key, value in KEPT.items() if first.get(key, {}).get("value") != value]:
        raise Failure(f"lost or changed: {lost}")
    return f"the hashes of {', '.join(names)} agree at version {version}, and all list the same {len(first)} keys"
