"""What a request waits for between two steps, and how a thread waits for it."""

import errno
import select
import time
from collections.abc import Generator, Sequence
from typing import NamedTuple, TypeAlias, TypeVar

from .._core.clock import now
from .greenlets import for_this_thread


class Interest(NamedTuple):
    """The next step is due at `until`, or when one of the descriptors is ready. An earlier one does no harm."""

    until: float
    readers: Sequence[int] = ()
    writers: Sequence[int] = ()


T = TypeVar("T")
Io: TypeAlias = Generator[Interest, None, T]


def check_time(until: float) -> None:
    if now() >= until:
        raise TimeoutError(errno.ETIMEDOUT, "timed out")


def pass_on_foreign(error: Exception) -> None:
    """A signal handler may raise in the middle of a request, often a `TimeoutError`. Ours all have a number."""
    if isinstance(error, OSError) and error.errno is None:
        raise error


def block(interest: Interest) -> bool:
    """Returns whether a descriptor is ready, or has failed."""
    until, readers, writers = interest
    seconds = max(0, until - now())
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
