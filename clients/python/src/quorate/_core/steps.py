"""What the protocol asks of a driver.

An operation is a generator. It yields an effect, and the driver sends the result back in, or throws the exception in.
The generator of a cancelled call is closed, so its `finally` clauses run, but can yield nothing more.
"""

from collections.abc import Awaitable, Callable, Generator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Protocol, TypeAlias, TypeVar

from .._token import Token
from .clock import SLICE_S, now


@dataclass(slots=True)
class Reply:
    status: int
    # A gateway may echo the token in either. The names of the headers are in lower case.
    headers: Mapping[bytes, bytes] = field(repr=False)
    content: bytes = field(repr=False)


@dataclass(slots=True)
class Failure:
    """No complete response has come. A lasting failure, such as an untrusted certificate, is not worth a retry."""

    message: str
    was_sent: bool
    is_lasting: bool = False
    is_timeout: bool = False


class Exchange(Protocol):
    """An HTTP request in flight. It makes progress during each `Wait` of the steps that have started it."""

    result: Reply | Failure | None
    # When the last part of the response came, and 0 before the first.
    heard_at: float

    def abandon(self) -> bool:
        """Ends it without waiting. Returns whether the node may have got the request."""


@dataclass(slots=True)
class Send:
    """Starts a request, a POST of JSON if it has a body. Its result is the `Exchange`."""

    node: str
    path: str
    # Percent-encoded, with its question mark.
    query: str
    # The caller's own may hold a secret.
    headers: dict[str, str] = field(repr=False)
    token: Token | None
    body: bytes | None
    # The longest silence of the node, in seconds.
    patience: float
    # The response is a stream of events, which is read up to the end of the event that has this line.
    until: bytes | None
    # The `quorate-retry-age`, if any. It is asked for once the connection stands, which may take seconds.
    retry_age_ms: Callable[[], int | None] | None


class Turn:
    """A call's place in a line. The driver that waits for it sets `wake`."""

    __slots__ = ("deadline", "has_come", "wake")

    def __init__(self, deadline: float) -> None:
        self.deadline = deadline
        self.has_come = False
        self.wake: Callable[[], object] | None = None

    def come(self) -> None:
        self.has_come = True
        if self.wake:
            # Its event loop may be closed.
            with suppress(RuntimeError):
                self.wake()


@dataclass(slots=True)
class Wait:
    """Waits until a time, until the turn has come, or until one of the exchanges has a result."""

    until: float
    exchanges: Sequence[Exchange] = ()
    turn: Turn | None = None

    def next_look(self) -> float | None:
        """Until when the driver may sleep now; `None` once the wait is over."""
        for exchange in self.exchanges:
            if exchange.result:
                return None

        time = now()
        if time >= self.until or (self.turn and self.turn.has_come):
            return None

        # Thousands may wait for a turn, and the calls ahead of them watch the clock.
        end_of_slice = time + (20 * SLICE_S if self.turn else SLICE_S)
        return end_of_slice if end_of_slice < self.until else self.until


@dataclass(slots=True)
class Await:
    """The result of the user's own coroutine."""

    awaitable: Awaitable[Any]


T = TypeVar("T")
Effect: TypeAlias = Send | Wait | Await
Steps: TypeAlias = Generator[Effect, Any, T]


class Stopped(Exception):
    """A `Stop` has ended the steps."""

    def public(self) -> RuntimeError:
        """What the user's program gets instead."""
        return RuntimeError(str(self))


class Forked(Stopped):
    """The steps were in flight at a fork, and this is the child. Only a greenlet gets there."""


class Stop:
    """Ends the steps of a client, a watch, a mirror, a lock or a lease. Without a mutex, for signal handlers."""

    def __init__(self, message: str) -> None:
        self.message = message
        self.is_set = False
        # A driver adds one while it sleeps, and looks at `is_set` after that.
        self.wakers: set[Callable[[], object]] = set()

    def set(self) -> None:
        self.is_set = True
        for wake in self.wakers.copy():
            wake()

    def check(self) -> None:
        if self.is_set:
            raise Stopped(self.message)
