"""The caller's own headers, such as `traceparent`."""

import re
from collections.abc import Mapping

from ._types import Headers

_NAME = re.compile(r"[-!#$%&'*+.^_`|~0-9a-z]+")
# The framing of a request, the form of its response and the safety of a retry depend on these.
_RESERVED = re.compile(
    r"accept(-encoding)?|authorization|connection|content-(encoding|length|type)|host|idempotency-key|quorate-.*"
    r"|transfer-encoding"
)


class ExtraHeaders:
    """Fixed headers are checked once, and those of a function for each request."""

    def __init__(self, headers: Headers | None) -> None:
        self._source = headers if callable(headers) else _checked({} if headers is None else headers)

    def current(self) -> dict[str, str]:
        return _checked(self._source()) if callable(self._source) else self._source


def _checked(headers: Mapping[str, str]) -> dict[str, str]:
    """With names in lower case, and a default `user-agent`. No error quotes a value, which may be a secret."""
    if not isinstance(headers, Mapping):
        raise TypeError(f"headers must be a mapping, or a function that returns one, not {type(headers).__name__}")

    for name, value in headers.items():
        if not (isinstance(name, str) and name.isascii() and _NAME.fullmatch(name.lower())):
            raise ValueError(f"{name!r} is not a valid header name")
        if _RESERVED.fullmatch(name.lower()):
            advice = ": give `token` instead" if name.lower() == "authorization" else ""
            raise ValueError(f"the header {name} is reserved for the client{advice}")
        if not (isinstance(value, str) and value.isascii() and value.isprintable()):
            raise ValueError(f"the header {name} must be a string of printable ASCII characters")

    return {"user-agent": "quorate-python"} | {name.lower(): value.strip() for name, value in headers.items()}
