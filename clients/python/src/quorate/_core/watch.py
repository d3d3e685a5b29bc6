"""Watches that never end.

A watch asks for one response at a time, each from the version of the last one, so any node can give the next. It begins
with a listing, and keeps a digest of each key. When no node has the changes any more, or the cluster has begun a new
history, it lists again and compares.
"""

import logging
import math
from collections import deque
from collections.abc import Callable, Iterable
from typing import Generic, TypeVar

from .._errors import Rejected, Unavailable
from .._types import Duration, Event
from .clock import now, pauses
from .codec import decode_value, seconds
from .request import Json, Request
from .session import Session
from .steps import Steps, Stop, Stopped, Wait

log = logging.getLogger("quorate.watch")

T = TypeVar("T")

# A node pads a longer wait.
_WAIT_MAX_S = 15


def long_poll(session: Session, request: Request, until: float, grace: float) -> Steps[Json]:
    """The next changes; none at `until`, or earlier. Without any response, it gives up `grace` seconds after that."""
    request.waits_until = max(now(), min(until, now() + min(session.patience, _WAIT_MAX_S)))
    return (yield from session.send(request, request.waits_until + grace))


def _events(page: Json) -> list[Event]:
    return [
        Event(event["event"], event["key"], decode_value(event), event["version"], event.get("reason"))
        for event in page["events"]
    ]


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
        self._keys = {"key": key, "prefix": prefix}
        self._after = after
        self._known: dict[str, int] = {}
        # All changes up to this version are delivered.
        self._position = 0
        # `_known` holds from this version on. Only `after` puts the position before it.
        self._listed_at = 0
        self._history_id: str | None = None
        self._must_list = self._is_waiting = False
        # The last poll has had no response, as when the caller has cancelled it.
        self._is_in_doubt = False

    def start(self) -> Steps[list[Event]]:
        """Unlike later steps it fails if no node responds, which is more likely a mistake than an outage."""
        events = yield from self._list(self._session.deadline())
        if self._after is not None:
            self._position = self._after
        return events if self.is_initial else []

    def next(self, end: float) -> Steps[list[Event]]:
        """The next changes; none if there were none for a while."""
        try:
            events = yield from self._poll_or_list(end)
        except Unavailable as error:
            if not self._is_waiting:
                log.warning("a watch waits for a node: %s", error)
            self._is_waiting = True
            yield Wait(min(now() + 0.1, end))
            return []
        self._is_waiting = False
        return events

    def _poll_or_list(self, end: float) -> Steps[list[Event]]:
        if not self._must_list:
            # Without the keys of that time, nobody can tell which of them were deleted.
            needs_history = self._position < self._listed_at
            try:
                return (yield from self._poll(end, needs_history))
            except Rejected as error:
                if error.code != "purged" or needs_history:
                    raise
            log.info("no node has the changes after version %d: listing again", self._position)
            self._must_list = True
        differences = yield from self._list(min(self._session.deadline(), max(end, now()) + self._session.patience))
        return sorted(differences, key=lambda event: event.version)

    def _poll(self, end: float, needs_history: bool) -> Steps[list[Event]]:
        query = {**self._keys, "from": self._position}
        # A caller that cancels its polls might never sit out a wait for a frozen node.
        grace = math.inf if needs_history else 0 if self._is_in_doubt else 1
        request = Request("/watch", query, history_id=self._history_id, purged_grace=grace)
        # Only a poll that does not wait tells a frozen node from one without changes, before it is cancelled again.
        until, self._is_in_doubt = now() if self._is_in_doubt else end, True
        page = yield from long_poll(self._session, request, until, self._session.patience)
        # Only ever forward: this node may be behind the last one.
        events, self._position = _events(page), max(self._position, page["version"])
        self._history_id, self._is_in_doubt = self._history_id or page.get("history_id"), False
        for event in events:
            if event.kind == "put":
                self._known[event.key] = _digest(event)
            else:
                self._known.pop(event.key, None)
        if events:
            self._session.observe(events[-1].version)
        return events

    def _list(self, deadline: float) -> Steps[list[Event]]:
        """Moves to the present, and returns how that differs from the known keys."""
        session, backoff = self._session, pauses()
        if session.is_version_behind():
            yield from session.check_version(deadline)
        while True:
            # `/watch` takes no `min_version`.
            seen = session.version
            query = {**self._keys, "initial": True}
            listing = yield from session.send(Request("/watch", query, is_listing=True, is_local=True), deadline)
            version = listing["version"]
            if version >= seen:
                break
            if now() >= deadline:
                raise Unavailable(f"no node has caught up with version {seen} in time", code="not_caught_up")
            session.nodes.demote(session.nodes.order[0])
            yield from session.check_version(deadline)
            yield Wait(now() + next(backoff))
        if self._history_id and listing["history_id"] not in (None, self._history_id):
            log.warning("the cluster has lost data, or started empty: a watch delivers the differences")
        self._history_id, self._must_list = listing["history_id"], False
        puts = _events(listing)
        before, self._known = self._known, {event.key: _digest(event) for event in puts}
        self._position = self._listed_at = version
        session.observe(version)
        changed = [event for event in puts if before.get(event.key) != self._known[event.key]]
        return changed + [Event("delete", key, None, version) for key in before if key not in self._known]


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
        except Stopped:
            # Only once, or a loop around `poll` would spin.
            if self._has_ended:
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
