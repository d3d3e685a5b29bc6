"""The bearer token, in a form that no traceback shows.

Error trackers such as Sentry record the `repr` of each local variable of each frame, and a signal handler may raise in
any of them. So no variable holds the token as a string or as bytes, and no library gets it as one.
"""

from dataclasses import dataclass, field
from pathlib import Path


@dataclass(frozen=True, slots=True)
class Token:
    """Wrapping never fails, so that it can come before any check. Send only a token that is `checked`."""

    _text: str = field(repr=False)

    def __bool__(self) -> bool:
        return bool(self._text)

    def checked(self) -> "Token":
        """Returns the token without surrounding whitespace. It goes into a header as it is."""
        token = Token(self._text.strip() if isinstance(self._text, str) else "")
        if not (token and token._text.isascii() and token._text.isprintable()):
            raise ValueError("a token is a string with one line of printable ASCII characters")
        return token

    def view(self) -> memoryview:
        """The token's bytes. The `repr` of a `memoryview` has only an address."""
        return memoryview(self._text.encode())

    def redact(self, data: bytes) -> bytes:
        """For an error message that quotes a response: a gateway may echo the request's headers."""
        return data.replace(self.view(), b"[token]")


def read_token(path: Path) -> Token:
    try:
        return _parse(path.read_bytes())
    except BaseException as error:
        # The parser's frames hold the file's content.
        error.__traceback__ = None
        raise


def _parse(data: bytes) -> Token:
    # A `UnicodeDecodeError` would quote the content. The replacement character fails the check instead.
    text = data.decode("utf-16" if data[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig", errors="replace")
    lines = [line.strip() for line in text.split("\n") if line.strip()]
    # An only line is no comment, because a token may begin with `#`.
    tokens = [line for line in lines if len(lines) == 1 or not line.startswith("#")]
    # A `CLUSTER_TOKEN_FILE` has further tokens while it is rotated.
    return Token(tokens[0] if tokens else "").checked()
