"""Cancels a task after each turn of the event loop, and looks for sockets that stay open."""

import asyncio
import gc
import itertools
import os
from contextlib import contextmanager, suppress
from pathlib import Path

from cluster import PATIENCE

from quorate import AsyncClient


def sockets():
    found = set()
    for path in Path("/proc/self/fd").iterdir():
        with suppress(OSError):
            found.add(os.readlink(path))
    return {name for name in found if name.startswith("socket:")}


@contextmanager
def no_socket_left():
    """The garbage collector would hide a leak."""
    before = sockets()
    gc.disable()
    try:
        yield
        assert sockets() <= before
    finally:
        gc.enable()


class CountingLoop(asyncio.SelectorEventLoop):
    """Cancels a task after some turns. A task that counted them would keep the loop from ever waiting for a node."""

    victim, turns = None, 0

    def _run_once(self):
        super()._run_once()
        self.turns -= 1
        # Again and again, as anyio and trio do.
        if self.victim and self.turns < 0:
            self.victim.cancel()


def at_every_turn(scenario):
    """Repeats it with ever later cancellations, until what it passes to its argument runs to its end."""

    async def cancelled(coroutine):
        loop.victim, loop.turns = asyncio.create_task(coroutine), turns
        await asyncio.wait([loop.victim])

    with no_socket_left(), asyncio.Runner(loop_factory=CountingLoop) as runner:
        loop = runner.get_loop()
        for turns in itertools.count(1):
            runner.run(scenario(cancelled))
            assert asyncio.all_tasks(loop) == set(), turns
            if not loop.victim.cancelled():
                loop.victim.result()
                assert turns > 1
                return


def cancel_a_read(url, **options):
    async def scenario(cancelled):
        async with AsyncClient(url, timeout=PATIENCE, **options) as store:
            await cancelled(store.get("app/missing", consistency="stale"))
            assert await store.list("app/missing") == []

    at_every_turn(scenario)
