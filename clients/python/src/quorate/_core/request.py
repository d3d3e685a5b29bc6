"""A request to the cluster: how it is sent to one node, and which responses are believed."""

import json
import math
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from .._token import Token
from .clock import now
from .codec import NOT_JSON, argument_text, encode_query, parse_json
from .events import SYNCED, parse_listing, parse_poll
from .nodes import Node
from .steps import Reply, Send

Json = dict[str, Any]

# Their responses have values, and only the node can tell bytes from JSON.
_SHOWS_VALUES = frozenset(["/read", "/data", "/txn", "/watch", "/history"])


@dataclass(slots=True)
class Request:
    path: str
    query: Json = field(default_factory=dict)
    body: bytes | None = None
    # The key that a successful response must be about.
    key: str | None = None
    is_change: bool = False
    idempotency_key: str | None = None
    # A retry tells its age, so that a node that may have forgotten the key does not apply it again.
    sends_age: bool = False
    # When an earlier call has generated the idempotency key. Its attempts may have been stored since then.
    key_made_unix_ms: int | None = None
    is_repeatable: bool = True
    # A node responds from its own copy, so the next one may show an older state.
    is_local: bool = False
    # It is `/watch?initial=true`, and returns {"events": […], "version": …} like a long poll.
    is_listing: bool = False
    # It is a long poll, which a node may hold until then.
    waits_until: float | None = None
    # After a 410, for how long it is worth waiting for a silent node that may have the changes.
    purged_grace: float = 0
    # A 400 ends the call even though another attempt may be applied. The caller settles that one.
    ends_if_invalid: bool = False
    # The time for one node, if it is less than that of the session.
    patience: float = math.inf
    is_one_round: bool = False
    # A lock or a lease depends on it, so it waits neither for a turn nor for the budget of hedges.
    is_urgent: bool = False
    # The start of the first attempt that has ended without a response that rules it out.
    in_doubt_since: float = math.inf
    # What the caller can do if nodes respond, but none can serve it.
    advice: str = ""
    # The caller's own.
    headers: dict[str, str] = field(default_factory=dict, repr=False)

    @property
    def may_be_applied(self) -> bool:
        """Whether an attempt is in doubt. Its node may apply it even after the call."""
        return self.in_doubt_since < math.inf

    @property
    def needs_leader(self) -> bool:
        return self.body is not None or self.query.get("consistency") == "linearizable"

    def to(
        self, node: Node, token: Token | None, patience: float, retry_age_ms: Callable[[], int | None] | None
    ) -> Send:
        query = encode_query(self.query)
        if self.path in _SHOWS_VALUES:
            query += "&base64=true"
        if self.waits_until is not None:
            wait = max(0.0, self.waits_until - now())
            query += f"&wait={round(wait * 1000)}ms"
            patience += wait

        headers = self.headers.copy()
        if key := self.idempotency_key:
            headers["idempotency-key"] = json.dumps(key) if " " in key else key
        if self.path == "/write":
            headers["prefer"] = "return=minimal"
        if node.cluster_id:
            headers["quorate-cluster-id"] = node.cluster_id

        until = SYNCED if self.is_listing else None
        query = query and "?" + query[1:]
        return Send(node.url, self.path, query, headers, token, self.body, patience, until, retry_age_ms)

    def parse(self, reply: Reply) -> Json | None:
        """The body, if a node wrote it."""
        try:
            if self.path == "/watch" and reply.status == 200:
                return parse_listing(reply) if self.is_listing else dict(parse_poll(reply.content))
            body = parse_json(reply.content)
        except NOT_JSON:
            return None
        return body if isinstance(body, dict) and "node_id" in body else None

    def is_subject_of(self, success: Json) -> bool:
        results = success.get("results")
        first = results[0] if results else success
        return self.key is None or first.get("key") == argument_text("key", self.key)
