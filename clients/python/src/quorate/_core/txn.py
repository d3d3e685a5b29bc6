"""Transactions."""

from collections.abc import Iterable

from .._errors import Rejected
from .._types import (
    Comparison,
    Delete,
    Durability,
    Duration,
    Entry,
    Exists,
    Get,
    HasValue,
    HasVersion,
    Operation,
    Put,
    Quorum,
    TxnResult,
)
from .codec import decode_value, duration_text, encode_object, encode_reads, encode_value, lease_id
from .request import Json, Request
from .session import Session
from .steps import Steps


def txn(
    session: Session,
    *,
    when: Iterable[Comparison] = (),
    then: Iterable[Operation] = (),
    otherwise: Iterable[Operation] = (),
    quorum: Quorum | None = None,
    durability: Durability | None = None,
    idempotency_key: str | None = None,
    timeout: Duration | None = None,
) -> Steps[TxnResult]:
    """Atomically runs `then` if all comparisons in `when` hold, and else `otherwise`.

    One that only reads is a "latest" read, which needs no `idempotency_key` and has no unknown outcome.
    One that changes keys and also reads more than 16 KiB is not retried: a lost response raises `OutcomeUnknown`.
    """
    then, otherwise = list(then), list(otherwise)
    query, body = {"quorum": quorum, "durability": durability}, encode(when, then, otherwise)
    are_reads, deadline = [isinstance(operation, Get) for operation in then + otherwise], session.deadline(timeout)
    if idempotency_key is None and all(are_reads):
        return decode((yield from session.send(Request("/txn", query, body), deadline)))
    keyed = Request("/txn", query, body, ends_if_invalid=idempotency_key is None and any(are_reads))
    try:
        return decode((yield from session.change(keyed, idempotency_key, deadline)))
    except Rejected as error:
        if not (keyed.ends_if_invalid and error.code == "invalid_request"):
            raise
    if keyed.may_be_applied:
        # An empty transaction uses up the key, so that no silent node can apply the first attempt later.
        empty = Request("/txn", body=b"{}", in_doubt_since=keyed.in_doubt_since)
        try:
            yield from session.change(empty, keyed.idempotency_key, deadline)
        except Rejected:
            # It was applied already, and its response is in the record.
            keyed.ends_if_invalid = False
            return decode((yield from session.send(keyed, deadline)))
    # Its reads may not fit into an idempotency record. If it is invalid for another reason, it is rejected again.
    request = Request("/txn", query, body, is_change=True, is_repeatable=False)
    return decode((yield from session.send(request, deadline)))


def get_many(session: Session, keys: Iterable[str], *, timeout: Duration | None = None) -> Steps[list[Entry | None]]:
    """Returns the entry of each key, or `None`, in the order of the keys and as they were at one moment.

    It is one "latest" read of up to `TXN_OPS_MAX` keys, 128 by default, and 1 MiB of values. The entries have no `ttl`.
    """
    if isinstance(keys, str):
        raise TypeError("keys must be a list of keys, not one string")

    done = yield from session.send(Request("/txn", body=encode_reads(keys)), session.deadline(timeout))
    return [_entry(read) for read in done["results"]]


def encode(when: Iterable[Comparison], then: Iterable[Operation], otherwise: Iterable[Operation] = ()) -> bytes:
    return b'{"if":[%b],"then":[%b],"else":[%b]}' % (
        b",".join(map(_comparison, when)),
        b",".join(map(_operation, then)),
        b",".join(map(_operation, otherwise)),
    )


def decode(done: Json) -> TxnResult:
    reads = {read["key"]: _entry(read) for read in done["results"] if read["op"] == "read"}
    return TxnResult(done["succeeded"], done["version"], reads)


def _entry(read: Json) -> Entry | None:
    return Entry(read["key"], decode_value(read), read["version"]) if read.get("found", True) else None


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
        case Put():
            return encode_object(
                op=b'"write"',
                key=operation.key,
                value=encode_value(operation.value),
                ttl=duration_text(operation.ttl),
                lease=lease_id(operation.lease),
                keep_ttl=True if operation.keep_ttl else None,
            )
        case Delete():
            return encode_object(op=b'"delete"', key=operation.key)
        case Get():
            return encode_object(op=b'"read"', key=operation.key)
    raise TypeError(f"an operation is Put, Delete or Get, not {type(operation).__name__}")
