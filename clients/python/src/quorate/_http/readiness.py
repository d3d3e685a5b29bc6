"""What a request waits for between two steps, and how a thread waits for it."""

import errno
import math
import select
import time
from collections.abc import Generator
from dataclasses import dataclass
from typing import TypeAlias, TypeVar

from .._core.clock import now
from .greenlets import for_this_thread


@dataclass(slots=True)
class Interest:
    """The next step is due at `until`, or when one of the descriptors is ready. An earlier one does no harm."""

    until: float
    readers: tuple[int, ...] = ()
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
    seconds = longest if left > longest else max(0, left)

    # `select` cannot take a descriptor above 1023, and Windows has no `poll`.
    if new_poll := for_this_thread(select, "poll"):
        poll = new_poll()
        for reader in readers:
            poll.register(reader, select.POLLIN)
        for writer in writers:
            poll.register(writer, select.POLLOUT)
        return bool(poll.poll(seconds * 1000))
    if readers or writers:
        return any(for_this_thread(select, "select")(readers, writers, writers, seconds))
    time.sleep(seconds)
    return False
