"""Many calls of one client at once."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from cancelling import sockets
from cluster import PATIENCE, one_mode

from quorate import AsyncClient, Unavailable
from quorate._core import hedges

pytestmark = one_mode

FOR_EVER = 86400


def test_a_crowd_shares_its_connections_and_gets_past_frozen_nodes(cluster, key):
    frozen = cluster.followers()[0]

    async def main():
        before, urls = sockets(), [frozen.url, f"{frozen.url}/twin", *cluster.urls]
        async with asyncio.timeout(PATIENCE), AsyncClient(urls, timeout=FOR_EVER) as store:
            assert len(set(await asyncio.gather(*(store.put(key, nth) for nth in range(400))))) == 400
            assert len(sockets() - before) <= 100

    with frozen.frozen():
        asyncio.run(main())


def test_calls_wait_for_a_turn_but_locks_renewals_and_watches_do_not(cluster, key, monkeypatch):
    async def main():
        async with AsyncClient(cluster.urls, timeout=PATIENCE) as store:
            lease = await store.grant(PATIENCE)
            monkeypatch.setattr("quorate._core.turns.CALLS_MAX", 0)
            with pytest.raises(Unavailable, match="nothing was stored"):
                await store.put(key + "late", 1, timeout=0.05)
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(store.put(key + "cancelled", 1, timeout=FOR_EVER), 0.05)
            async with store.watch(key) as watch, store.lock(key, ttl=PATIENCE) as lock:
                assert (await anext(watch)).version == lock.token
                assert await store.keep_alive(lease)
            monkeypatch.setattr("quorate._core.turns.CALLS_MAX", 1)
            await store.update(key, lambda _: store.revoke(lease))

    asyncio.run(main())
    assert cluster.data(key) == {key: True}


def test_local_reads_do_not_queue_behind_calls_that_wait_for_the_leader(cluster, key):
    leader, follower = cluster.leader(), cluster.followers()[0]

    async def main():
        async with AsyncClient([follower.url, leader.url], timeout=FOR_EVER) as store:
            await store.put(key, 1, quorum="all")
            with leader.frozen():
                writes = asyncio.gather(*(store.put(key + "other", nth) for nth in range(120)))
                latest_reads = asyncio.gather(*(store.get(key) for _ in range(120)))
                await asyncio.sleep(0)
                for consistency in ("session", "stale"):
                    assert (await store.get(key, consistency=consistency, timeout=PATIENCE)).value == 1
            await asyncio.gather(writes, latest_reads)

    asyncio.run(main())


def test_a_call_wakes_the_next_one_in_another_event_loop(cluster, key, monkeypatch):
    monkeypatch.setattr("quorate._core.turns.CALLS_MAX", 1)
    # No timer ends the wait for a turn.
    monkeypatch.setattr("quorate._core.steps.SLICE_S", FOR_EVER)
    store = AsyncClient(cluster.urls, timeout=FOR_EVER)

    async def write():
        async with asyncio.timeout(PATIENCE):
            return [await store.put(key, nth) for nth in range(10)]

    with ThreadPoolExecutor(2) as threads:
        one, other = threads.map(asyncio.run, [write(), write()])
    assert len({*one, *other}) == 20
    asyncio.run(store.close())


def test_silent_nodes_get_only_the_hedges_of_the_budget(cluster, key, monkeypatch):
    monkeypatch.setattr(hedges, "now", lambda: 0)

    async def main():
        async with AsyncClient(cluster.urls, timeout=FOR_EVER) as store:
            before, calls = sockets(), [asyncio.create_task(store.txn()) for _ in range(20)]
            await asyncio.wait(calls, timeout=0.7)
            assert len(sockets() - before) <= 20 + 10 + 1, "the last call with a token asks every node"
            frozen.close()
            assert all(await asyncio.gather(*calls))

    with ExitStack() as frozen:
        for node in cluster.nodes:
            frozen.enter_context(node.frozen())
        asyncio.run(main())
