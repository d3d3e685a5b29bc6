"""Reads and writes. Each public function becomes a method of both clients."""

import inspect
from collections.abc import Callable
from dataclasses import replace
from operator import attrgetter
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
from .codec import decode_entry, decode_ttl, decode_value, duration_text, encode_object, encode_value, lease_id, seconds
from .request import Json, Request
from .session import Session
from .steps import Await, Steps, Wait

# The shortest TTL that a node accepts.
_TTL_MIN_S = 1


def get(
    session: Session, key: str, *, consistency: Consistency | None = None, timeout: Duration | None = None
) -> Steps[Entry | None]:
    """Returns the entry of a key, or `None` if it does not exist.

    `consistency` says what the read reflects. By default it is the client's, which is "latest" unless it was given.

    - "latest": every write that was acknowledged to anybody before the call. It needs a leader.
    - "session": all that this client has written or seen. Any node that has caught up with that serves it.
    - "stale": whatever the node has.
    """
    found = yield from _read(session, key, session.resolve(consistency), session.deadline(timeout))
    return decode_entry(key, found) if found else None


def _read(session: Session, key: str, consistency: Consistency, deadline: float) -> Steps[Json]:
    """The node's response, which is empty for a missing key."""
    response = yield from session.read(Request("/read", {"key": key}, key=key), consistency, deadline)
    return response if response.get("found", True) else {}


def list_entries(
    session: Session,
    prefix: str = "",
    *,
    after: str | None = None,
    limit: int | None = None,
    expiry: bool = False,
    consistency: Consistency | None = None,
    timeout: Duration | None = None,
) -> Steps[list[Entry]]:
    """Returns the entries whose keys begin with `prefix`, in key order and as they were at one moment.

    For pages, give a `limit`, and the last key of the page before as `after`. `consistency` is that of `get`.
    With `expiry`, the entries have their `ttl`.
    """
    query = {"prefix": prefix, "after": after, "limit": limit, "expiry": expiry or None}
    listing = yield from session.read(Request("/data", query), session.resolve(consistency), session.deadline(timeout))

    # Each entry replaces its dict. Without growth, the garbage collector does not go over the listing again and again.
    data = listing["data"]
    entries = [decode_entry(*data.popitem()) for _ in range(len(data))]
    entries.reverse()

    # A quorum-mode follower may hold entries above its own version.
    session.observe(max(map(attrgetter("version"), entries), default=0))
    return entries


def put(
    session: Session,
    key: str,
    value: Any,
    *,
    if_version: int | None = None,
    ttl: Duration | None = None,
    lease: HasId | str | None = None,
    keep_ttl: bool = False,
    quorum: Quorum | None = None,
    durability: Durability | None = None,
    idempotency_key: str | None = None,
    timeout: Duration | None = None,
) -> Steps[int]:
    """Stores a JSON value or bytes, and returns its version.

    With `if_version` it is a compare-and-swap, which raises `Conflict` unless the key is at that version; 0 means that
    it must not exist. The key is deleted after `ttl`, or with its `lease`; a `put` without them makes it permanent.

    With `keep_ttl`, the key keeps its expiry or its lease, and `ttl` or `lease` applies only if it has neither.
    """
    query = {
        "if_version": if_version,
        "ttl": duration_text(ttl),
        "lease": lease_id(lease),
        "keep_ttl": "true" if keep_ttl else None,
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
    if prefix in ("", None):
        message = "the prefix is empty, and nothing was deleted: to delete every key, call delete_all()"
        raise Rejected(f"invalid_request: {message}", code="invalid_request", status=400)

    request = Request("/delete_prefix", {"quorum": quorum, "durability": durability}, encode_object(prefix=prefix))
    done = yield from session.change(request, idempotency_key, session.deadline(timeout))
    return int(done["deleted"])


def delete_all(
    session: Session,
    *,
    quorum: Quorum | None = None,
    durability: Durability | None = None,
    idempotency_key: str | None = None,
    timeout: Duration | None = None,
) -> Steps[int]:
    """Atomically deletes every key, also those of locks and leases. Returns their number."""
    request = Request("/delete_prefix", {"quorum": quorum, "durability": durability}, encode_object(all=True))
    done = yield from session.change(request, idempotency_key, session.deadline(timeout))
    return int(done["deleted"])


def increment(
    session: Session,
    key: str,
    by: int = 1,
    *,
    ttl: Duration | None = None,
    quorum: Quorum | None = None,
    durability: Durability | None = None,
    idempotency_key: str | None = None,
    timeout: Duration | None = None,
) -> Steps[Entry]:
    """Atomically adds `by`, which may be negative, to an integer, and returns the new entry. A missing key counts as 0.

    It is one request, however many callers share the key. The key keeps its expiry or its lease, and `ttl` applies only
    if it has neither. A value that is no integer, or a result beyond 64 signed bits, raises `Rejected`.

    The entry's `ttl` is the seconds that the key has left, as for a `Retry-After` header.
    """
    if not isinstance(by, int) or isinstance(by, bool):
        raise TypeError(f"by must be an int, not {type(by).__name__}")

    query = {"ttl": duration_text(ttl), "quorum": quorum, "durability": durability}
    request = Request("/increment", query, encode_object(key=key, by=by), key=key)
    done = yield from session.change(request, idempotency_key, session.deadline(timeout))
    return decode_entry(key, done)


def update(
    session: Session,
    key: str,
    function: Callable[[Any], Any],
    *,
    ttl: Duration | None = None,
    lease: HasId | str | None = None,
    keep_ttl: bool = False,
    quorum: Quorum | None = None,
    durability: Durability | None = None,
    timeout: Duration | None = None,
) -> Steps[Entry]:
    """Replaces the value of a key by `function(value)`, and returns the new entry. A missing key gives it `None`.

    Whenever another client has changed the key meanwhile, the function is called again. An exception in it ends the
    update with nothing stored. `AsyncClient` also takes a coroutine function. For a counter, use `increment`.

    Without `ttl` and `lease`, the key keeps its expiry or its lease. If it ends during the call, it is created with its
    lease if that lives, or else the TTL that it had left, at least 1 s. A key that was missing from the start is
    created without a TTL.

    With `keep_ttl`, `ttl` or `lease` applies only to a key that has neither, as in `put`.

    A `timeout` covers all rounds. Without one, each request has that of the client.
    """
    end = None if timeout is None else session.deadline(timeout)
    backoff, keeps_expiry = pauses(first=0.004), ttl is None and lease is None
    # What the key had left when it was last seen with an expiry or a lease.
    last_ttl: float | None = None
    last_lease: str | None = None
    # Never "stale": after a conflict, the next read must show the write that has won.
    consistency: Consistency = "latest" if session.consistency == "latest" else "session"

    def swap(found: Json, value: Any, **expiry: Any) -> Steps[Entry]:
        options: Json = {"quorum": quorum, "durability": durability, "timeout": _time_left(end), **expiry}
        version = yield from put(session, key, value, if_version=found.get("version", 0), **options)
        return Entry(key, value, version, ttl=None if expiry.get("ttl") is None else seconds(expiry["ttl"], "ttl"))

    while True:
        found = yield from _read(session, key, consistency, end or session.deadline())
        read_at, is_leased = now(), found.get("leased")
        left = None if is_leased else decode_ttl(found)
        value = function(decode_value(found))
        if inspect.isawaitable(value):
            value = yield Await(value)
        try:
            if not keeps_expiry:
                entry = yield from swap(found, value, ttl=ttl, lease=lease, keep_ttl=keep_ttl)
                if keep_ttl and (is_leased or left is not None):
                    return replace(entry, ttl=None if left is None else max(read_at + left - now(), 0))
                return entry
            if last_lease and not found:
                return (yield from swap(found, value, lease=last_lease))
            if left is None and not is_leased:
                return (yield from swap(found, value, ttl=None if found else last_ttl))
            last_ttl, last_lease = max(left or 0, _TTL_MIN_S), found.get("lease")
            entry = yield from swap(found, value, keep_ttl=True)
            return replace(entry, ttl=None if left is None else max(read_at + left - now(), 0))
        except Rejected as error:
            if not (isinstance(error, Conflict) or (keeps_expiry and error.code == "lease_not_found")):
                raise
            if error.code == "lease_not_found":
                last_lease = None
            again_at = now() + next(backoff)
            if end and again_at >= end:
                raise
        yield Wait(again_at)


def _time_left(end: float | None) -> float | None:
    left = None if end is None else end - now()
    if left is not None and left <= 0:
        raise Unavailable("the update has run out of time, and nothing was stored", code="timeout")
    return left
