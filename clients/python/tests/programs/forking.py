"""An application that uses its client, and holds a lock and a lease, before it is forked."""

import asyncio
import atexit
import multiprocessing
import os
import sys

from quorate import AsyncClient, Client

PREFIX, JOBS = os.environ["PREFIX"], range(int(os.environ["JOBS"]))

store = Client(timeout=60)
for nth in JOBS:
    store.put(f"{PREFIX}in/{nth}", nth)
parents_lock, parents_lease = store.lock(PREFIX + "parent/lock", ttl=600), store.lease(600)
for held in (parents_lock, parents_lease):
    held.acquire()
    atexit.register(held.release)
store.put(PREFIX + "parent/leased", 0, lease=parents_lease)
shared_lock = store.lock(PREFIX + "lock")
mirror = store.mirror(PREFIX + "mirrored/")


def job(nth):
    values = [store.get(f"{PREFIX}in/{nth}").value for _ in range(10)]
    store.put(f"{PREFIX}mirrored/{nth}", nth)
    mirror.sync()
    values.append(mirror.get(f"{PREFIX}mirrored/{nth}").value)
    is_disowned = parents_lock.lost.is_set() and parents_lease.lost.is_set()
    parents_lock.release()
    parents_lease.release()
    with shared_lock:
        is_named = store.leader(PREFIX + "lock").value.endswith(f":{os.getpid()}")
    store.put(f"{PREFIX}out/{nth}", {"values": values, "token": shared_lock.token, "is_own": is_disowned and is_named})


def wsgi(environ, start_response):
    job(int(environ["QUERY_STRING"]))
    start_response("200 OK", [])
    return []


def celery_worker():
    from celery import Celery, signals

    app = Celery(broker="memory://")
    task = app.task(job)
    signals.worker_ready.connect(lambda **_: [task.delay(nth) for nth in JOBS], weak=False)
    app.worker_main(["worker", "--pool=prefork", "--concurrency=4", f"--prefetch-multiplier={len(JOBS)}"])


async_store = AsyncClient(timeout=60)
async_mirror = async_store.mirror(PREFIX + "mirrored/")


def job_with_asyncio(nth):
    assert asyncio.run(async_store.get(f"{PREFIX}in/{nth}")).value == nth
    job(nth)
    asyncio.run(async_mirror.sync())
    assert async_mirror.get(f"{PREFIX}mirrored/{nth}").value == nth


def process_pool():
    with asyncio.Runner() as runner:
        before = runner.run(async_store.list(PREFIX + "in/", consistency="latest"))
        runner.run(async_mirror.__aenter__())
        with multiprocessing.get_context("fork").Pool(4) as pool:
            pool.map(job_with_asyncio, JOBS)
        assert runner.run(async_store.list(PREFIX + "in/")) == before
    sys.stdin.read()


if __name__ == "__main__":
    {"celery": celery_worker, "multiprocessing": process_pool}[sys.argv[1]]()
