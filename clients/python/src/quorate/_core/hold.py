"""What locks and leases have in common: they are acquired, renewed in the background, and released or lost."""

import logging
import math
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable
from time import monotonic

from .._errors import QuorateError
from .._types import Duration
from .codec import seconds
from .session import Session
from .steps import Steps, Stopped

log = logging.getLogger("quorate.lock")

# The pause after a round in which no node could serve a request.
RETRY_PAUSE_S = 0.1


class Hold(ABC):
    def __init__(self, session: Session, ttl: Duration) -> None:
        self.session = session
        self.ttl = seconds(ttl, "ttl")
        if self.ttl < 1:
            raise ValueError(f"ttl must be at least 1 s, not {ttl!r}")
        # A renewal has a third of `ttl`: a node that does not respond must leave time for another one.
        self.patience = self.ttl / 6
        self.on_lost: Callable[[], None] = lambda: None
        # It counts as lost from this time on, unless it is renewed before.
        self.trusted_until = math.inf
        self.is_lost = False
        # Why the last renewal has failed.
        self.problem = ""
        self._in_use = threading.Lock()

    def begin(self) -> None:
        if not self._in_use.acquire(blocking=False):
            raise RuntimeError(f"this object for the {self} is in use: each holder needs its own")
        self.is_lost, self.problem = False, ""

    def check(self) -> bool:
        """Returns whether it is lost, be it by the clock alone."""
        if monotonic() >= self.trusted_until:
            self.lose(self.problem or "it was not renewed in time")
        return self.is_lost

    def lose(self, reason: str) -> None:
        if not self.is_lost:
            self.is_lost = True
            log.warning("the %s is lost: %s", self, reason)
        self.on_lost()

    def release(self) -> Steps[None]:
        """Never fails, so that it hides no exception of the block. A second call does nothing."""
        if not self._in_use.locked():
            return
        self.check()
        self.trusted_until = math.inf
        try:
            yield from self.give_back()
        except (QuorateError, Stopped) as error:
            log.warning("the %s was not released, and expires within %g s: %s", self, self.ttl, error)
        finally:
            self._in_use.release()

    @abstractmethod
    def acquire(self) -> Steps[None]: ...

    @abstractmethod
    def keep(self) -> Steps[None]:
        """Renews it until it is lost."""

    @abstractmethod
    def give_back(self) -> Steps[None]:
        """Also runs after an `acquire` that has failed or was cancelled."""
