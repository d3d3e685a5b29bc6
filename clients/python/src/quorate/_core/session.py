"""What the calls of a client share, and the three consistencies of a read.

A "latest" read is one linearizable request. The other two read a node's own copy. For a "session" read, the client
remembers the highest version that it has seen, so that no node shows it an older state.
"""

import logging
import threading
from contextlib import suppress
from typing import get_args

from .._errors import Conflict, Rejected
from .._headers import ExtraHeaders
from .._settings import Settings
from .._types import Consistency, Duration
from .clock import now
from .codec import argument_text, seconds
from .failover import Call
from .fork import PerProcess
from .hedges import Hedges
from .idempotency import generate_key, made_unix_ms
from .nodes import Nodes
from .request import Json, Request
from .steps import Steps
from .turns import Turns

log = logging.getLogger("quorate")

# A local read needs no leader, so it spends at most this time at once on asking one for the version.
_CHECK_S = 1

_STALE_ADVICE = """; if the leader is missing, a read with consistency="stale" returns a node's own copy"""

_CONSISTENCIES = get_args(Consistency)


def _checked(consistency: Consistency) -> Consistency:
    if consistency not in _CONSISTENCIES:
        raise ValueError(f'consistency must be "latest", "session" or "stale", not {consistency!r}')
    return consistency


class Session:
    """The state that all calls of a client share, from any thread."""

    def __init__(self, settings: Settings, timeout: float, consistency: Consistency, headers: ExtraHeaders) -> None:
        self.settings = settings
        self.consistency = _checked(consistency)
        self._headers = headers
        self.nodes = Nodes(settings)
        self._hedges, self._turns = Hedges(), PerProcess(Turns)
        # Any node serves local reads, so they do not compete with calls that wait for a leader.
        self._read_hedges, self._read_turns = Hedges(), PerProcess(Turns)
        self.timeout = timeout
        # A dead connection must leave time for a new one.
        self.patience = timeout / 3
        # The highest version that a response has shown.
        self.version = 0
        # Responses that have shown a state without its version, and how many of them `version` is known to cover.
        self._unversioned = self._covered = 0
        # Reads in a row that were given up while nodes kept them waiting.
        self._stalled = 0
        # Re-entrant, for a finalizer or a signal handler that uses the client.
        self._mutex = PerProcess(threading.RLock)

    def __reduce__(self) -> str:
        # On the client itself, this would break `copy.copy` too.
        raise TypeError("cannot pickle or deep-copy a quorate client: in a process pool, make one in each worker")

    def deadline(self, timeout: Duration | None = None) -> float:
        return now() + (self.timeout if timeout is None else seconds(timeout, "timeout", is_zero_allowed=False))

    def resolve(self, consistency: Consistency | None) -> Consistency:
        """The consistency of a call, which is the client's unless it has its own."""
        return self.consistency if consistency is None else _checked(consistency)

    def observe(self, version: int) -> None:
        if version > self.version:
            with self._mutex.get():
                if version > self.version:
                    self.version = version

    def send(self, request: Request, deadline: float) -> Steps[Json]:
        """Returns the body of a success."""
        steps = self._send(request, deadline)
        # A watch would keep its turn for long. A repeat could not say that nothing was stored.
        if request.is_urgent or request.path == "/watch" or request.may_be_applied:
            return steps
        return (self._read_turns if request.is_local else self._turns).get().run(steps, deadline)

    def _call(self, request: Request, deadline: float) -> Call:
        # Once for all attempts, so that an exception of the caller's function leaves no change in doubt.
        request.headers = self._headers.current()
        hedges = self._read_hedges if request.is_local else self._hedges
        return Call(self.nodes, hedges, request, deadline, self.patience)

    def _send(self, request: Request, deadline: float) -> Steps[Json]:
        call = self._call(request, deadline)
        try:
            while (body := (yield from call.round())) is None:
                pass
        except Conflict as conflict:
            self.observe(conflict.version)
            raise
        finally:
            call.close()

        # The position of a watch may be the caller's own, and ahead of the cluster.
        if request.path != "/watch":
            self.observe(body.get("version", 0))
        return body

    def read(self, request: Request, consistency: Consistency, deadline: float) -> Steps[Json]:
        request.is_local = consistency != "latest"
        request.query["consistency"] = "local" if request.is_local else "linearizable"
        if consistency != "stale":
            request.advice = _STALE_ADVICE
        if consistency != "session":
            return (yield from self.send(request, deadline))

        if self.is_version_behind():
            yield from self.catch_up(deadline)
        if not self.version:
            return (yield from self.send(request, deadline))
        if self._stalled >= len(self.nodes.order):
            yield from self.check_version(deadline)
        turns = self._read_turns.get()
        while (body := (yield from turns.run(self._read_at_version(request, deadline), deadline))) is None:
            pass
        self._stalled = 0
        self.observe(body["version"])
        return body

    def _read_at_version(self, request: Request, deadline: float) -> Steps[Json | None]:
        """Returns `None` if the cluster has lost `version`, for which every node would wait in vain."""
        version = self.version
        request.query["min_version"] = version or None
        call = self._call(request, deadline)
        try:
            while (body := (yield from call.round())) is None:
                if call.is_kept_waiting():
                    yield from self.check_version(deadline)
                if self.version < version:
                    break
        except BaseException:
            self._stalled += call.is_kept_waiting()
            raise
        finally:
            call.close()
        return body

    def change(self, request: Request, idempotency_key: str | None, deadline: float) -> Steps[Json]:
        key = generate_key() if idempotency_key is None else argument_text("idempotency_key", idempotency_key)
        if not (key.strip() and key.isascii() and key.isprintable()):
            raise ValueError("an idempotency key is 1 to 128 printable ASCII characters")
        request.is_change, request.idempotency_key = True, key
        request.sends_age = True
        if idempotency_key is not None:
            request.key_made_unix_ms = made_unix_ms(key)

        try:
            return (yield from self.send(request, deadline))
        except Rejected as error:
            if error.code == "key_not_found" or (isinstance(error, Conflict) and error.version == 0):
                yield from self.cover_unversioned(deadline)
            raise

    def is_version_behind(self) -> bool:
        """Whether the client may have seen a later state than that of `version`."""
        return self._covered < self._unversioned

    def cover_unversioned(self, deadline: float) -> Steps[None]:
        """After a change that has shown keys to be gone, but not since when.

        If this cannot catch up at once, the next "session" read does, and needs a leader for it.
        """
        with self._mutex.get():
            self._unversioned += 1
        with suppress(Rejected):
            yield from self.catch_up(deadline, is_one_round=True)

    def check_version(self, deadline: float) -> Steps[None]:
        """Finds out, if a leader responds soon, whether nodes merely lag or the cluster has lost `version`."""
        self._stalled = 0
        with suppress(Rejected):
            # The reads that wait for this may have all the turns.
            yield from self.catch_up(min(deadline, now() + _CHECK_S), is_one_round=True, takes_turn=False)

    def catch_up(self, deadline: float, *, is_one_round: bool = False, takes_turn: bool = True) -> Steps[Json]:
        """Learns the cluster's version from an empty transaction, which is linearizable, and returns its response."""
        seen, unversioned = self.version, self._unversioned
        send = self.send if takes_turn else self._send
        present = yield from send(Request("/txn", body=b"{}", is_one_round=is_one_round), deadline)
        version = present["version"]
        with self._mutex.get():
            self._covered = max(self._covered, unversioned)
            if version < seen:
                # Reads would wait for ever. Other threads may have written meanwhile, unnoticed below the old version.
                self.version = version
                self._unversioned += 1
        if version < seen:
            log.warning("the cluster is back at version %d after %d: it has lost data, or started empty", version, seen)
        return present
