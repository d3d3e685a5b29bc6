"""What calls take and return. A value is anything that `json.dumps` takes, or `bytes`."""

from collections.abc import Callable, Mapping
from dataclasses import KW_ONLY, dataclass, field
from datetime import datetime, timedelta
from typing import Any, Literal, Protocol, TypeAlias

# Seconds, or a text such as "500ms".
Duration: TypeAlias = float | timedelta | str
Quorum: TypeAlias = int | Literal["all"]
Durability: TypeAlias = Literal["memory", "disk"]
Consistency: TypeAlias = Literal["latest", "session", "stale"]
Headers: TypeAlias = Mapping[str, str] | Callable[[], Mapping[str, str]]


class HasId(Protocol):
    """A `Lease` or an `AsyncLease`."""

    @property
    def id(self) -> str: ...


@dataclass(frozen=True, slots=True)
class Entry:
    """A key that exists. `version` is that of its last write, and the `if_version` of a compare-and-swap.

    `ttl` is the seconds that the key had left. `get`, `increment`, `update` and `list(expiry=True)` tell it;
    `==` ignores it.
    """

    key: str
    value: Any
    version: int
    ttl: float | None = field(default=None, kw_only=True, compare=False, repr=False)


@dataclass(frozen=True, slots=True)
class Event:
    """A change of a key. A delete has no value, and its `reason` is `None` if only a new listing has shown it."""

    kind: Literal["put", "delete"]
    key: str
    value: Any
    version: int
    reason: Literal["deleted", "expired"] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyState:
    """A key before or after a change. `ttl` is the seconds that it was written with.

    If a lease or a Consul session `held` it, the history does not have its value.
    """

    value: Any
    ttl: float | None = None
    held: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyChange:
    """A change in the key history. `before` is `None` for a new key, and `after` for a delete.

    `transaction` has the versions of its transaction, if it is in one. `applied` is the time, if the node knows it.
    """

    kind: Literal["put", "delete"]
    key: str
    version: int
    before: KeyState | None
    after: KeyState | None
    reason: Literal["deleted", "expired"] | None = None
    transaction: range | None = None
    applied: datetime | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class History:
    """A page of the key history, newest first. The node has every change from version `first` up to `version`.

    `next` is the `before` of the next page, if there is one.
    """

    changes: list[KeyChange]
    first: int
    version: int
    next: int | None = None


@dataclass(frozen=True, slots=True)
class Leader:
    """The holder of a lock or the winner of an election. `id` is new each time that it is acquired."""

    value: str
    id: str


@dataclass(frozen=True, slots=True)
class HasVersion:
    """Holds if the key is at this version; 0 means that it does not exist."""

    key: str
    version: int


@dataclass(frozen=True, slots=True)
class HasValue:
    """Holds if the key has this value. Numbers are compared by their text, so 1 is not 1.0."""

    key: str
    value: Any


@dataclass(frozen=True, slots=True)
class Exists:
    """Holds if the key exists, or with `False` if it does not."""

    key: str
    exists: bool = True


@dataclass(frozen=True, slots=True)
class Put:
    """A write in a transaction, with the options of `put`."""

    key: str
    value: Any
    _: KW_ONLY
    ttl: Duration | None = None
    lease: HasId | str | None = None
    keep_ttl: bool = False


@dataclass(frozen=True, slots=True)
class Delete:
    """A delete in a transaction. A missing key is no error."""

    key: str


@dataclass(frozen=True, slots=True)
class Get:
    """A read in a transaction. It sees the earlier operations of its branch."""

    key: str


Comparison: TypeAlias = HasVersion | HasValue | Exists
Operation: TypeAlias = Put | Delete | Get


@dataclass(frozen=True, slots=True)
class TxnResult:
    """The outcome of a transaction. It is true if all comparisons held, so that `then` ran.

    `version` is that of its last change, or else the store's. `reads` has the key of each `Get` of the branch that ran.
    """

    succeeded: bool
    version: int
    reads: dict[str, Entry | None]

    def __bool__(self) -> bool:
        return self.succeeded
