"""The guarantees while the leader is killed again and again."""

import itertools
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from cluster import until

from quorate import LockLost

KILLS = 2


def under_kills(cluster, *workers):
    """Repeats each worker in a thread, with progress before and after every kill. Returns the number of calls."""
    done, is_over = [], threading.Event()

    def repeat(worker):
        while not is_over.is_set():
            worker()
            done.append(worker)

    with ThreadPoolExecutor(len(workers)) as pool:
        running = [pool.submit(repeat, worker) for worker in workers]
        try:
            for kill in range(KILLS + 1):
                if kill:
                    cluster.restart_leader()
                goal = len(done) + 10
                until(lambda goal=goal: len(done) >= goal or any(each.done() for each in running))
        finally:
            is_over.set()
        for each in running:
            each.result()
    return len(done)


def test_a_counter_that_eight_clients_increment_ends_exact(connect, cluster, key):
    # Each client has two threads.
    clients = [connect(random.sample(cluster.urls, 3)) for _ in range(8)] * 2
    workers = [lambda store=store: store.update(key, lambda count: (count or 0) + 1) for store in clients]
    assert under_kills(cluster, *workers) == cluster.data(key)[key]


def test_increments_count_exactly_once(connect, cluster, key):
    clients, counts = [connect(random.sample(cluster.urls, 3)) for _ in range(4)], []
    workers = [lambda store=store: counts.append(store.increment(key).value) for store in clients]
    assert under_kills(cluster, *workers) == cluster.data(key)[key]
    assert sorted(counts) == list(range(1, len(counts) + 1))


def test_holders_of_a_lock_never_overlap(connect, cluster, key):
    holders, tokens = [], []

    def hold(store):
        with suppress(LockLost), store.lock(key, ttl=6) as lock:
            holders.append(lock)
            tokens.append(lock.token)
            time.sleep(0.02)
            # A holder that this machine has starved may be late, but it must know.
            assert sum(not each.lost.is_set() for each in list(holders)) <= 1
            holders.remove(lock)

    clients = [connect(random.sample(cluster.urls, 3)) for _ in range(4)]
    assert under_kills(cluster, *(lambda store=store: hold(store) for store in clients)) == len(tokens)
    assert tokens == sorted(set(tokens))


def test_a_map_kept_by_a_watch_ends_equal_to_the_data(connect, store, cluster, key):
    numbers, kept, versions = itertools.count(), {}, []

    def write():
        name = f"{key}{random.randrange(8)}"
        store.put(name, next(numbers)) if random.random() < 0.6 else store.delete(name)

    def follow():
        for event in watch:
            versions.append(event.version)
            if event.key == key + "end":
                return
            if event.kind == "put":
                kept[event.key] = event.value
            else:
                del kept[event.key]

    store.put(key + "before", 0)
    watcher = connect([cluster.leader().url, *cluster.urls])
    with ThreadPoolExecutor(1) as pool, watcher.watch(prefix=key, initial=True) as watch, store.lease(15) as lease:
        store.put(key + "leased", 0, lease=lease)
        following = pool.submit(follow)
        under_kills(cluster, write, write)
        expected = cluster.data(key)
        until(lambda: kept == expected or following.done())
        store.put(key + "end", 0)
        following.result()
    assert kept == expected
    assert key + "leased" in kept and not lease.lost.is_set()
    assert versions == sorted(versions)
