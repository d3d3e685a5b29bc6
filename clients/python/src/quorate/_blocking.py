"""The synchronous client. `_asyncio` mirrors it, class by class."""

import math
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Concatenate, Generic, Literal, ParamSpec, Self, TypeVar, overload

from ._base import BaseClient, BaseHeld, BaseLease, BaseLock, BaseMirror, describe
from ._core import election, kv, lease, lock, txn
from ._core.clock import SLICE_S, now
from ._core.fork import PerProcess, this_process
from ._core.history import history
from ._core.hold import Hold
from ._core.mirror import LocalCopy
from ._core.session import Session
from ._core.steps import Forked, Steps, Stop, Stopped
from ._core.watch import Changes, Feed
from ._errors import LockHeld
from ._http.threads import Driver
from ._settings import Settings
from ._types import Duration, Event, Leader

P = ParamSpec("P")
T = TypeVar("T")
R = TypeVar("R")
H = TypeVar("H", bound=Hold)


def _method(operation: Callable[Concatenate[Session, P], Steps[T]]) -> Callable[Concatenate["Client", P], T]:
    def method(self: "Client", /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._run(operation(self._session, *args, **kwargs))

    describe(method, operation, "Client")
    return method


class Client(BaseClient):
    """A cluster in either mode. Threads may share a client, its locks and mirrors, but no lease or watch.

    A forked child may go on using it. It gets its own connections, and holds none of its parent's locks and leases:
    their `lost` is set there.

    Durations are seconds, a `timedelta`, or a string such as "30s". If the cluster has lost all its data, the client
    goes on with the new versions, and a watch or a "session" read warns. The loggers `quorate.lock` and `quorate.watch`
    warn once of a wait for a lock or a node, and of a lost lock or lease. `quorate.http` logs each request at DEBUG,
    without tokens or values.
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
    ) -> "Watch[Event]":
        """Follows a key, a prefix or all keys for ever, from this call on or `after` a version.

        With `initial`, a put for each existing key comes first. If no node has the changes since the last event any
        more, it lists the keys again and delivers the differences. For that, it begins with a listing even without
        `initial`, and keeps the name of each key in memory.

        It raises only if it reaches no node at its start, if a node rejects it, or if the history behind `after` is
        gone.
        """
        return Watch(self, Feed.of_events(Changes(self._session, key, prefix, initial, after)))

    def mirror(self, prefix: str) -> "Mirror":
        """Returns a local copy of the keys that begin with `prefix`, current as of this call. That needs a leader."""
        return Mirror(self, LocalCopy(self._session, prefix))

    def lock(self, name: str, *, ttl: Duration = 10, wait: Duration | None = None, holder: str | None = None) -> "Lock":
        """A lock for a `with` block, which excludes `quorate lock` too. `name` is a key that has no other use.

        Args:
            ttl: For how long nobody else gets it after its holder has vanished, from 1 s on.
            wait: Raise `LockHeld` after this time; 0 tries once. By default it waits as long as it takes.
            holder: Whom others see as the holder. By default the host and the process.
        """
        return Lock(self, lambda: lock.LockHold(self._session, name, ttl, wait, holder))

    def elect(self, name: str, value: str | None = None, *, ttl: Duration = 10, wait: Duration | None = None) -> "Lock":
        """Leads for a `with` block. It is a `lock` whose holder is `value`, such as the leader's address."""
        return self.lock(name, ttl=ttl, wait=wait, holder=value)

    @overload
    def observe(self, name: str, *, vacancies: Literal[False] = False) -> "Watch[Leader]": ...

    @overload
    def observe(self, name: str, *, vacancies: bool) -> "Watch[Leader | None]": ...

    def observe(self, name: str, *, vacancies: bool = False) -> "Watch[Any]":
        """Yields the present leader of an election, if it has one, and then each new one.

        With `vacancies`, it also yields `None` whenever nobody leads.
        """
        return Watch(self, election.leaders(self._session, name, vacancies))

    def lease(self, ttl: Duration = 10) -> "Lease":
        """A lease for a `with` block. Keys that are written with it end with the block, or `ttl` after the process."""
        return Lease(self, lambda: lease.LeaseHold(self._session, ttl))

    def close(self) -> None:
        """Closes the connections. Watches and mirrors end; held locks and leases are lost, and expire."""
        self._driver.get().close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _open(self, settings: Settings, closed: Stop) -> None:
        self._driver = PerProcess(lambda: Driver(settings, closed))

    def _run(self, steps: Steps[T], stop: Stop | None = None) -> T:
        try:
            return self._driver.get().run(steps, stop)
        except Stopped as stopped:
            raise stopped.public() from None


class Watch(Generic[T]):
    """An endless iterator. It holds no connection between two steps, so it may simply be dropped."""

    def __init__(self, client: Client, feed: Feed[T]) -> None:
        self._client, self._feed, self._stop = client, feed, feed.stop
        client._run(feed.start())

    def poll(self, timeout: Duration | None = None) -> list[T]:
        """Returns all that has arrived, or waits for more; nothing after `timeout`. It never splits a transaction.

        With `initial`, the first call returns the existing keys at once, even if there are none.
        """
        try:
            return self._run(lambda: self._feed.poll(timeout))
        except Stopped as stopped:
            raise stopped.public() from None

    def close(self) -> None:
        """Ends the iteration, also from another thread. One `poll` returns nothing, and later ones raise."""
        self._stop.set()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        if not self._stop.is_set:
            with suppress(Stopped):
                return self._run(self._feed.next)
        raise StopIteration

    def _run(self, steps: Callable[[], Steps[R]]) -> R:
        """In a forked child, the steps begin again on its own connections."""
        while True:
            with suppress(Forked):
                return self._client._driver.get().run(steps(), self._stop)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class _Keeper(threading.Thread):
    """The thread of a mirror, a lock or a lease. Under gevent it is a greenlet, which survives a fork."""

    def run(self) -> None:
        process = this_process()
        super().run()
        # The child's `threading` has forgotten this thread, and would print a traceback at its end.
        if this_process() != process:
            threading.Event().wait()


class Mirror(BaseMirror):
    """A copy of some keys in memory, which a thread keeps current. In a forked child, the first use starts another.

    It lags behind the cluster, also behind this client's own writes, unless you `sync`. No read shows a part of a
    transaction. Each read decodes the value anew, so a caller may change what it gets. The entries have no `ttl`.

    After any failure it serves what it has, warns once, and keeps trying: `age` grows, and `sync` raises the cause.
    """

    def __init__(self, client: Client, copy: LocalCopy) -> None:
        super().__init__(client, copy)
        self._client = client
        self._keepers: dict[object, threading.Thread] = {}
        client._run(copy.load())
        self._ensure_keeper()

    def sync(self, *, timeout: Duration | None = None) -> None:
        """Returns once the mirror has every write that was acknowledged before this call. That needs a leader."""
        self._client._run(self._use().sync(timeout), self._copy.closed)

    def changed(self, seen: int | None = None, timeout: Duration | None = None) -> int:
        """Returns the count of the mirror's changes, once that differs from `seen`, or else after `timeout`.

        The first load counts as 1, and so do changes that arrive together.
        """
        return self._client._run(self._use().changed(seen, timeout), self._copy.closed)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _ensure_keeper(self) -> None:
        process = this_process()
        if process not in self._keepers:
            arguments, name = (self._client._driver.get(), self._copy), f"quorate mirror {self._copy.prefix}"
            keeper = _Keeper(target=_keep_mirror, args=arguments, name=name, daemon=True)
            # Several threads of a forked child may get here at once.
            if self._keepers.setdefault(process, keeper) is keeper:
                keeper.start()


def _keep_mirror(driver: Driver, copy: LocalCopy) -> None:
    with suppress(Stopped):
        for steps, stop in copy.jobs():
            driver.run_interruptible(steps, stop)


class _Lost(threading.Event):
    """Looks at the clock itself: the renewing thread may wake later after a pause."""

    def __init__(self, look: Callable[[Callable[[], bool]], bool]) -> None:
        super().__init__()
        self._look = look

    def is_set(self) -> bool:
        return self._look(super().is_set)

    def wait(self, timeout: float | None = None) -> bool:
        end = now() + (math.inf if timeout is None else timeout)
        while not self.is_set() and (left := end - now()) > 0:
            super().wait(min(left, SLICE_S))
        return self.is_set()


class _Held(BaseHeld[H]):
    """Something that a thread renews between `acquire` and `release`."""

    def __init__(self, client: Client, new_hold: Callable[[], H]) -> None:
        super().__init__(new_hold)
        self._client = client
        self._keeper: threading.Thread | None = None
        self.lost: threading.Event = _Lost(self._look_at_lost)

    def acquire(self) -> bool:
        """What `with` does first. Returns `True`."""
        self._acquire(self._new_hold())
        return True

    def release(self) -> None:
        """What `with` does last. If no node responds, it is left to expire. In a forked child it does nothing."""
        with self._releasing(threading.current_thread()):
            self._release(self._hold, self._keeper)

    def _acquire(self, hold: H) -> None:
        try:
            if self._join(hold, threading.current_thread()):
                self._client._run(hold.wait_for_object(), hold.has_object)
            self._begin(hold, self.lost.set)
            self._keeper = None
            self.lost.clear()
            self._client._run(hold.acquire(), hold.stop)
            run, name = self._client._run, f"quorate {hold}"
            keeper = _Keeper(target=run, args=(hold.keep(), hold.stop), name=name, daemon=True)
            # While Python exits, no other thread runs, and to wait for one would hang.
            if not sys.is_finalizing():
                keeper.start()
                self._keeper = keeper
        except BaseException:
            self._release(hold, None)
            raise

    def _release(self, hold: H, keeper: threading.Thread | None) -> None:
        if hold.is_inherited():
            return
        try:
            hold.check()
            hold.stop.set()
            if keeper is not None and not sys.is_finalizing():
                keeper.join()
            self._client._run(hold.release())
        finally:
            self._leave(hold)

    def __enter__(self) -> Self:
        self.acquire()
        self._blocks.get()[self._hold] = threading.current_thread()
        return self

    def __exit__(self, *error: object) -> None:
        keeper, hold = self._keeper, self._hold
        with self._ending_block(hold, threading.current_thread(), has_raised=any(error)) as has_present:
            if has_present and hold.stop.is_set:
                # Another thread may still be releasing it, and the next acquisition may begin at any moment.
                self._release(hold, keeper)
            elif has_present:
                self.release()


class Lock(_Held[lock.LockHold], BaseLock):
    """A lock or a leadership.

    The event `lost` is set if the key is gone, or was not renewed for two thirds of `ttl`: stop working then, because
    another holder may begin after the last third. It stays set after the block.

    The end of the block raises `LockLost` then, unless the block has raised, or has seen the loss through `lost` or
    `owned`. Outside any block, `release` does the same, once, and not while an exception is in flight.

    If somebody deletes the key, another holder may begin at once. This one notices at its next renewal: within
    a third of `ttl`, or two thirds if no node responds.

    Threads that share the object take turns, and `token`, `lost` and `release` refer to the present holder. The end
    of a block leaves another thread's turn alone, unless that thread has released and acquired it after a loss.

    It is not reentrant: a second `acquire` by the thread that holds it raises `RuntimeError`.
    """

    def acquire(self, blocking: bool = True, timeout: Duration | None = None) -> bool:
        """Waits for its turn and returns `True`, as `with` does. At the end of the lock's `wait` it raises `LockHeld`.

        With `blocking=False` or a `timeout`, which replace `wait`, it returns `False` instead, like `threading.Lock`.
        """
        hold = self._new_hold()
        is_limited = hold.limit_wait(blocking, timeout)
        try:
            self._acquire(hold)
        except LockHeld:
            if is_limited:
                return False
            raise
        return True

    def locked(self) -> bool:
        """Asks the cluster whether anybody holds the lock."""
        return self._client.leader(self._hold.name, consistency="latest") is not None


class Lease(_Held[lease.LeaseHold], BaseLease):
    """A lease that is kept alive, also through an outage. The event `lost` is set once a node says that it ended."""
