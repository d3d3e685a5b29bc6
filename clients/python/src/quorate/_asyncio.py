"""The client for asyncio. It mirrors `_blocking`, whose docs apply."""

import asyncio
import functools
from collections.abc import Callable, Coroutine
from contextlib import closing, suppress
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar

import httpx

from ._base import REQUEST_ERRORS, BaseClient, Body, failure, request_options
from ._core import kv, lease, lock
from ._core.hold import Hold
from ._core.session import Session
from ._core.steps import Effect, Send, Sleep, Steps, Stopped
from ._core.watch import Changes, Feed
from ._types import Duration, Event, Leader

P = ParamSpec("P")
T = TypeVar("T")
H = TypeVar("H", bound=Hold)


def _method(
    operation: Callable[Concatenate[Session, P], Steps[T]],
) -> Callable[Concatenate["AsyncClient", P], Coroutine[Any, Any, T]]:
    @functools.wraps(operation)
    async def method(self: "AsyncClient", /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await self._run(operation(self._session, *args, **kwargs))

    return method


class AsyncClient(BaseClient):
    """`Client` for the tasks of one event loop. The outcome of a change that is cancelled is unknown."""

    get = _method(kv.get)
    list = _method(kv.list_entries)
    put = _method(kv.put)
    delete = _method(kv.delete)
    delete_prefix = _method(kv.delete_prefix)
    update = _method(kv.update)
    txn = _method(kv.txn)
    leader = _method(lock.leader)
    grant = _method(lease.grant)
    keep_alive = _method(lease.keep_alive)
    revoke = _method(lease.revoke)

    def watch(
        self, key: str | None = None, *, prefix: str | None = None, initial: bool = False, after: int | None = None
    ) -> "AsyncWatch[Event]":
        """`Client.watch` for `async for`. It begins at `async with`, or else at its first step."""
        return AsyncWatch(self, Feed.of_events(Changes(self._session, key, prefix, initial, after)))

    def lock(
        self, name: str, *, ttl: Duration = 10, wait: Duration | None = None, holder: str | None = None
    ) -> "AsyncLock":
        """`Client.lock` for `async with`. A task renews it, so a blocked event loop loses it."""
        return AsyncLock(self, lock.LockHold(self._session, name, ttl, wait, holder))

    def elect(
        self, name: str, value: str | None = None, *, ttl: Duration = 10, wait: Duration | None = None
    ) -> "AsyncLock":
        """`Client.elect` for `async with`."""
        return self.lock(name, ttl=ttl, wait=wait, holder=value)

    def observe(self, name: str) -> "AsyncWatch[Leader]":
        """`Client.observe` for `async for`."""
        return AsyncWatch(self, lock.leaders(self._session, name))

    def lease(self, ttl: Duration = 10) -> "AsyncLease":
        """`Client.lease` for `async with`."""
        return AsyncLease(self, lease.LeaseHold(self._session, ttl))

    async def close(self) -> None:
        """Closes the connections. Watches end; locks and leases that are still held are lost, and expire."""
        await self._http.aclose()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def _open(self, **options: Any) -> None:
        self._http = httpx.AsyncClient(**options)

    async def _run(self, steps: Steps[T], stop: asyncio.Event | None = None) -> T:
        resume: Callable[[Any], Effect] = steps.send
        result: Any = None
        with closing(steps):
            while True:
                try:
                    effect = resume(result)
                except StopIteration as end:
                    value: T = end.value
                    return value
                try:
                    resume, result = steps.send, await self._perform(effect, stop)
                except Exception as error:
                    resume, result = steps.throw, error

    async def _perform(self, effect: Effect, stop: asyncio.Event | None) -> Any:
        if self._http.is_closed or (stop and stop.is_set()):
            raise Stopped
        if isinstance(effect, Send):
            return await self._send(effect)
        if isinstance(effect, Sleep):
            return await asyncio.sleep(effect.seconds)
        return await effect.awaitable

    async def _send(self, send: Send) -> tuple[int, bytearray]:
        body = Body(send.until)
        try:
            async with asyncio.timeout(send.timeout), self._http.stream(**request_options(send)) as response:
                async for chunk in response.aiter_bytes():
                    if body.is_complete_with(chunk):
                        break
        except REQUEST_ERRORS as error:
            raise failure(error) from error
        return response.status_code, body.data


class AsyncWatch(Generic[T]):
    """An endless asynchronous iterator. A step that is cancelled loses no event."""

    def __init__(self, client: AsyncClient, feed: Feed[T]) -> None:
        self._client, self._feed, self._stop = client, feed, asyncio.Event()

    async def poll(self, timeout: Duration | None = None) -> list[T]:
        """See `Watch.poll`."""
        return await self._client._run(self._feed.poll(timeout), self._stop)

    def close(self) -> None:
        """Ends the iteration. A task that waits for an event notices within a third of the client's `timeout`."""
        self._stop.set()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        if not self._stop.is_set():
            with suppress(Stopped):
                return await self._client._run(self._feed.next(), self._stop)
        raise StopAsyncIteration

    async def __aenter__(self) -> Self:
        await self._client._run(self._feed.start())
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


class _Lost(asyncio.Event):
    """Looks at the clock itself: code that blocks the event loop also keeps the renewing task from noticing."""

    def __init__(self, hold: Hold) -> None:
        super().__init__()
        self._hold = hold
        hold.on_lost = self.set

    def is_set(self) -> bool:
        self._hold.check()
        return super().is_set()


class _Held(Generic[H]):
    """Something that a task renews between `acquire` and `release`."""

    def __init__(self, client: AsyncClient, hold: H) -> None:
        self._client, self._hold, self._stop = client, hold, asyncio.Event()
        self._keeper: asyncio.Task[None] | None = None
        self.lost: asyncio.Event = _Lost(hold)

    async def acquire(self) -> None:
        """What `async with` does first."""
        self._hold.begin()
        self.lost.clear()
        self._stop.clear()
        try:
            await self._client._run(self._hold.acquire())
        except BaseException:
            await self.release()
            raise
        self._keeper = asyncio.create_task(self._keep(), name=f"quorate {self._hold}")

    async def release(self) -> None:
        """What `async with` does last. If no node responds, it is left to expire."""
        # With the flag, the task ends even if its cancellation coincides with a timeout that swallows it.
        self._stop.set()
        keeper, self._keeper = self._keeper, None
        try:
            if keeper is not None:
                keeper.cancel()
                await asyncio.wait([keeper])
        finally:
            await self._client._run(self._hold.release())

    async def _keep(self) -> None:
        try:
            await self._client._run(self._hold.keep(), self._stop)
        except Exception as error:
            if not self._stop.is_set():
                self._hold.lose(str(error))

    async def __aenter__(self) -> Self:
        await self.acquire()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.release()


class AsyncLock(_Held[lock.LockHold]):
    """See `Lock`. `lost` is an `asyncio.Event`."""

    @property
    def token(self) -> int:
        """The fencing token, which is above that of every earlier holder."""
        return self._hold.token


class AsyncLease(_Held[lease.LeaseHold]):
    """See `Lease`. `lost` is an `asyncio.Event`."""

    @property
    def id(self) -> str:
        """Its name in the cluster."""
        return self._hold.id
