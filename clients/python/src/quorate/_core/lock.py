"""Locks and elections, in the protocol of `quorate lock`, which docs/clients.md describes.

      written            renewed until a node responds           lost               may expire
      |--------------------|--------------------------------------|--------------------|
      0                 1/3 ttl                                2/3 ttl                ttl

No node lets a key expire early, and the holder counts from before it sent the write. Every request may be repeated,
since each names the version that it replaces, and the key says whose it is.
"""

import math
import os
import secrets
import socket
from collections.abc import Iterator
from dataclasses import dataclass
from time import monotonic
from typing import Any

from .._errors import Conflict, LockHeld, OutcomeUnknown, QuorateError, Rejected, Unavailable
from .._types import Consistency, Duration, Event, Leader
from . import kv
from .codec import duration_text, encode_object, encode_value, seconds
from .hold import RETRY_PAUSE_S, Hold, log
from .session import Request, Session
from .steps import Sleep, Steps
from .watch import Changes, Feed, long_poll

# The pause when no watch can tell when to try again, as at a full store.
_LONG_PAUSE_S = 0.5

_GONE = "it has expired, or was deleted"


def _holder_in(value: Any) -> Leader | None:
    match value:
        case {"holder": str(holder), "id": str(attempt)}:
            return Leader(holder, attempt)
    return None


def _no_lock(name: str) -> Rejected:
    return Rejected(f"the key {name} is no lock, but holds other data", code="not_a_lock")


def leader(session: Session, name: str, *, consistency: Consistency = "session") -> Steps[Leader | None]:
    """Returns who leads an election or holds a lock, or `None` if nobody does."""
    entry = yield from kv.get(session, name, consistency=consistency)
    if entry is None:
        return None
    if found := _holder_in(entry.value):
        return found
    raise _no_lock(name)


def leaders(session: Session, name: str) -> Feed[Leader]:
    last = None

    def new_ones(events: list[Event]) -> Iterator[Leader]:
        nonlocal last
        for event in events:
            found = _holder_in(event.value)
            if found and found != last:
                last = found
                yield found

    return Feed(Changes(session, name, None, initial=True, after=None), new_ones)


@dataclass(frozen=True)
class _Claim:
    """The key after a request: at `version`, which is 0 if it is gone. Without a `holder` it is no lock."""

    is_done: bool
    version: int
    holder: Leader | None = None


class LockHold(Hold):
    def __init__(self, session: Session, name: str, ttl: Duration, wait: Duration | None, holder: str | None) -> None:
        super().__init__(session, ttl)
        if not isinstance(holder, str | None):
            raise TypeError(f"a holder or leader is named by a str, not {type(holder).__name__}")
        self._name = name
        self._wait = math.inf if wait is None else seconds(wait, "wait")
        self._holder = f"{socket.gethostname()}:{os.getpid()}" if holder is None else holder
        self._own = Leader(self._holder, "")
        self._token: int | None = None
        # The version of the key while it is held, and 0 otherwise.
        self._version = 0
        self._written_at = 0.0
        # A request may have been applied without a response.
        self._is_open = False

    def __str__(self) -> str:
        return f"lock {self._name}"

    @property
    def token(self) -> int:
        if self._token is None:
            raise RuntimeError(f"the {self} is not acquired yet: use it in a `with` block")
        return self._token

    def acquire(self) -> Steps[None]:
        self._own, self._token = Leader(self._holder, secrets.token_hex(8)), None
        self._version, self._is_open = 0, False
        end, deadline = monotonic() + self._wait, self.session.deadline()
        said = set[type]()
        while True:
            sent_at = monotonic()
            problem: QuorateError
            try:
                claim = yield from self._write(sent_at + self.ttl / 3)
            except QuorateError as error:
                if not (isinstance(error, Unavailable | OutcomeUnknown) or _is_full(error)):
                    raise
                # Without any response, the address may be wrong. A caller with a `wait` may start before the nodes.
                if end == math.inf and not self.session.has_reached_node and monotonic() >= deadline:
                    raise
                problem = error
            else:
                is_own = self._is_kept(claim)
                if claim.is_done and monotonic() < sent_at + self.ttl / 2:
                    self._token = claim.version
                    return self._renewed(sent_at)
                # Our own key may have been written long ago: written again, it has its whole time.
                if is_own or claim.version == 0:
                    continue
                if claim.holder is None:
                    raise _no_lock(self._name)
                problem = LockHeld(f"{self._name} is held by {claim.holder.value}", holder=claim.holder.value)
            is_outage = isinstance(problem, Unavailable | OutcomeUnknown)
            # Even a single try fails over, like any call.
            left = (max(end, deadline) if is_outage else end) - monotonic()
            if left <= 0:
                # That the last attempt has stored nothing says nothing of an earlier one.
                raise OutcomeUnknown(f"the {self} may have been written: {problem}") if self._is_open else problem
            kind = Unavailable if is_outage else type(problem)
            if kind not in said:
                said.add(kind)
                log.warning("waiting for the %s: %s", self, problem)
            if isinstance(problem, LockHeld):
                yield from self._wait_until_free(claim.version, end)
            else:
                yield Sleep(min(RETRY_PAUSE_S if is_outage else _LONG_PAUSE_S, left))

    def _wait_until_free(self, position: int, end: float) -> Steps[None]:
        # Not for ever: a node that is cut off may see no delete, and not say so. It cannot hide that from a write.
        end = min(end, monotonic() + self.ttl)
        try:
            while monotonic() < end:
                events, position = yield from long_poll(self.session, {"key": self._name}, position, end)
                if any(event.kind == "delete" for event in events):
                    return
        except Rejected:
            yield Sleep(max(0, min(_LONG_PAUSE_S, end - monotonic())))

    def _renewed(self, sent_at: float) -> None:
        self._written_at, self.trusted_until, self.problem = sent_at, sent_at + self.ttl * 2 / 3, ""

    def keep(self) -> Steps[None]:
        while True:
            yield Sleep(RETRY_PAUSE_S if self.problem else max(0, self._written_at + self.ttl / 3 - monotonic()))
            sent_at = monotonic()
            if self.check():
                return
            try:
                claim = yield from self._write(self.trusted_until)
            except QuorateError as error:
                self.problem = str(error)
                continue
            if not self._is_kept(claim):
                return self.lose(f"{claim.holder.value} has it" if claim.holder else _GONE)
            if claim.is_done and not self.check():
                self._renewed(sent_at)

    def _is_kept(self, claim: _Claim) -> bool:
        """A key that is ours at another version was written by a request whose response was lost."""
        is_kept = claim.is_done or claim.holder == self._own
        self._version, self._is_open = claim.version if is_kept else 0, False
        return is_kept

    def give_back(self) -> Steps[None]:
        if not (self._version or self._is_open):
            return
        deadline = monotonic() + min(self.session.timeout, self.ttl / 2)
        self._is_open = False
        while True:
            body = encode_object(key=self._name)
            claim = yield from self._send(Request("/delete", {"if_version": self._version}, body), deadline)
            if claim.is_done:
                return
            # After an attempt without a response, it is our own delete that has freed the key.
            was_open = self._is_open
            if not self._is_kept(claim):
                return None if was_open or self._token is None else self.lose(_GONE)

    def _write(self, deadline: float) -> Steps[_Claim]:
        value = encode_value({"holder": self._own.value, "id": self._own.id})
        query = {"if_version": self._version, "ttl": duration_text(self.ttl)}
        # One round, so that the time of the lock counts from shortly before the attempt that succeeds.
        request = Request("/write", query, encode_object(key=self._name, value=value), is_one_round=True)
        return (yield from self._send(request, deadline))

    def _send(self, request: Request, deadline: float) -> Steps[_Claim]:
        request.is_change, request.patience = True, self.patience
        try:
            try:
                return _Claim(True, (yield from self.session.send(request, deadline))["version"])
            except Conflict as conflict:
                if conflict.version == 0:
                    return _Claim(False, 0)
                query = {"key": self._name, "min_version": conflict.version}
            finally:
                self._is_open |= request.may_be_applied
            read = Request("/read", query, patience=self.patience, is_one_round=request.is_one_round)
            found = yield from self.session.send(read, deadline)
            return _Claim(False, found["version"], _holder_in(found["value"]))
        except Rejected as error:
            if error.code != "key_not_found":
                raise
            return _Claim(False, 0)


def _is_full(error: QuorateError) -> bool:
    return isinstance(error, Rejected) and error.code == "store_full"
