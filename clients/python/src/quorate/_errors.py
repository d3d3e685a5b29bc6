"""The errors, sorted by what a caller needs to know: whether anything was stored."""


class QuorateError(Exception):
    """The base of all errors. That of a failed request is either `Rejected` or `OutcomeUnknown`."""


class Rejected(QuorateError):
    """Nothing was stored, by any attempt of this call.

    `code` is the node's `error`, such as `store_full`, `lease_not_found` or `forbidden`, and `status` the HTTP status.
    They are empty and 0 without a response.
    """

    def __init__(self, message: str, *, code: str = "", status: int = 0) -> None:
        super().__init__(message)
        self.code = code
        self.status = status


class Conflict(Rejected):
    """A compare-and-swap has failed: the key is at `version`, which is 0 if it does not exist."""

    def __init__(self, message: str, *, version: int = 0) -> None:
        super().__init__(message, code="version_mismatch", status=412)
        self.version = version


class Unavailable(Rejected):
    """No node could serve the request in time. It is safe to send it again."""


class LockHeld(Rejected):
    """`holder` still had the lock at the end of `wait`."""

    def __init__(self, message: str, *, holder: str = "") -> None:
        super().__init__(message)
        self.holder = holder


class LockLost(QuorateError):
    """The lock was lost before its `with` block ended or it was released, so another holder may have run meanwhile.

    What the holder has stored stays stored.
    """


class OutcomeUnknown(QuorateError):
    """The change may have been made, or may still be made.

    The same call with this `idempotency_key` finds out, and applies the change at most once. Once the cluster may have
    forgotten it (`IDEMPOTENCY_TTL`, `IDEMPOTENCY_MAX`), that call applies nothing, and raises this error again. Then,
    after `update`, or if it is `None`, read the key instead.

    That guard rests on the time in a generated idempotency key. With one of your own, a late repeat is applied again.

    The message quotes the nodes' responses. Where one says that nothing was stored, it means only that attempt.
    """

    def __init__(self, message: str, *, idempotency_key: str | None = None) -> None:
        super().__init__(message)
        self.idempotency_key = idempotency_key
