"""The synchronous client. `_asyncio` mirrors it, class by class."""

import functools
import threading
from collections.abc import Callable
from contextlib import closing, suppress
from time import monotonic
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


def _method(operation: Callable[Concatenate[Session, P], Steps[T]]) -> Callable[Concatenate["Client", P], T]:
    @functools.wraps(operation)
    def method(self: "Client", /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._run(operation(self._session, *args, **kwargs))

    return method


class Client(BaseClient):
    """A cluster in either mode. Threads may share a client, but not its locks, leases and watches."""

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
    ) -> "Watch[Event]":
        """Follows a key, a prefix or all keys for ever, from this call on or `after` a version.

        With `initial`, a put for each existing key comes first. If no node has the changes since the last event any
        more, it lists the keys again and delivers the differences.
        """
        return Watch(self, Feed.of_events(Changes(self._session, key, prefix, initial, after)))

    def lock(self, name: str, *, ttl: Duration = 10, wait: Duration | None = None, holder: str | None = None) -> "Lock":
        """A lock for a `with` block, which excludes `quorate lock` too. `name` is a key that has no other use.

        Args:
            ttl: For how long nobody else gets it after its holder has vanished, from 1 s on.
            wait: Raise `LockHeld` after this time; 0 tries once. By default it waits as long as it takes.
            holder: Whom others see as the holder. By default the host and the process.
        """
        return Lock(self, lock.LockHold(self._session, name, ttl, wait, holder))

    def elect(self, name: str, value: str | None = None, *, ttl: Duration = 10, wait: Duration | None = None) -> "Lock":
        """Leads for a `with` block. It is a `lock` whose holder is `value`, such as the leader's address."""
        return self.lock(name, ttl=ttl, wait=wait, holder=value)

    def observe(self, name: str) -> "Watch[Leader]":
        """Yields the present leader of an election, if it has one, and then each new one."""
        return Watch(self, lock.leaders(self._session, name))

    def lease(self, ttl: Duration = 10) -> "Lease":
        """A lease for a `with` block. Keys that are written with it end with the block, or `ttl` after the process."""
        return Lease(self, lease.LeaseHold(self._session, ttl))

    def close(self) -> None:
        """Closes the connections. Watches end; locks and leases that are still held are lost, and expire."""
        self._http.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _open(self, **options: Any) -> None:
        self._http = httpx.Client(**options)

    def _run(self, steps: Steps[T], stop: threading.Event | None = None) -> T:
        stop = stop or threading.Event()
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
                    resume, result = steps.send, self._perform(effect, stop)
                except Exception as error:
                    resume, result = steps.throw, error

    def _perform(self, effect: Effect, stop: threading.Event) -> Any:
        if self._http.is_closed or stop.is_set():
            raise Stopped
        if isinstance(effect, Send):
            return self._send(effect)
        if isinstance(effect, Sleep):
            return stop.wait(effect.seconds)
        raise TypeError("the function has returned an awaitable: use AsyncClient")

    def _send(self, send: Send) -> tuple[int, bytearray]:
        body, started = Body(send.until), monotonic()
        try:
            with self._http.stream(**request_options(send)) as response:
                for chunk in response.iter_bytes():
                    if body.is_complete_with(chunk):
                        break
                    # The timeouts of httpx are for each read alone.
                    if send.timeout is not None and monotonic() - started > send.timeout:
                        raise TimeoutError
        except REQUEST_ERRORS as error:
            raise failure(error) from error
        return response.status_code, body.data


class Watch(Generic[T]):
    """An endless iterator. It holds no connection between two steps, so it may simply be dropped."""

    def __init__(self, client: Client, feed: Feed[T]) -> None:
        self._client, self._feed, self._stop = client, feed, threading.Event()
        client._run(feed.start())

    def poll(self, timeout: Duration | None = None) -> list[T]:
        """Returns all that has arrived, or waits for more; nothing after `timeout`. It never splits a transaction.

        With `initial`, the first call returns the existing keys at once, even if there are none.
        """
        return self._client._run(self._feed.poll(timeout), self._stop)

    def close(self) -> None:
        """Ends the iteration, also from another thread: that one notices within a third of the client's `timeout`."""
        self._stop.set()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        if not self._stop.is_set():
            with suppress(Stopped):
                return self._client._run(self._feed.next(), self._stop)
        raise StopIteration

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class _Lost(threading.Event):
    """Looks at the clock itself: the renewing thread may be stuck in a name lookup, or wake later after a pause."""

    def __init__(self, hold: Hold) -> None:
        super().__init__()
        self._hold = hold
        hold.on_lost = self.set

    def is_set(self) -> bool:
        self._hold.check()
        return super().is_set()

    def wait(self, timeout: float | None = None) -> bool:
        end = monotonic() + (float("inf") if timeout is None else timeout)
        while not self.is_set() and (now := monotonic()) < end:
            super().wait(min(end, self._hold.trusted_until, now + self._hold.ttl) - now)
        return super().is_set()


class _Held(Generic[H]):
    """Something that a thread renews between `acquire` and `release`."""

    def __init__(self, client: Client, hold: H) -> None:
        self._client, self._hold, self._stop = client, hold, threading.Event()
        self._keeper: threading.Thread | None = None
        self.lost: threading.Event = _Lost(hold)

    def acquire(self) -> None:
        """What `with` does first."""
        self._hold.begin()
        self.lost.clear()
        self._stop.clear()
        try:
            self._client._run(self._hold.acquire())
            keeper = threading.Thread(target=self._keep, name=f"quorate {self._hold}", daemon=True)
            keeper.start()
            self._keeper = keeper
        except BaseException:
            self.release()
            raise

    def release(self) -> None:
        """What `with` does last. If no node responds, it is left to expire."""
        self._stop.set()
        if self._keeper is not None:
            self._keeper.join()
            self._keeper = None
        self._client._run(self._hold.release())

    def _keep(self) -> None:
        try:
            self._client._run(self._hold.keep(), self._stop)
        except Exception as error:
            if not self._stop.is_set():
                self._hold.lose(str(error))

    def __enter__(self) -> Self:
        self.acquire()
        return self

    def __exit__(self, *_: object) -> None:
        self.release()


class Lock(_Held[lock.LockHold]):
    """A lock or a leadership.

    The event `lost` is set if the key is gone, or was not renewed for two thirds of `ttl`: stop working then, because
    another holder may begin after the last third. It stays set after the block, which raises nothing for it.
    """

    @property
    def token(self) -> int:
        """The fencing token, which is above that of every earlier holder."""
        return self._hold.token


class Lease(_Held[lease.LeaseHold]):
    """A lease that is kept alive, also through an outage. The event `lost` is set once a node says that it ended."""

    @property
    def id(self) -> str:
        """Its name in the cluster."""
        return self._hold.id
