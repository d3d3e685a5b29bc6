"""The threads that renew the locks and leases of a blocking client.

To start and join a thread takes longer than a request, and most locks are released long before their first renewal.
So a hold gets its thread only after a moment, and all holds of that moment share the thread that waits for it.

There is no mutex, because a signal handler may acquire and release. A hold belongs to whoever pops it.
"""

import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress

from ._core.clock import now
from ._core.hold import Hold
from ._core.steps import Steps, Stop

# Far below a sixth of the shortest TTL, which is the least time that a new lock has for its first renewal.
_DELAY_S = 0.02

Run = Callable[[Steps[None], Stop], None]


class Keepers:
    """Those of one process."""

    def __init__(self) -> None:
        self._pending: dict[Hold, Run] = {}
        self._running: dict[Hold, threading.Thread] = {}
        # A thread will take all pending holds at this time or later.
        self._due_at = 0.0

    def start(self, hold: Hold, run: Run) -> None:
        # While Python exits, no other thread runs, and to wait for one would hang.
        if sys.is_finalizing():
            return

        self._pending[hold] = run
        if now() >= self._due_at:
            due_at = now() + _DELAY_S
            threading.Thread(target=self._start_pending, args=(due_at,), name="quorate keepers", daemon=True).start()
            self._due_at = due_at

    def join(self, hold: Hold) -> None:
        """Call it after setting the hold's `stop`. Then no renewal is in flight, and none begins."""
        self._pending.pop(hold, None)
        if (thread := self._running.get(hold)) and not sys.is_finalizing():
            thread.join()

    def _start_pending(self, due_at: float) -> None:
        while now() < due_at:
            time.sleep(_DELAY_S)

        with suppress(KeyError):
            while True:
                hold, run = self._pending.popitem()
                try:
                    threading.Thread(target=self._keep, args=(hold, run), name=f"quorate {hold}", daemon=True).start()
                except RuntimeError as error:
                    hold.lose(f"no thread can renew it: {error}")

    def _keep(self, hold: Hold, run: Run) -> None:
        # Before its first look at `stop`: if `join` finds no thread, this one sends nothing.
        self._running[hold] = threading.current_thread()
        try:
            run(hold.keep(), hold.stop)
        finally:
            del self._running[hold]
