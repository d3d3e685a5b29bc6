"""HTTP/1.1 requests, which h11 encodes and parses. They never block, and move only when their driver advances them."""

import errno
import functools
import logging
import ssl
import zlib
from contextlib import suppress
from typing import NamedTuple
from urllib.parse import quote, urlencode, urlsplit

import h11

from .._core.clock import now
from .._core.steps import Failure, Reply, Send, Wait
from .connection import Connection
from .dialer import Wake
from .pool import Pool
from .readiness import Interest, Io, pass_on_foreign

log = logging.getLogger("quorate.http")

# A call keeps its deadline by abandoning its requests, so a short one need not give up on a slow node sooner.
_PATIENCE_MIN_S = 1
# Nodes do not compress, but a gateway before a slow link may.
_HEADERS = {"accept": "*/*", "accept-encoding": "gzip", "user-agent": "quorate-python"}


class _Origin(NamedTuple):
    is_tls: bool
    host: bytes
    port: int
    authority: bytes
    path: str


@functools.lru_cache
def _origin(url: str) -> _Origin:
    parts = urlsplit(url)
    is_tls, name = parts.scheme == "https", parts.hostname or ""
    # The codec is imported at its first use, which fails while Python exits.
    host, default = name.encode("ascii" if name.isascii() else "idna"), 443 if is_tls else 80
    port = parts.port or default
    authority = (b"[%b]" % host if ":" in name else host) + (b"" if port == default else b":%d" % port)
    return _Origin(is_tls, host, port, authority, quote(parts.path, safe="/%:@!$&'()*+;="))


class HttpExchange:
    def __init__(self, send: Send, pool: Pool, tls: ssl.SSLContext, wake: Wake | None = None) -> None:
        self.result: Reply | Failure | None = None
        self.heard_at = 0.0
        self._send, self._patience = send, max(send.patience, _PATIENCE_MIN_S)
        self._body = bytearray()
        self._searched = 0
        # Set before the first byte of the request goes to the socket. "Nothing was stored" rests on it.
        self._is_sent = False
        self._steps = self._logged(self._run(pool, tls, wake))

    def step(self) -> Interest | None:
        """Does what it can without waiting. Returns `None` once it has a result, or is abandoned."""
        try:
            return next(self._steps, None)
        except (OSError, UnicodeError, h11.ProtocolError, zlib.error) as error:
            pass_on_foreign(error)
            self.result = self._failure(error)
            return None

    def abandon(self) -> bool:
        self._steps.close()
        return self._is_sent

    def _logged(self, steps: Io[None]) -> Io[None]:
        send, began_at, outcome = self._send, now(), "abandoned"
        try:
            yield from steps
        except Exception as error:
            # Its message may quote a response that echoes the token.
            outcome = type(error).__name__
            raise
        finally:
            if log.isEnabledFor(logging.DEBUG):
                status = self.result.status if isinstance(self.result, Reply) else outcome
                method, ms = "GET" if send.body is None else "POST", 1000 * (now() - began_at)
                log.debug("%s %s%s: %s after %.1f ms", method, send.node, send.path, status, ms)

    def _run(self, pool: Pool, tls: ssl.SSLContext, wake: Wake | None) -> Io[None]:
        route, origin = (self._send.node, tls), _origin(self._send.node)
        idle = pool.take(route)
        connection = idle or Connection(
            (yield from pool.dialer.connect(origin.host, origin.port, self._patience, wake))
        )
        http = connection.http
        try:
            if origin.is_tls and not idle:
                # A trailing dot is for the resolver: neither a certificate nor SNI has one (RFC 6066).
                yield from connection.start_tls(tls, origin.host.removesuffix(b"."), self._patience)
            request = self._encode(http, origin)
            self._is_sent = True
            # A node may reject a request without reading all of it. Its response says why.
            with suppress(ConnectionError):
                yield from connection.write(request, self._patience)
            self.result = yield from self._reply(connection)
        finally:
            if self.result and http.our_state is http.their_state is h11.DONE:
                http.start_next_cycle()
                pool.put(route, connection)
            else:
                connection.close()

    def _encode(self, http: h11.Connection, origin: _Origin) -> memoryview:
        """The token is added after h11, whose frames would show it, and only a view of the result gets a name."""
        head, *body = [http.send(event) or b"" for event in self._request(origin)]
        if token := self._send.token:
            # It goes before the empty line that ends the headers.
            return memoryview(b"".join([head[:-2], b"authorization: Bearer ", token.view(), b"\r\n\r\n", *body]))
        return memoryview(b"".join([head, *body]))

    def _request(self, origin: _Origin) -> list[h11.Event]:
        send = self._send
        target = origin.path + send.path + (f"?{urlencode(send.query, quote_via=quote)}" if send.query else "")
        headers = {"host": origin.authority.decode(), **_HEADERS, **send.headers}
        if (age_ms := send.retry_age_ms()) is not None:
            headers["quorate-retry-age"] = str(age_ms)
        if send.body is not None:
            headers["content-length"] = str(len(send.body))
        head = h11.Request(method="GET" if send.body is None else "POST", target=target, headers=list(headers.items()))
        return [head, h11.Data(send.body or b""), h11.EndOfMessage()]

    def _reply(self, connection: Connection) -> Io[Reply]:
        status, headers, gzip = 0, {}, None
        while not isinstance(event := connection.http.next_event(), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                data = yield from connection.read(self._patience)
                if not (data or status):
                    raise ConnectionError(errno.ECONNRESET, "the connection was closed without a response")
                connection.http.receive_data(data)
            elif isinstance(event, h11.Response):
                status = event.status_code
                headers = {name.decode(): value.decode("latin-1") for name, value in event.headers}
                if headers.get("content-encoding", "").lower() == "gzip":
                    gzip = zlib.decompressobj(16 + zlib.MAX_WBITS)
            elif isinstance(event, h11.Data):
                chunk = gzip.decompress(event.data) if gzip else event.data
                if self._is_complete_with(chunk):
                    break
        return Reply(status, headers, bytes(self._body))

    def _is_complete_with(self, chunk: bytes) -> bool:
        """Collects a response, or a stream of events up to the one that `Send.until` names."""
        self.heard_at, until = now(), self._send.until
        self._body += chunk
        if until is None:
            return False
        found = self._body.find(until, self._searched)
        if found < 0:
            self._searched = max(0, len(self._body) - len(until))
            return False
        end = self._body.find(b"\n\n", found)
        if end >= 0:
            del self._body[end:]
        return end >= 0

    def _failure(self, error: Exception) -> Failure:
        reason = getattr(error, "reason", None) or ""
        # In TLS 1.3 a node rejects the client's certificate only after the request is on its way, but reads none of it.
        if "CERTIFICATE" in reason or "UNKNOWN_CA" in reason:
            advice = "`ca` or QUORATE_CA names the CA of the node's certificate, and `cert` and `key` your own"
            return Failure(f"{error}; {advice}", was_sent=False, is_lasting=True)
        if not self._is_sent and reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
            return Failure("it does not speak TLS: use http://, or give it a TLS_CERT", was_sent=False, is_lasting=True)
        is_lasting = not isinstance(error, OSError | h11.RemoteProtocolError | zlib.error)
        is_timeout = isinstance(error, TimeoutError)
        text = getattr(error, "strerror", None) or str(error) or type(error).__name__
        if token := self._send.token:
            text = token.redact(text.encode(errors="replace")).decode()
        return Failure(text, self._is_sent, is_lasting, is_timeout)


def advance(exchanges: list[HttpExchange], wait: Wait) -> Interest | None:
    """Steps all requests of a caller, and drops those that have ended. Returns `None` once the wait is over."""
    pending = {exchange: interest for exchange in exchanges if (interest := exchange.step())}
    exchanges[:], interests = pending, pending.values()
    if not (seconds := wait.next_slice()):
        return None
    return Interest(
        min([now() + seconds, *(interest.until for interest in interests)]),
        [reader for interest in interests for reader in interest.readers],
        [writer for interest in interests for writer in interest.writers],
    )
