"""The health of the nodes, as the order in which they are asked. All calls of a client share it."""

import threading
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, NamedTuple

from .._settings import Settings
from .fork import PerProcess


class Node(NamedTuple):
    url: str
    # A URL that a node has named may lead elsewhere from here. So it is asked only as a part of that node's cluster.
    cluster_id: str | None = None


class Nodes:
    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.order = tuple(map(Node, settings.urls))
        # The URLs are right, so whatever a gateway responds from now on is an outage.
        self.has_reached_one = False
        # Re-entrant, for a finalizer or a signal handler that uses the client.
        self._mutex = PerProcess(threading.RLock)

    def promote(self, node: Node) -> None:
        if self.order[0] != node:
            with self._mutex.get():
                self.order = (node, *(other for other in self.order if other.url != node.url))

    def demote(self, node: Node, *, has_failed: bool = False) -> None:
        """A leader that was only named by a node is forgotten when it fails."""
        with self._mutex.get():
            others = tuple(other for other in self.order if other != node)
            is_kept = node.url in self.settings.urls or (node in self.order and not has_failed)
            self.order = (*others, node) if is_kept else others

    def named_in(self, body: dict[str, Any]) -> Iterator[Node]:
        """Among the nodes, as in a container, the leader's address for clients may lead nowhere. So both are tried."""
        for text in filter(None, (body.get("leader"), body.get("leader_peer"))):
            with suppress(ValueError):
                url = self.settings.leader_url(text)
                yield Node(url, None if url in self.settings.urls else body.get("cluster_id"))
