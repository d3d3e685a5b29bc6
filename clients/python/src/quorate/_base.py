"""What the two drivers have in common: the constructor, and the translation to and from httpx."""

import os
import ssl
from collections.abc import Iterable
from typing import Any

import httpx

from ._core.codec import seconds
from ._core.session import Session
from ._core.steps import Failure, Send
from ._settings import Settings
from ._types import Duration


class BaseClient:
    def __init__(
        self,
        urls: str | Iterable[str] | None = None,
        *,
        timeout: Duration = 10,
        token: str | None = None,
        token_file: str | os.PathLike[str] | None = None,
        ca: str | os.PathLike[str] | None = None,
        cert: str | os.PathLike[str] | None = None,
        key: str | os.PathLike[str] | None = None,
    ) -> None:
        """Connects to nothing yet. What is not given comes from the variable that the `quorate` command reads.

        Args:
            urls: The nodes, as a list or separated by commas (`QUORATE_URL`, or else http://127.0.0.1:8000).
            timeout: The deadline of a call, with all its retries. One node gets a third of it.
            token: The bearer token (`QUORATE_TOKEN`).
            token_file: A file with the token, which may change at any time (`QUORATE_TOKEN_FILE`).
            ca: A PEM file with the CAs to trust instead of the system's (`QUORATE_CA`).
            cert: A client certificate (`QUORATE_CERT`).
            key: Its private key, if that is not in the same file (`QUORATE_KEY`).
        """
        settings = Settings(urls, token, token_file, ca, cert, key)
        self._session = Session(settings, seconds(timeout, "timeout", is_zero_allowed=False))
        # No proxy from the environment may come between. Each watch takes a connection, so a limit would starve writes.
        self._open(verify=settings.tls, trust_env=False, limits=httpx.Limits(max_connections=None))

    def _open(self, **options: Any) -> None:
        raise NotImplementedError

    @property
    def urls(self) -> tuple[str, ...]:
        """The nodes that it was given, each with its scheme."""
        return self._session.settings.urls

    def __repr__(self) -> str:
        return f"{type(self).__name__}({list(self.urls)})"


def request_options(send: Send) -> dict[str, Any]:
    return {
        "method": "GET" if send.body is None else "POST",
        "url": send.url,
        "params": send.query,
        "headers": send.headers,
        "content": send.body,
        "timeout": send.patience,
    }


class Body:
    """Collects a response, or a stream of events up to the one that `Send.until` names."""

    def __init__(self, until: bytes | None) -> None:
        self.data = bytearray()
        self._until = until
        self._searched = 0

    def is_complete_with(self, chunk: bytes) -> bool:
        self.data += chunk
        if self._until is None:
            return False
        found = self.data.find(self._until, self._searched)
        if found < 0:
            self._searched = max(0, len(self.data) - len(self._until))
            return False
        end = self.data.find(b"\n\n", found)
        if end >= 0:
            del self.data[end:]
        return end >= 0


# What a request can end with. Under asyncio, httpx lets the errors of an established TLS connection through.
REQUEST_ERRORS = (httpx.HTTPError, httpx.InvalidURL, OSError)


def failure(error: Exception) -> Failure:
    """Says whether the node may have got the request."""
    was_sent = not isinstance(error, httpx.ConnectError | httpx.ConnectTimeout | httpx.InvalidURL)
    cause: BaseException | None = error
    while cause is not None and not isinstance(cause, ssl.SSLError):
        cause = cause.__cause__ or cause.__context__
    reason = getattr(cause, "reason", None) or ""
    # In TLS 1.3 a node rejects the client's certificate only after the request is on its way, but it reads none of it.
    if "CERTIFICATE" in reason or "UNKNOWN_CA" in reason:
        advice = "`ca` or QUORATE_CA names the CA of the node's certificate, and `cert` and `key` your own"
        return Failure(f"{cause}; {advice}", was_sent=False, is_lasting=True)
    if not was_sent and reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
        return Failure("it does not speak TLS: use http://, or give it a TLS_CERT", was_sent=False, is_lasting=True)
    if isinstance(error, httpx.TimeoutException | TimeoutError):
        return Failure("no response in time", was_sent=was_sent, is_timeout=True)
    is_lasting = isinstance(error, httpx.InvalidURL)
    return Failure(str(error) or type(error).__name__, was_sent=was_sent, is_lasting=is_lasting)
