"""What the protocol asks of a driver.

An operation is a generator. It yields an effect, and the driver sends the result back in, or throws the exception in.
"""

from collections.abc import Awaitable, Generator
from dataclasses import dataclass
from typing import Any, TypeAlias, TypeVar


@dataclass(frozen=True, slots=True)
class Send:
    """One HTTP request, a POST if it has a body. Its result is the status and the body, or it raises `Failure`."""

    url: str
    query: dict[str, str]
    headers: dict[str, str]
    body: bytes | None
    # The longest silence of the node, in seconds.
    patience: float
    # The longest time for all of it. A listing for a watch has none.
    timeout: float | None
    # The response is a stream of events, which is read up to the end of the event that has this line.
    until: bytes | None


@dataclass(frozen=True, slots=True)
class Sleep:
    seconds: float


@dataclass(frozen=True, slots=True)
class Await:
    """The result of the user's own coroutine."""

    awaitable: Awaitable[Any]


class Failure(Exception):
    """No complete response has come. A lasting failure, such as an untrusted certificate, is not worth a retry."""

    def __init__(self, message: str, *, was_sent: bool, is_lasting: bool = False, is_timeout: bool = False) -> None:
        super().__init__(message)
        self.was_sent = was_sent
        self.is_lasting = is_lasting
        self.is_timeout = is_timeout


class Stopped(RuntimeError):
    """The client was closed, or the lock, lease or watch that the steps belong to."""

    def __init__(self, message: str = "the client is closed") -> None:
        super().__init__(message)


T = TypeVar("T")
Effect: TypeAlias = Send | Sleep | Await
Steps: TypeAlias = Generator[Effect, Any, T]
