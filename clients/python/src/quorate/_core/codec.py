"""Values, bodies and durations as they are on the wire."""

import json
import math
import re
from collections.abc import Iterable
from datetime import timedelta
from typing import Any
from urllib.parse import quote

import msgspec
import pybase64

from .._errors import Rejected
from .._types import Duration, Entry, HasId

_UNITS = {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86400}
_AMOUNT = r"(\d+(?:\.\d+)?)(ms|s|m|h|d)"

# These fields come from the caller as they are, so bytes in them are a mistake and never JSON text.
_CALLERS_FIELDS = ("key", "prefix", "lease", "version", "exists")

# What `json.dumps` makes of a dict key that is no string. Only such a name can occur twice in an object.
_CONVERTED_NAME = re.compile(rb'"(?:-?[0-9][-+.e0-9]*|true|false|null)":')

# What a query cannot have as it is.
_RESERVED = re.compile(r"[^-\w.~/]+", re.ASCII)

# Values are written by `json`, because msgspec would store NaN as null, and bytes or sets in a value as something else.
_to_json = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode

# With `float`, a stored 1e999 is infinity instead of an error. Integers of any size stay exact.
parse_json = msgspec.json.Decoder(float_hook=float).decode
# In older versions of msgspec, its error is no `ValueError`.
NOT_JSON = (msgspec.DecodeError, ValueError)


def _dump(value: Any) -> bytes:
    return _to_json(value).encode()


def _reject_collision(fields: list[tuple[str, Any]]) -> None:
    names = set[str]()
    for name, _ in fields:
        if name in names:
            raise ValueError(f'two keys of a dict both become the JSON name "{name}": use only strings as keys')
        names.add(name)


def encode_value(value: Any) -> bytes:
    """The JSON text that stores a value.

    Bytes go into an envelope, whose mark is the space before its colon. The choice between its two forms must be that
    of the server, because a transaction compares envelopes as JSON.
    """
    if not isinstance(value, (bytes, bytearray, memoryview)):
        text = _dump(value)
        if _CONVERTED_NAME.search(text):
            json.loads(text, object_pairs_hook=_reject_collision)
        return text

    data = bytes(value)
    encoded = b'{"$base64" :"%b"}' % pybase64.b64encode(data)
    try:
        return min(b'{"$text" :%b}' % msgspec.json.encode(data.decode()), encoded, key=len)
    except UnicodeDecodeError:
        return encoded


def decode_value(found: dict[str, Any]) -> Any:
    """The value of an entry or an event."""
    encoded = found.get("value_base64")
    return found.get("value") if encoded is None else pybase64.b64decode(encoded, validate=True)


def decode_ttl(found: dict[str, Any]) -> float | None:
    return found["expires_in_ms"] / 1000 if "expires_in_ms" in found else None


def decode_entry(key: str, found: dict[str, Any]) -> Entry:
    return Entry(key, decode_value(found), found["version"], ttl=decode_ttl(found))


def encode_reads(keys: Iterable[str]) -> bytes:
    """A transaction that reads the keys."""
    return _dump({"then": [{"op": "read", "key": key} for key in keys]})


def encode_object(**fields: str | int | bytes | None) -> bytes:
    """A JSON object without the fields that are `None`. Bytes are JSON text already."""
    parts: list[bytes] = []
    for name, field in fields.items():
        if field is not None:
            text = field if isinstance(field, bytes) and name not in _CALLERS_FIELDS else _dump(field)
            parts += (b',"' if parts else b'{"', name.encode(), b'":', text)
    return b"".join([*parts, b"}"]) if parts else b"{}"


def argument_text(name: str, value: object) -> str:
    """An argument's text, as a body would have it. `str` and f-strings give an enum member's name instead."""
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, int):
        return _to_json(value)
    raise TypeError(f"{name} cannot be of type {type(value).__name__}")


def encode_query(query: dict[str, Any]) -> str:
    """The parameters that are not `None`, each after an ampersand."""
    text = ""
    for name, value in query.items():
        if value is None:
            continue
        if type(value) is int:
            text += f"&{name}={value}"
        else:
            text += f"&{name}={_RESERVED.sub(_escape, argument_text(name, value))}"
    return text


def _escape(reserved: re.Match[str]) -> str:
    try:
        return quote(reserved[0])
    except UnicodeEncodeError as error:
        raise Rejected(f"the request is not valid Unicode, and nothing was stored: {error}") from None


def seconds(duration: Duration, name: str, *, is_zero_allowed: bool = True) -> float:
    if isinstance(duration, timedelta):
        value = duration.total_seconds()
    elif isinstance(duration, str) and re.fullmatch(f"({_AMOUNT})+", duration.strip()):
        value = sum(float(number) * _UNITS[unit] for number, unit in re.findall(_AMOUNT, duration))
    else:
        try:
            value = float(duration)
        except ValueError:
            value = math.nan
    if not math.isfinite(value) or value < 0 or (value == 0 and not is_zero_allowed):
        least = "from 0 on" if is_zero_allowed else "above 0"
        raise ValueError(f'{name} must be seconds {least}, a timedelta or a text such as "30s", not {duration!r}')
    return value


def duration_text(duration: Duration | None) -> str | None:
    return None if duration is None else f"{round(seconds(duration, 'ttl') * 1000)}ms"


def lease_id(lease: HasId | str | None) -> str | None:
    return lease if lease is None or isinstance(lease, str) else lease.id
