"""Where a watch begins, and what it does without the history."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import PATIENCE, Cluster, Gateway, until

from quorate import Client, Delete, Event, Put, Rejected


def test_a_watch_begins_now_or_after_a_version(store, key):
    old = store.put(key + "a", "old")
    with store.watch(prefix=key) as watch, store.watch(key + "b", initial=True) as of_one:
        assert (watch.poll(0), of_one.poll()) == ([], [])
        version = store.txn(then=[Delete(key + "a"), Put(key + "b", 1)]).version
        changes = watch.poll()
        assert [(each.kind, each.key, each.value, each.reason) for each in changes] == [
            ("delete", key + "a", None, "deleted"),
            ("put", key + "b", 1, None),
        ]
        assert old < changes[0].version < changes[1].version <= version
        assert next(of_one) == changes[1]
    assert list(watch) == []
    assert store.watch(prefix=key, after=old).poll() == changes


def test_without_the_history_a_watch_delivers_the_differences(connect, store, cluster, key):
    first = store.put(key + "same", 0)
    store.txn(then=[Put(key + "changed", 0), Put(key + "deleted", 0)])
    node = cluster.leader()
    watcher = connect([node.url])
    with watcher.watch(prefix=key) as watch:
        store.delete(key + "deleted")
        store.put(key + "brief", 0)
        store.delete(key + "brief")
        changed = store.put(key + "changed", 1)
        added = store.put(key + "added", 1)
        forget_history(cluster, node)
        *puts, delete = watch.poll()
        assert puts == [Event("put", key + "changed", 1, changed), Event("put", key + "added", 1, added)]
        assert (delete.kind, delete.key, delete.reason) == ("delete", key + "deleted", None)
        later = store.put(key + "later", 2)
        assert next(watch) == Event("put", key + "later", 2, later)
    # It cannot know which keys there were at that version.
    with pytest.raises(Rejected, match="purged"):
        next(watcher.watch(prefix=key, after=first))


def test_a_watch_notices_another_history_behind_a_proxy_that_drops_headers(connect, cluster, key, tmp_path):
    old = cluster.leader()
    with Cluster(cluster.mode, tmp_path, size=2) as new, Gateway("") as proxy:
        for value in range(5):
            connect(new.urls).put(key + "new", value)
        leader = new.leader()

        proxy.rewrite = lambda path: leader.url + path
        with connect([proxy.url]).watch(prefix=key) as watch:
            # So that the other history has reached its position.
            for value in range(20):
                connect([old.url]).put(key + "old", value)

            proxy.rewrite = lambda path: old.url + path
            events = [(event.kind, event.key) for event in watch.poll()]
            assert events == [("put", key + "old"), ("delete", key + "new")]


def forget_history(cluster, node):
    """Writes more than `WATCH_HISTORY_BYTES`, and restarts the node."""
    with Client(cluster.urls, timeout=PATIENCE) as store:
        for _ in range(8):
            store.put("filler", "x" * 50_000)
    node.kill()
    cluster.heal()


def test_closing_a_watch_ends_the_poll_that_waits(connect, cluster, key):
    with Gateway(cluster.leader().url) as gateway, ThreadPoolExecutor(1) as pool:
        with connect([gateway.url]).watch(key) as watch:
            polled = pool.submit(watch.poll)
            until(lambda: any("wait=" in path for path in gateway.requests))
        assert polled.result() == []
        with pytest.raises(RuntimeError, match="the watch is closed") as raised:
            watch.poll()
        assert type(raised.value) is RuntimeError


@pytest.mark.filterwarnings("error")
def test_a_watch_of_a_key_that_ends_in_a_slash_warns_and_works(store, key, caplog):
    with store.watch(prefix=key + "shop/"), store.watch(key + "shop"):
        assert "prefix=" not in caplog.text
    with store.watch(key + "shop/") as watch:
        version = store.put(key + "shop/", 1)
        assert next(watch).version == version
    assert caplog.text.count(f"watch(prefix='{key}shop/')") == 1
