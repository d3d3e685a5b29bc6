"""A change that creates a lock, a ticket or a lease, and that its caller must be able to undo.

A request without a response may still be applied, even after the delete that should undo it. So it is repeated with its
idempotency key until the outcome is known, also by a caller that was cancelled. After that, a late copy does nothing.

The repeats do not send their age. If the cluster had forgotten the key, the outcome would stay unknown for ever, and a
waiter would never get its lock. To apply one twice does no harm: a lock's write is a compare-and-swap, a ticket has one
key, and a second lease has no keys.
"""

import math

from .clock import now
from .idempotency import generate_key
from .request import Json, Request
from .session import Session
from .steps import Steps


class Creation:
    def __init__(self, session: Session) -> None:
        self._session = session
        self._request = Request("")
        # The first attempt, from which a TTL counts.
        self.sent_at = 0.0

    def is_open(self) -> bool:
        return self._request.may_be_applied

    def send(self, request: Request, deadline: float) -> Steps[Json]:
        """While an earlier request is open, it repeats that one instead."""
        if not self.is_open():
            request.is_change, request.idempotency_key = True, generate_key()
            self._request, self.sent_at = request, now()
        return (yield from self.settle(deadline))

    def settle(self, deadline: float) -> Steps[Json]:
        done = yield from self._session.send(self._request, deadline)
        self.forget()
        return done

    def forget(self) -> None:
        self._request.in_doubt_since = math.inf
