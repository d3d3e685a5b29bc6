"""The clock of all deadlines, and the pauses between retries."""

import random
import sys
import time
from collections.abc import Iterator

# Timers stand still while the machine is suspended, so no wait may be longer before it looks at the clock again.
SLICE_S = 0.25

# It leaves the program's seeded generator alone, and differs between forked processes.
_jitter = random.SystemRandom()

# The clock goes on while the machine is suspended, as a TTL in the cluster does.
if sys.platform in ("linux", "darwin"):
    _CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)

    def now() -> float:
        return time.clock_gettime(_CLOCK)

else:

    def now() -> float:
        return time.monotonic()


def unix_ms() -> int:
    """The wall time, for what must mean the same in another process."""
    return time.time_ns() // 1_000_000


def pauses(first: float = 0.02, longest: float = 0.25) -> Iterator[float]:
    """Exponential backoff with jitter."""
    while True:
        yield _jitter.uniform(first / 2, first)
        first = min(2 * first, longest)
