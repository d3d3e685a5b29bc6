"""Runs steps for the asyncio client, with all their requests, in the caller's task."""

import asyncio
import concurrent.futures
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from .._core.steps import Await, Effect, Send, Steps, Stop, Stopped
from .._settings import Settings
from .exchange import HttpExchange, advance
from .loops import Alarms, Reader, Sleeper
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
        # Those of the event loop that has slept last.
        self._alarms: Alarms | None = None
        self._cleanups: set[asyncio.Task[Any]] = set()

    async def run(self, steps: Steps[T], stop: Stop | None = None) -> T:
        closed = self._closed
        stop = stop or closed
        sleeper = Sleeper()
        exchanges: list[HttpExchange] = []
        resume: Callable[[Any], Effect] = steps.send
        result: Any = None
        try:
            closed.wakers.add(sleeper.wake)
            stop.wakers.add(sleeper.wake)
            while True:
                try:
                    effect = resume(result)
                except StopIteration as end:
                    value: T = end.value
                    return value

                resume, result = steps.send, None
                try:
                    while True:
                        if isinstance(effect, Await):
                            result = await effect.awaitable
                            break
                        if closed.is_set or stop.is_set:
                            raise Stopped(closed.message if closed.is_set else stop.message)
                        if isinstance(effect, Send):
                            result = HttpExchange(effect, self._pool, self._settings.tls(), sleeper.wake_from_thread)
                            exchanges.append(result)
                            break
                        if effect.turn:
                            effect.turn.wake = sleeper.wake_from_thread
                        if not (interest := advance(exchanges, effect)):
                            break
                        await self._sleep(interest, sleeper)
                except Exception as error:
                    resume, result = steps.throw, error
        finally:
            closed.wakers.discard(sleeper.wake)
            stop.wakers.discard(sleeper.wake)
            steps.close()

    async def _sleep(self, interest: Interest, sleeper: Sleeper) -> None:
        loop, alarms = sleeper.loop, self._alarms
        if alarms is None or alarms.loop is not loop:
            alarms = self._alarms = Alarms(loop)

        sleeper.woken = loop.create_future()
        alarm = alarms.at(interest.until)
        readers: list[Reader] = []
        writers: list[int] = []
        try:
            alarm.add(sleeper)
            for descriptor in interest.readers:
                reader = descriptor.watchers.get(loop) or Reader(loop, descriptor)
                readers.append(reader)
                reader.sleeper = sleeper
            for writer in interest.writers:
                loop.add_writer(writer, sleeper.wake)
                writers.append(writer)
            await sleeper.woken
        except NotImplementedError:
            self._watchers = self._watchers or concurrent.futures.ThreadPoolExecutor(1024, "quorate sockets")
            await loop.run_in_executor(self._watchers, block, interest)
        finally:
            alarm.discard(sleeper)
            for reader in readers:
                reader.sleeper = None
            for writer in writers:
                loop.remove_writer(writer)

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
