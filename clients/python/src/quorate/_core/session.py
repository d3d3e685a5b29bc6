"""Takes a request to a node that can serve it, within one deadline, and remembers what the client has seen.

The nodes are tried in rounds. One that fails moves to the end of the order, and one that makes a change to its front.
Every request is safe to repeat: it only reads, has an `Idempotency-Key`, or is a lock's compare-and-swap.

Once an attempt may have been applied, a rejection by another node says nothing about it. Only a response that looked
at the idempotency record does: a success, a 404, a 412 or a 422. Without one, the outcome is unknown.

A response that is not a node's own counts as none. A gateway that redirects or rejects has not forwarded the request;
after any other response of its own, it may have.
"""

import json
import logging
import random
import threading
import uuid
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from time import monotonic
from typing import Any, get_args

from .._errors import Conflict, OutcomeUnknown, Rejected, Unavailable
from .._settings import Settings
from .._types import Consistency
from .codec import encode_query
from .steps import Failure, Send, Sleep, Steps

log = logging.getLogger("quorate")

Json = dict[str, Any]

# The stream of a listing ends with the event that has this line. No value has it: each line of data has a prefix.
_SYNCED = b"\nevent: synced\n"


@dataclass
class Request:
    path: str
    query: dict[str, Any] = field(default_factory=dict)
    body: bytes | None = None
    is_change: bool = False
    idempotency_key: str | None = None
    # It gets the `min_version` of the session.
    is_monotonic: bool = False
    # It is `/watch?initial=true`, and returns {"events": […], "version": …} like a long poll.
    is_listing: bool = False
    # It is a long poll, which a node may hold until then.
    waits_until: float | None = None
    # The time for one node, if it is less than that of the session.
    patience: float = float("inf")
    is_one_round: bool = False
    # An attempt is in flight, or has ended without a response that rules it out.
    may_be_applied: bool = False


class _Miss(Exception):
    """This node has not served the request. After a lasting miss it would not in the next round either."""

    def __init__(self, error: Rejected, *, is_lasting: bool = False, leaders: tuple[str, ...] = ()) -> None:
        self.error = error
        self.is_lasting = is_lasting
        self.leaders = leaders


def pauses(first: float = 0.02, longest: float = 0.25) -> Iterator[float]:
    """Exponential backoff with jitter."""
    while True:
        yield random.uniform(first / 2, first)
        first = min(2 * first, longest)


class Session:
    """The state that all calls of a client share, from any thread."""

    def __init__(self, settings: Settings, timeout: float) -> None:
        self.settings = settings
        self.timeout = timeout
        # A frozen node must leave time for the others.
        self.patience = timeout / 3
        # The URLs are right, so whatever a gateway responds from now on is an outage.
        self.has_reached_node = False
        # The highest version that a response has shown.
        self.version = 0
        # Responses that have shown a state without its version, and how many of them `version` is known to cover.
        self._unversioned = self._covered = 0
        self._order = settings.urls
        self._mutex = threading.Lock()

    def deadline(self) -> float:
        return monotonic() + self.timeout

    def observe(self, version: int) -> None:
        with self._mutex:
            self.version = max(self.version, version)

    def read(self, path: str, query: Json, consistency: Consistency, deadline: float) -> Steps[Json]:
        if consistency not in get_args(Consistency):
            raise ValueError(f'consistency must be "session", "latest" or "stale", not {consistency!r}')
        if consistency == "latest" or (consistency == "session" and self._covered < self._unversioned):
            yield from self.catch_up(deadline)
        return (yield from self.send(Request(path, query, is_monotonic=consistency != "stale"), deadline))

    def change(self, path: str, query: Json, body: bytes, idempotency_key: str | None = None) -> Steps[Json]:
        key = uuid.uuid4().hex if idempotency_key is None else idempotency_key
        if not (key.strip() and key.isascii() and key.isprintable()):
            raise ValueError("an idempotency key is 1 to 128 printable ASCII characters")
        deadline = self.deadline()
        try:
            return (yield from self.send(Request(path, query, body, is_change=True, idempotency_key=key), deadline))
        except Rejected as error:
            if error.code == "key_not_found" or (isinstance(error, Conflict) and error.version == 0):
                yield from self.cover_unversioned(deadline)
            raise

    def cover_unversioned(self, deadline: float) -> Steps[None]:
        """After a response that has shown keys to be gone, but not since when. If this fails, the next read does it."""
        with self._mutex:
            self._unversioned += 1
        with suppress(Rejected):
            yield from self.catch_up(deadline, is_one_round=True)

    def catch_up(self, deadline: float, *, is_one_round: bool = False) -> Steps[None]:
        """Learns the cluster's version from an empty transaction, which is linearizable in both modes."""
        seen, unversioned = self.version, self._unversioned
        version = (yield from self.send(Request("/txn", body=b"{}", is_one_round=is_one_round), deadline))["version"]
        with self._mutex:
            self._covered = max(self._covered, unversioned)
            if version < seen:
                # Reads would wait for ever. Other threads may have written meanwhile, unnoticed below the old version.
                self.version = version
                self._unversioned += 1
        if version < seen:
            log.warning("the cluster is back at version %d after %d: it has lost data, or started empty", version, seen)

    def send(self, request: Request, deadline: float) -> Steps[Json]:
        """Returns the body of a success."""
        # An attempt without the time for a response could only turn a rejection into an unknown outcome.
        last_start = deadline - min(request.patience, self.patience) / 4
        backoff, misses, waits = pauses(), dict[str, _Miss](), 0
        while True:
            queue, tried = list(self._order), set[str]()
            while queue and not (misses and monotonic() > last_start):
                url = queue.pop(0)
                if url in tried:
                    continue
                tried.add(url)
                try:
                    return (yield from self._attempt(url, request, deadline))
                except _Miss as miss:
                    misses[url] = miss
                    queue[:0] = miss.leaders
                    if miss.error.status != 421:
                        self._demote(url)
                    # A node waits for a `min_version` that the cluster has lost, perhaps for longer than we do.
                    waits += 2 if miss.error.code == "not_caught_up" else miss.error.code == "timeout"
                if request.is_monotonic and waits >= 2:
                    waits = 0
                    with suppress(Rejected):
                        yield from self.catch_up(deadline, is_one_round=True)
            pause = next(backoff)
            is_final = request.is_one_round or monotonic() + pause > last_start
            if error := _verdict(request, misses, is_final):
                raise error
            yield Sleep(pause)

    def _attempt(self, url: str, request: Request, deadline: float) -> Steps[Json]:
        was_open = request.may_be_applied
        token = self.settings.token()
        send = self._prepare(url, request, deadline, token)
        request.may_be_applied = request.is_change
        try:
            status, content = yield send
            if status == 401 and (other := self.settings.token(rejected=token)):
                status, content = yield self._prepare(url, request, deadline, other)
        except Failure as failure:
            request.may_be_applied = was_open or (request.is_change and failure.was_sent)
            error = Rejected(str(failure), code="timeout" if failure.is_timeout else "")
            raise _Miss(error, is_lasting=failure.is_lasting) from None

        body = _parse_listing(content) if request.is_listing and status == 200 else _parse(content)
        if body is None:
            is_forwarded = not 300 <= status < 499 or status == 408
            request.may_be_applied = was_open or (request.is_change and is_forwarded)
            excerpt = " ".join(content[:1000].decode(errors="replace").split())[:200]
            error = Rejected(f"the response is not a quorate node's: status {status}: {excerpt!r}", status=status)
            # A success may be one that was cut off. After a rejection or a page of HTML, the URL is probably wrong.
            is_cut_off = status < 300 and (request.is_change or request.is_listing)
            is_outage = self.has_reached_node or is_cut_off or status in (408, 429) or status >= 499
            raise _Miss(error, is_lasting=status == 413 or not is_outage)

        self.has_reached_node = True
        request.may_be_applied = was_open or (request.is_change and status in (500, 504))
        is_success = 200 <= status < 300
        if is_success or status == 412:
            # The position of a watch may be the caller's own, and ahead of the cluster.
            if request.path != "/watch":
                self.observe(body.get("version", 0))
            if request.body is not None:
                self._promote(url)
        if is_success:
            return body

        code = body.get("error", "")
        message = f"{code}: {body.get('message')}"
        if status == 412:
            raise Conflict(message, version=body.get("version", 0))
        error = Rejected(message, code=code, status=status)
        if status in (408, 421, 500, 503, 504):
            raise _Miss(error, leaders=self._leaders(body))
        # Another node may have the history, or the scheme, or the record of the earlier attempt.
        if status == 410 or code == "tls_required" or (was_open and status not in (404, 422)):
            raise _Miss(error, is_lasting=True)
        raise error

    def _prepare(self, url: str, request: Request, deadline: float, token: str | None) -> Send:
        now, query, headers = monotonic(), dict(request.query), {}
        patience = min(request.patience, self.patience)
        if request.is_monotonic and self.version:
            query["min_version"] = self.version
        if request.waits_until is not None:
            wait = max(0.0, request.waits_until - now)
            query["wait"] = f"{round(wait * 1000)}ms"
            patience += wait
        if token:
            headers["authorization"] = f"Bearer {token}"
        if request.body is not None:
            headers["content-type"] = "application/json"
        if key := request.idempotency_key:
            headers["idempotency-key"] = json.dumps(key) if " " in key else key
        left = max(deadline - now, 0.001)
        timeout, until = (None, _SYNCED) if request.is_listing else (left, None)
        return Send(url + request.path, encode_query(query), headers, request.body, min(patience, left), timeout, until)

    def _leaders(self, body: Json) -> tuple[str, ...]:
        """Among the nodes, as in a container, the address for clients may lead nowhere. So both are tried."""
        urls = []
        for name in ("leader", "leader_peer"):
            with suppress(ValueError):
                urls += [self.settings.leader_url(body[name])] if body.get(name) else []
        return tuple(urls)

    def _promote(self, url: str) -> None:
        with self._mutex:
            self._order = (url, *(other for other in self._order if other != url))

    def _demote(self, url: str) -> None:
        """A leader that was only named by a node is forgotten."""
        with self._mutex:
            others = tuple(other for other in self._order if other != url)
            self._order = (*others, url) if url in self.settings.urls else others

    def skip_node(self) -> None:
        """The node that has just responded lags."""
        self._demote(self._order[0])


def _verdict(request: Request, misses: dict[str, _Miss], is_final: bool) -> Exception | None:
    """The error with which a request ends after a round, if it does."""
    errors = [miss.error for miss in misses.values()]
    if purged := next((error for error in errors if error.code == "purged"), None):
        return purged
    # A node that only points to the leader has no say of its own.
    own = [miss.is_lasting for miss in misses.values() if not miss.leaders]
    is_lasting = bool(own) and all(own)
    if not (is_final or is_lasting):
        return None
    causes = "; ".join(f"{url}: {miss.error}" for url, miss in misses.items())
    if request.may_be_applied:
        message = f"the change may have been made, or may still be made ({causes})"
        return OutcomeUnknown(message, idempotency_key=request.idempotency_key)
    telling = max(errors, key=lambda error: (error.status not in (0, 421), error.status != 0))
    message = f"no node could serve the request{', and nothing was stored' if request.is_change else ''} ({causes})"
    return (Rejected if is_lasting else Unavailable)(message, code=telling.code, status=telling.status)


def _parse(content: bytes) -> Json | None:
    """The body, if a node wrote it."""
    try:
        body = json.loads(content)
    except ValueError:
        return None
    return body if isinstance(body, dict) and "node_id" in body else None


def _parse_listing(content: bytes) -> Json | None:
    """The server-sent events up to `synced` in the form of a long poll, if they are complete."""
    events = []
    with suppress(ValueError):
        for block in content.split(b"\n\n"):
            lines = block.split(b"\n")
            data = b"\n".join(line[5:] for line in lines if line.startswith(b"data:"))
            if b"event: put" in lines:
                events.append({"event": "put", **json.loads(data)})
            elif b"event: synced" in lines:
                return {"events": events, "version": json.loads(data)["version"]}
    return None
