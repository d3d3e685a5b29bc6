"""The responses of `/watch`. Values stay JSON text until somebody reads them."""

import re
from typing import Any, Literal, NotRequired, TypedDict

import msgspec
import pybase64

from .codec import parse_json
from .steps import Reply

# The stream of a listing ends with the event that has this line. No value has it: each line of data has a prefix.
SYNCED = b"\nevent: synced\n"
_DATA = re.compile(rb"\nevent: (?:put|synced)\ndata:(.*(?:\ndata:.*)*)")


class RawEvent(msgspec.Struct, gc=False):
    """An `Event` as a node sends it. Without `gc`, a large mirror adds nothing to the garbage collector's work."""

    key: str
    version: int
    event: Literal["put", "delete"] = "put"
    value: msgspec.Raw = msgspec.Raw(b"null")
    value_base64: str | None = None
    reason: Any = None

    def decode(self) -> Any:
        """Returns a new object each time."""
        encoded = self.value_base64
        return parse_json(self.value) if encoded is None else pybase64.b64decode(encoded, validate=True)


class _Poll(TypedDict):
    node_id: str
    events: list[RawEvent]
    version: int
    history_id: NotRequired[str]


parse_poll = msgspec.json.Decoder(_Poll).decode
_parse_puts = msgspec.json.Decoder(list[RawEvent]).decode


def parse_listing(reply: Reply) -> dict[str, Any] | None:
    """The server-sent events up to `synced` in the form of a long poll, if they are complete."""
    if SYNCED + b"data:" not in reply.content:
        return None

    *puts, synced = _DATA.findall(b"\n" + reply.content)
    events = _parse_puts((b"[%b]" % b",".join(puts)).replace(b"\ndata:", b"\n"))
    return {**parse_json(synced), "events": events}
