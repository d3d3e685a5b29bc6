"""Runs steps for the asyncio client. Each request has a task, which the caller's cancellation does not reach."""

import asyncio
import ssl
from collections.abc import Callable, Coroutine
from contextlib import closing, suppress
from typing import Any, TypeVar

import httpx

from .._core.steps import Await, Effect, Failure, Reply, Send, Steps, Stop
from .._settings import Settings
from .exchange import BaseExchange
from .pool import Connection, Pool

T = TypeVar("T")

# How long a caller that is leaving waits for what is cleaned up in the background.
GRACE_S = 0.25


class Driver:
    def __init__(self, settings: Settings, closed: Stop) -> None:
        self._settings, self._closed = settings, closed
        self._pool: Pool[httpx.AsyncClient] = Pool()
        self._requests: set[asyncio.Task[Any]] = set()
        self._cleanups: set[asyncio.Task[Any]] = set()

    async def run(self, steps: Steps[T], stop: Stop | None = None) -> T:
        woken, stop = asyncio.Event(), stop or self._closed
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
                    resume, result = steps.send, await self._perform(effect, stop, woken)
                except Exception as error:
                    resume, result = steps.throw, error

    async def _perform(self, effect: Effect, stop: Stop, woken: asyncio.Event) -> Any:
        if isinstance(effect, Await):
            return await effect.awaitable
        while True:
            self._closed.check()
            stop.check()
            if isinstance(effect, Send):
                exchange = _Exchange(effect, self._pool, self._settings.tls(), woken.set)
                _keep(exchange.task, self._requests)
                return exchange
            if not (seconds := effect.next_slice()):
                return None
            woken.clear()
            timer = asyncio.get_running_loop().call_later(seconds, woken.set)
            try:
                await woken.wait()
            finally:
                timer.cancel()

    def clean_up(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Runs it to its end, whatever becomes of the caller. `close` waits for it."""
        return _keep(asyncio.create_task(work, name="quorate cleanup"), self._cleanups)

    async def close(self) -> None:
        await asyncio.shield(self.clean_up(self._close_after(self._cleanups.copy())))

    async def _close_after(self, cleanups: set[asyncio.Task[Any]]) -> None:
        await _wait(cleanups)
        self._closed.set()
        for connection in self._pool.close():
            await _close(connection)
        # Each call now abandons its requests. Those that remain are stuck in a name lookup or a connect.
        stuck = await _wait(self._requests, GRACE_S)
        for task in stuck:
            task.cancel()
        await _wait(stuck)


def _keep(task: asyncio.Task[T], tasks: set[asyncio.Task[Any]]) -> asyncio.Task[T]:
    tasks.add(task)
    task.add_done_callback(tasks.discard)
    return task


async def _wait(tasks: set[asyncio.Task[Any]], timeout: float | None = None) -> set[asyncio.Task[Any]]:
    """Returns those that still run. The tasks of an earlier event loop will never end."""
    own = [task for task in tasks if task.get_loop() is asyncio.get_running_loop()]
    return (await asyncio.wait(own, timeout=timeout))[1] if own else set()


class _Exchange(BaseExchange):
    def __init__(
        self, send: Send, pool: Pool[httpx.AsyncClient], tls: ssl.SSLContext, wake: Callable[[], None]
    ) -> None:
        super().__init__(send)
        self._wake = wake
        # anyio loses the socket if it is cancelled while it connects, so that step runs to its end.
        self._is_cancellable = False
        self.task = asyncio.create_task(self._run(pool, tls), name="quorate request")
        self.task.add_done_callback(self._finish)

    async def _run(self, pool: Pool[httpx.AsyncClient], tls: ssl.SSLContext) -> None:
        route = (self._send.node, tls, asyncio.get_running_loop())
        # No proxy from the environment may come between.
        self._connection = pool.take(route) or Connection(route, httpx.AsyncClient(verify=tls, trust_env=False))
        try:
            async with self._connection.http.stream(**self._options(), extensions={"trace": self._trace}) as response:
                async for chunk in response.aiter_bytes():
                    if self._is_complete_with(chunk):
                        break
            self.result = self._reply(response)
        except Exception as error:
            self.result = self._failure(error)
        finally:
            self._is_cancellable = False
            for connection in pool.put(self._connection) if isinstance(self.result, Reply) else [self._connection]:
                await _close(connection)

    def _finish(self, _: object) -> None:
        self.result = self.result or Failure("the request was cancelled", self._is_sent)
        self._wake()

    async def _trace(self, event: str, info: dict[str, Any]) -> None:
        if event.endswith("connect_tcp.complete"):
            self._connection.stream = info["return_value"]
        elif event.endswith(("start_tls.started", "send_request_headers.started")):
            self._is_cancellable = True
        elif event.endswith((".failed", "response_closed.started")):
            self._is_cancellable = False
        self._step(event)

    def _interrupt(self) -> None:
        if self._is_cancellable:
            self.task.cancel()


async def _close(connection: Connection[httpx.AsyncClient]) -> None:
    # Its event loop may be closed already, and then only the garbage collector can close the socket.
    with suppress(OSError, RuntimeError):
        await connection.http.aclose()
        if connection.stream:
            await connection.stream.aclose()
