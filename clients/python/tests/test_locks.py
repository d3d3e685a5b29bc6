"""Locks and elections, also against `quorate lock` and `quorate elect`."""

import asyncio
import json
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from unittest import mock

import pytest
from cluster import PATIENCE, PROGRAM, Cluster, Gateway, http, one_mode, run, until

from quorate import AsyncClient, Client, LockHeld, LockLost, Put, Rejected


def waiting(caplog):
    return [message for message in caplog.messages if message.startswith("waiting for the lock")]


@contextmanager
def elected_by_the_cli(cluster, name, value):
    """Yields the token."""
    command = [PROGRAM, "elect", name, "--value", value, "--json", "--ttl", "1m", "--url", ",".join(cluster.urls)]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            yield json.loads(process.stdout.readline())["token"]
        finally:
            process.terminate()


def test_the_library_and_the_cli_exclude_each_other(store, cluster, key, caplog):
    with store.lock(key, ttl=60, holder="python") as first:
        tried = run("lock", key, "--wait", "0", "--ttl", "1m", "--url", cluster.leader().url, "--", "true")
        assert (tried.returncode, "held by python" in tried.stderr) == (4, True), tried.stderr
    second = store.elect(key, "python", ttl=60)
    with ThreadPoolExecutor(1) as pool:
        with elected_by_the_cli(cluster, key, "cli") as token:
            with pytest.raises(LockHeld) as raised:
                store.lock(key, ttl=60, wait=0).acquire()
            assert raised.value.holder == store.leader(key).value == "cli"
            acquired = pool.submit(second.acquire)
            until(lambda: waiting(caplog))
            assert not acquired.done()
        acquired.result()
    second.release()
    assert first.token < token < second.token
    assert store.leader(key) is None
    assert not first.lost.is_set() and not second.lost.is_set()


def test_an_observer_hears_of_new_leaders_and_a_waiter_speaks_once(store, key, caplog):
    def lead_second():
        with store.elect(key, "b"):
            pass

    with ThreadPoolExecutor(1) as pool, store.observe(key) as leaders, store.watch(key) as writes:
        with store.elect(key, "a", ttl=3):
            second = pool.submit(lead_second)
            until(lambda: waiting(caplog))
            assert [next(writes).value["holder"] for _ in range(2)] == ["a", "a"], "it is renewed"
            assert next(iter(store.observe(key))).value == "a"
        second.result()
        with store.elect(key, "b"):
            assert [next(leaders).value for _ in range(3)] == ["a", "b", "b"]
    assert [message for message in waiting(caplog) if "held" in message] == [
        f"waiting for the lock {key}: {key} is held by a"
    ]


@one_mode
def test_a_lock_that_another_one_has_taken_is_lost_and_left_alone(store, key):
    with store.lock(key, ttl=2) as lock:
        store.put(key, {"holder": "thief", "id": "1"})
        assert lock.lost.wait(PATIENCE)
    assert store.leader(key).value == "thief"
    store.delete(key)
    with pytest.raises(LockLost, match="was deleted"), lock:
        assert not lock.lost.is_set()
        with pytest.raises(RuntimeError, match="in use"):
            lock.acquire()
        store.delete(key)
    assert lock.lost.is_set(), "the release has found it gone"


@one_mode
def test_the_end_of_a_block_reports_a_loss_that_the_block_has_not_seen(store, key, caplog):
    lock = store.elect(key, "first", ttl=2)
    with pytest.raises(LockLost, match=f"the lock {key} was lost before it was released: thief has it"), lock:
        store.put(key, {"holder": "thief", "id": "1"})
        until(lambda: "is lost" in caplog.text)
    assert lock.lost.is_set() and store.leader(key).value == "thief"
    store.delete(key)

    for has_seen in (lock.lost.is_set, lambda: lock.lost.wait(PATIENCE), lambda: not lock.owned()):
        with lock:
            store.delete(key)
            until(has_seen)

    # What an earlier block has seen does not count, and an early release hides nothing.
    with pytest.raises(LockLost), lock:
        store.delete(key)
        lock.release()

    with pytest.raises(ZeroDivisionError), lock:
        store.delete(key)
        raise ZeroDivisionError


@one_mode
def test_a_release_reports_once_a_loss_that_nobody_has_seen(store, key):
    lock = store.lock(key, ttl=2)
    lock.acquire()
    store.delete(key)
    with pytest.raises(LockLost, match="was deleted"):
        lock.release()
    lock.release()

    lock.acquire()
    store.delete(key)
    assert lock.lost.wait(PATIENCE)
    lock.release()

    with pytest.raises(LockLost), lock:
        store.delete(key)
    lock.release()


@one_mode
def test_a_release_hides_no_exception(cluster, key):
    with Client(cluster.urls, timeout=PATIENCE) as store, pytest.raises(ZeroDivisionError):
        lock = store.lock(key, ttl=600)
        lock.acquire()
        try:
            store.delete(key)
            raise ZeroDivisionError
        finally:
            lock.release()

    async def main():
        async with AsyncClient(cluster.urls, timeout=PATIENCE) as store:
            lock = store.lock(key, ttl=600)
            await lock.acquire()
            try:
                await store.delete(key)
                raise ZeroDivisionError
            finally:
                await lock.release()

    with pytest.raises(ZeroDivisionError):
        asyncio.run(main())


@one_mode
def test_a_lease_raises_nothing_for_a_loss(store):
    with store.lease(600) as lease:
        store.revoke(lease)
    assert lease.lost.is_set()

    lease.acquire()
    store.revoke(lease)
    lease.release()


@one_mode
def test_a_watchdog_that_hears_of_the_loss_after_the_block_does_not_hide_it(cluster, key):
    async def main():
        async with AsyncClient(cluster.urls, timeout=PATIENCE) as store:
            with pytest.raises(LockLost):
                async with store.lock(key, ttl=600) as lock:
                    watchdog = asyncio.create_task(lock.lost.wait())
                    await store.delete(key)
            await watchdog

    asyncio.run(main())


def test_a_holder_that_is_cut_off_knows_before_the_next_one_begins(connect, store, cluster, key):
    with Gateway(cluster.leader().url) as gateway, connect([gateway.url]).lock(key, ttl=1) as lock:
        gateway.always = (False, 502)
        with store.lock(key):
            assert lock.lost.is_set()


def test_a_lock_survives_lost_responses(connect, store, cluster, key):
    with Gateway(cluster.leader().url, None, None, (True, None)) as gateway:
        with connect([gateway.url]).lock(key, ttl=60) as lock:
            assert store.get(key, consistency="latest").version == lock.token
            gateway.script.append((True, None))
        assert not lock.lost.is_set()
    assert cluster.data(key) == {}


def test_a_key_with_other_data_is_no_lock(store, key):
    store.put(key, {"holder": "without an id"})
    for attempt in (store.lock(key).acquire, lambda: store.leader(key)):
        with pytest.raises(Rejected, match="is no lock"):
            attempt()
    assert store.get(key).value == {"holder": "without an id"}


@pytest.mark.parametrize("mode", ["quorum", "raft"])
def test_a_waiter_says_once_that_the_store_is_full(connect, mode, tmp_path, caplog):
    with Cluster(mode, tmp_path, size=2, MAX_STORE_BYTES="1MiB") as cluster, Gateway(cluster.leader().url) as gateway:
        store = connect(cluster.urls)
        for size in (200_000, 20_000, 2000, 200, 0):
            with pytest.raises(Rejected, match="store_full"):
                for nth in range(1000):
                    store.put(f"filler/{size}/{nth}", "x" * size)
        with pytest.raises(Rejected, match="store_full"):
            store.lock("job", wait=0).acquire()
        lock = connect([gateway.url]).lock("job", wait=PATIENCE)
        with ThreadPoolExecutor(1) as pool:
            acquired = pool.submit(lock.acquire)
            until(lambda: len(gateway.requests) >= 9)
            store.delete_prefix("filler/")
            acquired.result()
        lock.release()
    assert sum("store_full" in message for message in waiting(caplog)) == 1


@one_mode
def test_cancelled_tasks_leave_no_lock_and_lose_no_event(cluster, key):
    async def main():
        async with AsyncClient(cluster.urls, timeout=PATIENCE) as store, store.watch(key + "count") as watch:

            async def hold():
                async with store.lock(key, ttl=600):
                    holds.set()
                    await asyncio.Event().wait()

            async def add_one(count):
                await asyncio.sleep(0)
                return (count or 0) + 1

            holds = asyncio.Event()
            tasks = [asyncio.create_task(hold())]
            await holds.wait()
            tasks.append(asyncio.create_task(hold()))
            await asyncio.sleep(0.05)
            for task in reversed(tasks):
                task.cancel()
                with pytest.raises(asyncio.CancelledError):
                    await task
            assert await store.leader(key, consistency="latest") is None

            with suppress(TimeoutError):
                await asyncio.wait_for(anext(watch), 0.05)
            await asyncio.gather(*(store.update(key + "count", add_one) for _ in range(3)))
            assert [(await anext(watch)).value for _ in range(3)] == [1, 2, 3]

            async with store.lock(key, ttl=1) as lock:
                time.sleep(0.7)
                assert lock.lost.is_set(), "the loop was blocked, so nothing has renewed it"

    asyncio.run(main())


def test_acquire_is_that_of_a_threading_lock(store, key):
    first, second = store.lock(key, ttl=600), store.lock(key, ttl=600)
    assert first.acquire() is True
    assert second.acquire(False) is second.acquire(timeout=0) is False
    assert (first.owned(), second.owned(), second.locked()) == (True, False, True)
    with pytest.raises(ValueError):
        second.acquire(False, 1)
    first.release()
    first.release()
    assert (first.owned(), first.locked(), first.lost.is_set()) == (False, False, False)
    assert second.acquire(True, -1) is True
    second.release()


def test_a_write_can_depend_on_holding_the_lock(store, key):
    with store.lock(key, ttl=6) as lock:
        held = lock.held()
        until(lambda: store.get(key).version > lock.token)
        assert store.txn(when=[held], then=[Put(key + "a", 1)])
    with lock:
        assert not store.txn(when=[held], then=[Put(key + "a", 2)])
    assert store.get(key + "a").value == 1


@one_mode
def test_a_request_that_arrives_late_does_not_bring_a_holder_back(connect, store, cluster, key):
    url = cluster.leader().url
    with Gateway(url, None, (False, None)) as gateway, connect([gateway.url]).lock(key, ttl=60, wait=0) as lock:
        assert store.txn(when=[lock.held()])
    late = gateway.copies[1]
    assert b'"write"' in late["content"]
    http.post(url + gateway.requests[1], **late).raise_for_status()
    assert cluster.data(key) == {}


def test_an_observer_may_hear_that_nobody_leads(store, key):
    with store.observe(key, vacancies=True) as states:
        assert next(states) is None
        with store.elect(key, "a"):
            assert next(store.observe(key, vacancies=True)).value == "a"
        assert (next(states).value, next(states)) == ("a", None)


@one_mode
def test_a_holder_that_was_suspended_has_lost_its_lock(store, key, monkeypatch):
    clock = time.clock_gettime
    with store.lock(key, ttl=600) as lock:
        # A suspension moves this clock, but neither the monotonic one nor any timer.
        monkeypatch.setattr(time, "clock_gettime", lambda which: clock(which) + 600 * (which == time.CLOCK_BOOTTIME))
        assert lock.lost.wait(PATIENCE)


@one_mode
def test_those_who_share_a_lock_object_take_turns(store, key):
    lock = store.lock(key, ttl=600)

    def add_one():
        with lock:
            store.put(key + "count", store.get(key + "count").value + 1)
            return lock.token

    with ThreadPoolExecutor(4) as pool, lock:
        assert pool.submit(lock.acquire, False).result() is pool.submit(lock.acquire, timeout=0.01).result() is False
        assert lock.owned()
        turns = [pool.submit(add_one) for _ in range(8)]
        store.put(key + "count", 0)
    assert len({turn.result() for turn in turns}) == store.get(key + "count").value == 8


@one_mode
def test_a_holder_does_not_wait_for_itself_nor_for_a_cancelled_task(cluster, key):
    with Client(cluster.urls, timeout=PATIENCE) as store, store.lock(key, ttl=600) as lock:
        with pytest.raises(RuntimeError, match="in use"):
            lock.acquire()
        assert lock.owned()

    async def main():
        async with AsyncClient(cluster.urls, timeout=PATIENCE) as store:
            async with store.lock(key, ttl=600) as lock:
                with pytest.raises(RuntimeError, match="in use"):
                    await lock.acquire()
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(asyncio.create_task(lock.acquire()), 0.01)
                assert lock.owned()
            assert await lock.acquire(False)
            await lock.release()

    asyncio.run(main())


@one_mode
def test_the_end_of_a_block_releases_only_its_own_turn(cluster, key):
    with Client(cluster.urls, timeout=PATIENCE) as store, ThreadPoolExecutor(1) as other:
        lock = store.lock(key, ttl=600)
        for begin, end in [(lock.acquire, lock.release), (lock.__enter__, lock.__exit__)]:
            with lock:
                lock.release()
                other.submit(begin).result()
            assert lock.owned() and lock.locked()
            # Any thread may end it.
            end()
            assert not lock.locked()
        with lock:
            lock.release()
            lock.acquire()
        assert not lock.locked()
        with lock:
            # The first step of a release in another thread.
            lock._hold.stop.set()
        assert not lock.locked()


@one_mode
def test_a_block_releases_what_a_watchdog_has_taken_again_but_not_the_watchdogs_own_block(cluster, key):
    with Client(cluster.urls, timeout=PATIENCE) as store, ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as two:
        lock = store.lock(key, ttl=600)
        for watchdogs in [[one], [one, one], [one, two]]:
            with lock:
                for watchdog in watchdogs:
                    store.delete(key)
                    watchdog.submit(lock.release).result()
                    assert lock.lost.is_set()
                    watchdog.submit(lock.acquire).result()
            assert not lock.locked()

        for thread, begin, end in [(two, lock.acquire, lock.release), (one, lock.__enter__, lock.__exit__)]:
            with lock:
                store.delete(key)
                one.submit(lock.release).result()
                assert lock.lost.is_set()
                thread.submit(begin).result()
            assert lock.owned() and lock.locked()
            thread.submit(end).result()

        # Without a loss, the thread has a turn of its own.
        with lock:
            one.submit(lock.release).result()
            one.submit(lock.acquire).result()
        assert lock.owned() and lock.locked()
        lock.release()


@one_mode
def test_a_block_releases_what_a_running_watchdog_task_has_taken_again(cluster, key):
    async def watchdog(lock, taken):
        await lock.release()
        assert lock.lost.is_set()
        await lock.acquire()
        taken.set()
        await asyncio.Event().wait()

    async def main():
        async with asyncio.timeout(PATIENCE), AsyncClient(cluster.urls, timeout=PATIENCE) as store:
            taken = asyncio.Event()
            async with store.lock(key, ttl=600) as lock:
                await store.delete(key)
                task = asyncio.create_task(watchdog(lock, taken))
                await taken.wait()
            assert not await lock.locked()
            task.cancel()

    asyncio.run(main())


@one_mode
def test_tasks_share_a_lock_object_with_early_releases_and_timeouts(cluster, key):
    async def early(lock):
        async with lock:
            await lock.release()
            while not lock.owned():
                await asyncio.sleep(0.001)

    async def after(lock, task):
        async with lock:
            await task
            assert lock.owned()

    async def timed(lock):
        await asyncio.wait_for(lock.acquire(), PATIENCE)
        await lock.release()

    async def main():
        async with asyncio.timeout(PATIENCE), AsyncClient(cluster.urls, timeout=PATIENCE) as store:
            lock = store.lock(key, ttl=600)
            await asyncio.create_task(after(lock, asyncio.create_task(early(lock))))
            await asyncio.create_task(lock.acquire())
            done, waiting = await asyncio.wait([asyncio.create_task(timed(lock))], timeout=0.01)
            assert not done
            await lock.release()
            await waiting.pop()
            with mock.patch.object(lock, "acquire", wraps=lock.acquire) as acquire:
                async with lock:
                    acquire.assert_awaited_once()
            assert not await lock.locked()

    asyncio.run(main())


@one_mode
def test_a_block_releases_what_its_own_helper_task_has_acquired_and_no_other(cluster, key):
    async def other(lock, released):
        await released.wait()
        # As `wait_for` does on Python 3.11.
        await asyncio.create_task(lock.acquire())

    async def main():
        async with asyncio.timeout(PATIENCE), AsyncClient(cluster.urls, timeout=PATIENCE) as store:
            lock, released = store.lock(key, ttl=600), asyncio.Event()
            async with lock, store.lock(key + "inner", ttl=600):
                await lock.release()
                await asyncio.create_task(lock.acquire())
            assert not await lock.locked()
            task = asyncio.create_task(other(lock, released))
            async with lock:
                await lock.release()
                released.set()
                await task
            assert lock.owned() and await lock.locked()
            await lock.release()

    asyncio.run(main())
