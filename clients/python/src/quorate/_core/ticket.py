"""A waiter's place in the queue of a lock.

The queue only decides who tries next. Exclusion comes from the lock's own key, so no fault of the queue, and no client
that ignores it, can lead to two holders. Each waiter watches the ticket before its own, so a release wakes only one.
"""

import math
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from .._errors import QuorateError, Rejected, Unavailable
from .._types import Comparison, Delete, Exists, Operation, Put
from . import txn
from .clock import now
from .creation import Creation
from .request import Request
from .session import Session
from .steps import Steps

# Clients may write here, and listings and watches of other prefixes do not show it.
_PREFIX = "_quorate/probe/lock/"
# For so long at most, a dead waiter keeps others from a free lock.
_TTL_MAX_S = 5
# A ticket's key ends with this much of the holder's name, for people who look at the queue.
_HOLDER_CHARS_MAX = 64


class Ticket:
    def __init__(self, session: Session, name: str, contender: str, holder: str, ttl: float, patience: float) -> None:
        self._session, self._ttl, self._patience = session, min(ttl, _TTL_MAX_S), patience
        self._prefix = f"{_PREFIX}{name}#"
        self._shorter = self._prefix + contender
        self.key = f"{self._shorter}={holder[:_HOLDER_CHARS_MAX].replace('#', '_')}"
        # The version of its first write. Later writes carry it as their value, so it outlives even an expiry.
        self._rank = 0
        self._creation = Creation(session)
        self.exists = False
        self.renew_at = math.inf
        # Why this waiter cannot use the queue, as with a full store or a name that is too long.
        self.problem = ""

    def is_missing(self) -> bool:
        return not (self.exists or self.problem)

    def write(self, deadline: float) -> Steps[None]:
        """Joins the queue, or renews the ticket."""
        sent_at, write = now(), Put(self.key, self._rank, ttl=self._ttl)
        with self._or_out_of_turn():
            if self.exists:
                renewal = self._change([Exists(self.key)], write)
                self.exists = (yield from self._session.send(renewal, deadline))["succeeded"]
            if not self.exists:
                version = (yield from self._creation.send(self._change([], write), deadline))["version"]
                # After an empty start, the versions are lower.
                self.exists, self._rank, sent_at = True, min(self._rank or version, version), self._creation.sent_at
            self.renew_at = sent_at + self._ttl / 3

    def ahead(self, version: int, deadline: float) -> Steps[str | None]:
        """The key of the ticket right before this one, at `version` or later. A newcomer is behind all others.

        Even the first waiter must look again: an earlier one whose ticket had expired may be back.
        """
        if self.problem:
            return None
        with self._or_out_of_turn():
            query = {"prefix": self._prefix, "consistency": "local", "min_version": version or None}
            request = Request("/data", query, patience=self._patience, is_urgent=True)
            listing = yield from self._session.send(request, deadline)
            places: list[tuple[int, str]] = [
                (found["value"] or found["version"], key)
                for key, found in listing["data"].items()
                if type(found.get("value")) is int and key != self.key and "#" not in key.removeprefix(self._prefix)
            ]
            if earlier := [place for place in places if place < (self._rank or math.inf, self.key)]:
                return max(earlier)[1]
        return None

    def leave(self) -> Steps[None]:
        """If this fails, the ticket expires."""
        deadline = now() + min(self._session.timeout, self._patience)
        with suppress(QuorateError):
            if self._creation.is_open():
                yield from self._creation.settle(deadline)
                self.exists = True
            if self.exists:
                yield from self._session.send(self._change([], Delete(self.key)), deadline)
        self._creation.forget()
        self.exists = False

    def give_up(self, error: Rejected) -> None:
        self.problem, self.renew_at = str(error), math.inf

    def _change(self, when: list[Comparison], operation: Operation) -> Request:
        body = txn.encode(when, [operation])
        return Request("/txn", body=body, is_change=True, patience=self._patience, is_urgent=True)

    @contextmanager
    def _or_out_of_turn(self) -> Iterator[None]:
        try:
            yield
        except Unavailable:
            raise
        except Rejected as error:
            # The holder's name may be what exceeds MAX_KEY_BYTES.
            if error.status == 400 and not self._rank and self.key != self._shorter:
                self.key = self._shorter
            else:
                self.give_up(error)
