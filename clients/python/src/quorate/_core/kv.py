"""Reads, writes and transactions. Each function becomes a method of both clients."""

import inspect
from collections.abc import Callable, Iterable
from typing import Any

from .._errors import Conflict, Rejected
from .._types import (
    Comparison,
    Consistency,
    Delete,
    Durability,
    Duration,
    Entry,
    Exists,
    Get,
    HasId,
    HasValue,
    HasVersion,
    Operation,
    Put,
    Quorum,
    TxnResult,
)
from .codec import decode_value, duration_text, encode_object, encode_value, lease_id
from .session import Request, Session, pauses
from .steps import Await, Sleep, Steps


def get(session: Session, key: str, *, consistency: Consistency = "session") -> Steps[Entry | None]:
    """Returns the entry of a key, or `None` if it does not exist.

    `consistency` says what the read reflects: "session" all that this client has written or seen, "latest" also every
    write that was acknowledged to anybody before the call, and "stale" whatever the node has.
    """
    deadline = session.deadline()
    while True:
        try:
            found = yield from session.read("/read", {"key": key}, consistency, deadline)
            return Entry(key, decode_value(found), found["version"])
        except Rejected as error:
            if error.code != "key_not_found":
                raise
        if consistency == "stale":
            return None
        # A 404 has no version, so a node that lacks the delete could show the key again. A listing has one.
        query = {"prefix": key, "limit": 1, "keys_only": True}
        consistency = "session"
        if key not in (yield from session.read("/data", query, consistency, deadline))["data"]:
            return None


def list_entries(
    session: Session,
    prefix: str = "",
    *,
    after: str | None = None,
    limit: int | None = None,
    consistency: Consistency = "session",
) -> Steps[list[Entry]]:
    """Returns the entries whose keys begin with `prefix`, in key order and as they were at one moment.

    For pages, give a `limit`, and the last key of the page before as `after`. `consistency` is that of `get`.
    """
    query = {"prefix": prefix, "after": after, "limit": limit}
    listing = yield from session.read("/data", query, consistency, session.deadline())
    entries = [Entry(key, decode_value(found), found["version"]) for key, found in listing["data"].items()]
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
) -> Steps[int]:
    """Stores a JSON value or bytes, and returns its version.

    With `if_version` it is a compare-and-swap, which raises `Conflict` unless the key is at that version; 0 means that
    it must not exist. The key is deleted after `ttl`, or with its `lease`; a later write without them keeps it.
    """
    query = {
        "if_version": if_version,
        "ttl": duration_text(ttl),
        "lease": lease_id(lease),
        "quorum": quorum,
        "durability": durability,
    }
    body = encode_object(key=key, value=encode_value(value))
    stored = yield from session.change("/write", query, body, idempotency_key)
    return int(stored["version"])


def delete(
    session: Session,
    key: str,
    *,
    if_version: int | None = None,
    quorum: Quorum | None = None,
    durability: Durability | None = None,
    idempotency_key: str | None = None,
) -> Steps[bool]:
    """Deletes a key, and returns whether it existed. With `if_version`, any other version raises `Conflict`."""
    query = {"if_version": if_version, "quorum": quorum, "durability": durability}
    try:
        yield from session.change("/delete", query, encode_object(key=key), idempotency_key)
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
) -> Steps[int]:
    """Atomically deletes the keys that begin with `prefix`, which must not be empty. Returns their number."""
    query = {"quorum": quorum, "durability": durability}
    done = yield from session.change("/delete_prefix", query, encode_object(prefix=prefix), idempotency_key)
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
) -> Steps[Entry]:
    """Replaces the value of a key by `function(value)`, and returns the new entry. A missing key gives it `None`.

    Whenever another client has changed the key meanwhile, the function is called again. An exception in it ends the
    update with nothing stored. `AsyncClient` also takes a coroutine function.
    """
    backoff = pauses(first=0.004)
    while True:
        entry = yield from get(session, key)
        value = function(entry.value if entry else None)
        if inspect.isawaitable(value):
            value = yield Await(value)
        replaces = entry.version if entry else 0
        try:
            version = yield from put(
                session, key, value, if_version=replaces, ttl=ttl, lease=lease, quorum=quorum, durability=durability
            )
            return Entry(key, value, version)
        except Conflict:
            yield Sleep(next(backoff))


def txn(
    session: Session,
    *,
    when: Iterable[Comparison] = (),
    then: Iterable[Operation] = (),
    otherwise: Iterable[Operation] = (),
    quorum: Quorum | None = None,
    durability: Durability | None = None,
    idempotency_key: str | None = None,
) -> Steps[TxnResult]:
    """Atomically runs `then` if all comparisons in `when` hold, and else `otherwise`."""
    then, otherwise = list(then), list(otherwise)
    parts = {"if": map(_comparison, when), "then": map(_operation, then), "else": map(_operation, otherwise)}
    body = encode_object(**{name: b"[%b]" % b",".join(part) for name, part in parts.items()})
    query = {"quorum": quorum, "durability": durability}
    if idempotency_key is None and all(isinstance(operation, Get) for operation in then + otherwise):
        # Safe to repeat as it is. An idempotency record would limit what it reads to 16 KiB.
        done = yield from session.send(Request("/txn", query, body), session.deadline())
    else:
        done = yield from session.change("/txn", query, body, idempotency_key)
    reads = {
        read["key"]: Entry(read["key"], decode_value(read), read["version"]) if read.get("found", True) else None
        for read in done["results"]
        if read["op"] == "read"
    }
    return TxnResult(done["succeeded"], done["version"], reads)


def _comparison(comparison: Comparison) -> bytes:
    match comparison:
        case HasVersion(key, version):
            return encode_object(key=key, version=version)
        case HasValue(key, value):
            return encode_object(key=key, value=encode_value(value))
        case Exists(key, exists):
            return encode_object(key=key, exists=exists)
    raise TypeError(f"a comparison is HasVersion, HasValue or Exists, not {type(comparison).__name__}")


def _operation(operation: Operation) -> bytes:
    match operation:
        case Put(key, value, ttl=ttl, lease=lease):
            stored = encode_value(value)
            return encode_object(op="write", key=key, value=stored, ttl=duration_text(ttl), lease=lease_id(lease))
        case Delete(key):
            return encode_object(op="delete", key=key)
        case Get(key):
            return encode_object(op="read", key=key)
    raise TypeError(f"an operation is Put, Delete or Get, not {type(operation).__name__}")
