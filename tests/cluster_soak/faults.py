"""The faults and their schedule. A seed repeats the choices, though not the timing.

Clients reach every node throughout, so that one that is cut off from its peers could show them stale data.
"""

import random
import signal
import time
from collections import Counter
from collections.abc import Callable

from cluster import Cluster, Node
from network import Network
from tasks import say

Fault = Callable[[], None]

# Long enough for an election, and for writes after it.
FAULT_S = (4.0, 7.0)
CALM_S = (1.0, 5.0)


class Faults:
    def __init__(self, cluster: Cluster, network: Network, seed: int) -> None:
        self._cluster, self._network, self._rng = cluster, network, random.Random(seed)
        self.counts: Counter[str] = Counter()
        self._kills: list[Fault] = [self.kill_leader, self.kill_follower, self.kill_all]
        self._outages: list[Fault] = [
            self.isolate_leader,
            self.isolate_minority,
            self.cut_one_way,
            self.freeze_leader,
            self.wake_leader_isolated,
        ]
        if cluster.replicas:
            self._kills.append(self.kill_replica)
            self._outages.append(self.isolate_replicas)

    def with_restarts(self, seconds: float) -> None:
        """Every kill, then any faults, then a rolling restart. One replica is down for the first half."""
        began = time.monotonic()
        absent = self._cluster.replicas[-1:]
        for node in absent:
            say(f"{node.name} is killed, and stays down")
            node.kill()
        self._deal(self._kills, self._kills + self._outages, began + seconds / 2)
        for node in absent:
            say(f"{node.name} returns after {time.monotonic() - began:.0f} s")
            self.counts["long absence of a replica"] += 1
            node.start()
        self._cluster.wait_ready()
        self._deal([], self._kills + self._outages, began + seconds)
        self._apply(self.rolling_restart)

    def without_restarts(self, seconds: float) -> None:
        """Every partition and freeze, repeatedly. All processes live through this, so a leak adds up."""
        self._deal(self._outages, self._outages, time.monotonic() + seconds)

    def kill_leader(self) -> None:
        self._kill([self._cluster.leader()])

    def kill_follower(self) -> None:
        self._kill([self._follower()])

    def kill_replica(self) -> None:
        self._kill(self._cluster.replicas[:1])

    def kill_all(self) -> None:
        self._kill(self._cluster.running())

    def isolate_leader(self) -> None:
        self._isolate([self._cluster.leader()])
        self._hold()

    def isolate_minority(self) -> None:
        """The replicas are on its side: three of five nodes, which must not count as a majority."""
        self._isolate([self._rng.choice(self._cluster.voters), *self._cluster.replicas])
        self._hold()

    def isolate_replicas(self) -> None:
        self._isolate(self._cluster.replicas)
        self._hold()

    def cut_one_way(self) -> None:
        one = [self._rng.choice([self._cluster.leader(), self._follower()]).host]
        others = [node.host for node in self._cluster.nodes if node.host not in one]
        self._network.cut(*self._rng.choice([(one, others), (others, one)]))
        self._hold()

    def freeze_leader(self) -> None:
        self._freeze(self._cluster.leader())

    def wake_leader_isolated(self) -> None:
        """Nobody can tell it of its successor, so only its own clock keeps it from serving lease reads."""
        leader = self._cluster.leader()
        self._isolate([leader])
        self._freeze(leader)
        time.sleep(2)

    def rolling_restart(self) -> None:
        leader = self._cluster.leader()
        for node in sorted(self._cluster.nodes, key=lambda node: node is leader):
            node.stop()
            node.start()
            self._cluster.wait_ready()

    def _deal(self, required: list[Fault], further: list[Fault], deadline: float) -> None:
        for fault in self._rng.sample(required, len(required)):
            self._apply(fault)
        while time.monotonic() < deadline:
            self._apply(self._rng.choice(further))

    def _apply(self, fault: Fault) -> None:
        name = fault.__name__.replace("_", " ")
        say(name)
        self.counts[name] += 1
        fault()
        self._network.heal()
        self._cluster.wait_ready()
        self._cluster.check_members(self._cluster.leader())
        time.sleep(self._rng.uniform(*CALM_S))

    def _follower(self) -> Node:
        leader = self._cluster.leader()
        return self._rng.choice([node for node in self._cluster.voters if node is not leader])

    def _hold(self) -> None:
        time.sleep(self._rng.uniform(*FAULT_S))

    def _kill(self, nodes: list[Node]) -> None:
        nodes = [node for node in nodes if node.process is not None]
        for node in nodes:
            node.kill()
        self._hold()
        for node in nodes:
            node.start()

    def _isolate(self, nodes: list[Node]) -> None:
        inside = [node.host for node in nodes]
        outside = [node.host for node in self._cluster.nodes if node not in nodes]
        self._network.cut(inside, outside)
        self._network.cut(outside, inside)

    def _freeze(self, node: Node) -> None:
        node.send_signal(signal.SIGSTOP)
        self._hold()
        node.send_signal(signal.SIGCONT)
