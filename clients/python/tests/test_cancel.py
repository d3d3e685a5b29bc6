"""A task may be cancelled after any turn of the event loop, and leaves nothing behind."""

import asyncio
from contextlib import suppress

import pytest
from cancelling import at_every_turn, cancel_a_read
from cluster import PATIENCE, tickets

from quorate import AsyncClient, LockHeld


def test_a_cancelled_read_leaves_no_socket(cluster):
    cancel_a_read(cluster.leader().url)


@pytest.mark.parametrize("kind", ["lock", "waiter", "lease"])
def test_a_cancelled_block_leaves_nothing_in_the_cluster(cluster, key, kind):
    url, ttl = cluster.leader().url, 777

    async def block(held):
        with suppress(LockHeld):
            async with held:
                await asyncio.sleep(0)

    async def scenario(cancelled):
        async with AsyncClient(url, timeout=PATIENCE) as store:
            if kind == "waiter":
                async with store.lock(key, ttl=ttl):
                    await cancelled(block(store.lock(key, ttl=ttl, wait=0.01)))
            else:
                await cancelled(block(store.lock(key, ttl=ttl) if kind == "lock" else store.lease(ttl)))

    at_every_turn(scenario)
    assert cluster.data(key) == tickets(cluster, key) == {}
    assert [
        lease for lease in cluster.http.get(f"{url}/leases").json()["leases"] if lease["ttl_ms"] == ttl * 1000
    ] == []
