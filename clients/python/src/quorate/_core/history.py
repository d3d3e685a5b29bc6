"""The key history. Its function becomes a method of both clients."""

from datetime import UTC, datetime

from .._types import Duration, History, KeyChange, KeyState
from .codec import decode_value
from .request import Json, Request
from .session import Session
from .steps import Steps


def history(
    session: Session,
    key: str | None = None,
    *,
    prefix: str | None = None,
    before: int | None = None,
    limit: int | None = None,
    timeout: Duration | None = None,
) -> Steps[History]:
    """Returns the newest changes of a key, of a `prefix` or of all keys, each with the value that it replaced.

    A page has up to `limit` changes, by default 100, and about 1 MiB. For the next one, pass its `next` as `before`.
    It needs a leader.
    """
    query = {"key": key, "prefix": prefix, "before": before, "limit": limit}
    page = yield from session.send(Request("/history", query), session.deadline(timeout))
    changes = [_change(change) for change in page["changes"]]
    return History(changes=changes, first=page["first"], version=page["version"], next=page.get("next"))


def _change(change: Json) -> KeyChange:
    versions = change.get("transaction")
    applied_ms = change.get("applied_unix_ms")
    return KeyChange(
        kind=change["kind"],
        key=change["key"],
        version=change["version"],
        before=_state(change.get("before")),
        after=_state(change.get("after")),
        reason=change.get("reason"),
        transaction=range(versions[0], versions[1] + 1) if versions else None,
        applied=None if applied_ms is None else datetime.fromtimestamp(applied_ms / 1000, UTC),
    )


def _state(state: Json | None) -> KeyState | None:
    if state is None:
        return None
    ttl = state["ttl_ms"] / 1000 if "ttl_ms" in state else None
    return KeyState(value=decode_value(state), ttl=ttl, held=state.get("held", False))
