"""What the requests of both drivers have in common: the translation to and from httpx."""

import ssl
import threading
from typing import Any

import httpx

from .._core.clock import now
from .._core.steps import Failure, Reply, Send

# A call keeps its deadline by abandoning its requests. A timeout of httpx that hits a connect can lose the socket.
_PATIENCE_MIN_S = 1


class BaseExchange:
    def __init__(self, send: Send) -> None:
        self.result: Reply | Failure | None = None
        self.heard_at = 0.0
        self._send = send
        self._body = bytearray()
        self._searched = 0
        self._is_sent = self._is_abandoned = False
        self._mutex = threading.Lock()

    def abandon(self) -> bool:
        with self._mutex:
            if not self._is_abandoned:
                self._is_abandoned = True
                self._interrupt()
            return self._is_sent

    def _interrupt(self) -> None:
        raise NotImplementedError

    def _step(self, event: str) -> None:
        """Follows the `trace` extension of httpcore. A request that is abandoned before it is sent never will be."""
        if event.endswith(("connect_tcp.started", "start_tls.started", "send_request_headers.started")):
            with self._mutex:
                if self._is_abandoned:
                    raise ConnectionAbortedError
                self._is_sent = event.endswith("send_request_headers.started")

    def _options(self) -> dict[str, Any]:
        send = self._send
        return {
            "method": "GET" if send.body is None else "POST",
            "url": send.node + send.path,
            "params": send.query,
            "headers": send.headers,
            "content": send.body,
            "timeout": max(send.patience, _PATIENCE_MIN_S),
        }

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

    def _reply(self, response: httpx.Response) -> Reply:
        return Reply(response.status_code, response.headers, bytes(self._body))

    def _failure(self, error: Exception) -> Failure:
        cause: BaseException | None = error
        while cause is not None and not isinstance(cause, ssl.SSLError):
            cause = cause.__cause__ or cause.__context__
        reason = getattr(cause, "reason", None) or ""
        # In TLS 1.3 a node rejects the client's certificate only after the request is on its way, but reads none of it.
        if "CERTIFICATE" in reason or "UNKNOWN_CA" in reason:
            advice = "`ca` or QUORATE_CA names the CA of the node's certificate, and `cert` and `key` your own"
            return Failure(f"{cause}; {advice}", was_sent=False, is_lasting=True)
        if not self._is_sent and reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
            return Failure("it does not speak TLS: use http://, or give it a TLS_CERT", was_sent=False, is_lasting=True)
        # Under asyncio, httpx lets the errors of an established TLS connection through.
        is_lasting = not isinstance(error, httpx.HTTPError | OSError)
        is_timeout = isinstance(error, httpx.TimeoutException | TimeoutError)
        return Failure(str(error) or type(error).__name__, self._is_sent, is_lasting, is_timeout)
