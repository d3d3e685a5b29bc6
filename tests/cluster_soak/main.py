"""A secured raft cluster with replicas under load and faults. scripts/cluster_soak.sh isolates and runs it."""

import argparse
import os
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path

from agreement import check_agreement, write_kept_keys
from cluster import CLIENTS, Cluster
from faults import Faults
from history import History
from load import Load
from network import Network
from resources import MIB, Resources
from tasks import Failure, NotYet, say, spawn, until

JUDGE = Path(__file__).resolve().parents[2] / "scripts/judge_history.sh"
# The rest of the run shows whether memory levels off.
SHARE_WITH_RESTARTS = 0.4


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", type=Path, required=True)
    parser.add_argument("--work", type=Path, required=True)
    parser.add_argument("--minutes", type=float, required=True)
    parser.add_argument("--seed", type=int, required=True)
    parser.add_argument("--replicas", type=int, choices=range(5), required=True)
    arguments = parser.parse_args()
    if not 0 < arguments.minutes <= 24 * 60:
        parser.error("SOAK_MINUTES must be above 0, and a day at most")
    if os.getpid() != 1:
        parser.error("this changes the network of its namespace: run scripts/cluster_soak.sh")
    return arguments


def wait_for_members(cluster: Cluster) -> None:
    def attempt() -> None:
        for node in cluster.nodes:
            if not cluster.has_its_members(node):
                raise NotYet(f"whether they vote, at {node.name}: {cluster.members(node)}")

    until("the voters vote, and the replicas are members that do not", attempt)


def check_members(cluster: Cluster) -> str:
    for node in cluster.nodes:
        cluster.check_members(node)
    return f"{len(cluster.voters)} voters and {len(cluster.replicas)} non-voting replicas, as after every fault"


def print_table(cluster: Cluster, load: Load, resources: Resources) -> None:
    rows = [["node", *load.kinds, "starts", "snapshots", "memory MiB", "disk MiB", "disk peak"]]
    for node in cluster.nodes:
        trend = resources.trend(node)
        counts = [*(load.succeeded(node, kind) for kind in load.kinds), node.starts, trend.snapshots]
        memory = f"{trend.memory_before / MIB:.1f} → {trend.memory_after / MIB:.1f}"
        disk = f"{trend.disk_before / MIB:.1f} → {trend.disk_after / MIB:.1f}"
        rows.append([node.name, *map(str, counts), memory, disk, f"{trend.disk_peak / MIB:.1f}"])
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        print("  ".join(cell.rjust(width) for cell, width in zip(row, widths, strict=True)))


def passes(name: str, check: Callable[[], str]) -> bool:
    try:
        print(f"ok      {name}: {check()}", flush=True)
    except Failure as failure:
        print(f"FAILED  {name}: {failure}", flush=True)
        return False
    return True


def soak(arguments: argparse.Namespace) -> bool:
    work: Path = arguments.work
    cluster = Cluster(arguments.program, work, arguments.replicas)
    say(f"{cluster.version} from {arguments.program}; SOAK_SEED={arguments.seed}")
    network = Network(CLIENTS, [node.host for node in cluster.nodes])
    spawn(network.forward)
    cluster.start()
    wait_for_members(cluster)
    write_kept_keys(cluster)

    history = History()
    load = Load(cluster, history, arguments.seed)
    faults = Faults(cluster, network, arguments.seed)
    resources = Resources(cluster, load.writes)
    began = time.monotonic()
    load.start()
    try:
        faults.with_restarts(60 * arguments.minutes * SHARE_WITH_RESTARTS)
        resources.restarts_are_over()
        faults.without_restarts(60 * arguments.minutes * (1 - SHARE_WITH_RESTARTS))
    finally:
        resources.stop(work / "resources.csv")
    minutes = (time.monotonic() - began) / 60
    load.stop()

    print(f"\n{minutes:.1f} minutes, SOAK_SEED={arguments.seed}")
    print(f"packets: {network.delivered} delayed in user space between TUN devices, {network.dropped} dropped")
    print("faults:", ", ".join(f"{count} × {name}" for name, count in sorted(faults.counts.items())))
    print_table(cluster, load, resources)
    verdicts = [
        passes("operations", lambda: load.check_enough(minutes)),
        passes("members", lambda: check_members(cluster)),
        passes("state", lambda: check_agreement(cluster)),
        passes("memory and disk", resources.check_level),
        passes("history", lambda: history.judge(work / "history.json", JUDGE)),
    ]
    for node in cluster.nodes:
        node.stop()
    used, seconds = os.times(), time.monotonic() - began
    nodes, own = (used.children_user + used.children_system) / seconds, (used.user + used.system) / seconds
    print(f"cores used: {nodes:.2f} by the nodes and the judge, {own:.2f} by the clients and the switch")
    return all(verdicts)


def main() -> int:
    arguments = parse_arguments()
    # The first process of a PID namespace ignores signals that it does not handle. Its end kills all the others.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda received, _: sys.exit(128 + received))
    try:
        has_passed = soak(arguments)
    except Failure as failure:
        say(f"FAILED: {failure}")
        has_passed = False
    print(f"cluster soak: {'passed' if has_passed else 'FAILED'}; logs and samples are in {arguments.work}")
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
