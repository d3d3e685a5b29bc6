"""The caller's own headers."""

import asyncio
from contextvars import ContextVar

import pytest
from cluster import PATIENCE, Cluster, Gateway, one_mode, until

from quorate import AsyncClient, Client, Rejected

TRACE_ID = "4bf92f3577b34da6a3ce929d0e0e4736"


def test_a_traceparent_reaches_the_node_s_log(connect, tmp_path):
    with Cluster("quorum", tmp_path, size=2, LOG="info,quorate::http=debug") as cluster:
        store = connect(cluster.urls, headers={"Traceparent": f"00-{TRACE_ID}-00f067aa0ba902b7-01"})
        with pytest.raises(Rejected):
            store.put("key", 1, quorum=99)
        until(lambda: TRACE_ID in cluster.leader().log.read_text())


@one_mode
def test_every_request_has_them(connect, cluster, key):
    with Gateway(cluster.leader().url, (True, None)) as gateway:
        store = connect([gateway.url], headers=lambda: {"X-App": "shop", "User-Agent": "shop/1"})
        with store.lock(key + "lock"), store.lease(), store.watch(key) as watch:
            assert store.put(key, 1) == next(watch).version == store.get(key, consistency="session").version
    assert {(*each.get_all("x-app"), *each.get_all("user-agent")) for each in gateway.headers} == {("shop", "shop/1")}


@one_mode
def test_a_function_runs_in_the_caller_s_context(cluster, key):
    span = ContextVar("span")

    async def put(store, name):
        span.set(name)
        await store.put(key, name)

    async def main():
        async with AsyncClient(gateway.url, timeout=PATIENCE, headers=lambda: {"x-span": span.get()}) as store:
            await asyncio.gather(put(store, "a"), put(store, "b"))
            with pytest.raises(LookupError):
                await store.put(key, "never")

    with Gateway(cluster.leader().url) as gateway:
        asyncio.run(main())
    assert sorted(headers["x-span"] for headers in gateway.headers) == ["a", "b"]


@pytest.mark.parametrize(
    "wrong",
    [
        {"x": "secret\r\nhost: other"},
        {"x": b"secret"},
        {"x y": "secret"},
        {1: "secret"},
        {"Authorization": "Bearer secret"},
        {"Idempotency-Key": "secret"},
        {"content-length": "0"},
        {"quorate-retry-age": "0"},
        [("x", "secret")],
    ],
)
def test_a_wrong_header_is_an_error_before_any_request(wrong):
    with Gateway(None) as gateway:
        with pytest.raises((TypeError, ValueError), match="header") as raised:
            Client(gateway.url, headers=wrong)
        with Client(gateway.url, headers=lambda: wrong) as store, pytest.raises(raised.type, match="header"):
            store.put("key", 1)
    assert gateway.requests == [] and "secret" not in str(raised.value)
