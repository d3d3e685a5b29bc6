"""Runs steps for the blocking client, with all their requests, on the caller's thread."""

import functools
import queue
import select
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any, TypeVar

from .._core.clock import now
from .._core.steps import Await, Effect, Send, Steps, Stop
from .._settings import Settings
from .exchange import HttpExchange, advance
from .greenlets import for_this_thread
from .pool import Pool
from .readiness import block

T = TypeVar("T")

# How soon a wait for sockets notices a `Stop`. To wake it at once, each call would need two more descriptors.
_STOP_S = 0.05


class Driver:
    def __init__(self, settings: Settings, closed: Stop) -> None:
        self._settings, self._closed = settings, closed
        self._pool = Pool()

    def run(self, steps: Steps[T], stop: Stop | None = None) -> T:
        # Unlike an event, this queue may be used by a signal handler that has interrupted its reader.
        wakeups: queue.SimpleQueue[None] = queue.SimpleQueue()
        wake, stop = functools.partial(wakeups.put, None), stop or self._closed
        exchanges: list[HttpExchange] = []

        def perform(effect: Effect) -> Any:
            if isinstance(effect, Await):
                raise TypeError("the function has returned an awaitable: use AsyncClient")
            while True:
                self._closed.check()
                stop.check()
                if isinstance(effect, Send):
                    exchanges.append(HttpExchange(effect, self._pool, self._settings.tls()))
                    return exchanges[-1]
                if effect.turn:
                    effect.turn.wake = wake
                if not (interest := advance(exchanges, effect)):
                    return None
                # Where gevent has patched only the sockets, the queue would block the greenlets that are ahead.
                if exchanges or (effect.turn and for_this_thread(select, "select") is not select.select):
                    block(interest._replace(until=min(interest.until, now() + _STOP_S)))
                else:
                    with suppress(queue.Empty):
                        wakeups.get(timeout=max(0, interest.until - now()))

        resume: Callable[[Any], Effect] = steps.send
        result: Any = None
        with closing(steps), self._closed.waking(wake), stop.waking(wake):
            while True:
                try:
                    effect = resume(result)
                except StopIteration as end:
                    value: T = end.value
                    return value
                try:
                    resume, result = steps.send, perform(effect)
                except Exception as error:
                    resume, result = steps.throw, error

    def close(self) -> None:
        self._closed.set()
        self._pool.close()
