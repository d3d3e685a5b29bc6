"""The recipes for a work queue and for live servers, as written, under faults."""

import asyncio
import re
import signal
import sys
from contextlib import ExitStack

from cluster import PATIENCE, ROOT, started, until
from test_docs import EXAMPLES

from quorate import AsyncClient, Client

QUEUE = re.search(r"^```python\n(.*?)^```", (ROOT / "docs/recipes.md").read_text(), re.MULTILINE | re.DOTALL)[1]
# A worker counts its runs of each job. One that gets the job "held" waits for the key `go`.
WORKER = """
import os
from quorate import Client

def handle(value):
    store.increment(f"runs/{value}")
    if value == "held":
        store.put("holder", os.getpid())
        with store.mirror("go") as go:
            go.list() or go.changed(1)
        store.put(f"returned/{os.getpid()}", 1)
    return os.getpid()

store = Client(timeout=60)
work(store, handle, ttl=2)
"""
JOBS = 30


def test_each_job_is_finished_once_although_workers_are_killed_or_stall(cluster):
    def next_holder():
        entry = until(lambda: store.get("holder"))
        store.delete("holder")
        return workers[entry.value]

    with Client(cluster.urls, timeout=PATIENCE) as store, ExitStack() as stack:
        store.delete_all()
        finishes = store.watch(prefix="done/")
        command = [sys.executable, "-c", QUEUE + WORKER]
        processes = [stack.enter_context(started(command, cluster, {})) for _ in range(5)]
        workers = {process.pid: process for process in processes}

        names = ["held", *map(str, range(JOBS))]
        for name in names:
            store.put(f"queue/jobs/{name}", name)
        next_holder().kill()
        next_holder().kill()
        stalled = next_holder()
        stalled.send_signal(signal.SIGSTOP)
        last = next_holder()

        # The stalled worker returns from the job first, and must not finish it without its claim.
        last.send_signal(signal.SIGSTOP)
        store.put("go", 1)
        stalled.send_signal(signal.SIGCONT)
        until(lambda: store.get(f"returned/{stalled.pid}"))
        last.send_signal(signal.SIGCONT)

        until(lambda: not store.list("queue/"))
        store.put("done/~", "the end")
        finished = [next(finishes).key.removeprefix("done/") for _ in range(len(names) + 1)]
        assert sorted(finished) == [*sorted(names), "~"]
        assert store.get("runs/held").value >= 4 and len(store.list("runs/")) == len(names)


def test_a_server_registers_again_after_its_lease_was_lost(cluster, key):
    source = next(source for _, source, _ in EXAMPLES if "def register" in source)
    recipe = {}
    exec(source.replace("asyncio.run(main())", "").replace("ttl=10", "ttl=2"), recipe)

    async def main():
        name = f"services/web/{key}"
        async with asyncio.timeout(PATIENCE), AsyncClient(cluster.urls, timeout=PATIENCE) as store:
            async with store.watch(name) as watch:
                registration = asyncio.create_task(recipe["register"](store, key, "10.0.0.7:8080"))
                assert (await anext(watch)).kind == "put"

                found = cluster.http.get(f"{cluster.leader().url}/read", params={"key": name}).json()
                assert await store.revoke(found["lease"])
                assert [(await anext(watch)).kind for _ in range(2)] == ["delete", "put"]
                registration.cancel()
                assert (await anext(watch)).kind == "delete"

    asyncio.run(main())
