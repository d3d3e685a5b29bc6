"""Leases: keys that end together when their client is gone."""

from .._errors import QuorateError, Rejected
from .._types import Duration, HasId
from .clock import now
from .codec import duration_text, encode_object, lease_id
from .hold import RETRY_PAUSE_S, Hold, log
from .request import Request
from .session import Session
from .steps import Steps, Wait


def grant(
    session: Session, ttl: Duration, *, idempotency_key: str | None = None, timeout: Duration | None = None
) -> Steps[str]:
    """Begins a lease that the caller keeps alive, and returns its id. `lease` does all of that for a `with` block."""
    granted = yield from session.change(_grant(ttl), idempotency_key, session.deadline(timeout))
    return str(granted["lease"])


def keep_alive(session: Session, lease: HasId | str, *, timeout: Duration | None = None) -> Steps[bool]:
    """Gives a lease its whole time again. Returns `False` if it has ended."""
    return (yield from _is_found(session.send(_renewal(lease), session.deadline(timeout))))


def revoke(
    session: Session, lease: HasId | str, *, idempotency_key: str | None = None, timeout: Duration | None = None
) -> Steps[bool]:
    """Ends a lease, and deletes its keys atomically. Returns `False` if it had ended before."""
    deadline, body = session.deadline(timeout), encode_object(lease=lease_id(lease))
    is_found = yield from _is_found(session.change(Request("/lease/revoke", body=body), idempotency_key, deadline))
    yield from session.cover_unversioned(deadline)
    return is_found


def _grant(ttl: Duration) -> Request:
    return Request("/lease", body=encode_object(ttl=duration_text(ttl)))


def _renewal(lease: HasId | str) -> Request:
    """Without an idempotency key: a repeat does no harm, and the records of renewals would evict those of writes."""
    return Request("/lease/keep_alive", body=encode_object(lease=lease_id(lease)), is_change=True, is_urgent=True)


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

    def report_loss(self) -> None:
        """A lease excludes nobody, and its keys would have ended with the block anyway."""

    def _take(self) -> Steps[None]:
        try:
            granted = yield from self._creation.send(_grant(self.ttl), self.session.deadline())
        except QuorateError:
            # A lease without keys is not worth a second timeout.
            self._creation.forget()
            raise
        self._id, self._is_granted, self._renewed_at = granted["lease"], True, self._creation.sent_at

    def _renew(self) -> Steps[None]:
        while True:
            yield Wait(now() + RETRY_PAUSE_S if self.problem else self._renewed_at + self.ttl / 3)
            if self.check():
                return
            request, sent_at = _renewal(self), now()
            request.patience = self.patience
            try:
                if not (yield from _is_found(self.session.send(request, sent_at + self.ttl / 3))):
                    return self.lose("it has expired, or was revoked")
                self._renewed_at, self.problem = sent_at, ""
            except QuorateError as error:
                if not self.problem:
                    log.warning("the %s cannot be renewed, trying on: %s", self, error)
                self.problem = str(error)

    def _give_back(self) -> Steps[None]:
        if self._creation.is_open():
            self._id, self._is_granted = (yield from self._creation.settle(self.session.deadline()))["lease"], True
        was_granted, self._is_granted = self._is_granted, False
        if was_granted and not (yield from revoke(self.session, self)):
            self.lose("it has expired, or was revoked")
