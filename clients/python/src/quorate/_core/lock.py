"""Locks and elections, in the protocol of `quorate lock`, which docs/clients.md describes.

      written            renewed until a node responds           lost               may expire
      |--------------------|--------------------------------------|--------------------|
      0                 1/3 ttl                                2/3 ttl                ttl

No node lets a key expire early, and the holder counts from before it sent the write. A renewal or release may be
repeated, since it changes only a key that has this holder's value. A version would not do: after an empty start, the
next holder may get the same one.
"""

import math
import os
import socket

from .._errors import LockHeld, LockLost, OutcomeUnknown, QuorateError, Rejected, Unavailable
from .._types import Comparison, Delete, Duration, Get, HasValue, HasVersion, Leader, Operation, Put, TxnResult
from . import txn
from .clock import now
from .codec import argument_text, seconds
from .cursor import long_poll
from .election import holder_in, holder_of_lock
from .hold import RETRY_PAUSE_S, Hold, log
from .request import Request
from .session import Session
from .steps import Steps, Wait
from .ticket import Ticket

# The pause when no watch can tell when to try again, as at a full store.
_LONG_PAUSE_S = 0.5

_GONE = "it has expired, or was deleted"


class LockHold(Hold):
    def __init__(self, session: Session, name: str, ttl: Duration, wait: Duration | None, holder: str | None) -> None:
        super().__init__(session, ttl)
        if not isinstance(holder, str | None):
            raise TypeError(f"a holder or leader is named by a str, not {type(holder).__name__}")
        self.name = name = argument_text("name", name)
        self._wait = math.inf if wait is None else seconds(wait, "wait")
        # Even a single try fails over for this long, like any call.
        self._timeout = session.timeout
        holder = f"{socket.gethostname()}:{os.getpid()}" if holder is None else argument_text("holder", holder)
        self._own = Leader(holder, os.urandom(16).hex())
        self._ticket = Ticket(session, name, self._own.id, self._own.value, self.ttl, self.patience)
        self._token: int | None = None
        self._held = HasValue(name, {"holder": self._own.value, "id": self._own.id})
        self._write = Put(name, self._held.value, ttl=self.ttl)
        self._is_written = False
        self._written_at = 0.0
        self._said: set[str] = set()

    def __str__(self) -> str:
        return f"lock {self.name}"

    @property
    def token(self) -> int:
        if self._token is None:
            raise RuntimeError(f"the {self} is not acquired yet: use it in a `with` block")
        return self._token

    def held(self) -> Comparison:
        _ = self.token
        return self._held

    def limit_wait(self, blocking: bool, timeout: Duration | None) -> bool:
        """Takes the arguments of `threading.Lock.acquire` instead of `wait`. Returns whether they set a limit."""
        if timeout is None or timeout == -1:
            self._wait = self._wait if blocking else 0
            return not blocking
        if not blocking:
            raise ValueError("a timeout needs blocking=True")
        self._wait = seconds(timeout, "timeout")
        self._timeout = min(self._timeout, max(self._wait, 1))
        return True

    def _wait_in_line(self) -> Steps[None]:
        end = now() + self._wait
        try:
            yield Wait(end)
        finally:
            self._wait = max(0, end - now())
        message = f"{self.name} is held or awaited by another user of this object in {self._own.value}"
        raise LockHeld(message, holder=self._own.value)

    def report_loss(self) -> None:
        # In a forked child, the block's end does nothing: the parent has the lock.
        if self.is_lost and not self.is_inherited():
            raise LockLost(f"the {self} was lost before it was released: {self.loss_reason}")

    def _take(self) -> Steps[None]:
        end, deadline = now() + self._wait, now() + self._timeout
        while self._token is None:
            try:
                yield from self._take_turn(end)
            except QuorateError as error:
                is_outage = isinstance(error, Unavailable | OutcomeUnknown)
                if not (is_outage or (isinstance(error, Rejected) and error.code == "store_full")):
                    raise
                # Without any response, the address may be wrong. A caller with a `wait` may start before the nodes.
                if end == math.inf and not self.session.nodes.has_reached_one and now() >= deadline:
                    raise
                limit = max(end, deadline) if is_outage else end
                if now() < limit:
                    self._say_once("outage" if is_outage else "full", f": {error}")
                    yield Wait(min(now() + (RETRY_PAUSE_S if is_outage else _LONG_PAUSE_S), limit))
                elif self._is_written or self._creation.is_open():
                    # That the last attempt has stored nothing says nothing of an earlier one.
                    message = f"the {self} may have been written; the last attempt failed: {error}"
                    raise OutcomeUnknown(message) from None
                else:
                    raise
        yield from self._ticket.leave()

    def _take_turn(self, end: float) -> Steps[None]:
        """Gets the lock, or joins the queue, or waits until what is in its way may be gone."""
        if self._is_written or self._creation.is_open():
            return (yield from self._try())
        # The last try is out of turn, so that a free lock is never reported as held.
        ticket, is_last = self._ticket, now() >= end
        if now() >= ticket.renew_at and not is_last:
            yield from ticket.write(self._deadline())
        # Unlike a write that fails, this leaves no idempotency record, and no unknown outcome during an outage.
        state = yield from self._send(self._request([], Get(self.name)), self._deadline())
        entry = state.reads[self.name]
        holder = holder_of_lock(self.name, entry.value) if entry else None
        obstacle = f"{self.name} is held by {holder.value}" if holder else f"{self.name} has earlier waiters"
        if holder and is_last:
            raise LockHeld(obstacle, holder=holder.value)
        must_join = holder and ticket.is_missing()
        ahead = None if is_last or must_join else (yield from ticket.ahead(state.version, self._deadline()))
        if not (holder or ahead):
            return (yield from self._try())
        if ticket.is_missing():
            return (yield from ticket.write(self._deadline()))
        if ticket.problem:
            self._say_once("queue", f" out of turn: {ticket.problem}")
        self._say_once("held", f": {obstacle}")
        yield from self._wait_for_delete(ahead or self.name, state.version, end)

    def _try(self) -> Steps[None]:
        """Creates the key. If the response to that came late, it writes the key again, to give it its whole time."""
        if self._is_written:
            sent_at = now()
            done = yield from self.session.send(self._request([self._held], self._write), self._deadline())
        else:
            leave = [Delete(self._ticket.key)] if self._ticket.exists and not self._ticket.problem else []
            request = self._request([HasVersion(self.name, 0)], self._write, *leave)
            try:
                done = yield from self._creation.send(request, self._deadline())
            except Rejected as error:
                # The delete of the ticket is one operation too many for TXN_OPS_MAX=1.
                if not (leave and error.status == 400):
                    raise
                return self._ticket.give_up(error)
            sent_at = self._creation.sent_at
        self._is_written = done["succeeded"]
        if self._is_written:
            if not self._ticket.problem:
                self._ticket.exists = False
            if now() < sent_at + self.ttl / 2:
                self._token = done["results"][0]["version"]
                self._renewed(sent_at)

    def _wait_for_delete(self, key: str, position: int, end: float) -> Steps[None]:
        # Not for ever: a node that is cut off may see no delete, and not say so. A transaction tells the truth.
        end, ticket = min(end, now() + self.ttl), self._ticket
        while now() < end:
            if now() >= ticket.renew_at:
                yield from ticket.write(self._deadline())
            request, until = Request("/watch", {"key": key, "from": position}), min(end, ticket.renew_at)
            try:
                page = yield from long_poll(self.session, request, until, self._deadline() - now())
            except Rejected:
                yield Wait(min(now() + _LONG_PAUSE_S, end, ticket.renew_at))
                return
            position = max(position, page["version"])
            if any(event.event == "delete" for event in page["events"]):
                return

    def _deadline(self) -> float:
        return now() + min(self.ttl / 3, self._timeout)

    def _say_once(self, subject: str, text: str) -> None:
        if subject not in self._said:
            self._said.add(subject)
            log.warning("waiting for the %s%s", self, text)

    def _renewed(self, sent_at: float) -> None:
        self._written_at, self.trusted_until, self.problem = sent_at, sent_at + self.ttl * 2 / 3, ""

    def _renew(self) -> Steps[None]:
        while True:
            yield Wait(now() + RETRY_PAUSE_S if self.problem else self._written_at + self.ttl / 3)
            sent_at = now()
            if self.check():
                return
            try:
                done = yield from self._send(self._request([self._held], self._write), self.trusted_until)
            except QuorateError as error:
                self.problem = str(error)
                continue
            if not done:
                self._is_written = False
                entry = done.reads[self.name]
                holder = holder_in(entry and entry.value)
                return self.lose(f"{holder.value} has it" if holder else _GONE)
            if not self.check():
                self._renewed(sent_at)

    def _give_back(self) -> Steps[None]:
        yield from self._ticket.leave()
        deadline = now() + min(self._timeout, self.ttl / 2)
        is_written, self._is_written = self._is_written, False
        if self._creation.is_open():
            is_written = (yield from self._creation.settle(deadline))["succeeded"]
        if is_written:
            request = self._request([self._held], Delete(self.name))
            done = yield from self._send(request, deadline)
            # After an attempt without a response, it is our own delete that has freed the key.
            if not (done or request.may_be_applied or self._token is None):
                self.lose(_GONE)

    def _request(self, when: list[Comparison], *then: Operation) -> Request:
        """A change on a condition, which otherwise reads the key. Without a condition it only reads."""
        body = txn.encode(when, then, [Get(self.name)])
        return Request("/txn", body=body, key=self.name, is_change=bool(when), patience=self.patience, is_urgent=True)

    def _send(self, request: Request, deadline: float) -> Steps[TxnResult]:
        return txn.decode((yield from self.session.send(request, deadline)))
