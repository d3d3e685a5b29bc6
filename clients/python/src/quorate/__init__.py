"""A client for quorate, the replicated key-value store: `Client`, and `AsyncClient` for asyncio.

    with Client(["http://a:8000", "http://b:8000"]) as store:
        store.put("app/limit", {"users": 3})
        print(store.get("app/limit"))

The protocol is written once, in `_core`, as generators that do no I/O. `_blocking` and `_asyncio` run them.
"""

from ._asyncio import AsyncClient, AsyncLease, AsyncLock, AsyncWatch
from ._blocking import Client, Lease, Lock, Watch
from ._errors import Conflict, LockHeld, OutcomeUnknown, QuorateError, Rejected, Unavailable
from ._types import Delete, Entry, Event, Exists, Get, HasValue, HasVersion, Leader, Put, TxnResult

__all__ = [
    "AsyncClient",
    "AsyncLease",
    "AsyncLock",
    "AsyncWatch",
    "Client",
    "Conflict",
    "Delete",
    "Entry",
    "Event",
    "Exists",
    "Get",
    "HasValue",
    "HasVersion",
    "Leader",
    "Lease",
    "Lock",
    "LockHeld",
    "OutcomeUnknown",
    "Put",
    "QuorateError",
    "Rejected",
    "TxnResult",
    "Unavailable",
    "Watch",
]
