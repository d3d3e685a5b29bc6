"""Calls run on their caller's thread, also where no other one can."""

import asyncio
import gc
import logging
import random
import socket
import subprocess
import sys
import threading
import time

import pytest
from cancelling import sockets
from cluster import PATIENCE, PROGRAMS, one_mode, until

from quorate import AsyncClient, Client, Unavailable

pytestmark = one_mode


def run_program(name, cluster, *arguments):
    command = [sys.executable, PROGRAMS / name, f"localhost:{cluster.leader().port}", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE)
    assert (done.returncode, done.stderr) == (0, "")


def test_a_call_starts_no_thread(store, key, monkeypatch):
    monkeypatch.delattr(threading.Thread, "start")
    assert store.put(key, 1) == store.get(key).version


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_an_event_loop_does_not_keep_the_connection_of_a_dropped_client(cluster, key, loop, monkeypatch):
    monkeypatch.setattr("quorate._http.loops._LINGER_S", 3600)
    before = sockets()
    asyncio.run_coroutine_threadsafe(AsyncClient(cluster.urls, timeout=PATIENCE).get(key), loop).result()
    until(lambda: gc.collect() >= 0 and sockets() <= before)


def test_a_client_may_be_closed_while_another_event_loop_watches_its_connection(cluster, key, loop):
    before = sockets()
    for _ in range(3):
        # Each connection may get the descriptor of the one before it.
        store = AsyncClient(cluster.urls, timeout=PATIENCE)
        assert asyncio.run_coroutine_threadsafe(store.get(key), loop).result() is None
        assert asyncio.run(store.get(key)) is None
        asyncio.run(store.close())
    until(lambda: sockets() <= before)


def test_the_connections_of_an_idle_event_loop_serve_another(cluster, key):
    async def put_at_once():
        return set(await asyncio.gather(*(store.put(key, nth) for nth in range(8))))

    store = AsyncClient(f"localhost:{cluster.leader().port}", timeout=PATIENCE)
    with asyncio.Runner() as first, asyncio.Runner() as second:
        assert [len(runner.run(put_at_once())) for runner in (first, second, first)] == [8, 8, 8]
        second.run(store.close())


def test_finalizers_use_the_client_while_python_exits(cluster, key):
    run_program("exiting.py", cluster, key)
    assert cluster.data(key) == {key + "del": 1, key + "generator": 1}


def test_an_exit_handler_may_import_the_library(cluster, key):
    run_program("late_import.py", cluster, key)
    assert cluster.data(key) == {key: 1}


def test_a_program_may_resolve_names_itself(connect, cluster, key, monkeypatch):
    real, hosts = socket.getaddrinfo, {"localhost": "127.0.0.1"}
    store = connect(f"localhost:{cluster.leader().port}")
    monkeypatch.setattr(socket, "getaddrinfo", lambda host, *rest: real(hosts[host], *rest))
    assert store.put(key, 1) == store.get(key).version


@pytest.mark.parametrize("patch", ["patch_socket", "patch_all"])
def test_greenlets_share_a_client(cluster, key, patch):
    run_program("greenlets.py", cluster, key, patch)
    assert cluster.data(key) == {key + "count": 3, key + "seen": 0}


@pytest.mark.parametrize("patch", ["none", "patch_socket", "patch_all"])
def test_a_mirror_goes_on_in_forked_children_and_in_their_parent(cluster, key, patch):
    run_program("mirroring.py", cluster, key, patch)


def test_a_greenlet_s_watch_goes_on_in_a_forked_child(cluster, key):
    run_program("forked_watch.py", cluster, key)


def test_an_event_loop_need_not_watch_sockets(cluster, key, monkeypatch):
    class AsOnWindows(asyncio.SelectorEventLoop):
        add_reader, add_writer = asyncio.AbstractEventLoop.add_reader, asyncio.AbstractEventLoop.add_writer

    async def main():
        async with AsyncClient(f"localhost:{cluster.leader().port}", timeout=PATIENCE) as store:
            assert await store.put(key, 1) == (await store.get(key)).version

    monkeypatch.delattr("select.poll")
    with asyncio.Runner(loop_factory=AsOnWindows) as runner:
        runner.run(main())


def test_the_error_of_a_signal_handler_reaches_the_caller(cluster, key, monkeypatch):
    def interrupted(*_):
        monkeypatch.undo()
        raise TimeoutError("alarm")

    with Client(cluster.urls) as store:
        for call in ("connect", "send", "recv"):
            monkeypatch.setattr(socket.socket, call, interrupted)
            with pytest.raises(TimeoutError, match="alarm"):
                store.get(key)
            assert store.get(key) is None


def test_a_lookup_needs_neither_the_loops_clock_nor_the_programs_random_numbers(cluster, key, monkeypatch):
    class AsUnderFreezegun(asyncio.SelectorEventLoop):
        def time(self):
            return 0

    async def main():
        watchdog = threading.Timer(PATIENCE, runner.get_loop().call_soon_threadsafe, [asyncio.current_task().cancel])
        watchdog.start()
        async with AsyncClient(url, timeout=PATIENCE) as store:
            assert await store.put(key, 1)
        watchdog.cancel()

    url, resolve, state = f"localhost:{cluster.leader().port}", socket.getaddrinfo, random.getstate()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *args: time.sleep(0.05) or resolve(*args))
    with asyncio.Runner(loop_factory=AsUnderFreezegun) as runner:
        runner.run(main())
    assert random.getstate() == state


def test_calls_share_a_silent_lookup_only_for_a_moment(connect, cluster, key, monkeypatch):
    store, resolve = connect(f"localhost:{cluster.leader().port}"), socket.getaddrinfo
    is_asked, responds, clock = threading.Event(), threading.Event(), time.clock_gettime
    monkeypatch.setattr("quorate._http.dialer._SHARED_S", 600)
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_: is_asked.set() or responds.wait(2 * PATIENCE))
    for _ in range(2):
        with pytest.raises(Unavailable):
            store.put(key, 1, timeout=0.1)
        assert is_asked.wait(PATIENCE)
        monkeypatch.setattr(socket, "getaddrinfo", resolve)
    monkeypatch.setattr(time, "clock_gettime", lambda which: clock(which) + 600)
    assert store.put(key, 1)
    responds.set()


def test_each_request_is_logged_without_its_token_and_value(connect, cluster, key, caplog):
    url = cluster.leader().url
    with caplog.at_level(logging.DEBUG, "quorate.http"):
        connect(url, token="secret-token").put(key, "secret-value")
    assert f"POST {url}/write: 200 after " in caplog.text and "secret" not in caplog.text
