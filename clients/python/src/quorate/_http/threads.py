"""Runs steps for the blocking client. Each request has a thread, because nothing can interrupt a name lookup."""

import contextvars
import functools
import queue
import socket
import ssl
import threading
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any, TypeVar

import httpx

from .._core.steps import Await, Effect, Failure, Reply, Send, Steps, Stop
from .._settings import Settings
from .exchange import BaseExchange
from .pool import Connection, Pool

T = TypeVar("T")


class Driver:
    def __init__(self, settings: Settings, closed: Stop) -> None:
        self._settings, self._closed = settings, closed
        self._pool: Pool[httpx.Client] = Pool()

    def run(self, steps: Steps[T], stop: Stop | None = None) -> T:
        # Unlike an event, this queue may be used by a signal handler that has interrupted its reader.
        wakeups: queue.SimpleQueue[None] = queue.SimpleQueue()
        wake, stop = functools.partial(wakeups.put, None), stop or self._closed

        def perform(effect: Effect) -> Any:
            if isinstance(effect, Await):
                raise TypeError("the function has returned an awaitable: use AsyncClient")
            while True:
                self._closed.check()
                stop.check()
                if isinstance(effect, Send):
                    return _Exchange(effect, self._pool, self._settings.tls(), wake)
                if not (seconds := effect.next_slice()):
                    return None
                with suppress(queue.Empty):
                    wakeups.get(timeout=seconds)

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
        for connection in self._pool.close():
            _close(connection)


class _Exchange(BaseExchange):
    def __init__(self, send: Send, pool: Pool[httpx.Client], tls: ssl.SSLContext, wake: Callable[[], None]) -> None:
        super().__init__(send)
        self._pool, self._tls, self._wake = pool, tls, wake
        self._is_over = False
        context = contextvars.copy_context()
        try:
            threading.Thread(target=context.run, args=[self._run], name="quorate request", daemon=True).start()
        except RuntimeError:
            # Python 3.12 starts no thread for an `atexit` function, which may well release a lock.
            self._run()
        except BaseException:
            self.abandon()
            raise

    def _run(self) -> None:
        route = (self._send.node, self._tls)
        # No proxy from the environment may come between.
        self._connection = self._pool.take(route) or Connection(route, httpx.Client(verify=self._tls, trust_env=False))
        result: Reply | Failure
        try:
            with self._connection.http.stream(**self._options(), extensions={"trace": self._trace}) as response:
                for chunk in response.iter_bytes():
                    if self._is_complete_with(chunk):
                        break
            result = self._reply(response)
        except Exception as error:
            result = self._failure(error)
        with self._mutex:
            self._is_over = True
        is_reusable = isinstance(result, Reply) and not self._is_abandoned
        for connection in self._pool.put(self._connection) if is_reusable else [self._connection]:
            _close(connection)
        self.result = result
        self._wake()

    def _trace(self, event: str, info: dict[str, Any]) -> None:
        if event.endswith(("connect_tcp.complete", "start_tls.complete")):
            self._connection.stream = info["return_value"]
        elif event.endswith("response_closed.started"):
            with self._mutex:
                self._is_over = True
        self._step(event)

    def _interrupt(self) -> None:
        """Only its own thread closes the socket: it could otherwise read from the next one with that descriptor."""
        if self._is_sent and not self._is_over:
            with suppress(OSError):
                # The method of `SSLSocket` would let that thread go on without encryption.
                socket.socket.shutdown(self._connection.stream.get_extra_info("socket"), socket.SHUT_RDWR)


def _close(connection: Connection[httpx.Client]) -> None:
    with suppress(OSError):
        connection.http.close()
        if connection.stream:
            connection.stream.close()
