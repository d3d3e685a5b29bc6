"""Runs steps for the blocking client, with all their requests, on the caller's thread."""

import functools
import math
import queue
import select
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeVar

from .._core.clock import now
from .._core.fork import this_process
from .._core.steps import Effect, Forked, Send, Steps, Stop, Stopped, Turn, Wait
from .._settings import Settings
from .exchange import HttpExchange, advance
from .greenlets import for_this_thread
from .pool import Pool
from .readiness import Descriptor, Interest, block

T = TypeVar("T")

# How soon a wait for sockets notices a `Stop`. To wake it at once takes two more descriptors.
_STOP_S = 0.05


class Driver:
    def __init__(self, settings: Settings, closed: Stop) -> None:
        self._settings, self._closed = settings, closed
        self._pool = Pool()
        self._process = this_process()

    def run(self, steps: Steps[T], stop: Stop | None = None, bell: Descriptor | None = None) -> T:
        closed = self._closed
        stop = stop or closed
        exchanges: list[HttpExchange] = []
        resume: Callable[[Any], Effect] = steps.send
        result: Any = None
        try:
            while True:
                try:
                    effect = resume(result)
                except StopIteration as end:
                    value: T = end.value
                    return value

                resume, result = steps.send, None
                try:
                    while True:
                        if closed.is_set or stop.is_set:
                            raise Stopped(closed.message if closed.is_set else stop.message)
                        if isinstance(effect, Send):
                            result = HttpExchange(effect, self._pool, self._settings.tls())
                            exchanges.append(result)
                            break
                        if not isinstance(effect, Wait):
                            raise TypeError("the function has returned an awaitable: use AsyncClient")
                        if not (interest := advance(exchanges, effect)):
                            break
                        # Where gevent has patched only the sockets, a queue would block the greenlets that are ahead.
                        if exchanges or (effect.turn and for_this_thread(select, "select") is not select.select):
                            block(interest.merge(Interest(math.inf, (bell,))) if bell else interest, _STOP_S)
                        else:
                            self._sleep(interest.until, effect.turn, stop)
                        # Unlike a thread, a greenlet survives a fork, and would read the parent's responses.
                        if this_process() != self._process:
                            raise Forked("the call belongs to the process that this one was forked from")
                except Exception as error:
                    resume, result = steps.throw, error
        finally:
            steps.close()

    def run_interruptible(self, steps: Steps[T], stop: Stop) -> T:
        """Like `run`, but notices the stop at once, unless the process is out of descriptors."""
        try:
            bell, rope = socket.socketpair()
        except OSError:
            return self.run(steps, stop)

        with bell, rope:
            # Closing one end makes the other readable, and may be repeated.
            stop.wakers.add(rope.close)
            try:
                return self.run(steps, stop, Descriptor(bell))
            finally:
                stop.wakers.discard(rope.close)

    def _sleep(self, until: float, turn: Turn | None, stop: Stop) -> None:
        """Ends early at a stop, or when the turn comes."""
        # Unlike an event, this queue may be used by a signal handler that has interrupted its reader.
        wakeups: queue.SimpleQueue[None] = queue.SimpleQueue()
        wake = functools.partial(wakeups.put, None)
        if turn:
            turn.wake = wake

        try:
            self._closed.wakers.add(wake)
            stop.wakers.add(wake)
            if not (self._closed.is_set or stop.is_set or (turn and turn.has_come)):
                with suppress(queue.Empty):
                    wakeups.get(timeout=max(0, until - now()))
        finally:
            self._closed.wakers.discard(wake)
            stop.wakers.discard(wake)

    def close(self) -> None:
        self._closed.set()
        self._pool.close()
