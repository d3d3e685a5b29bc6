"""The idle connections of a client in one process.

It has no mutex, because a finalizer or a signal handler may use the client in the middle of another call. A connection
belongs to whoever pops it from the dictionary, which is atomic.
"""

import ssl

from .._core.clock import now
from .connection import Connection
from .dialer import Dialer

# A node or a gateway may be about to close an older one.
_IDLE_S = 5

# What a request must have in common with a connection: the node and the TLS settings.
Route = tuple[str, ssl.SSLContext]


class Pool:
    def __init__(self) -> None:
        self.dialer = Dialer()
        # With the time of each one's expiry, the oldest first.
        self._idle: dict[Connection, tuple[Route, float]] = {}
        self._is_closed = False

    def take(self, route: Route) -> Connection | None:
        for connection, (own, expiry) in reversed(self._idle.copy().items()):
            if own == route and self._idle.pop(connection, None) is not None:
                if now() < expiry and connection.is_quiet():
                    return connection
                connection.close()
        return None

    def put(self, route: Route, connection: Connection) -> None:
        self._idle[connection] = (route, now() + _IDLE_S)
        self._prune()

    def close(self) -> None:
        self._is_closed = True
        self._prune()

    def _prune(self) -> None:
        for connection, (_, expiry) in self._idle.copy().items():
            if now() < expiry and not self._is_closed:
                break
            if self._idle.pop(connection, None) is not None:
                connection.close()
