"""Runs steps for the asyncio client, with all their requests, in the caller's task."""

import asyncio
import concurrent.futures
import functools
from collections.abc import Callable, Coroutine
from contextlib import ExitStack, closing
from typing import Any, TypeVar

from .._core.clock import now
from .._core.steps import Await, Effect, Send, Steps, Stop
from .._settings import Settings
from .exchange import HttpExchange, advance
from .pool import Pool
from .readiness import Interest, block

T = TypeVar("T")

# How long a caller that is leaving waits for what is cleaned up in the background.
GRACE_S = 0.25


class Driver:
    def __init__(self, settings: Settings, closed: Stop) -> None:
        self._settings, self._closed = settings, closed
        self._pool = Pool()
        # For an event loop that cannot watch sockets, like the default one of Windows. Long polls would fill its own.
        # It is made on demand, because its module cannot be imported once the main thread has ended.
        self._watchers: concurrent.futures.Executor | None = None
        self._cleanups: set[asyncio.Task[Any]] = set()

    async def run(self, steps: Steps[T], stop: Stop | None = None) -> T:
        woken, stop = asyncio.Event(), stop or self._closed
        exchanges: list[HttpExchange] = []
        resume: Callable[[Any], Effect] = steps.send
        result: Any = None
        with closing(steps), self._closed.waking(woken.set), stop.waking(woken.set):
            while True:
                try:
                    effect = resume(result)
                except StopIteration as end:
                    value: T = end.value
                    return value
                try:
                    resume, result = steps.send, await self._perform(effect, exchanges, stop, woken)
                except Exception as error:
                    resume, result = steps.throw, error

    async def _perform(self, effect: Effect, exchanges: list[HttpExchange], stop: Stop, woken: asyncio.Event) -> Any:
        if isinstance(effect, Await):
            return await effect.awaitable
        # A lookup ends in another thread, and so may the call that makes room.
        wake = functools.partial(asyncio.get_running_loop().call_soon_threadsafe, woken.set)
        while True:
            self._closed.check()
            stop.check()
            if isinstance(effect, Send):
                exchanges.append(HttpExchange(effect, self._pool, self._settings.tls(), wake))
                return exchanges[-1]
            if effect.turn:
                effect.turn.wake = wake
            if not (interest := advance(exchanges, effect)):
                return None
            await self._sleep(interest, woken)

    async def _sleep(self, interest: Interest, woken: asyncio.Event) -> None:
        loop = asyncio.get_running_loop()
        woken.clear()
        with ExitStack() as undo:
            undo.callback(loop.call_later(interest.until - now(), woken.set).cancel)
            try:
                for reader in interest.readers:
                    loop.add_reader(reader, woken.set)
                    undo.callback(loop.remove_reader, reader)
                for writer in interest.writers:
                    loop.add_writer(writer, woken.set)
                    undo.callback(loop.remove_writer, writer)
            except NotImplementedError:
                self._watchers = self._watchers or concurrent.futures.ThreadPoolExecutor(1024, "quorate sockets")
                await loop.run_in_executor(self._watchers, block, interest)
            else:
                await woken.wait()

    def clean_up(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Runs it to its end, whatever becomes of the caller. `close` waits for it."""
        task = asyncio.create_task(work, name="quorate cleanup")
        self._cleanups.add(task)
        task.add_done_callback(self._cleanups.discard)
        return task

    async def close(self) -> None:
        await asyncio.shield(self.clean_up(self._close_after(self._cleanups.copy())))

    async def _close_after(self, cleanups: set[asyncio.Task[Any]]) -> None:
        # The tasks of an earlier event loop will never end.
        if own := [task for task in cleanups if task.get_loop() is asyncio.get_running_loop()]:
            await asyncio.wait(own)
        self._closed.set()
        self._pool.close()
        if self._watchers:
            self._watchers.shutdown(wait=False)
