"""Values, bodies and durations as they are on the wire."""

import base64
import json
import math
import re
from datetime import timedelta
from typing import Any

from .._types import Duration, HasId

_UNITS = {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86400}
_AMOUNT = r"(\d+(?:\.\d+)?)(ms|s|m|h|d)"

# These fields come from the caller as they are, so bytes in them are a mistake and never JSON text.
_CALLERS_FIELDS = ("key", "prefix", "lease", "version", "exists")

# What `json.dumps` makes of a dict key that is no string. Only such a name can occur twice in an object.
_CONVERTED_NAME = re.compile(rb'"(?:-?[0-9][-+.e0-9]*|true|false|null)":')


def _dump(value: Any) -> bytes:
    return json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode()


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
    if not isinstance(value, bytes | bytearray | memoryview):
        text = _dump(value)
        if _CONVERTED_NAME.search(text):
            json.loads(text, object_pairs_hook=_reject_collision)
        return text

    data = bytes(value)
    encoded = b'{"$base64" :"%b"}' % base64.b64encode(data)
    try:
        return min(b'{"$text" :%b}' % _dump(data.decode()), encoded, key=len)
    except UnicodeDecodeError:
        return encoded


def decode_value(found: dict[str, Any]) -> Any:
    """The value of an entry or an event. Only the node sees the spelling, so only its flag tells bytes from JSON."""
    value = found.get("value")
    if not found.get("binary") or value is None:
        return value
    form, payload = next(iter(value.items()))
    return base64.b64decode(payload) if form == "$base64" else payload.encode()


def parse_json(text: bytes) -> Any:
    return json.loads(text, object_pairs_hook=_object if b'"binary":true' in text else None)


def _object(fields: list[tuple[str, Any]]) -> dict[str, Any]:
    """The first field of an envelope has its bytes, even if a later one has the same name."""
    return dict(fields + fields[:1] if fields and fields[0][0] in ("$text", "$base64") else fields)


def encode_object(**fields: str | int | bytes | None) -> bytes:
    """A JSON object without the fields that are `None`. Bytes are JSON text already."""
    texts = (
        b'"%b":%b'
        % (name.encode(), field if isinstance(field, bytes) and name not in _CALLERS_FIELDS else _dump(field))
        for name, field in fields.items()
        if field is not None
    )
    return b"{%b}" % b",".join(texts)


def encode_query(query: dict[str, Any]) -> dict[str, str]:
    """The parameters that are not `None`."""
    for name, value in query.items():
        if value is not None and not isinstance(value, str | int):
            raise TypeError(f"{name} cannot be of type {type(value).__name__}")
    return {name: str(value) for name, value in query.items() if value is not None}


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
