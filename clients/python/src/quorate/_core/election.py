"""Who holds a lock or leads an election, as others see it."""

from collections.abc import Iterator
from typing import Any

from .._errors import Rejected
from .._types import Consistency, Duration, Event, Leader
from . import kv
from .session import Session
from .steps import Steps
from .watch import Changes, Feed


def holder_in(value: Any) -> Leader | None:
    match value:
        case {"holder": str(holder), "id": str(attempt)}:
            return Leader(holder, attempt)
    return None


def holder_of_lock(name: str, value: Any) -> Leader:
    if found := holder_in(value):
        return found
    raise Rejected(f"the key {name} is no lock, but holds other data", code="not_a_lock")


def leader(
    session: Session, name: str, *, consistency: Consistency | None = None, timeout: Duration | None = None
) -> Steps[Leader | None]:
    """Returns who leads an election or holds a lock, or `None` if nobody does. `consistency` is that of `get`."""
    entry = yield from kv.get(session, name, consistency=consistency, timeout=timeout)
    return holder_of_lock(name, entry.value) if entry else None


def leaders(session: Session, name: str, vacancies: bool) -> Feed[Leader | None]:
    last: Leader | None = None
    is_first = True

    def new_ones(events: list[Event]) -> Iterator[Leader | None]:
        nonlocal last, is_first
        for found in [None] if is_first and not events else [holder_in(event.value) for event in events]:
            if (found or vacancies) and (is_first or found != last):
                last = found
                yield found
            is_first = False

    return Feed(Changes(session, name, None, initial=True, after=None), new_ones)
