"""Takes a request to a node that can serve it, within one deadline.

The nodes are asked in rounds. Requests are hedged: when a node is silent for a moment, the next one is asked too, and
the first decisive response wins. That is safe because a request only reads, has an `Idempotency-Key`, or is a lock's
compare-and-swap. A node that fails or owes a response moves to the end of the order, also if the call is cancelled.

A read of a node's own copy is not hedged like that, because a fast node that lags would beat a slow one that does not.
It goes to the others only when its node has been silent for so long that it counts as frozen.

Once an attempt may have been applied, a rejection by another node says nothing about it. Only a response that looked
at the idempotency record does: a success, a 404, a 412 or a 422. Without one, the outcome is unknown. A retry tells
the age of the first such attempt, and a node that may have evicted a record of that age responds with 504.

A response that is not a node's own counts as none. A gateway that redirects or rejects has not forwarded the request;
after any other response of its own, it may have.
"""

import functools
import math
from collections.abc import Iterator
from dataclasses import dataclass

from .._errors import Conflict, OutcomeUnknown, QuorateError, Rejected, Unavailable
from .._token import Token
from .causes import quoted, summary
from .clock import now, pauses, unix_ms
from .hedges import Hedges
from .nodes import Node, Nodes
from .request import Json, Request
from .steps import Exchange, Failure, Reply, Steps, Wait

# Three silent nodes in a row cost less than a second.
_HEDGE_S = 0.25
# So they do for a local read, which spends most of that second on the first one.
_FROZEN_S, _PAST_FROZEN_S = 0.8, 0.05
# A large body gets time to travel, so that its copies do not compete for a slow link.
_BYTES_PER_S = 1e6
# How soon a call asks again for a hedge that the budget has denied, and for how long in one round.
_DENIED_S, _ROUND_S = 0.05, 1.5


@dataclass(slots=True)
class _Attempt:
    node: Node
    exchange: Exchange
    token: Token | None
    began_at: float
    # From this time on, the node owes a response.
    due_at: float


@dataclass(frozen=True)
class _Miss:
    """A node has not served the request. After a lasting miss it would not in the next round either."""

    error: Rejected
    is_lasting: bool = False
    leaders: tuple[Node, ...] = ()


def _excerpt(data: bytes, token: Token | None) -> str:
    data = token.redact(data) if token else data
    return " ".join(data[:1000].decode(errors="replace").split())[:200]


class Call:
    """The attempts of one request. Run `round` until it returns a body or raises, and `close` it in any case."""

    def __init__(self, nodes: Nodes, hedges: Hedges, request: Request, deadline: float, patience: float) -> None:
        self._nodes = nodes
        self._hedges = hedges
        self._request = request
        self._deadline = deadline
        self._began_at = now()

        self._time = max(0, deadline - max(self._began_at, request.waits_until or 0))
        third = self._time / 3
        self._patience = min(request.patience, patience if patience > third else third)
        # An attempt without the time for a response could only turn a rejection into an unknown outcome.
        self._last_start = deadline - (self._patience if self._patience < third else third) / 4
        self._node_count = len(nodes.order)

        self._backoff: Iterator[float] | None = None
        self._queue: list[Node] = []
        self._in_flight: dict[Node, _Attempt] = {}
        self._misses: dict[Node, _Miss] = {}
        # The last miss of each node that was a response. The deadline cuts off the attempt after it.
        self._responses: dict[Node, _Miss] = {}
        # It stands, unless an attempt that is still in flight may be applied.
        self._rejection: Rejected | None = None
        # The first miss that has left the change in doubt. A later one of the same node would hide it.
        self._doubt: tuple[str, Rejected] | None = None

    def round(self) -> Steps[Json | None]:
        """Asks each node that has no attempt in flight. Returns the body of a success."""
        # So many attempts may be in flight without a new hedge: it is free to replace one that has failed.
        allowed, began_at = len(self._in_flight) or 1, now()
        # A response may have come since the last round, and may have named a leader.
        if self._in_flight and (body := (yield from self._wait(0))):
            return body
        self._queue += self._nodes.order
        asked: set[Node] = set()
        while self._queue and self._may_start():
            node = self._queue.pop(0)
            # The attempts of slow nodes would otherwise overlap until the deadline, and put off the verdict.
            is_futile = self._in_flight and node in self._misses and self._misses[node].is_lasting
            if not (node in asked or node in self._in_flight or is_futile):
                if len(self._in_flight) >= allowed and not (self._request.is_urgent or self._hedges.spend(self)):
                    self._queue.insert(0, node)
                    if not (winner := self._hedges.winner(self._began_at, {*asked, *self._in_flight})):
                        if body := (yield from self._wait(min(now() + _DENIED_S, self._end()))):
                            return body
                        # The round must end for a verdict, or for a check of the version that the read waits for.
                        if self._in_flight and now() >= began_at + _ROUND_S:
                            self._queue = [*dict.fromkeys(self._queue)]
                            return (yield from self._end_round(0))
                        continue
                    node = winner
                if len(self._in_flight) >= allowed:
                    allowed = len(self._in_flight) + 1
                asked.add(node)
                yield from self._start(node, self._nodes.settings.token())
                while node in self._in_flight and now() < (until := self._hedge_at(self._in_flight[node])):
                    if body := (yield from self._wait(until)):
                        return body
        self._backoff = self._backoff or pauses()
        return (yield from self._end_round(next(self._backoff)))

    def _end_round(self, pause: float) -> Steps[Json | None]:
        if error := self._verdict():
            raise error
        return (yield from self._wait(min(now() + pause, self._end())))

    def is_kept_waiting(self) -> bool:
        """Whether nodes may be waiting for the request's `min_version`."""
        codes = {miss.error.code for miss in self._misses.values()}
        return bool(self._in_flight or codes & {"not_caught_up", "timeout"})

    def close(self) -> None:
        """Abandons the attempts in flight. The node that has been silent for longest ends up last."""
        while self._in_flight:
            node, attempt = self._in_flight.popitem()
            self._misses[node] = self._failed(attempt, Failure("", attempt.exchange.abandon(), is_timeout=True))
            if now() >= attempt.due_at:
                self._nodes.demote(node)

    def _may_start(self) -> bool:
        if self._rejection or (not self._request.is_repeatable and self._request.may_be_applied):
            return False
        return not (self._misses or self._in_flight) or now() < self._last_start

    def _end(self) -> float:
        """The listing for a watch takes as long as it keeps arriving."""
        if self._request.is_listing and any(attempt.exchange.heard_at for attempt in self._in_flight.values()):
            return math.inf
        return self._deadline

    def _hedge_at(self, attempt: _Attempt) -> float:
        heard_at = attempt.exchange.heard_at
        silent_since = heard_at if heard_at > attempt.due_at else attempt.due_at
        return min(silent_since + self._hedge_delay(), self._end())

    def _hedge_delay(self) -> float:
        request = self._request
        if request.is_local and len(self._in_flight) == 1:
            return min(_FROZEN_S, self._time / 3)

        # Even a short call gets to every node.
        delay = min(_HEDGE_S + len(request.body or b"") / _BYTES_PER_S, self._time / (self._node_count + 1))
        if request.is_local:
            return min(_PAST_FROZEN_S, delay / 2)
        return delay if request.is_repeatable else math.inf

    def _start(self, node: Node, token: Token | None) -> Steps[None]:
        request, began_at = self._request, now()
        retry_age_ms = functools.partial(self._retry_age_ms, node) if request.sends_age else None
        exchange = yield request.to(node, token, self._patience, retry_age_ms)

        due_at = began_at if request.waits_until is None else max(began_at, request.waits_until)
        self._in_flight[node] = _Attempt(node, exchange, token, began_at, due_at)

    def _retry_age_ms(self, node: Node) -> int | None:
        """For the attempt at `node`: the age of the first other one that may be stored, be it still in flight.

        An earlier call may have made that one. The wall clock may have been set back since, so the larger age counts.
        """
        others = [attempt.began_at for attempt in self._in_flight.values() if attempt.node != node]
        since = min([self._request.in_doubt_since, *others])
        own_ms = None if since == math.inf else math.ceil((now() - since) * 1000)

        made_ms = self._request.key_made_unix_ms
        return own_ms if made_ms is None else max(unix_ms() - made_ms, own_ms or 0)

    def _wait(self, until: float) -> Steps[Json | None]:
        attempts = list(self._in_flight.values())
        yield Wait(until, [attempt.exchange for attempt in attempts])
        for attempt in attempts:
            node, result = attempt.node, attempt.exchange.result
            if result is None:
                continue
            del self._in_flight[node]
            outcome: Json | _Miss
            if isinstance(result, Failure):
                outcome = self._failed(attempt, result)
            elif result.status == 401 and (token := self._other_token(attempt)):
                self._misses[node] = _Miss(Rejected("the token is unknown", code="unauthorized", status=401))
                yield from self._start(node, token)
                continue
            else:
                if result.status < 300 or result.status in (404, 412):
                    self._hedges.earn(node, has_overtaken=attempts[0].exchange.result is None)
                outcome = self._judge(attempt, result)

            if not isinstance(outcome, _Miss):
                return outcome
            self._misses[node] = outcome
            if outcome.error.status:
                self._responses[node] = outcome
            # The given URLs come first: one that a node names may lead nowhere from here.
            for leader in outcome.leaders:
                self._queue.insert(0 if leader in self._nodes.order else len(self._queue), leader)
            if outcome.error.status != 421:
                self._nodes.demote(node, has_failed=True)
        if self._request.may_be_applied:
            self._rejection = None
        return None

    def _other_token(self, attempt: _Attempt) -> Token | None:
        """The token to try after a node's first 401."""
        earlier = self._misses.get(attempt.node)
        return None if earlier and earlier.error.status == 401 else self._nodes.settings.token(rejected=attempt.token)

    def _note_doubt(self, attempt: _Attempt, error: Rejected) -> None:
        """The attempt has ended, and its node may have got it."""
        if self._request.is_change:
            self._request.in_doubt_since = min(self._request.in_doubt_since, attempt.began_at)
            self._doubt = self._doubt or (attempt.node.url, error)

    def _failed(self, attempt: _Attempt, failure: Failure, status: int = 0) -> _Miss:
        if failure.is_timeout:
            miss = _Miss(Rejected(f"no {'response' if failure.was_sent else 'connection'} in time", code="timeout"))
        else:
            miss = _Miss(Rejected(failure.message, status=status), failure.is_lasting)
        if failure.was_sent:
            self._note_doubt(attempt, miss.error)
        return miss

    def _foreign(self, attempt: _Attempt, reply: Reply) -> _Miss:
        status = reply.status
        if 300 <= status < 400 and b"location" in reply.headers:
            detail = f"a redirect to {_excerpt(reply.headers[b'location'], attempt.token)!r}"
        else:
            detail = repr(_excerpt(reply.content, attempt.token))

        # A success may be one that was cut off. After a rejection or a page of HTML, the URL is probably wrong.
        is_cut_off = status < 300 and (self._request.is_change or self._request.is_listing)
        is_outage = self._nodes.has_reached_one or is_cut_off or status in (408, 429) or status >= 499
        message = f"the response is not a quorate node's: status {status}: {detail}"
        is_forwarded = not 300 <= status < 499 or status == 408
        # No node and no proxy takes a request that is too large at another try.
        is_lasting = status in (413, 414, 431) or not is_outage
        return self._failed(attempt, Failure(message, is_forwarded, is_lasting=is_lasting), status)

    def _judge(self, attempt: _Attempt, reply: Reply) -> Json | _Miss:
        """Returns the body of a success, and raises a rejection that ends the call."""
        request, status = self._request, reply.status
        node = attempt.node
        body = request.parse(reply)
        if body is None:
            return self._foreign(attempt, reply)
        self._nodes.has_reached_one = True
        is_success = 200 <= status < 300
        if is_success and not request.is_subject_of(body):
            return self._failed(attempt, Failure("the response is about another key", was_sent=True))
        # A "latest" read of a missing key has found the leader too.
        if (is_success or status in (404, 412)) and request.needs_leader:
            self._nodes.promote(node)
        if is_success:
            return body

        code = body.get("error", "")
        if code == "key_not_found" and request.path == "/read":
            # As in a transaction. The version covers the key's delete, so no "session" read shows the key again.
            return {"found": False, "version": body.get("store_version", 0)}

        message = quoted(code, body.get("message"))
        if status == 412:
            raise Conflict(message, version=body.get("version", 0))
        error = Rejected(message, code=code, status=status)
        if status in (500, 504):
            self._note_doubt(attempt, error)
        if status in (408, 421, 500, 503, 504) or code == "wrong_cluster":
            return _Miss(error, leaders=tuple(self._nodes.named_in(body)))
        # Another node may have the history, or the scheme. Another cluster checks the token before its own id.
        if status == 410 or code == "tls_required" or (status == 401 and node.cluster_id):
            return _Miss(error, is_lasting=True)
        is_open = request.may_be_applied or (request.is_change and self._in_flight)
        if status in (404, 422) or not is_open or (code == "invalid_request" and request.ends_if_invalid):
            raise error
        self._rejection = error
        return _Miss(error, is_lasting=True)

    def _verdict(self) -> QuorateError | None:
        """The error with which the call ends after a round, if it does."""
        request = self._request
        purged = next((miss.error for miss in self._misses.values() if miss.error.code == "purged"), None)
        if self._in_flight and now() < self._end():
            due_at = min(attempt.due_at for attempt in self._in_flight.values())
            return purged if now() >= due_at + request.purged_grace else None
        self.close()
        if (error := purged or self._rejection) and not request.may_be_applied:
            return error
        # A node that only points to the leader has no say of its own.
        own = [miss.is_lasting for miss in self._misses.values() if not miss.leaders]
        is_lasting = bool(own) and all(own)
        if self._may_start() and not (is_lasting or request.is_one_round):
            return None

        errors = [(node.url, miss.error) for node, miss in (self._misses | self._responses).items()]
        causes = summary([self._doubt, *errors] if self._doubt else errors)
        if request.may_be_applied:
            message = f"{causes}; the change may have been made, or may still be made"
            return OutcomeUnknown(message, idempotency_key=request.idempotency_key)

        telling = max((error for _, error in errors), key=lambda each: (each.status not in (0, 421), each.status != 0))
        message = f"{causes}; {'nothing was stored' if request.is_change else 'no node could serve the request'}"
        # A raft member that waits for a leader may be silent for longer than a short call allows.
        may_be_waiting = any(error.code == "timeout" for _, error in errors)
        if ((telling.status and telling.code) or may_be_waiting) and not is_lasting:
            message += request.advice
        return (Rejected if is_lasting else Unavailable)(message, code=telling.code, status=telling.status)
