"""A local copy of the keys below a prefix, which one thread or task, its keeper, keeps current.

The keeper alternates between a sync and long polls. A follower that lags or is cut off still responds to polls, so they
say nothing about the copy's age. A sync reads the cluster's version, and is complete once a later poll of that history
has reached it. Callers of `sync` interrupt the poll, and share the next one.

Only the keeper changes the copy, so a forked child's own keeper goes on from wherever the parent's was.
"""

import math
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from operator import attrgetter

from .._errors import Unavailable
from .._types import Duration, Entry
from .clock import now, pauses
from .codec import argument_text, seconds
from .cursor import Cursor, Page, log
from .events import RawEvent
from .fork import PerProcess, this_process
from .session import Session
from .steps import Steps, Stop, Stopped, Turn, Wait

_SYNC_INTERVAL_S = 2
# Until the next sync, after one has failed.
_RETRY_S = 0.25


class LocalCopy:
    def __init__(self, session: Session, prefix: str) -> None:
        self.prefix = argument_text("prefix", prefix)
        self.closed = Stop("the mirror is closed")
        self._session = session
        self._cursor = Cursor(session, None, self.prefix)

        # The last put of each key. `None` stands for a delete, for the moment in which a page is applied.
        self._puts: dict[str, RawEvent | None] = {}
        # Re-entrant, for a finalizer or a signal handler that reads.
        self._mutex = PerProcess(threading.RLock)
        self.change_count = 0

        # Syncs are numbered: the last one that has begun, that has ended, and that was complete.
        self._begun = self._ended = self._completed = 0
        # When the last complete one began.
        self.synced_at = -math.inf
        self._sync_due_at = 0.0
        self._interrupt = Stop("a sync is wanted")
        # The last failure since then.
        self._problem: Exception | None = None
        self._waiters: PerProcess[set[Turn]] = PerProcess(set)

    def get(self, key: str) -> Entry | None:
        key = argument_text("key", key)
        if not key.startswith(self.prefix):
            raise ValueError(f"the key {key!r} is outside the mirror of {self.prefix!r}: give the whole key")

        with self._mutex.get():
            put = self._puts.get(key)
        return None if put is None else Entry(key, put.decode(), put.version)

    def entries(self) -> list[Entry]:
        with self._mutex.get():
            puts = self._puts.copy()
        ordered = sorted(filter(None, puts.values()), key=attrgetter("key"))
        return [Entry(put.key, put.decode(), put.version) for put in ordered]

    def changed(self, seen: int | None, timeout: Duration | None) -> Steps[int]:
        end = math.inf if timeout is None else now() + seconds(timeout, "timeout")
        yield from self._wait_until(lambda: self.change_count != seen, end)
        return self.change_count

    def sync(self, timeout: Duration | None) -> Steps[None]:
        deadline = self._session.deadline(timeout)
        # A sync that is in flight may have read the version before this call.
        wanted = self._begun + 1
        self._interrupt.set()

        def is_settled() -> bool:
            # An outage may end before the deadline, but a rejected token stays rejected.
            return self._completed >= wanted or (self._ended >= wanted and not isinstance(self._problem, Unavailable))

        yield from self._wait_until(is_settled, deadline)
        problem = self._problem
        if self._completed < wanted:
            raise (problem or Unavailable("the mirror has not synced in time", code="timeout")).with_traceback(None)

    def close(self) -> None:
        self.closed.set()
        self._interrupt.set()

    def load(self) -> Steps[None]:
        """Unlike the keeper it fails if no node responds, which is more likely a mistake than an outage."""
        return self._catch_up(self._session.deadline(), is_one_round=False)

    def jobs(self) -> Iterator[tuple[Steps[None], Stop]]:
        """What the keeper runs, each with its stop, until one of them raises `Stopped`."""
        process = this_process()
        while True:
            yield self._follow(), self._interrupt
            # Under gevent, a forked child inherits the parent's keeper too.
            if this_process() != process:
                return
            yield self._try_sync(), self.closed

    def _follow(self) -> Steps[None]:
        """Applies changes until a sync is due or wanted. If the mirror or its client is closed, that sync raises."""
        with suppress(Stopped):
            while now() < self._sync_due_at:
                try:
                    self._apply((yield from self._cursor.next(self._sync_due_at)))
                except Stopped:
                    raise
                except Exception as error:
                    self._note_failure(error)
                    yield Wait(self._sync_due_at)

    def _try_sync(self) -> Steps[None]:
        # Ends the keeper of a closed mirror, even if every request fails before it is sent.
        yield Wait(0)

        # In this order, a caller that finds this sync begun interrupts the polls after it.
        self._interrupt = Stop("a sync is wanted")
        self._begun += 1

        try:
            # One round, because changes may still come from a follower while no leader is in reach.
            yield from self._catch_up(now() + self._session.patience, is_one_round=True)
            self._completed, self._problem = self._begun, None
        except Stopped:
            raise
        except Exception as error:
            self._note_failure(error)

        self._ended = self._begun
        self._wake_waiters()

    def _catch_up(self, deadline: float, *, is_one_round: bool) -> Steps[None]:
        cursor, began_at = self._cursor, now()
        present = yield from self._session.catch_up(deadline, is_one_round=is_one_round, takes_turn=False)
        version, history_id = present["version"], present.get("history_id")

        # A node that was left behind would go on responding to polls of the old history.
        if cursor.must_list or cursor.is_foreign(history_id):
            self._apply((yield from cursor.list(deadline)))
        else:
            self._apply((yield from cursor.next(now())))

        # A poll does not return for a change of other keys, so each waits only for a moment.
        waits = pauses(first=0.002)
        while cursor.position < version and now() < deadline:
            self._apply((yield from cursor.next(now() + next(waits))))

        if cursor.position < version or cursor.is_foreign(history_id):
            raise Unavailable(f"no node has delivered the changes up to version {version}", code="not_caught_up")
        self.synced_at, self._sync_due_at = began_at, began_at + _SYNC_INTERVAL_S

    def _note_failure(self, error: Exception) -> None:
        if self._problem is None:
            log.warning("the mirror of %r serves what it has, and keeps trying: %s", self.prefix, error)
        self._problem, self._sync_due_at = error, now() + _RETRY_S

    def _apply(self, page: Page) -> None:
        for event in page.events:
            # Or it would keep its whole response in memory.
            event.value = event.value.copy()
        puts = {event.key: event if event.event == "put" else None for event in page.events}

        if page.is_listing:
            has_changed = puts != self._puts or not self.change_count
            self._puts = puts
        else:
            has_changed = bool(puts)
            with self._mutex.get():
                # In one call, because neither a fork nor a signal handler waits for the mutex.
                self._puts.update(puts)
                for key in [key for key, put in puts.items() if put is None]:
                    del self._puts[key]

        self.change_count += has_changed
        self._cursor.advance(page)
        if has_changed:
            self._wake_waiters()

    def _wait_until(self, is_done: Callable[[], bool], end: float) -> Steps[None]:
        waiters = self._waiters.get()
        while True:
            turn = Turn(end)
            try:
                # Before the look, so that no wake-up is missed.
                waiters.add(turn)
                if is_done() or now() >= end:
                    return
                yield Wait(end, turn=turn)
            finally:
                waiters.discard(turn)

    def _wake_waiters(self) -> None:
        for turn in self._waiters.get().copy():
            turn.come()
