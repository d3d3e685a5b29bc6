"""Waiters for a lock are served in order."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import PATIENCE, Gateway, one_mode, tickets, until

from quorate import LockHeld


def queue_up(pool, store, key, caplog, ttls):
    """Starts one waiter after the other. Each returns its token."""

    def hold(ttl):
        with store.lock(key, ttl=ttl, wait=2 * PATIENCE) as lock:
            return lock.token

    waiters = []
    for ttl in ttls:
        waiters.append(pool.submit(hold, ttl))
        until(lambda: caplog.text.count("is held by") == len(waiters))
    return waiters


def test_waiters_are_served_in_order_with_a_few_requests_each(connect, cluster, key, caplog):
    count = 20
    with Gateway(cluster.leader().url) as gateway, ThreadPoolExecutor(count) as pool:
        store = connect([gateway.url])
        with store.lock(key, ttl=600):
            waiters = queue_up(pool, store, key, caplog, [600] * count)
            assert [entry.key for entry in store.list() if key in entry.key] == [key], "the queue is hidden"
            gateway.requests.clear()
            gateway.copies.clear()
        tokens = [waiter.result() for waiter in waiters]
    assert tokens == sorted(set(tokens))
    # The number of long polls and renewals depends on the time, but a waiter that wakes sends another request.
    renewals = sum(b'"exists"' in copy["content"] for copy in gateway.copies)
    assert sum(not path.startswith("/watch") for path in gateway.requests) - renewals <= 7 * count
    assert tickets(cluster, key) == {}


@one_mode
def test_a_waiter_keeps_its_place_when_it_renews_its_ticket(store, cluster, key, caplog):
    with ThreadPoolExecutor(2) as pool, store.lock(key, ttl=600):
        first, second = queue_up(pool, store, key, caplog, [6, 600])
        until(lambda: any(tickets(cluster, key).values()))
    assert first.result() < second.result()


def test_a_waiter_that_gives_up_or_dies_makes_way(connect, store, cluster, key, caplog):
    dying = connect(cluster.urls)
    with ThreadPoolExecutor(1) as pool, store.lock(key, ttl=600):
        with pytest.raises(LockHeld):
            store.lock(key, ttl=600, wait=0.1).acquire()
        assert tickets(cluster, key) == {}
        caplog.clear()
        (waiter,) = queue_up(pool, dying, key, caplog, [2])
        dying.close()
        assert type(waiter.exception()) is RuntimeError
    with store.lock(key, ttl=600, wait=PATIENCE):
        assert tickets(cluster, key) == {}


@one_mode
def test_a_ticket_names_its_waiter(store, cluster, key):
    def wait():
        with store.lock(key, ttl=600, wait=PATIENCE, holder="job #" + "é" * 100):
            pass

    with ThreadPoolExecutor(1) as pool, store.lock(key, ttl=600):
        waiter = pool.submit(wait)
        until(lambda: tickets(cluster, key))
        assert [ticket.rpartition("=")[2] for ticket in tickets(cluster, key)] == ["job _" + "é" * 59]
    waiter.result()


@one_mode
def test_a_waiter_queues_without_its_name_if_that_does_not_fit(store, cluster, key, caplog):
    # The ticket's prefix, `#` and the id fill MAX_KEY_BYTES.
    name = key.ljust(1024 - 53, "n")
    with ThreadPoolExecutor(2) as pool, store.lock(name, ttl=600):
        first, second = queue_up(pool, store, name, caplog, [600, 600])
        assert [len(ticket) for ticket in tickets(cluster, name)] == [1024, 1024]
    assert first.result() < second.result()


@one_mode
def test_a_ticket_is_short_and_a_live_waiter_gets_its_place_back(store, cluster, key, caplog):
    with ThreadPoolExecutor(2) as pool, store.lock(key, ttl=600):
        first, second = queue_up(pool, store, key, caplog, [3600, 3600])
        queue = store.list(f"_quorate/probe/lock/{key}#", expiry=True)
        assert [ticket.ttl < 10 for ticket in queue] == [True, True]
        earliest = min(queue, key=lambda ticket: ticket.value or ticket.version).key
        assert store.delete(earliest)
        until(lambda: earliest in tickets(cluster, key))
    assert first.result() < second.result()
