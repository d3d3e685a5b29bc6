"""How a call sleeps in an event loop.

To register a reader and a timer for one wait costs a third of a request. So a reader stays registered for the next
request on its connection, and the calls that sleep until about the same time share a timer.
"""

import asyncio

from .._core.clock import now
from .readiness import Descriptor

# Longer sleeps end at a multiple of this time. That is early, which does no harm.
_TICK_S = 1 / 32
# The first and the longest time between two looks at whether a connection is idle. It doubles, so the loop keeps the
# socket of a dropped client for about as long as that has used it, and such sockets do not pile up.
_FIRST_LINGER_S = 0.002
_LINGER_S = 0.25


class Sleeper:
    """Wakes the task of one call."""

    __slots__ = ("loop", "woken")

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self.woken: asyncio.Future[None] | None = None

    def wake(self) -> None:
        if self.woken and not self.woken.done():
            self.woken.set_result(None)

    def wake_from_thread(self) -> None:
        """A lookup ends in another thread, and so may the call that makes room."""
        self.loop.call_soon_threadsafe(self.wake)


class Alarms:
    """The timers of one event loop. None is ever cancelled: it may find that nobody is left to wake."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._sleepers: dict[float, set[Sleeper]] = {}

    def at(self, until: float) -> set[Sleeper]:
        """Those who are woken at this time, or a little earlier. Join them, and leave when the sleep is over."""
        time = now()
        if until > time + 2 * _TICK_S:
            until -= until % _TICK_S

        sleepers = self._sleepers.get(until)
        if sleepers is None:
            sleepers = set()
            self.loop.call_later(until - time, self._ring, until, sleepers)
            self._sleepers[until] = sleepers
        return sleepers

    def _ring(self, until: float, sleepers: set[Sleeper]) -> None:
        self._sleepers.pop(until, None)
        for sleeper in sleepers:
            sleeper.wake()


class Reader:
    """The registration of a descriptor in one event loop. It ends by itself once nobody sleeps on it."""

    def __init__(self, loop: asyncio.AbstractEventLoop, descriptor: Descriptor) -> None:
        self.sleeper: Sleeper | None = None
        self._loop = loop
        self._descriptor = descriptor
        self._has_just_woken = False

        # A connection may outlive many loops, as with one `asyncio.run` for each call.
        for other in descriptor.watchers.copy().values():
            other.leave()

        loop.add_reader(descriptor.number, self._on_readable)
        self._timer = loop.call_later(_FIRST_LINGER_S, self._on_timer, _FIRST_LINGER_S)
        descriptor.watchers[loop] = self

    def leave(self) -> None:
        """Ends it now, unless another thread may run its loop."""
        if self._loop.is_closed():
            self._descriptor.forget(self._loop)
        elif asyncio._get_running_loop() is self._loop:
            self._end()

    def _on_readable(self) -> None:
        if self._has_just_woken:
            # The loop has polled once more before the task could read. If there is more, it will say so again.
            self._has_just_woken = False
        elif self.sleeper:
            self._has_just_woken = True
            self.sleeper.wake()
        else:
            self._end()

    def _on_timer(self, waited: float) -> None:
        if self.sleeper:
            wait = min(2 * waited, _LINGER_S)
            self._timer = self._loop.call_later(wait, self._on_timer, wait)
        else:
            self._end()

    def _end(self) -> None:
        self._timer.cancel()
        self._loop.remove_reader(self._descriptor.number)
        self._descriptor.forget(self._loop)
