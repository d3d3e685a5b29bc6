"""Another cluster, or another history, at an address that the client uses."""

from contextlib import suppress

import pytest
from cluster import PATIENCE, Cluster, Gateway, http, one_mode, until

from quorate import LockLost, Unavailable


@pytest.mark.parametrize("mode", ["quorum", "raft"])
def test_a_watch_and_a_lock_notice_an_empty_restart_that_they_have_missed(connect, mode, tmp_path, caplog):
    with Cluster(mode, tmp_path, size=2) as cluster:
        store, other = connect(cluster.urls), connect(cluster.urls)
        with pytest.raises(LockLost), store.lock("lock", ttl=600) as lock:
            position = store.put("app/old", 0)
            watch = store.watch(prefix="app/", initial=True)
            assert len(watch.poll()) == 1
            cluster.restart_empty()
            # The first write of the new history, as the lock was of the old one.
            other.put("lock", {"holder": "next", "id": "1"})
            until(lambda: other.put("app/new", 0, quorum="all") > position + 5)
        assert lock.lost.is_set() and other.leader("lock", consistency="latest").value == "next"
        assert {(event.kind, event.key) for event in watch.poll(PATIENCE)} == {
            ("put", "app/new"),
            ("delete", "app/old"),
        }
        assert "started empty" in caplog.text


def test_reads_with_short_timeouts_recover_from_an_empty_restart(connect, tmp_path):
    with Cluster("quorum", tmp_path, size=2, READ_TIMEOUT="30s") as cluster:
        store = connect(cluster.urls, consistency="session")
        store.put("old", 0)
        cluster.restart_empty()

        def is_empty():
            with suppress(Unavailable):
                return store.list(timeout=0.3) == []

        until(is_empty)


def test_a_421_does_not_lead_into_another_cluster(connect, cluster, key, tmp_path):
    remote, local = Cluster("quorum", tmp_path, size=2), cluster.leader().url
    remote.nodes[0].settings["ADVERTISE_CLIENT"] = local
    with remote:
        until(lambda: http.post(f"{remote.urls[1]}/txn", json={}).json().get("leader") == local)
        connect([remote.urls[1]]).put(key, 1)
        assert (remote.data(key), cluster.data(key)) == ({key: 1}, {})


@one_mode
def test_a_response_about_another_key_is_not_believed(connect, store, cluster, key):
    store.put(key + "mine", "mine")
    store.put(key + "other", "other")
    with Gateway(cluster.leader().url) as gateway:
        gateway.rewrite = lambda path: path.replace("mine", "other") if len(gateway.requests) == 1 else path
        assert connect([gateway.url]).get(key + "mine").value == "mine"
        assert len(gateway.requests) == 2
