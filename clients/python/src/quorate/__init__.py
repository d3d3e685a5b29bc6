"""A client for quorate, the replicated key-value store: `Client`, and `AsyncClient` for asyncio.

    with Client(["http://a:8000", "http://b:8000"]) as store:
        store.put("app/limit", {"users": 3})
        print(store.get("app/limit"))

The protocol is written once, in `_core`, as generators that do no I/O. The drivers in `_http` run them.
"""

from ._asyncio import AsyncClient, AsyncLease, AsyncLock, AsyncMirror, AsyncWatch
from ._blocking import Client, Lease, Lock, Mirror, Watch
from ._errors import Conflict, LockHeld, LockLost, OutcomeUnknown, QuorateError, Rejected, Unavailable
from ._types import (
    Comparison,
    Consistency,
    Delete,
    Durability,
    Duration,
    Entry,
    Event,
    Exists,
    Get,
    HasValue,
    HasVersion,
    Headers,
    History,
    KeyChange,
    KeyState,
    Leader,
    Operation,
    Put,
    Quorum,
    TxnResult,
)

__version__ = "0.13.0"

__all__ = [
    "AsyncClient",
    "AsyncLease",
    "AsyncLock",
    "AsyncMirror",
    "AsyncWatch",
    "Client",
    "Comparison",
    "Conflict",
    "Consistency",
    "Delete",
    "Durability",
    "Duration",
    "Entry",
    "Event",
    "Exists",
    "Get",
    "HasValue",
    "HasVersion",
    "Headers",
    "History",
    "KeyChange",
    "KeyState",
    "Leader",
    "Lease",
    "Lock",
    "LockHeld",
    "LockLost",
    "Mirror",
    "Operation",
    "OutcomeUnknown",
    "Put",
    "QuorateError",
    "Quorum",
    "Rejected",
    "TxnResult",
    "Unavailable",
    "Watch",
    "__version__",
]
