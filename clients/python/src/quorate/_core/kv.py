"""Reads and writes. Each public function becomes a method of both clients."""

import inspect
from collections.abc import Callable
from typing import Any

from .._errors import Conflict, Rejected, Unavailable
from .._types import (
    Consistency,
    Durability,
    Duration,
    Entry,
    HasId,
    Quorum,
)
from .clock import now, pauses
from .codec import decode_value, duration_text, encode_object, encode_value, lease_id, seconds
from .request import Json, Request
from .session import Session
from .steps import Await, Steps, Wait

# The shortest TTL that a node accepts, and the time within which it deletes a key that has no more than that left.
_TTL_MIN_S = 1
_EXPIRY_S = 2.5


def get(
    session: Session, key: str, *, consistency: Consistency = "session", timeout: Duration | None = None
) -> Steps[Entry | None]:
    """Returns the entry of a key, or `None` if it does not exist.

    `consistency` says what the read reflects: "session" all that this client has written or seen, "latest" also every
    write that was acknowledged to anybody before the call, and "stale" whatever the node has.
    """
    found = yield from _read(session, key, consistency, session.deadline(timeout))
    return Entry(key, decode_value(found), found["version"], ttl=_ttl(found)) if found else None


def _ttl(found: Json) -> float | None:
    return found["expires_in_ms"] / 1000 if "expires_in_ms" in found else None


def _read(session: Session, key: str, consistency: Consistency, deadline: float) -> Steps[Json]:
    """The node's response, which is empty for a missing key."""
    while True:
        try:
            return (yield from session.read(Request("/read", {"key": key}, key=key), consistency, deadline))
        except Rejected as error:
            if error.code != "key_not_found":
                raise
        if consistency == "stale":
            return {}
        # A 404 has no version, so a node that lacks the delete could show the key again. A listing has one.
        query = {"prefix": key, "limit": 1, "keys_only": True}
        consistency = "session"
        if key not in (yield from session.read(Request("/data", query), consistency, deadline))["data"]:
            return {}


def list_entries(
    session: Session,
    prefix: str = "",
    *,
    after: str | None = None,
    limit: int | None = None,
    expiry: bool = False,
    consistency: Consistency = "session",
    timeout: Duration | None = None,
) -> Steps[list[Entry]]:
    """Returns the entries whose keys begin with `prefix`, in key order and as they were at one moment.

    For pages, give a `limit`, and the last key of the page before as `after`. `consistency` is that of `get`.
    With `expiry`, the entries have their `ttl`.
    """
    query = {"prefix": prefix, "after": after, "limit": limit, "expiry": expiry or None}
    listing = yield from session.read(Request("/data", query), consistency, session.deadline(timeout))
    entries = [
        Entry(key, decode_value(found), found["version"], ttl=_ttl(found)) for key, found in listing["data"].items()
    ]
    # A quorum-mode follower may hold entries above its own version.
    session.observe(max((entry.version for entry in entries), default=0))
    return entries


def put(
    session: Session,
    key: str,
    value: Any,
    *,
    if_version: int | None = None,
    ttl: Duration | None = None,
    lease: HasId | str | None = None,
    quorum: Quorum | None = None,
    durability: Durability | None = None,
    idempotency_key: str | None = None,
    timeout: Duration | None = None,
) -> Steps[int]:
    """Stores a JSON value or bytes, and returns its version.

    With `if_version` it is a compare-and-swap, which raises `Conflict` unless the key is at that version; 0 means that
    it must not exist. The key is deleted after `ttl`, or with its `lease`; a `put` without them makes it permanent.
    """
    query = {
        "if_version": if_version,
        "ttl": duration_text(ttl),
        "lease": lease_id(lease),
        "quorum": quorum,
        "durability": durability,
    }
    request = Request("/write", query, encode_object(key=key, value=encode_value(value)), key=key)
    stored = yield from session.change(request, idempotency_key, session.deadline(timeout))
    return int(stored["version"])


def delete(
    session: Session,
    key: str,
    *,
    if_version: int | None = None,
    quorum: Quorum | None = None,
    durability: Durability | None = None,
    idempotency_key: str | None = None,
    timeout: Duration | None = None,
) -> Steps[bool]:
    """Deletes a key, and returns whether it existed. With `if_version`, any other version raises `Conflict`."""
    query = {"if_version": if_version, "quorum": quorum, "durability": durability}
    request = Request("/delete", query, encode_object(key=key), key=key)
    try:
        yield from session.change(request, idempotency_key, session.deadline(timeout))
    except Rejected as error:
        if error.code != "key_not_found":
            raise
        return False
    return True


def delete_prefix(
    session: Session,
    prefix: str,
    *,
    quorum: Quorum | None = None,
    durability: Durability | None = None,
    idempotency_key: str | None = None,
    timeout: Duration | None = None,
) -> Steps[int]:
    """Atomically deletes the keys that begin with `prefix`, which must not be empty. Returns their number."""
    query = {"quorum": quorum, "durability": durability}
    request = Request("/delete_prefix", query, encode_object(prefix=prefix))
    done = yield from session.change(request, idempotency_key, session.deadline(timeout))
    return int(done["deleted"])


def update(
    session: Session,
    key: str,
    function: Callable[[Any], Any],
    *,
    ttl: Duration | None = None,
    lease: HasId | str | None = None,
    quorum: Quorum | None = None,
    durability: Durability | None = None,
    timeout: Duration | None = None,
) -> Steps[Entry]:
    """Replaces the value of a key by `function(value)`, and returns the new entry. A missing key gives it `None`.

    Whenever another client has changed the key meanwhile, the function is called again. An exception in it ends the
    update with nothing stored. `AsyncClient` also takes a coroutine function.

    Without `ttl` and `lease`, the key keeps its expiry or its lease; in the last second of a TTL, the call waits for
    the expiry. A missing key is created without a TTL.

    A `timeout` covers all rounds. Without one, each request has that of the client.
    """
    end = None if timeout is None else session.deadline(timeout)
    backoff, keeps_expiry, has_waited = pauses(first=0.004), ttl is None and lease is None, False
    while True:
        found = yield from _read(session, key, "session", end or session.deadline())
        # Rounding up to the shortest TTL would keep a busy key for ever.
        if keeps_expiry and _is_expiring(found) and not has_waited:
            has_waited, limit = True, now() + _EXPIRY_S
            while _is_expiring(found) and now() < limit:
                yield Wait(min(now() + 0.1, end or limit))
                found = yield from _read(session, key, "session", session.deadline(_time_left(end)))
        if keeps_expiry and found and not (session.reads_tell_leases or "leased" in found or _ttl(found)):
            found["leased"] = yield from _is_leased(session, key, end or session.deadline())
        read_at, value = now(), function(decode_value(found))
        if inspect.isawaitable(value):
            value = yield Await(value)
        if keeps_expiry:
            ttl, lease = _expiry(found, now() - read_at)
        options: Json = {"ttl": ttl, "lease": lease, "quorum": quorum, "durability": durability}
        replaces = found.get("version", 0)
        try:
            version = yield from put(session, key, value, if_version=replaces, timeout=_time_left(end), **options)
            return Entry(key, value, version, ttl=None if ttl is None else seconds(ttl, "ttl"))
        except Rejected as error:
            if not (isinstance(error, Conflict) or (keeps_expiry and error.code == "lease_not_found")):
                raise
            again_at = now() + next(backoff)
            if end and again_at >= end:
                raise
        yield Wait(again_at)


def _is_leased(session: Session, key: str, deadline: float) -> Steps[bool]:
    """A node of 0.3.0 tells that only in a listing. Older ones reject the question."""
    request = Request("/data", {"prefix": key, "limit": 1, "expiry": True})
    try:
        listing = yield from session.read(request, "session", deadline)
    except Rejected as error:
        if error.code != "invalid_request":
            raise
        return False
    session.reads_tell_leases = "history_id" in listing
    return bool(listing["data"].get(key, {}).get("leased"))


def _time_left(end: float | None) -> float | None:
    left = None if end is None else end - now()
    if left is not None and left <= 0:
        raise Unavailable("the update has run out of time, and nothing was stored", code="timeout")
    return left


def _is_expiring(found: Json) -> bool:
    ttl = _ttl(found)
    return ttl is not None and ttl <= _TTL_MIN_S and not found.get("leased")


def _expiry(found: Json, elapsed: float) -> tuple[float | None, str | None]:
    """The `ttl` and `lease` with which a key ends when it would have."""
    if not found.get("leased"):
        ttl = _ttl(found)
        return None if ttl is None else max(ttl - elapsed, _TTL_MIN_S), None
    if "lease" not in found:
        message = f"{found['key']} has a lease that the node does not name, nothing was stored: give `ttl` or `lease`"
        raise Rejected(message, code="invalid_request")
    return None, found["lease"]
