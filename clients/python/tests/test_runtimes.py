"""Calls run on their caller's thread, also where no other one can."""

import asyncio
import socket
import subprocess
import sys
import threading

import pytest
from cluster import PATIENCE, PROGRAMS, one_mode

from quorate import AsyncClient, Client

pytestmark = one_mode


def run_program(name, cluster, *arguments):
    command = [sys.executable, PROGRAMS / name, f"localhost:{cluster.leader().port}", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE)
    assert (done.returncode, done.stderr) == (0, "")


def test_a_call_starts_no_thread(store, key, monkeypatch):
    monkeypatch.delattr(threading.Thread, "start")
    assert store.put(key, 1) == store.get(key).version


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
