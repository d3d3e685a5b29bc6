"""The clock of all deadlines, and the pauses between retries."""

import random
import sys
import time
from collections.abc import Iterator

# Timers stand still while the machine is suspended, so no wait may be longer before it looks at the clock again.
SLICE_S = 0.25

# It leaves the program's seeded generator alone, and differs between forked processes.
_jitter = random.SystemRandom()


def now() -> float:
    """Like `time.monotonic`, but it goes on while the machine is suspended, as a TTL in the cluster does."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    elif sys.platform == "darwin":
        return time.clock_gettime(time.CLOCK_MONOTONIC)
    else:
        return time.monotonic()


def pauses(first: float = 0.02, longest: float = 0.25) -> Iterator[float]:
    """Exponential backoff with jitter."""
    while True:
        yield _jitter.uniform(first / 2, first)
        first = min(2 * first, longest)
