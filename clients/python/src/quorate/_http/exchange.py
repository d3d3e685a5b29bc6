"""Requests in flight. They never block, and move only when their driver advances them."""

import logging
import ssl
import zlib

from .._core.clock import now
from .._core.steps import Failure, Reply, Send, Wait
from .connection import Connection
from .dialer import Wake
from .message import InvalidRequest, encode_request, origin_of
from .pool import Pool
from .readiness import Interest, Io, pass_on_foreign

log = logging.getLogger("quorate.http")

# A call keeps its deadline by abandoning its requests, so a short one need not give up on a slow node sooner.
_PATIENCE_MIN_S = 1


class HttpExchange:
    __slots__ = ("_is_sent", "_steps", "heard_at", "result")

    def __init__(self, send: Send, pool: Pool, tls: ssl.SSLContext, wake: Wake | None = None) -> None:
        self.result: Reply | Failure | None = None
        self.heard_at = 0.0
        # Set before the first byte of the request goes to the socket. "Nothing was stored" rests on it.
        self._is_sent = False
        self._steps = self._run(send, pool, tls, wake)

    def step(self) -> Interest | None:
        """Does what it can without waiting. Returns `None` once it has a result, or is abandoned."""
        return next(self._steps, None)

    def abandon(self) -> bool:
        self._steps.close()
        return self._is_sent

    def _run(self, send: Send, pool: Pool, tls: ssl.SSLContext, wake: Wake | None) -> Io[None]:
        began_at = now()
        patience = send.patience if send.patience > _PATIENCE_MIN_S else _PATIENCE_MIN_S
        outcome: int | str = "abandoned"
        connection = None
        is_reusable = False
        try:
            origin = origin_of(send.node)
            connection = pool.take(send.node, tls, began_at)
            if connection is None:
                connection = Connection((yield from pool.dialer.connect(origin.host, origin.port, patience, wake)), tls)
                if origin.is_tls:
                    # A trailing dot is for the resolver: neither a certificate nor SNI has one (RFC 6066).
                    yield from connection.start_tls(origin.host.removesuffix(b"."), patience)

            request = encode_request(send, origin)
            self._is_sent = True
            try:
                yield from connection.write(request, patience)
            except ConnectionError:
                # A node may reject a request without reading all of it. Its response says why.
                pass
            # A large response can then use its memory.
            del request

            response = connection.response
            response.begin()
            stream = _EventStream(send.until) if send.until else None
            while not response.is_complete:
                response.feed((yield from connection.read(patience)))
                if response.parts:
                    self.heard_at = now()
                    if stream and stream.ends_with(response.parts):
                        break

            outcome, is_reusable = response.status, response.is_reusable
            content = bytes(stream.content) if stream else b"".join(response.parts)
            self.result = Reply(response.status, response.headers, content)
            response.parts.clear()
        except Exception as error:
            # Its message may quote a response that echoes the token.
            outcome = type(error).__name__
            if not isinstance(error, OSError | UnicodeError | InvalidRequest | zlib.error):
                raise
            pass_on_foreign(error)
            self.result = self._failure(send, error)
        finally:
            if connection and is_reusable:
                pool.put(send.node, connection, self.heard_at or began_at)
            elif connection:
                connection.close()

            if log.isEnabledFor(logging.DEBUG):
                method, ms = "GET" if send.body is None else "POST", 1000 * (now() - began_at)
                log.debug("%s %s%s: %s after %.1f ms", method, send.node, send.path, outcome, ms)

    def _failure(self, send: Send, error: Exception) -> Failure:
        reason = getattr(error, "reason", None) or ""
        # In TLS 1.3 a node rejects the client's certificate only after the request is on its way, but reads none of it.
        if "CERTIFICATE" in reason or "UNKNOWN_CA" in reason:
            advice = "`ca` or QUORATE_CA names the CA of the node's certificate, and `cert` and `key` your own"
            return Failure(f"{error}; {advice}", was_sent=False, is_lasting=True)
        if not self._is_sent and reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
            return Failure("it does not speak TLS: use http://, or give it a TLS_CERT", was_sent=False, is_lasting=True)
        is_lasting = not isinstance(error, OSError | zlib.error)
        is_timeout = isinstance(error, TimeoutError)
        text = getattr(error, "strerror", None) or str(error) or type(error).__name__
        if token := send.token:
            text = token.redact(text.encode(errors="replace")).decode()
        return Failure(text, self._is_sent, is_lasting, is_timeout)


class _EventStream:
    """Collects server-sent events up to the one that has a certain line."""

    def __init__(self, line: bytes) -> None:
        self.content = bytearray()
        self._line = line
        self._searched = 0

    def ends_with(self, parts: list[bytes]) -> bool:
        """Takes the parts out of the list."""
        self.content += b"".join(parts)
        parts.clear()

        found = self.content.find(self._line, self._searched)
        if found < 0:
            self._searched = max(0, len(self.content) - len(self._line))
            return False

        end = self.content.find(b"\n\n", found)
        if end >= 0:
            del self.content[end:]
        return end >= 0


def advance(exchanges: list[HttpExchange], wait: Wait) -> Interest | None:
    """Steps all requests of a caller, and drops those that have ended. Returns `None` once the wait is over."""
    merged = None
    for exchange in exchanges.copy():
        if interest := exchange.step():
            merged = merged.merge(interest) if merged else interest
        else:
            exchanges.remove(exchange)

    until = wait.next_look()
    if until is None:
        return None
    if merged is None:
        return Interest(until)
    if until < merged.until:
        merged.until = until
    return merged
