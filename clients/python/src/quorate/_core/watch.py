"""Watches that never end. A watch keeps a digest of each key, so that it can turn a new listing into changes."""

import math
from collections import deque
from collections.abc import Callable, Iterable
from typing import Generic, TypeVar

from .._errors import Unavailable
from .._types import Duration, Event
from .clock import now
from .codec import seconds
from .cursor import Cursor, Page, log
from .session import Session
from .steps import Forked, Steps, Stop, Stopped, Wait

T = TypeVar("T")


def _digest(event: Event) -> int:
    """With the value, because a cluster that has started empty uses the same versions again."""
    return hash((event.version, repr(event.value)))


class Changes:
    """The changes of some keys. Its state changes only after a response, so a cancelled step loses nothing."""

    def __init__(self, session: Session, key: str | None, prefix: str | None, initial: bool, after: int | None) -> None:
        if key is not None and prefix is not None:
            raise ValueError("key and prefix exclude each other")
        if initial and after is not None:
            raise ValueError("initial and after exclude each other: initial begins with what is there")
        self.key = key
        self.is_initial = initial
        self._session = session
        self._cursor = Cursor(session, key, prefix)
        self._after = after
        self._known: dict[str, int] = {}
        self._is_waiting = False

    def start(self) -> Steps[list[Event]]:
        """Unlike later steps it fails if no node responds, which is more likely a mistake than an outage."""
        events = self._take((yield from self._cursor.list(self._session.deadline())))
        if self._after is not None:
            self._cursor.position = self._after
        return events if self.is_initial else []

    def next(self, end: float) -> Steps[list[Event]]:
        """The next changes; none if there were none for a while."""
        try:
            page = yield from self._cursor.next(end)
        except Unavailable as error:
            if not self._is_waiting:
                log.warning("a watch waits for a node: %s", error)
            self._is_waiting = True
            yield Wait(min(now() + 0.1, end))
            return []
        self._is_waiting = False
        return sorted(self._take(page), key=lambda event: event.version)

    def _take(self, page: Page) -> list[Event]:
        """Returns the changes of a page, or how a listing differs from the known keys."""
        events = [Event(raw.event, raw.key, raw.decode(), raw.version, raw.reason) for raw in page.events]
        self._cursor.advance(page)

        if page.is_listing:
            before, self._known = self._known, {event.key: _digest(event) for event in events}
            changed = [event for event in events if before.get(event.key) != self._known[event.key]]
            return changed + [Event("delete", key, None, page.version) for key in before if key not in self._known]

        for event in events:
            if event.kind == "put":
                self._known[event.key] = _digest(event)
            else:
                self._known.pop(event.key, None)
        return events


class Feed(Generic[T]):
    """What `select` makes of the changes, one at a time or in batches."""

    def __init__(self, changes: Changes, select: Callable[[list[Event]], Iterable[T]]) -> None:
        self._changes = changes
        self._select = select
        self._pending: deque[T] = deque()
        self.stop = Stop("the watch is closed")
        self._is_started = self._has_ended = False
        self._owes_listing = changes.is_initial

    @staticmethod
    def of_events(changes: Changes) -> "Feed[Event]":
        # Not `warnings.warn`, which raises under `-W error`: such a key may be meant.
        if isinstance(key := changes.key, str) and key.endswith("/"):
            log.warning("watching only the key %r: for the keys below it, use watch(prefix=%r)", key, key)
        return Feed(changes, list)

    def start(self) -> Steps[None]:
        if not self._is_started:
            self._pending.extend(self._select((yield from self._changes.start())))
            self._is_started = True

    def next(self) -> Steps[T]:
        self._owes_listing = False
        yield from self._fill(math.inf)
        return self._pending.popleft()

    def poll(self, timeout: Duration | None) -> Steps[list[T]]:
        try:
            yield from self._fill(math.inf if timeout is None else now() + seconds(timeout, "timeout"))
        except Stopped as stopped:
            # Only once, or a loop around `poll` would spin.
            if self._has_ended or isinstance(stopped, Forked):
                raise
            self._has_ended = True
        self._owes_listing = False
        batch = list(self._pending)
        self._pending.clear()
        return batch

    def _fill(self, end: float) -> Steps[None]:
        yield from self.start()
        while not (self._pending or self._owes_listing):
            self._pending.extend(self._select((yield from self._changes.next(end))))
            if now() >= end:
                return
