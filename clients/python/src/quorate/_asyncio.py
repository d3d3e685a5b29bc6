"""The client for asyncio. It mirrors `_blocking`, whose docs apply."""

import asyncio
from collections.abc import Callable, Collection, Coroutine
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, Concatenate, Generic, Literal, ParamSpec, Self, TypeVar, overload
from weakref import WeakSet

from ._base import BaseClient, BaseHeld, BaseLease, BaseLock, BaseMirror, describe
from ._core import election, kv, lease, lock, txn
from ._core.fork import PerProcess, this_process
from ._core.history import history
from ._core.hold import Hold, log
from ._core.mirror import LocalCopy
from ._core.session import Session
from ._core.steps import Steps, Stop, Stopped
from ._core.watch import Changes, Feed
from ._errors import LockHeld
from ._http.tasks import GRACE_S, Driver
from ._settings import Settings
from ._types import Duration, Event, Leader

P = ParamSpec("P")
T = TypeVar("T")
H = TypeVar("H", bound=Hold)


def _method(
    operation: Callable[Concatenate[Session, P], Steps[T]],
) -> Callable[Concatenate["AsyncClient", P], Coroutine[Any, Any, T]]:
    async def method(self: "AsyncClient", /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await self._run(operation(self._session, *args, **kwargs))

    describe(method, operation, "AsyncClient")
    return method


class AsyncClient(BaseClient):
    """`Client` for the tasks of one event loop. The outcome of a change that is cancelled is unknown.

    A cancelled `acquire` or `release` gives the lock or lease back. If that takes over 250 ms, it goes on in the
    background, and `close` waits for it.
    """

    get = _method(kv.get)
    get_many = _method(txn.get_many)
    list = _method(kv.list_entries)
    history = _method(history)
    put = _method(kv.put)
    delete = _method(kv.delete)
    delete_prefix = _method(kv.delete_prefix)
    delete_all = _method(kv.delete_all)
    increment = _method(kv.increment)
    update = _method(kv.update)
    txn = _method(txn.txn)
    leader = _method(election.leader)
    grant = _method(lease.grant)
    keep_alive = _method(lease.keep_alive)
    revoke = _method(lease.revoke)

    def watch(
        self, key: str | None = None, *, prefix: str | None = None, initial: bool = False, after: int | None = None
    ) -> "AsyncWatch[Event]":
        """`Client.watch` for `async for`. It begins at `async with`, or else at its first step."""
        return AsyncWatch(self, Feed.of_events(Changes(self._session, key, prefix, initial, after)))

    def mirror(self, prefix: str) -> "AsyncMirror":
        """`Client.mirror` for `async with`, which loads it."""
        return AsyncMirror(self, LocalCopy(self._session, prefix))

    def lock(
        self, name: str, *, ttl: Duration = 10, wait: Duration | None = None, holder: str | None = None
    ) -> "AsyncLock":
        """`Client.lock` for `async with`. A task renews it, so a blocked event loop loses it."""
        return AsyncLock(self, lambda: lock.LockHold(self._session, name, ttl, wait, holder))

    def elect(
        self, name: str, value: str | None = None, *, ttl: Duration = 10, wait: Duration | None = None
    ) -> "AsyncLock":
        """`Client.elect` for `async with`."""
        return self.lock(name, ttl=ttl, wait=wait, holder=value)

    @overload
    def observe(self, name: str, *, vacancies: Literal[False] = False) -> "AsyncWatch[Leader]": ...

    @overload
    def observe(self, name: str, *, vacancies: bool) -> "AsyncWatch[Leader | None]": ...

    def observe(self, name: str, *, vacancies: bool = False) -> "AsyncWatch[Any]":
        """`Client.observe` for `async for`."""
        return AsyncWatch(self, election.leaders(self._session, name, vacancies))

    def lease(self, ttl: Duration = 10) -> "AsyncLease":
        """`Client.lease` for `async with`."""
        return AsyncLease(self, lambda: lease.LeaseHold(self._session, ttl))

    async def close(self) -> None:
        """See `Client.close`. It first waits for the releases that go on after a cancellation."""
        await self._driver.get().close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def _open(self, settings: Settings, closed: Stop) -> None:
        self._driver = PerProcess(lambda: Driver(settings, closed))

    async def _run(self, steps: Steps[T], stop: Stop | None = None) -> T:
        try:
            return await self._driver.get().run(steps, stop)
        except Stopped as stopped:
            raise stopped.public() from None


class AsyncWatch(Generic[T]):
    """An endless asynchronous iterator. A step that is cancelled loses no event."""

    def __init__(self, client: AsyncClient, feed: Feed[T]) -> None:
        self._client, self._feed, self._stop = client, feed, feed.stop

    async def poll(self, timeout: Duration | None = None) -> list[T]:
        """See `Watch.poll`."""
        return await self._client._run(self._feed.poll(timeout), self._stop)

    def close(self) -> None:
        """Ends the iteration, also from another task. One `poll` returns nothing, and later ones raise."""
        self._stop.set()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        if not self._stop.is_set:
            with suppress(Stopped):
                return await self._client._driver.get().run(self._feed.next(), self._stop)
        raise StopAsyncIteration

    async def __aenter__(self) -> Self:
        await self._client._run(self._feed.start())
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


class AsyncMirror(BaseMirror):
    """See `Mirror`, with a task for the thread. `get` and `list` are plain calls, also for other threads."""

    def __init__(self, client: AsyncClient, copy: LocalCopy) -> None:
        super().__init__(client, copy)
        self._client = client
        self._keepers: dict[object, asyncio.Task[None]] = {}

    async def sync(self, *, timeout: Duration | None = None) -> None:
        """See `Mirror.sync`."""
        await self._client._run(self._use().sync(timeout), self._copy.closed)

    async def changed(self, seen: int | None = None, timeout: Duration | None = None) -> int:
        """See `Mirror.changed`."""
        return await self._client._run(self._use().changed(seen, timeout), self._copy.closed)

    async def __aenter__(self) -> Self:
        if not self._keepers:
            await self._client._run(self._copy.load(), self._copy.closed)
        self._use()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()
        keeper = self._keepers.get(this_process())
        if keeper and keeper.get_loop() is asyncio.get_running_loop():
            await asyncio.wait([keeper])

    def _ensure_keeper(self) -> None:
        if not self._copy.change_count:
            raise RuntimeError("the mirror is not loaded yet: use it in an `async with` block")

        # The end of `asyncio.run` cancels the task, and the mirror may be used in the next.
        keeper = self._keepers.get(this_process())
        if (keeper is None or keeper.done()) and (loop := asyncio._get_running_loop()):
            keep = _keep_mirror(self._client._driver.get(), self._copy)
            self._keepers[this_process()] = loop.create_task(keep, name=f"quorate mirror {self._copy.prefix}")


async def _keep_mirror(driver: Driver, copy: LocalCopy) -> None:
    with suppress(Stopped):
        for steps, stop in copy.jobs():
            await driver.run(steps, stop)


class _Lost(asyncio.Event):
    """Looks at the clock itself: code that blocks the event loop also keeps the renewing task from noticing."""

    def __init__(self, look: Callable[[Callable[[], bool]], bool]) -> None:
        super().__init__()
        self._look = look

    def is_set(self) -> bool:
        return self._look(super().is_set)

    async def wait(self) -> Literal[True]:
        await super().wait()
        self.is_set()
        return True


async def _outlast(cleanup: asyncio.Task[None], timeout: float | None = None) -> None:
    """Waits for a cleanup, and for a moment even if it is cancelled: the program may be about to end."""
    if not cleanup.done():
        try:
            await asyncio.wait([cleanup], timeout=timeout)
        except asyncio.CancelledError:
            await asyncio.wait([cleanup], timeout=GRACE_S)
            raise


# Blocks always take turns, because a bridge from threads begins each in a task of its own.
_begins_block = ContextVar("begins_block", default=False)
# The blocks that this task has begun, or its creator before it.
_begun_blocks = ContextVar[Collection[Hold]]("begun_blocks", default=())


class _Held(BaseHeld[H]):
    """Something that a task renews between `acquire` and `release`."""

    def __init__(self, client: AsyncClient, new_hold: Callable[[], H]) -> None:
        super().__init__(new_hold)
        self._acquired_within: Collection[Hold] = ()
        self._client = client
        # The task that acquires, renews or releases the present hold.
        self._worker: asyncio.Task[None] | None = None
        self.lost: asyncio.Event = _Lost(self._look_at_lost)

    async def acquire(self) -> bool:
        """What `async with` does first. Returns `True`."""
        await self._acquire(self._new_hold())
        return True

    async def release(self) -> None:
        """What `async with` does last. It goes on if it is cancelled. If no node responds, it is left to expire."""
        if self._worker and not self._hold.is_inherited():
            with self._releasing(asyncio.current_task()):
                await _outlast(self._end(self._worker))

    async def _acquire(self, hold: H) -> None:
        try:
            if self._join(hold, asyncio.current_task()):
                await self._client._run(hold.wait_for_object(), hold.has_object)
        except BaseException:
            self._leave(hold)
            raise
        self._begin(hold, self.lost.set)
        self._acquired_within = _begun_blocks.get()
        self.lost.clear()
        worker = self._start(hold, hold.acquire())
        try:
            await asyncio.wait([worker])
            worker.result()
        except (Exception, asyncio.CancelledError) as error:
            if not hold.stop.is_set:
                await _outlast(self._end(worker), None if isinstance(error, Exception) else GRACE_S)
            raise
        if hold.stop.is_set:
            raise RuntimeError(hold.stop.message)
        self._start(hold, hold.keep())

    def _start(self, hold: H, steps: Steps[None]) -> asyncio.Task[None]:
        self._worker = asyncio.create_task(self._client._run(steps, hold.stop), name=f"quorate {hold}")
        return self._worker

    def _end(self, worker: asyncio.Task[None]) -> asyncio.Task[None]:
        """Returns the task that releases the hold. Nothing here awaits, so no cancellation comes between."""
        hold = self._hold
        if hold.stop.is_set:
            return worker

        async def release() -> None:
            if not worker.cancelled():
                await asyncio.gather(worker, return_exceptions=True)
            await self._client._run(hold.release())

        hold.check()
        hold.stop.set()
        self._worker = self._client._driver.get().clean_up(release())
        self._worker.add_done_callback(lambda _: self._leave(hold))
        return self._worker

    async def __aenter__(self) -> Self:
        _begins_block.set(True)
        try:
            await self.acquire()
        finally:
            _begins_block.set(False)
        self._blocks.get()[self._hold] = asyncio.current_task()
        _begun_blocks.set(WeakSet([*_begun_blocks.get(), self._hold]))
        return self

    async def __aexit__(self, *error: object) -> None:
        with self._ending_block(self._hold, asyncio.current_task(), has_raised=any(error)) as has_present:
            if has_present:
                await self.release()

    def _acts_for(self, holder: object, block: H, opener: object) -> bool:
        # A block that has outlived its task passes no context on.
        return self._has_ended(holder) and (block in self._acquired_within or self._has_ended(opener))

    def _has_ended(self, caller: object) -> bool:
        return isinstance(caller, asyncio.Task) and caller.done()


class AsyncLock(_Held[lock.LockHold], BaseLock):
    """See `Lock`, with tasks for threads. `lost` is an `asyncio.Event`."""

    async def acquire(self, blocking: bool = True, timeout: Duration | None = None) -> bool:
        """See `Lock.acquire`. A waiter that is cancelled leaves the queue."""
        hold = self._new_hold()
        is_limited = hold.limit_wait(blocking, timeout)
        may_hang = not (is_limited or _begins_block.get() or self._hold.stop.is_set)
        if may_hang and self._has_ended(self._line.get().get(self._hold)):
            if self._hold in self._blocks.get():
                raise RuntimeError(f"this object for the {hold} is in use: release it first")
            # Tasks that share it under `asyncio.wait_for` look just like one that waits for itself.
            log.warning("waiting for the %s, which a task that has ended has acquired with this object", hold)
        try:
            await self._acquire(hold)
        except LockHeld:
            if is_limited:
                return False
            raise
        return True

    async def locked(self) -> bool:
        """Asks the cluster whether anybody holds the lock."""
        return await self._client.leader(self._hold.name, consistency="latest") is not None


class AsyncLease(_Held[lease.LeaseHold], BaseLease):
    """See `Lease`. `lost` is an `asyncio.Event`."""
