"""Leases: keys that end together when their client is gone."""

from time import monotonic

from .._errors import QuorateError, Rejected
from .._types import Duration, HasId
from .codec import duration_text, encode_object, lease_id
from .hold import RETRY_PAUSE_S, Hold, log
from .session import Request, Session
from .steps import Sleep, Steps


def grant(session: Session, ttl: Duration, *, idempotency_key: str | None = None) -> Steps[str]:
    """Begins a lease that the caller keeps alive, and returns its id. `lease` does all of that for a `with` block."""
    granted = yield from session.change("/lease", {}, encode_object(ttl=duration_text(ttl)), idempotency_key)
    return str(granted["lease"])


def keep_alive(session: Session, lease: HasId | str) -> Steps[bool]:
    """Gives a lease its whole time again. Returns `False` if it has ended."""
    return (yield from _is_found(session.send(_renewal(lease), session.deadline())))


def revoke(session: Session, lease: HasId | str, *, idempotency_key: str | None = None) -> Steps[bool]:
    """Ends a lease, and deletes its keys atomically. Returns `False` if it had ended before."""
    deadline, body = session.deadline(), encode_object(lease=lease_id(lease))
    is_found = yield from _is_found(session.change("/lease/revoke", {}, body, idempotency_key))
    yield from session.cover_unversioned(deadline)
    return is_found


def _renewal(lease: HasId | str) -> Request:
    """Without an idempotency key: a repeat does no harm, and the records of renewals would evict those of writes."""
    return Request("/lease/keep_alive", body=encode_object(lease=lease_id(lease)), is_change=True)


def _is_found(request: Steps[object]) -> Steps[bool]:
    try:
        yield from request
    except Rejected as error:
        if error.code != "lease_not_found":
            raise
        return False
    return True


class LeaseHold(Hold):
    """Only a node can tell that a lease has ended: after an outage, the cluster gives each one more time."""

    _id: str | None = None
    _is_granted = False

    def __str__(self) -> str:
        return f"lease {self._id}"

    @property
    def id(self) -> str:
        if self._id is None:
            raise RuntimeError("the lease is not granted yet: use it in a `with` block")
        return self._id

    def acquire(self) -> Steps[None]:
        self._renewed_at = monotonic()
        self._id = yield from grant(self.session, self.ttl)
        self._is_granted = True

    def keep(self) -> Steps[None]:
        while True:
            yield Sleep(RETRY_PAUSE_S if self.problem else max(0, self._renewed_at + self.ttl / 3 - monotonic()))
            request, sent_at = _renewal(self), monotonic()
            request.patience = self.patience
            try:
                if not (yield from _is_found(self.session.send(request, sent_at + self.ttl / 3))):
                    return self.lose("it has expired, or was revoked")
                self._renewed_at, self.problem = sent_at, ""
            except QuorateError as error:
                if not self.problem:
                    log.warning("the %s cannot be renewed, trying on: %s", self, error)
                self.problem = str(error)

    def give_back(self) -> Steps[None]:
        was_granted, self._is_granted = self._is_granted, False
        if was_granted and not (yield from revoke(self.session, self)):
            self.lose("it has expired, or was revoked")
