"""Paced clients at every node, which share a few keys and record what they are told.

The search for an order grows exponentially with a key's operations of unknown outcome. So the clients move on to new
keys every few seconds. A minute later each key is read once more and deleted, which also keeps the store's size level.
"""

import functools
import itertools
import random
import threading
import time
from collections import Counter
from contextlib import closing

from cluster import PREFIX, Cluster, Node
from history import Change, History, Look
from https import Connection, NoResponse, NotSent, Response
from tasks import Failure, NotYet, check_threads, spawn, until

CLIENTS_PER_NODE = 3
CLIENT_INTERVAL_S = 0.125
PAUSE_AFTER_FAILURE_S = 0.5
KEYS_AT_A_TIME = 4
GENERATION_S = 4.0
GENERATIONS_KEPT = 15
# Makes a value that is leaked, or a log that is never purged, stand out from the noise.
PADDING = "x" * 4000
WEIGHTS = {"write": 6, "cas": 4, "delete": 2, "read": 4, "lease read": 4}
CONSISTENCY = {"read": "linearizable", "lease read": "lease"}
# The rarest is a compare-and-swap at a replica, which mostly loses the race against clients of the voters.
SUCCEEDED_PER_MINUTE_MIN = 3


class Load:
    def __init__(self, cluster: Cluster, history: History, seed: int) -> None:
        self.kinds = list(WEIGHTS)
        self._cluster, self._history, self._seed = cluster, history, seed
        self._lock = threading.Lock()
        self._succeeded: Counter[tuple[str, str]] = Counter()
        # The version of each key that a client saw last.
        self._seen: dict[str, int] = {}
        self._retired = 0
        self._began = time.monotonic()
        self._stop = threading.Event()
        self._threads: list[threading.Thread] = []

    def start(self) -> None:
        for node, nth in itertools.product(self._cluster.nodes, range(CLIENTS_PER_NODE)):
            rng = random.Random(f"{self._seed} {node.name} {nth}")
            self._threads.append(spawn(functools.partial(self._client, node, rng)))
        self._threads.append(spawn(self._retire_keys))

    def stop(self) -> None:
        """Ends with a read of every remaining key, so that the history shows a loss of its last write."""
        self._stop.set()
        for thread in self._threads:
            thread.join()
        check_threads()
        nodes = itertools.cycle(self._cluster.nodes)
        for generation in range(self._retired, self._generation() + 1):
            with closing(self._connect(next(nodes))) as connection:
                for key in _keys(generation):
                    until(f"{key} is read", functools.partial(self._must_read, connection, key))

    def writes(self) -> int:
        """Acknowledged writes so far."""
        with self._lock:
            return sum(count for (_, kind), count in self._succeeded.items() if kind in ("write", "cas"))

    def succeeded(self, node: Node, kind: str) -> int:
        return self._succeeded[node.name, kind]

    def check_enough(self, minutes: float) -> str:
        """An empty history is linearizable too."""
        needed = max(1, round(SUCCEEDED_PER_MINUTE_MIN * minutes))
        for node, kind in itertools.product(self._cluster.nodes, self.kinds):
            if self.succeeded(node, kind) < needed:
                raise Failure(f"{self.succeeded(node, kind)} × {kind} succeeded at {node.name}, of {needed} needed")
        return f"at least {needed} of each kind succeeded at each node"

    def _connect(self, node: Node) -> Connection:
        return self._cluster.connect(node, self._cluster.load_token)

    def _generation(self) -> int:
        return int((time.monotonic() - self._began) / GENERATION_S)

    def _client(self, node: Node, rng: random.Random) -> None:
        with closing(self._connect(node)) as connection:
            due = time.monotonic()
            while not self._stop.wait(max(0.0, due - time.monotonic())):
                due = time.monotonic() + CLIENT_INTERVAL_S * rng.uniform(0.5, 1.5)
                key = rng.choice(_keys(self._generation()))
                (kind,) = rng.choices(self.kinds, [WEIGHTS[kind] for kind in self.kinds])
                action = self._operate(connection, kind, key)
                if action is None or action.version is None:
                    due = time.monotonic() + PAUSE_AFTER_FAILURE_S
                elif kind in CONSISTENCY or isinstance(action, Change):
                    with self._lock:
                        self._succeeded[node.name, kind] += 1

    def _retire_keys(self) -> None:
        voters = itertools.cycle(self._cluster.voters)
        while not self._stop.wait(PAUSE_AFTER_FAILURE_S):
            if self._retired < self._generation() - GENERATIONS_KEPT:
                with closing(self._connect(next(voters))) as connection:
                    steps = itertools.product(_keys(self._retired), ("read", "delete"))
                    actions = (self._operate(connection, kind, key) for key, kind in steps)
                    if all(action is not None and action.version is not None for action in actions):
                        self._retired += 1

    def _must_read(self, connection: Connection, key: str) -> None:
        if self._operate(connection, "read", key) is None:
            raise NotYet("the read has failed")

    def _operate(self, connection: Connection, kind: str, key: str) -> Change | Look | None:
        """Sends one request and records it. None: it has had no effect, and has shown nothing."""
        if_version = self._seen.get(key, 0) if kind == "cas" else None
        called = self._history.moment()
        if kind in CONSISTENCY:
            action: Change | Look | None = _read(connection, key, CONSISTENCY[kind])
        else:
            # The moment serves as a value that no other write has.
            action = _change(connection, key, None if kind == "delete" else called, if_version)
        if action is not None:
            self._history.record(key, called, action)
            if action.version is not None:
                is_deleted = isinstance(action, Change) and action.value is None
                self._seen[key] = 0 if is_deleted else action.version
        return action


def _keys(generation: int) -> list[str]:
    return [f"{generation:05}-{nth}" for nth in range(KEYS_AT_A_TIME)]


def _read(connection: Connection, key: str, consistency: str) -> Look | None:
    try:
        response = connection.send(f"/read?key={PREFIX}{key}&consistency={consistency}")
    except NoResponse:
        return None
    match response:
        case Response(200, {"version": int(version), "value": [int(value), padding]}) if padding == PADDING:
            return Look(version, value)
        case Response(404, {"error": "key_not_found"}):
            return Look(0, None)
        case Response(503 | 504, _):
            return None
    raise Failure(f"a {consistency} read of {key}: {response!r:.500}")


def _change(connection: Connection, key: str, value: int | None, if_version: int | None) -> Change | Look | None:
    condition = "" if if_version is None else f"?if_version={if_version}"
    try:
        if value is None:
            response = connection.send(f"/delete{condition}", {"key": PREFIX + key})
        else:
            response = connection.send(f"/write{condition}", {"key": PREFIX + key, "value": [value, PADDING]})
    except NotSent:
        return None
    except NoResponse:
        return Change(value, if_version, None)
    match response:
        case Response(200, {"version": int(version)}):
            return Change(value, if_version, version)
        case Response(412, {"version": int(version)}) if if_version not in (None, version):
            return Look(version, None)
        case Response(404, {"error": "key_not_found"}) if value is None:
            return Look(0, None)
        case Response(503, _):
            return None
        case Response(504, _):
            return Change(value, if_version, None)
    raise Failure(f"a change of {key}: {response!r:.500}")
