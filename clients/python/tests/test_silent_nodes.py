"""Nodes and resolvers that do not respond. A client that waited one of them out would not finish these tests."""

import asyncio
import socket
import threading
from contextlib import suppress

import pytest
from cancelling import sockets
from cluster import PATIENCE, Cluster, free_port, one_mode, until

from quorate import AsyncClient, Unavailable

FOR_EVER = 86400


@pytest.fixture(scope="module", params=["quorum", "raft"])
def five(request, tmp_path_factory):
    with Cluster(request.param, tmp_path_factory.mktemp("five"), size=5) as cluster:
        yield cluster


def test_two_frozen_nodes_of_five_stop_no_call_and_cost_no_lock(connect, five, key):
    # In raft mode the leader is one of them.
    first, second = five.leader() if five.mode == "raft" else five.followers()[1], five.followers()[0]

    def client():
        return connect([first.url, second.url, *five.urls], timeout=FOR_EVER)

    with client().lock(key, ttl=12) as lock, first.frozen(), second.frozen():
        store = client()
        assert store.put(key + "a", 1) == client().get(key + "a", consistency="latest").version
        until(lambda: store.get(key).version > lock.token)
        assert store.txn(when=[lock.held()])
    assert not lock.lost.is_set()


def test_calls_and_watches_fail_over_under_the_caller_s_own_timeout(cluster, key):
    frozen = cluster.followers()[0]
    urls = [frozen.url, *cluster.urls]

    async def in_ticks(call):
        async with asyncio.timeout(PATIENCE):
            while True:
                with suppress(TimeoutError):
                    # Less than the client waits before it asks a second node.
                    return await asyncio.wait_for(call(), 0.2)

    async def main():
        async with AsyncClient(urls, timeout=FOR_EVER) as store, AsyncClient(urls, timeout=FOR_EVER) as watcher:
            async with watcher.watch(key) as watch:
                with frozen.frozen():
                    assert await in_ticks(lambda: store.get(key)) is None
                    assert await store.put(key, 1) == (await in_ticks(watch.__anext__)).version

    asyncio.run(main())


@one_mode
def test_a_call_ends_at_its_own_timeout_and_closes_its_socket(connect, cluster, key):
    frozen = cluster.followers()[0]
    store, before = connect([frozen.url], timeout=FOR_EVER), sockets()
    with frozen.frozen():
        for call in (store.get, store.list, store.leader, lambda key, timeout: store.update(key, str, timeout=timeout)):
            with pytest.raises(Unavailable, match="in time"):
                call(key, timeout="50ms")
        until(lambda: sockets() <= before)


@one_mode
def test_a_silent_resolver_is_passed_over_and_its_late_result_sends_nothing(connect, cluster, key, monkeypatch):
    leader, resolve, responds, lookups = cluster.leader(), socket.getaddrinfo, threading.Event(), []

    def resolver(host, *args, **kwargs):
        if host in ("localhost", b"localhost"):
            lookups.append(threading.current_thread())
            responds.wait()
        return resolve("127.0.0.1", *args, **kwargs)

    monkeypatch.setattr(socket, "getaddrinfo", resolver)
    silent = f"http://localhost:{leader.port}"
    try:
        with pytest.raises(Unavailable, match="nothing was stored"):
            connect([silent], timeout=FOR_EVER).put(key + "never", 1, timeout=0.1)
        store = connect([silent, leader.url], timeout=FOR_EVER)
        store.put(key, 1)
        until(lambda: len(lookups) >= 2)
    finally:
        responds.set()
    until(lambda: not any(thread.is_alive() for thread in lookups))
    store.put(key, 2)
    assert cluster.data(key) == {key: 2}


@one_mode
def test_a_slow_lookup_serves_later_calls_until_a_newer_result_replaces_it(connect, cluster, key, monkeypatch):
    port, responds, lookups = cluster.leader().port, threading.Event(), []

    def resolver(*_):
        lookups.append(threading.current_thread())
        responds.wait()
        if port is None:
            raise socket.gaierror(socket.EAI_NONAME, "no such name")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port))]

    def finish_lookups():
        until(lambda: lookups)
        responds.set()
        until(lambda: not any(thread.is_alive() for thread in lookups))
        responds.clear()
        lookups.clear()

    def fails():
        with pytest.raises(Unavailable):
            store.put(key, 1, timeout=0.2)

    store = connect(f"localhost:{port}")
    monkeypatch.setattr(socket, "getaddrinfo", resolver)
    monkeypatch.setattr("quorate._http.dialer._SHARED_S", 0)
    # Every call needs a new connection.
    monkeypatch.setattr("quorate._http.pool._IDLE_S", 0)
    try:
        fails()
        finish_lookups()
        assert store.put(key, 1)

        # A lookup that may still be quick is waited for, because the name may have moved.
        finish_lookups()
        monkeypatch.setattr("quorate._http.dialer._SHARED_S", 600)
        fails()

        port = None
        finish_lookups()
        monkeypatch.setattr("quorate._http.dialer._SHARED_S", 0)
        fails()
    finally:
        responds.set()


@one_mode
def test_a_name_leads_past_a_silent_and_a_dead_address(connect, cluster, key, monkeypatch):
    # With a full backlog, it leaves a connect without a response.
    with socket.create_server(("127.0.0.1", 0), backlog=0) as full, socket.create_connection(full.getsockname()):
        ports = [full.getsockname()[1], free_port(), cluster.leader().port]
        found = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port)) for port in ports]
        monkeypatch.setattr(socket, "getaddrinfo", lambda *_: found)
        assert connect([f"localhost:{ports[-1]}"], timeout=FOR_EVER).put(key, 1)
