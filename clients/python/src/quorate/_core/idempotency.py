"""Generated idempotency keys: `qgen:UNIX_MS:RANDOM`, as in the Rust client.

`OutcomeUnknown` hands such a key to the caller, who may repeat the call later, even in another process. The key's time
tells that repeat its age, so that a node that may have evicted the record does not apply the change again.
"""

import os
import re

from .clock import unix_ms

_GENERATED = re.compile(r"qgen:([0-9]+):")


def generate_key() -> str:
    return f"qgen:{unix_ms()}:{os.urandom(16).hex()}"


def made_unix_ms(key: str) -> int | None:
    """When the key was generated, or `None` for a key of the user's own."""
    match = _GENERATED.match(key)
    return int(match[1]) if match else None
