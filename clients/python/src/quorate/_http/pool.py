"""The idle connections of a client in one process.

Each is an httpx client of its own, which one request uses at a time. So a request knows its socket, and can close it
without harm to others. The shared pool of httpx allows neither, and keeps the connections of some cancelled requests.
"""

import threading
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from .._core.clock import now

C = TypeVar("C")

# httpx would connect again after that time anyway.
_IDLE_S = 5


@dataclass(eq=False)
class Connection(Generic[C]):
    # What a request must have in common with it: the node, the TLS settings, and the event loop if there is one.
    route: tuple[object, ...]
    http: C
    # The network stream of httpcore.
    stream: Any = None
    idle_since: float = 0


class Pool(Generic[C]):
    def __init__(self) -> None:
        self._idle: list[Connection[C]] = []
        self._is_closed = False
        self._mutex = threading.Lock()

    def take(self, route: tuple[object, ...]) -> Connection[C] | None:
        with self._mutex:
            for nth in reversed(range(len(self._idle))):
                if self._idle[nth].route == route:
                    return self._idle.pop(nth)
        return None

    def put(self, connection: Connection[C]) -> list[Connection[C]]:
        """Returns the connections that the caller must close."""
        with self._mutex:
            connection.idle_since, expired = now(), []
            self._idle.append(connection)
            while self._idle and (self._is_closed or self._idle[0].idle_since < now() - _IDLE_S):
                expired.append(self._idle.pop(0))
            return expired

    def close(self) -> list[Connection[C]]:
        """Returns the connections that the caller must close."""
        with self._mutex:
            idle, self._idle, self._is_closed = self._idle, [], True
            return idle
