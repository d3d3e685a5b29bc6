"""What a request waits for between two steps, and how a thread waits for it."""

import errno
import math
import select
import socket
import time
from collections.abc import Generator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, TypeAlias, TypeVar

from .._core.clock import now
from .greenlets import for_this_thread


class Descriptor:
    """A socket that event loops may go on watching between two waits.

    It stays open until they have all let go: a loop would take the next socket with its number for registered.
    """

    def __init__(self, sock: socket.socket) -> None:
        self.number = sock.fileno()
        # A `loops.Reader` for each such loop.
        self.watchers: dict[object, Any] = {}
        self._socket = sock
        self._is_closing = False

    def close(self) -> None:
        self._is_closing = True
        for watcher in self.watchers.copy().values():
            watcher.leave()
        self._close_if_free()

    def forget(self, loop: object) -> None:
        self.watchers.pop(loop, None)
        self._close_if_free()

    def _close_if_free(self) -> None:
        if self._is_closing and not self.watchers:
            with suppress(OSError):
                self._socket.close()


@dataclass(slots=True)
class Interest:
    """The next step is due at `until`, or when one of the descriptors is ready. An earlier one does no harm."""

    until: float
    readers: tuple[Descriptor, ...] = ()
    writers: tuple[int, ...] = ()

    def merge(self, other: "Interest") -> "Interest":
        return Interest(min(self.until, other.until), self.readers + other.readers, self.writers + other.writers)


T = TypeVar("T")
Io: TypeAlias = Generator[Interest, None, T]


def check_time(until: float) -> None:
    if now() >= until:
        raise TimeoutError(errno.ETIMEDOUT, "timed out")


def pass_on_foreign(error: Exception) -> None:
    """A signal handler may raise in the middle of a request, often a `TimeoutError`. Ours all have a number."""
    if isinstance(error, OSError) and error.errno is None:
        raise error


def block(interest: Interest, longest: float = math.inf) -> bool:
    """Returns whether a descriptor is ready, or has failed."""
    readers, writers = interest.readers, interest.writers
    left = interest.until - now()
    seconds = longest if left > longest else left if left > 0 else 0

    # `select` cannot take a descriptor above 1023, and Windows has no `poll`.
    if new_poll := for_this_thread(select, "poll"):
        poll = new_poll()
        for reader in readers:
            poll.register(reader.number, select.POLLIN)
        for writer in writers:
            poll.register(writer, select.POLLOUT)
        return bool(poll.poll(seconds * 1000))
    if readers or writers:
        return any(for_this_thread(select, "select")([each.number for each in readers], writers, writers, seconds))
    time.sleep(seconds)
    return False
