"""What a forked child must not share with its parent: connections, mutexes, and the locks and leases that it holds."""

import os
from collections.abc import Callable
from typing import Generic, TypeVar

T = TypeVar("T")

_forks = 0


def _count_fork() -> None:
    global _forks
    _forks += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_count_fork)


def this_process() -> tuple[int, int]:
    """It takes both: a server that forks in C may run no hooks, and a process may get the id of a dead ancestor."""
    return os.getpid(), _forks


class PerProcess(Generic[T]):
    """A value that each process makes for itself. The parent's stays referenced, so that no finalizer touches it."""

    def __init__(self, make: Callable[[], T]) -> None:
        self._make = make
        self._values: dict[tuple[int, int], T] = {}

    def get(self) -> T:
        process = this_process()
        try:
            return self._values[process]
        except KeyError:
            pass
        return self._values.setdefault(process, self._make())
