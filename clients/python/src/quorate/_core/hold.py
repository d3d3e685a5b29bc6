"""What locks and leases have in common: they are acquired, renewed in the background, and released or lost."""

import logging
import math
from abc import ABC, abstractmethod
from collections.abc import Callable

from .._errors import QuorateError
from .._types import Duration
from .clock import now
from .codec import seconds
from .creation import Creation
from .fork import this_process
from .session import Session
from .steps import Steps, Stop, Stopped, Wait

log = logging.getLogger("quorate.lock")

# The pause after a request that no node could serve.
RETRY_PAUSE_S = 0.1


class Hold(ABC):
    """One acquisition by one process."""

    def __init__(self, session: Session, ttl: Duration) -> None:
        self.session = session
        self.ttl = seconds(ttl, "ttl")
        if self.ttl < 1:
            raise ValueError(f"ttl must be at least 1 s, not {ttl!r}")
        # A renewal has a third of `ttl`: a dead connection must leave time for a new one.
        self.patience = self.ttl / 6
        self.on_lost: Callable[[], None] = lambda: None
        self.stop = Stop("it was released while it was being acquired")
        self.has_object = Stop("the earlier acquisitions of its object have ended")
        # It counts as lost from this time on, unless it is renewed before.
        self.trusted_until = math.inf
        self.is_lost = False
        self.loss_reason = ""
        # Its user has learnt of the loss, from `lost` or `owned`, or a release has had its chance to report it.
        self.is_loss_seen = False
        # Why the last renewal has failed.
        self.problem = ""
        # If it began a `with` block: the thread or task that has last released on behalf of that block.
        self.released_by: object = None
        self._creation = Creation(session)
        self._is_acquired = False
        self._process = this_process()

    def is_inherited(self) -> bool:
        return self._process != this_process()

    def is_owned(self) -> bool:
        if self.check():
            self.is_loss_seen = True
            return False
        return self._is_acquired and not self.stop.is_set

    def check(self) -> bool:
        """Returns whether it is lost, be it by the clock alone."""
        if self._is_acquired and not self.stop.is_set:
            if self.is_inherited():
                self.lose("it belongs to the process that this one was forked from")
            elif now() >= self.trusted_until:
                self.lose(self.problem or "it was not renewed in time")
        return self.is_lost

    def lose(self, reason: str) -> None:
        if not self.is_lost:
            self.loss_reason = reason
            self.is_lost = True
            log.warning("the %s is lost: %s", self, reason)
        self.on_lost()

    def wait_for_object(self) -> Steps[None]:
        """Runs until `has_object` stops it."""
        try:
            yield from self._wait_in_line()
        except Stopped:
            if not self.has_object.is_set:
                raise

    def _wait_in_line(self) -> Steps[None]:
        yield Wait(math.inf)

    def acquire(self) -> Steps[None]:
        yield from self._take()
        self.stop.check()
        self._is_acquired = True

    def keep(self) -> Steps[None]:
        try:
            yield from self._renew()
        except Exception as error:
            if not self.stop.is_set:
                self.lose(str(error))

    def release(self) -> Steps[None]:
        """Never fails, so that it hides no exception of the block."""
        try:
            yield from self._give_back()
        except (QuorateError, Stopped) as error:
            log.warning("the %s was not released, and expires within %g s: %s", self, self.ttl, error)
            self._creation.forget()

    @abstractmethod
    def report_loss(self) -> None:
        """Runs after the release by a caller that has neither raised nor seen a loss."""

    @abstractmethod
    def _take(self) -> Steps[None]: ...

    @abstractmethod
    def _renew(self) -> Steps[None]:
        """Renews it until it is lost."""

    @abstractmethod
    def _give_back(self) -> Steps[None]:
        """Also runs after a `_take` that has failed or was cancelled. A second call does nothing."""
