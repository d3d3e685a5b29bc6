"""What the blocking classes and those for asyncio have in common."""

import inspect
import os
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from itertools import takewhile
from typing import Any, Generic, TypeVar, get_args

from ._core.clock import now
from ._core.codec import seconds
from ._core.fork import PerProcess
from ._core.hold import Hold
from ._core.lease import LeaseHold
from ._core.lock import LockHold
from ._core.mirror import LocalCopy
from ._core.session import Session
from ._core.steps import Stop
from ._headers import ExtraHeaders
from ._settings import Settings
from ._token import Token
from ._types import Comparison, Consistency, Duration, Entry, Headers

H = TypeVar("H", bound=Hold)


def describe(method: Any, operation: Callable[..., Any], owner: str) -> None:
    """Lets `help` show a method with the docs, the parameters and the result of the steps that it runs."""
    signature = inspect.signature(operation)
    session, *parameters = signature.parameters.values()
    result = get_args(signature.return_annotation)[-1]
    method.__name__, method.__doc__ = operation.__name__.removesuffix("_entries"), operation.__doc__
    method.__qualname__ = f"{owner}.{method.__name__}"
    method.__annotations__ = {each.name: each.annotation for each in parameters} | {"return": result}
    parameters.insert(0, session.replace(name="self", annotation=session.empty))
    method.__signature__ = inspect.Signature(parameters, return_annotation=result)


class BaseClient:
    def __init__(
        self,
        urls: str | Iterable[str] | None = None,
        *,
        timeout: Duration = 10,
        consistency: Consistency = "latest",
        headers: Headers | None = None,
        token: str | None = None,
        token_file: str | os.PathLike[str] | None = None,
        ca: str | os.PathLike[str] | None = None,
        cert: str | os.PathLike[str] | None = None,
        key: str | os.PathLike[str] | None = None,
    ) -> None:
        """Connects to nothing yet. What is not given comes from the variable that the `quorate` command reads.

        Args:
            urls: The nodes, as a list or separated by commas (`QUORATE_URL`, or http://127.0.0.1:8000 if it is unset).
            timeout: The deadline of a call, with name lookups and all retries, unless the call has its own.
            consistency: What `get`, `list` and `leader` reflect, unless the call has its own. See `get`.
            headers: Further headers for every request, such as `traceparent`, or a function that returns them. It is
                called in the caller's thread or task, and for a renewal in the one that renews.
            token: The bearer token (`QUORATE_TOKEN`).
            token_file: A file with the token, which may change at any time (`QUORATE_TOKEN_FILE`).
            ca: A PEM file with the CAs to trust instead of the system's (`QUORATE_CA`).
            cert: A client certificate (`QUORATE_CERT`).
            key: Its private key, if that is not in the same file (`QUORATE_KEY`).
        """
        # First, because a traceback shows this frame's variables if any argument is wrong.
        hidden = None if token is None else Token(token)
        del token

        settings = Settings(urls, hidden, token_file, ca, cert, key)
        timeout = seconds(timeout, "timeout", is_zero_allowed=False)
        self._session = Session(settings, timeout, consistency, ExtraHeaders(headers))
        self._closed = Stop("the client is closed")
        self._open(settings, self._closed)

    def _open(self, settings: Settings, closed: Stop) -> None:
        raise NotImplementedError

    @property
    def urls(self) -> tuple[str, ...]:
        """The nodes that it was given, each with its scheme."""
        return self._session.settings.urls

    def __repr__(self) -> str:
        return f"{type(self).__name__}({list(self.urls)})"


class BaseMirror:
    """The keeper refers only to the copy, so a mirror that is dropped ends it."""

    def __init__(self, client: BaseClient, copy: LocalCopy) -> None:
        self._client_closed = client._closed
        self._copy = copy

    def get(self, key: str) -> Entry | None:
        """Returns the entry of a key, or `None`, without a request. A key outside the prefix raises `ValueError`."""
        return self._use().get(key)

    def list(self) -> list[Entry]:
        """Returns all entries in key order, as they were at one moment, without a request."""
        return self._use().entries()

    @property
    def age(self) -> float:
        """The mirror has every write that was acknowledged more than these seconds ago. Normally up to about 2."""
        synced_at = self._use().synced_at
        return now() - synced_at

    def close(self) -> None:
        """Ends the mirror, also from another thread or task. Calls that wait, and later ones, raise `RuntimeError`."""
        self._copy.close()

    def __del__(self) -> None:
        self._copy.close()

    def _use(self) -> LocalCopy:
        for stop in (self._copy.closed, self._client_closed):
            if stop.is_set:
                raise RuntimeError(stop.message)
        self._ensure_keeper()
        return self._copy

    def _ensure_keeper(self) -> None:
        raise NotImplementedError


@contextmanager
def _reporting_loss(holds: list[H], has_raised: bool) -> Iterator[None]:
    """Surrounds a release, and then reports a loss that has not been seen. No later or inner release reports it."""
    # Before the release: a watchdog that hears of a loss only from it is too late to stop the work.
    unaware = [hold for hold in holds if not hold.is_loss_seen]
    for hold in unaware:
        hold.is_loss_seen = True
    yield

    if not has_raised:
        for hold in unaware:
            hold.report_loss()


class BaseHeld(Generic[H]):
    """A lock or a lease, which has one acquisition at a time in each process. Further ones wait in order."""

    def __init__(self, new_hold: Callable[[], H]) -> None:
        self._new_hold, self._hold = new_hold, new_hold()
        self._hold.stop.set()
        # Each acquisition with its caller, the present one first. Without a mutex, so a signal handler may release.
        self._line: PerProcess[dict[H, object]] = PerProcess(dict)
        # The same for the `with` blocks that have not ended, even if they have released early.
        self._blocks: PerProcess[dict[H, object]] = PerProcess(dict)

    def owned(self) -> bool:
        """Whether this object has acquired it in this process, and has neither released nor lost it."""
        return self._hold.is_owned()

    def _look_at_lost(self, is_set: Callable[[], bool]) -> bool:
        """Returns whether `lost` is set, and notes that the caller then knows of the loss."""
        hold = self._hold
        hold.check()
        if not is_set():
            return False
        hold.is_loss_seen |= hold.is_lost
        return True

    def _join(self, hold: H, caller: object) -> bool:
        """Returns whether it must wait for `has_object`. Call `_leave` in any case."""
        line = self._line.get()
        line[hold] = caller
        earlier = list(takewhile(lambda place: place[0] is not hold, line.copy().items()))
        for other, its_caller in earlier:
            # A caller would wait for itself for ever, and a lease excludes nobody.
            if not other.stop.is_set and (its_caller is caller or isinstance(hold, LeaseHold)):
                raise RuntimeError(f"this object for the {other} is in use: release it first")
        return bool(earlier)

    def _begin(self, hold: H, on_lost: Callable[[], None]) -> None:
        self._hold.on_lost, hold.on_lost, self._hold = lambda: None, on_lost, hold

    @contextmanager
    def _releasing(self, caller: object) -> Iterator[None]:
        """Surrounds `release`, and then reports a loss that the caller has not seen, unless a block will."""
        present, blocks = self._hold, self._blocks.get().copy()
        holder = self._line.get().get(present)

        # A caller that releases what a block has lost, such as a watchdog, acquires next for that block.
        for block in blocks:
            if not present.stop.is_set and (block is present or block.released_by is holder):
                block.released_by = caller

        with _reporting_loss([] if blocks else [present], has_raised=sys.exception() is not None):
            yield

    @contextmanager
    def _ending_block(self, present: H, caller: object, has_raised: bool) -> Iterator[bool]:
        """Surrounds the release at the end of a block, and then reports a loss that the block has not seen.

        Yields whether the block has the present acquisition. After an early release, another caller may.
        """
        blocks = self._blocks.get()
        begun = blocks.copy()
        # A block may end in another thread or task than it began in.
        own = next((hold for hold in reversed(begun) if begun[hold] is caller), next(iter(begun), present))
        opener = blocks.pop(own, caller)
        holder = self._line.get().get(present)
        is_retaken = own.is_lost and holder is own.released_by
        is_for_block = holder is caller or is_retaken or self._acts_for(holder, own, opener)
        has_present = own is present or (present not in begun and is_for_block)

        with _reporting_loss([own, present] if has_present else [own], has_raised):
            yield has_present

    def _acts_for(self, holder: object, block: H, opener: object) -> bool:
        """Whether `holder` was a task that has acquired for this block, as under `asyncio.wait_for`."""
        return False

    def _leave(self, hold: H) -> None:
        line = self._line.get()
        line.pop(hold, None)
        if first := next(iter(line.copy()), None):
            first.has_object.set()


class BaseLock(BaseHeld[LockHold]):
    @property
    def token(self) -> int:
        """The fencing token, which is above that of every earlier holder."""
        return self._hold.token

    def held(self) -> Comparison:
        """A comparison for `txn`, which holds for as long as the cluster sees this acquisition as the holder."""
        return self._hold.held()


class BaseLease(BaseHeld[LeaseHold]):
    @property
    def id(self) -> str:
        """Its name in the cluster."""
        return self._hold.id
