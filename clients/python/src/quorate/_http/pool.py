"""The idle connections of a client in one process.

It has no mutex, because a finalizer or a signal handler may use the client in the middle of another call. A connection
belongs to whoever pops it from a queue, which is atomic.
"""

import ssl
from collections import defaultdict, deque
from contextlib import suppress

from .connection import Connection
from .dialer import Dialer

# A node or a gateway may be about to close an older one.
_IDLE_S = 5
# How often expired connections are looked for.
_PRUNE_S = 1


class Pool:
    def __init__(self) -> None:
        self.dialer = Dialer()
        # By the node's URL, each with the time of its expiry, the oldest first.
        self._idle: defaultdict[str, deque[tuple[Connection, float]]] = defaultdict(deque)
        self._prune_at = 0.0
        self._is_closed = False

    def take(self, node: str, tls: ssl.SSLContext, time: float) -> Connection | None:
        idle = self._idle[node]
        while True:
            try:
                connection, expiry = idle.pop()
            except IndexError:
                return None
            if time < expiry and connection.context is tls and connection.is_quiet():
                return connection
            connection.close()

    def put(self, node: str, connection: Connection, used_at: float) -> None:
        self._idle[node].append((connection, used_at + _IDLE_S))
        if used_at >= self._prune_at or self._is_closed:
            self._prune(used_at)

    def close(self) -> None:
        self._is_closed = True
        self._prune(0)

    def _prune(self, time: float) -> None:
        self._prune_at = time + _PRUNE_S
        for idle in self._idle.copy().values():
            # If another caller takes the oldest meanwhile, a newer one is closed in vain, which does no harm.
            with suppress(IndexError):
                while self._is_closed or idle[0][1] <= time:
                    idle.popleft()[0].close()
