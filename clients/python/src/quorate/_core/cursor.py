"""The protocol of watches and mirrors.

A cursor asks for one response at a time, each from the version of the last one, so any node can give the next. It
begins with a listing. When no node has the changes any more, or the cluster has begun a new history, it lists again.
"""

import logging
import math
from dataclasses import dataclass

from .._errors import Rejected, Unavailable
from .clock import now, pauses
from .events import RawEvent
from .request import Json, Request
from .session import Session
from .steps import Steps, Wait

log = logging.getLogger("quorate.watch")

# A node pads a longer wait.
_WAIT_MAX_S = 15


def long_poll(session: Session, request: Request, until: float, grace: float) -> Steps[Json]:
    """The next changes; none at `until`, or earlier. Without any response, it gives up `grace` seconds after that."""
    request.waits_until = max(now(), min(until, now() + min(session.patience, _WAIT_MAX_S)))
    return (yield from session.send(request, request.waits_until + grace))


@dataclass(slots=True)
class Page:
    """The changes up to `version`, with no part of a transaction missing. A listing has a put for every key instead."""

    events: list[RawEvent]
    version: int
    history_id: str | None
    is_listing: bool


class Cursor:
    """A position in the changes of some keys. Only `advance` moves it, so a cancelled step loses nothing."""

    def __init__(self, session: Session, key: str | None, prefix: str | None) -> None:
        self._session = session
        self._keys = {"key": key, "prefix": prefix}
        # All changes up to this version are delivered.
        self.position = 0
        self.history_id: str | None = None
        self.must_list = True
        # The keys are known from this version on. Only a watch's `after` puts the position before it.
        self._listed_at = 0
        # The last poll has had no response, as when the caller has cancelled it.
        self._is_in_doubt = False

    def next(self, end: float) -> Steps[Page]:
        """The next changes; none if there were none for a while. Pass the page to `advance` once it is taken."""
        if not self.must_list:
            # Without the keys of that time, nobody can tell which of them were deleted.
            needs_history = self.position < self._listed_at
            try:
                return (yield from self._poll(end, needs_history))
            except Rejected as error:
                if error.code != "purged" or needs_history:
                    raise
            log.info("no node has the changes after version %d: listing again", self.position)
            self.must_list = True
        return (yield from self.list(min(self._session.deadline(), max(end, now()) + self._session.patience)))

    def advance(self, page: Page) -> None:
        if not page.is_listing:
            # Only ever forward: this node may be behind the last one.
            self.position = max(self.position, page.version)
            self.history_id = self.history_id or page.history_id
            return

        if self.is_foreign(page.history_id):
            log.warning("the cluster has lost data, or started empty: a watch or mirror goes on with its new keys")
        self.position = self._listed_at = page.version
        self.history_id = page.history_id
        self.must_list = False

    def is_foreign(self, history_id: str | None) -> bool:
        """Whether it is known to be another history than that of the position."""
        return self.history_id is not None and history_id not in (None, self.history_id)

    def _poll(self, end: float, needs_history: bool) -> Steps[Page]:
        # The history is no header, which a proxy might drop.
        query = {**self._keys, "from": self.position, "history_id": self.history_id}
        # A caller that cancels its polls might never sit out a wait for a frozen node.
        grace = math.inf if needs_history else 0 if self._is_in_doubt else 1
        request = Request("/watch", query, purged_grace=grace)

        # Only a poll that does not wait tells a frozen node from one without changes, before it is cancelled again.
        until, self._is_in_doubt = now() if self._is_in_doubt else end, True
        poll = yield from long_poll(self._session, request, until, self._session.patience)
        self._is_in_doubt = False

        if events := poll["events"]:
            self._session.observe(events[-1].version)
        return Page(events, poll["version"], poll.get("history_id"), is_listing=False)

    def list(self, deadline: float) -> Steps[Page]:
        """The keys, no older than anything that the client has seen."""
        session, backoff = self._session, pauses()
        if session.is_version_behind():
            yield from session.check_version(deadline)
        while True:
            # `/watch` takes no `min_version`.
            seen = session.version
            query = {**self._keys, "initial": True}
            listing = yield from session.send(Request("/watch", query, is_listing=True, is_local=True), deadline)
            if listing["version"] >= seen:
                break
            if now() >= deadline:
                raise Unavailable(f"no node has caught up with version {seen} in time", code="not_caught_up")
            session.nodes.demote(session.nodes.order[0])
            yield from session.check_version(deadline)
            yield Wait(now() + next(backoff))

        session.observe(listing["version"])
        return Page(listing["events"], listing["version"], listing.get("history_id"), is_listing=True)
