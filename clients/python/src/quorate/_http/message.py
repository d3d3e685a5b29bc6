"""HTTP/1.1 messages: requests are formatted here, and httptools parses the responses. Nothing here does I/O."""

import errno
import functools
import zlib
from typing import NamedTuple
from urllib.parse import quote, urlsplit

from httptools import HttpParserCallbackError, HttpParserError, HttpParserUpgrade, HttpResponseParser

from .._core.steps import Send

# httptools has no limit of its own. This one counts all that comes between two parts of a body, such as trailers.
_HEADER_BYTES_MAX = 100 * 1024


class InvalidRequest(Exception):
    """It cannot be written as HTTP. The message quotes no header, which may be a secret."""


class Origin(NamedTuple):
    is_tls: bool
    host: bytes
    port: int
    authority: str
    path: str


@functools.lru_cache
def origin_of(url: str) -> Origin:
    parts = urlsplit(url)
    is_tls, name = parts.scheme == "https", parts.hostname or ""
    if name.isascii() and not name.isprintable():
        raise InvalidRequest("the host has a control character")

    # The codec is imported at its first use, which fails while Python exits.
    host = name.encode("ascii" if name.isascii() else "idna")
    default = 443 if is_tls else 80
    port = parts.port or default
    authority = (f"[{host.decode()}]" if ":" in name else host.decode()) + ("" if port == default else f":{port}")
    return Origin(is_tls, host, port, authority, quote(parts.path, safe="/%:@!$&'()*+;="))


def encode_request(send: Send, origin: Origin) -> memoryview:
    """Returns a view, and names nothing else that has the token, because a traceback would show it."""
    method = "GET" if send.body is None else "POST"
    # Nodes do not compress, but a gateway before a slow link may.
    text = (
        f"{method} {origin.path}{send.path}{send.query} HTTP/1.1\r\n"
        f"host: {origin.authority}\r\naccept: */*\r\naccept-encoding: gzip\r\n"
    )

    for name, value in send.headers.items():
        # Some values come from responses. A line break in one would begin another header.
        if not (isinstance(value, str) and value.isascii() and value.isprintable()):
            raise InvalidRequest(f"the header {name} is not a string of printable ASCII characters")
        text += f"{name}: {value}\r\n"

    if send.retry_age_ms and (age_ms := send.retry_age_ms()) is not None:
        text += f"quorate-retry-age: {age_ms}\r\n"
    if send.body is not None:
        text += f"content-type: application/json\r\ncontent-length: {len(send.body)}\r\n"

    authorization = (b"authorization: Bearer ", send.token.view(), b"\r\n") if send.token else ()
    return memoryview(b"".join((text.encode(), *authorization, b"\r\n", send.body or b"")))


class _Surplus(Exception):
    """Stops the parser at data that follows a complete response."""


class ResponseReader:
    """Reads the responses of one connection. Call `begin` before each, and the `on_` methods never: httptools does."""

    def __init__(self) -> None:
        self._parser = HttpResponseParser(self)
        self.begin()

    def begin(self) -> None:
        # 0 until the headers of the final response are complete.
        self.status = 0
        # With names in lower case.
        self.headers: dict[bytes, bytes] = {}
        # The parts of the body so far, decompressed. The caller may take them out.
        self.parts: list[bytes] = []
        self.is_complete = False
        # The response is complete, and the connection may carry another request.
        self.is_reusable = False
        self._gzip: zlib._Decompress | None = None
        self._header_bytes = 0

    def feed(self, data: bytes) -> None:
        """Takes what has arrived, which is nothing at the end of the stream. Raises `OSError` for a broken response."""
        if not data:
            return self._end_of_stream()

        self._header_bytes += len(data)
        try:
            self._parser.feed_data(data)
        except (HttpParserError, HttpParserUpgrade) as error:
            cause = error.__context__ if isinstance(error, HttpParserCallbackError) else None
            if cause is not None and not isinstance(cause, _Surplus):
                # Such as the exception of a signal handler, which must reach the caller as it is.
                raise cause from None
            if not self.is_complete:
                reason = "it switches protocols" if isinstance(error, HttpParserUpgrade) else error
                raise OSError(errno.EPROTO, f"the response is not valid HTTP: {reason}") from None
            self.is_reusable = False

        if self._header_bytes > _HEADER_BYTES_MAX and not self.is_complete:
            raise OSError(errno.EPROTO, "the headers of the response are too long")

    def _end_of_stream(self) -> None:
        if not self.status:
            raise ConnectionError(errno.ECONNRESET, "the connection was closed without a response")
        if b"content-length" in self.headers or b"transfer-encoding" in self.headers:
            raise ConnectionError(errno.ECONNRESET, "the connection was closed in the middle of the response")
        self.is_complete = True

    def on_message_begin(self) -> None:
        if self.is_complete:
            raise _Surplus

    def on_header(self, name: bytes, value: bytes) -> None:
        # Trailers come here too.
        if not self.status:
            self.headers[name.lower()] = value

    def on_headers_complete(self) -> None:
        status = self._parser.get_status_code()
        if status < 200:
            self.headers.clear()
            return

        self.status = status
        if b"content-encoding" in self.headers and self.headers[b"content-encoding"].strip().lower() == b"gzip":
            self._gzip = zlib.decompressobj(16 + zlib.MAX_WBITS)

    def on_body(self, part: bytes) -> None:
        self._header_bytes = 0
        self.parts.append(self._gzip.decompress(part) if self._gzip else part)

    def on_message_complete(self) -> None:
        if self.status:
            self.is_complete = True
            self.is_reusable = self._parser.should_keep_alive()
