"""A mirror of a healthy cluster."""

import asyncio
import re
import sys
import threading
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from cluster import PATIENCE, Gateway, free_port, http, one_mode, until

from quorate import AsyncClient, Client, Delete, Entry, Put, Unavailable


@pytest.fixture
def no_periodic_syncs(monkeypatch):
    monkeypatch.setattr("quorate._core.mirror._SYNC_INTERVAL_S", 10 * PATIENCE)


def is_long_poll(path):
    return re.search(r"wait=\d{4,}ms", path) is not None


def keepers():
    return [thread for thread in threading.enumerate() if thread.name.startswith("quorate mirror")]


def test_a_mirror_is_loaded_and_follows_each_change(store, key, no_periodic_syncs):
    values = {"z": None, "ü": b"\xff", "a\nb": {"text": "\n\nevent: synced\ndata: {}\n"}, "\U0001f600": 2**70}
    for name, value in values.items():
        store.put(key + name, value)
    store.put(key.rstrip("/"), "outside")

    with store.mirror(key) as mirror:
        assert mirror.list() == store.list(key) and len(mirror.list()) == len(values)
        assert [mirror.get(key + name).value for name in values] == list(values.values())
        assert (mirror.get(key + "missing"), mirror.changed(), mirror.changed(0)) == (None, 1, 1)

        version = store.put(key + "b", b"new", ttl=600)
        assert mirror.changed(1) == 2
        assert (mirror.get(key + "b"), mirror.get(key + "b").ttl) == (Entry(key + "b", b"new", version), None)

        store.delete(key + "z")
        assert mirror.changed(2) == 3
        assert mirror.get(key + "z") is None and mirror.list() == store.list(key)

        store.put(key.rstrip("/"), "still outside")
        mirror.sync()
        assert mirror.changed(3, timeout=0.05) == 3
        with pytest.raises(ValueError, match="outside the mirror"):
            mirror.get("z")


def test_a_sync_interrupts_the_poll_and_brings_every_earlier_write(connect, store, cluster, key, no_periodic_syncs):
    def write_and_read(name):
        for count in range(15):
            store.put(key + name, count)
            # A poll waits for 15 s.
            mirror.sync(timeout=10)
            assert mirror.get(key + name).value == count
        mirror.sync(timeout=10)

    with connect([cluster.followers()[0].url]).mirror(key) as mirror, ThreadPoolExecutor(4) as pool:
        list(pool.map(write_and_read, "abcd"))


@one_mode
def test_a_thread_s_poll_is_interrupted_without_a_timer(cluster, key, no_periodic_syncs, monkeypatch):
    for name in ("quorate._http.threads._STOP_S", "quorate._core.steps.SLICE_S"):
        monkeypatch.setattr(name, PATIENCE)
    with Gateway(cluster.leader().url) as gateway, Client(gateway.url, timeout=PATIENCE) as store:
        with store.mirror(key) as mirror:
            until(lambda: is_long_poll(gateway.requests[-1]))
            mirror.sync(timeout=10)


@one_mode
def test_reads_make_no_request_and_cannot_change_the_copy(connect, store, cluster, key, no_periodic_syncs):
    store.put(key, {"users": [1]})
    with Gateway(cluster.leader().url) as gateway, connect([gateway.url]).mirror(key) as mirror:
        until(lambda: is_long_poll(gateway.requests[-1]))
        gateway.requests.clear()
        mirror.get(key).value["users"].append(2)
        mirror.list()[0].value.clear()
        assert (mirror.get(key).value, gateway.requests) == ({"users": [1]}, [])


@one_mode
def test_a_value_that_cannot_be_decoded_harms_only_its_reader(store, cluster, key, request):
    def write_text(name, text):
        body = f'{{"key":"{key}{name}","value":{text}}}'
        headers = {"content-type": "application/json"}
        http.post(f"{cluster.leader().url}/write", content=body, headers=headers).raise_for_status()

    # Nodes accept only what Python parses by default.
    request.addfinalizer(partial(sys.set_int_max_str_digits, sys.get_int_max_str_digits()))
    sys.set_int_max_str_digits(640)

    write_text("listed", "1" * 700)
    write_text("lines", "[\n1,\r\n2\n\n]")
    with store.mirror(key) as mirror:
        write_text("polled", "1" * 700)
        store.put(key + "good", 1)
        mirror.sync()
        assert (mirror.get(key + "good").value, mirror.get(key + "lines").value) == (1, [1, 2])
        for name in ("listed", "polled"):
            with pytest.raises(Exception, match="Integer value out of range"):
                mirror.get(key + name)


def test_no_reader_sees_a_part_of_a_transaction(connect, store, cluster, key):
    def write(writer):
        for count in range(60):
            kept, gone = ("x", "y") if count % 2 else ("y", "x")
            puts = [Put(key + name, [writer, count]) for name in [*names, kept]]
            store.txn(then=[Delete(key + gone), *puts])

    names = [f"n{nth:02}" for nth in range(40)]
    write("first")
    interval = sys.getswitchinterval()
    with connect(cluster.urls).mirror(key) as wrapped, ThreadPoolExecutor(3) as pool:
        # Also the mirror for asyncio is read from this thread, while its task changes it.
        mirror = getattr(wrapped, "_target", wrapped)
        sys.setswitchinterval(1e-5)
        try:
            writers = [pool.submit(write, writer) for writer in range(3)]
            while not all(writer.done() for writer in writers):
                entries = mirror.list()
                assert len(entries) == len(names) + 1 and len({tuple(entry.value) for entry in entries}) == 1
                assert mirror.get(key + names[0]).version < mirror.get(key + names[-1]).version
                assert len({tuple(entry.value) for entry in store.get_many(key + name for name in names)}) == 1
        finally:
            sys.setswitchinterval(interval)

        assert [writer.result() for writer in writers] == [None] * 3
        wrapped.sync()
        assert mirror.list() == store.list(key)


@one_mode
def test_a_change_does_not_copy_a_large_mirror(store, key):
    for first in range(0, 20_000, 100):
        store.txn(then=[Put(f"{key}{nth}", nth) for nth in range(first, first + 100)])

    with store.mirror(key) as mirror:
        tracemalloc.start()
        try:
            store.txn(then=[Put(key + "0", "new"), Delete(key + "1")])
            mirror.sync()
            _, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert mirror.get(key + "0").value == "new" and len(mirror.list()) == 19_999

    # The buffer for a response has 100 KiB, and the dict of the keys 400.
    assert peak_bytes < 300 * 1024
    store.delete_prefix(key)


@one_mode
def test_it_syncs_by_itself(store, key, monkeypatch):
    monkeypatch.setattr("quorate._core.mirror._SYNC_INTERVAL_S", 0.2)
    with store.mirror(key) as mirror:
        for _ in range(2):
            until(lambda: mirror.age > 0.15)
            until(lambda: mirror.age < 0.15)


@one_mode
@pytest.mark.parametrize("closed", ["mirror", "client"])
def test_reads_and_waits_raise_once_it_is_closed(store, key, closed):
    with store.mirror(key) as mirror, ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(mirror.changed, 1)
        {"mirror": mirror, "client": store}[closed].close()
        for call in (waiting.result, lambda: mirror.get(key), mirror.list, mirror.sync, lambda: mirror.age):
            with pytest.raises(RuntimeError, match=f"the {closed} is closed"):
                call()
        until(lambda: not keepers())


@one_mode
def test_a_mirror_that_is_dropped_ends_its_thread(cluster, key):
    with Client(cluster.urls, timeout=PATIENCE) as store:
        assert store.mirror(key).list() == []
        until(lambda: not keepers())


def test_it_does_not_begin_without_a_node(connect):
    with pytest.raises(Unavailable), connect([f"127.0.0.1:{free_port()}"], timeout=0.2).mirror("flags/"):
        pytest.fail("the mirror is not loaded")
    until(lambda: not keepers())


@one_mode
def test_a_mirror_for_asyncio_is_loaded_by_its_block_and_outlives_an_event_loop(cluster, key):
    async def write_and_read(value):
        await store.put(key, value)
        await mirror.sync()
        return mirror.get(key).value

    async def leave():
        mirror.list()
        await mirror.__aexit__()
        await store.close()
        return len(asyncio.all_tasks())

    store = AsyncClient(cluster.urls, timeout=PATIENCE)
    mirror = store.mirror(key)
    with pytest.raises(RuntimeError, match="async with"):
        mirror.get(key)

    asyncio.run(mirror.__aenter__())
    assert [asyncio.run(write_and_read(value)) for value in (1, 2)] == [1, 2]
    assert mirror.get(key).value == 2
    assert asyncio.run(leave()) == 1
