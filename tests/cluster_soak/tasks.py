"""Threads whose errors fail the run, and waits for conditions."""

import contextlib
import os
import threading
import time
import traceback
from collections.abc import Callable
from typing import TypeVar

from https import NoResponse

T = TypeVar("T")

# TCP's retransmissions back off during a partition, and the machine may be busy.
WAIT_MAX_S = 60.0

_began = time.monotonic()
_errors: list[str] = []


class Failure(Exception):
    """The cluster has not done what it must."""


class NotYet(Exception):
    """Why a condition does not hold yet."""


def say(text: str) -> None:
    print(f"{time.monotonic() - _began:7.1f} s  {text}", flush=True)


def spawn(work: Callable[[], None]) -> threading.Thread:
    def guarded() -> None:
        # On a busy machine the switch would add seconds of delay. It shares the interpreter's lock with the other
        # threads, so all get priority. The nodes inherit that of the main thread.
        with contextlib.suppress(PermissionError):
            os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), -10)
        try:
            work()
        except Exception:
            _errors.append(traceback.format_exc())

    thread = threading.Thread(target=guarded, daemon=True)
    thread.start()
    return thread


def check_threads() -> None:
    if _errors:
        raise Failure(_errors[0])


def until(what: str, attempt: Callable[[], T]) -> T:
    """Repeats the attempt while it raises `NotYet` or gets no response."""
    deadline = time.monotonic() + WAIT_MAX_S
    while True:
        check_threads()
        try:
            return attempt()
        except (NotYet, NoResponse) as reason:
            if time.monotonic() > deadline:
                raise Failure(f"not within {WAIT_MAX_S:.0f} s: {what}: {reason}") from reason
        time.sleep(0.25)
