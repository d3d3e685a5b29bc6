"""Bounds the calls in flight, and so the connections. Further calls wait in order.

There is no mutex, because a finalizer or a signal handler may use the client in the middle of another call. Each
operation on the list is atomic, and admitting a call twice does no harm.
"""

import sys
from typing import TypeVar

from .._errors import Unavailable
from .clock import now
from .steps import Steps, Turn, Wait

T = TypeVar("T")

# Each node may be left with as many idle connections, and a process often has only 1,024 descriptors.
CALLS_MAX = 100


class Turns:
    def __init__(self) -> None:
        self._line: list[Turn] = []
        # Those of the line that have found it full. Each joins before it looks for room, so none is overlooked.
        self._waiting: set[Turn] = set()

    def run(self, steps: Steps[T], deadline: float) -> Steps[T]:
        """The steps must not wait for another turn, or run the user's code."""
        turn = Turn(deadline)
        try:
            self._line.append(turn)
            if len(self._line) > CALLS_MAX:
                yield from self._wait(turn)
            turn.has_come = True
            return (yield from steps)
        finally:
            self._remove(turn)
            if self._waiting:
                self._admit()

    def _wait(self, turn: Turn) -> Steps[None]:
        try:
            self._waiting.add(turn)
            self._admit()
            # While Python exits, the threads that are ahead no longer run.
            if not (turn.has_come or sys.is_finalizing()):
                # A start without the time for a response would end in an unknown outcome.
                last_start = turn.deadline - (turn.deadline - now()) / 10
                yield Wait(last_start, turn=turn)
                if now() >= last_start:
                    message = f"the request was not sent in time, and nothing was stored: {CALLS_MAX} other calls"
                    raise Unavailable(f"{message} are in flight; make fewer at once, or raise the timeout")
        finally:
            self._waiting.discard(turn)

    def _admit(self) -> None:
        # The tasks of an event loop that has stopped never leave by themselves.
        while (first := self._line[:1]) and first[0].has_come and first[0].deadline < now():
            self._remove(first[0])
        for turn in self._line[:CALLS_MAX]:
            if not turn.has_come:
                turn.come()

    def _remove(self, turn: Turn) -> None:
        try:
            self._line.remove(turn)
        except ValueError:
            pass
