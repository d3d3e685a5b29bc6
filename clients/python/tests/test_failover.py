"""Finding a node, retrying once only, and never going back in time."""

import logging
import threading
import time
from contextlib import contextmanager
from urllib.parse import parse_qs, urlsplit

import pytest
from cluster import PATIENCE, Cluster, Gateway, free_port, http, one_mode, until

from quorate import Exists, Get, OutcomeUnknown, Rejected, Unavailable

RESPONSE_LOST, DOWN = (True, None), (False, 502)


def test_a_write_finds_the_leader_past_a_dead_node_and_a_follower(connect, cluster, key, caplog):
    caplog.set_level(logging.INFO, "quorate")
    store = connect([f"127.0.0.1:{free_port()}", cluster.followers()[0].url])
    store.put(key, 1)
    assert cluster.data(key) == {key: 1}
    assert [record for record in caplog.records if record.name.startswith("quorate")] == []


@pytest.mark.parametrize("status", [None, 200, 503])
def test_a_write_whose_response_is_lost_is_applied_once(connect, store, cluster, key, status):
    with store.watch(key) as watch, Gateway(cluster.leader().url, (True, status)) as gateway:
        version = connect([gateway.url]).put(key, "once", if_version=0)
        assert len(gateway.requests) >= 2
        store.put(key, "end")
        assert (next(watch).version, next(watch).value) == (version, "end")


@one_mode
def test_a_gateway_may_compress_responses(connect, cluster, key):
    value = list(range(100_000))
    with Gateway(cluster.leader().url) as gateway:
        gateway.compresses = True
        store = connect([gateway.url])
        store.put(key, value)
        assert store.get(key).value == next(store.watch(key, initial=True)).value == value


def test_an_unknown_outcome_is_settled_by_its_idempotency_key(connect, store, cluster, key):
    with Gateway(cluster.leader().url, RESPONSE_LOST) as gateway:
        # That later attempts are certainly not forwarded says nothing about the first.
        gateway.always = (False, 413)
        with pytest.raises(OutcomeUnknown) as raised:
            connect([gateway.url]).put(key, "first")
    store.put(key, "second")
    store.put(key, "first", idempotency_key=raised.value.idempotency_key)
    assert store.get(key).value == "second"
    assert store.put(key, 3, idempotency_key=f'a "b" {key}') == store.put(key, 3, idempotency_key=f'a "b" {key}')


@one_mode
def test_a_node_s_rejection_does_not_cover_an_earlier_attempt(connect, cluster, key):
    with Gateway(cluster.leader().url, DOWN) as gateway:
        gateway.always = (False, 404)
        store = connect([gateway.url, cluster.leader().url], timeout=1)
        with pytest.raises(OutcomeUnknown, match="may have been made"):
            store.put(key, 1, quorum=99)


@pytest.mark.parametrize(
    "read",
    [lambda store: store.get_many(["a", "b"]), lambda store: store.txn(when=[Exists("a")], otherwise=[Get("b")])],
    ids=["get_many", "txn"],
)
def test_a_transaction_that_only_reads_has_no_idempotency_key_and_no_unknown_outcome(connect, cluster, read):
    with Gateway(cluster.leader().url) as gateway:
        gateway.always = RESPONSE_LOST
        with pytest.raises(Unavailable):
            read(connect([gateway.url], timeout=0.5))
    assert {headers["idempotency-key"] for headers in gateway.headers} == {None}


def test_what_was_never_forwarded_is_rejected(connect):
    url = f"http://127.0.0.1:{free_port()}"
    with pytest.raises(Unavailable, match=rf"^Connection refused \({url}\); nothing was stored$"):
        connect([url], timeout=0.3).put("key", 1)
    with pytest.raises(Unavailable):
        connect([url], timeout=0.3).lock("key").acquire()
    for status in (301, 403, 404):
        with Gateway(url, (False, status)) as gateway:
            with pytest.raises(Rejected, match="not a quorate node's") as raised:
                connect([gateway.url]).delete("key")
            assert (type(raised.value), len(gateway.requests)) == (Rejected, 1)


@contextmanager
def lagging(cluster):
    """Yields the leader, and a follower that gets each change late."""
    leader, follower = cluster.leader(), cluster.followers()[0]
    delay = {"delay_min": "100ms", "delay_max": "100ms"}
    http.put(f"{leader.url}/faults/{follower.name}", json=delay).raise_for_status()
    try:
        yield leader, follower
    finally:
        http.delete(f"{leader.url}/faults")


def test_a_read_is_current_by_default_also_at_a_lagging_node(connect, cluster, key):
    other = connect([cluster.leader().url])
    with lagging(cluster) as (_, follower):
        other.put(key, {"holder": "a", "id": "1"})
        assert connect([follower.url]).leader(key).value == "a"
        other.put(key, 1)
        assert connect([follower.url]).get(key).value == 1
        other.put(key, 2)
        assert connect([follower.url]).list(key)[0].value == 2

        other.put(key, 3)
        seen = []
        connect([follower.url]).update(key, seen.append)
        assert seen == [3]

        other.delete(key)
        assert connect([follower.url]).get(key) is None


def test_a_latest_read_is_one_request_and_the_others_ask_for_the_node_s_copy(connect, cluster, key):
    def asked(call):
        gateway.requests.clear()
        call()
        return [parse_qs(urlsplit(path).query).get("consistency") for path in gateway.requests]

    with Gateway(cluster.leader().url) as gateway:
        store = connect([gateway.url])
        store.put(key, 1)
        for call in (lambda: store.get(key), lambda: store.get(key + "missing"), lambda: store.list(key)):
            assert asked(call) == [["linearizable"]]
        assert asked(lambda: store.get(key, consistency="stale")) == [["local"]]

        for consistency in ("session", "stale"):
            store = connect([gateway.url], consistency=consistency)
            assert asked(lambda store=store: (store.get(key), store.list(key))) == [["local"], ["local"]]
            assert asked(lambda store=store: store.get(key, consistency="latest")) == [["linearizable"]]
            assert asked(lambda store=store: store.get(key + "missing", consistency="latest")) == [["linearizable"]]
            assert asked(lambda store=store: store.get(key + "missing")) == [["local"]]

    with pytest.raises(ValueError, match="consistency must be"):
        connect(cluster.urls, consistency="local")


@one_mode
@pytest.mark.parametrize("name", ["present", "missing"])
def test_latest_reads_stay_with_the_leader(connect, store, cluster, key, name):
    store.put(key + "present", 1)
    with Gateway(cluster.followers()[0].url) as follower:
        reader = connect([follower.url])
        for _ in range(3):
            reader.get(key + name)
        assert len(follower.requests) == 1


@pytest.mark.parametrize("mode", ["quorum", "raft"])
def test_without_a_leader_only_local_reads_succeed(connect, mode, tmp_path):
    with Cluster(mode, tmp_path, size=2) as cluster:
        local = connect(cluster.urls, consistency="session")
        local.put("key", 1, quorum="all")
        follower = cluster.followers()[0]
        until(lambda: connect([follower.url]).get("key", consistency="stale"))
        cluster.leader().kill()

        store = connect(cluster.urls)
        # A raft member waits for a leader for longer than this.
        with pytest.raises(Unavailable, match='if the leader is missing, a read with consistency="stale"'):
            store.get("key", timeout=0.5)
        assert local.get("key").value == store.list(consistency="stale")[0].value == 1


@pytest.mark.parametrize("mode", ["quorum", "raft"])
def test_a_survivor_s_response_is_the_cause_although_the_deadline_cuts_off_the_next(connect, mode, tmp_path):
    with Cluster(mode, tmp_path, size=2, READ_TIMEOUT="200ms") as cluster:
        leader, survivor = cluster.leader(), cluster.followers()[0]
        leader.kill()
        is_over = threading.Event()
        with Gateway(survivor.url) as gateway:
            gateway.rewrite = lambda path: path if len(gateway.requests) == 1 else is_over.wait(PATIENCE) and path
            with pytest.raises(Unavailable, match='consistency="stale"') as raised:
                connect([leader.url, gateway.url]).get("key", timeout=3)
            is_over.set()

        assert len(gateway.requests) > 1 and raised.value.status in (421, 503)
        assert "no response in time" not in str(raised.value)

        # Without any response, a stale read would fail too.
        with pytest.raises(Unavailable, match="no node could serve the request$"):
            connect([leader.url]).get("key", timeout=0.2)


def test_an_error_begins_with_its_cause_and_merges_equal_responses(connect, tmp_path):
    with Cluster("quorum", tmp_path) as cluster:
        store, (leader, *followers) = connect(cluster.urls, timeout=2), cluster.urls
        with cluster.nodes[0].frozen(), pytest.raises(OutcomeUnknown) as unknown:
            store.put("key", 1)
        cluster.nodes[0].kill()
        with pytest.raises(Unavailable) as unavailable:
            store.put("key", 1)

    pointers = f"not_leader ({', '.join(followers)})"
    assert str(unknown.value).startswith(f"no response in time ({leader}); {pointers}; the change may have been made")
    assert str(unavailable.value).startswith(f"Connection refused ({leader}); not_leader (")
    assert str(unavailable.value).endswith("); nothing was stored")


def test_the_outcome_stays_unknown_although_a_later_attempt_stored_nothing(connect, tmp_path):
    with Cluster("quorum", tmp_path, size=2) as cluster, Gateway(cluster.urls[0], DOWN) as gateway:
        with pytest.raises(OutcomeUnknown) as raised:
            connect([gateway.url], timeout=2).put("key", "x" * 2_000_000)
    assert str(raised.value).startswith("the response is not a quorate node's: status 502")
    assert "too_large" in str(raised.value)
    assert str(raised.value).endswith("; the change may have been made, or may still be made")


def test_the_error_for_a_redirect_shows_its_location(connect):
    with Gateway(None, (False, 308)) as gateway:
        gateway.response_headers = {"location": f"{gateway.url}/login?token=hush"}
        with pytest.raises(Rejected) as raised:
            connect([gateway.url], token="hush").get("key")
        assert f"status 308: a redirect to '{gateway.url}/login?token=[token]'" in str(raised.value)
        assert len(gateway.requests) == 1


def test_a_lagging_node_shows_nothing_older_than_the_client_has_seen(connect, cluster, key):
    other = connect([cluster.leader().url])
    with lagging(cluster) as (leader, follower), Gateway(leader.url) as gateway:

        def after(first):
            """A client that has done `first` at the leader, and can only reach the follower now."""
            store, gateway.always = connect([gateway.url, follower.url], consistency="session"), None
            first(store)
            gateway.always = (False, 404)
            return store

        def delete_everywhere_but_at_the_follower():
            other.put(key, 0, quorum="all")
            other.delete(key)

        assert after(lambda store: store.put(key, 1)).get(key).value == 1
        assert after(lambda store: store.put(key, 2)).list(key)[0].value == 2
        other.put(key, 3)
        assert after(lambda store: store.get(key)).get(key).value == 3
        other.put(key, 4)
        assert connect([follower.url]).get(key, consistency="latest").value == 4
        assert after(lambda store: store.put(key, 5)).watch(key, initial=True).poll()[0].value == 5
        # The 404 of a delete has no version.
        for sees_no_key in (
            lambda store: store.get(key),
            lambda store: store.get(key, consistency="latest"),
            lambda store: store.delete(key),
        ):
            delete_everywhere_but_at_the_follower()
            assert after(sees_no_key).get(key) is None
            delete_everywhere_but_at_the_follower()
            assert after(sees_no_key).watch(key, initial=True).poll() == []


def test_a_client_goes_on_after_the_cluster_has_started_empty(connect, tmp_path, caplog):
    with Cluster("quorum", tmp_path, size=2, READ_TIMEOUT="200ms") as cluster:
        store = connect(cluster.urls, consistency="session")
        for value in range(5):
            store.put(f"old{value}", value)
        watch = store.watch(initial=True)
        assert len(watch.poll()) == 5
        cluster.restart_empty()
        # The same key at the same version.
        assert store.put("old0", "new") == 1
        assert store.get("old0").value == "new"
        assert "started empty" in caplog.text
        changes = {(event.kind, event.key) for event in until(lambda: watch.poll(1))}
        assert changes == {("put", "old0")} | {("delete", f"old{value}") for value in range(1, 5)}


@one_mode
def test_a_follower_that_responds_late_still_leads_to_the_leader(connect, cluster, key):
    with Gateway(cluster.followers()[0].url) as gateway:
        gateway.rewrite = lambda path: time.sleep(0.4) or path
        assert connect([gateway.url]).put(key, 1)


@one_mode
def test_a_read_stays_with_a_slow_node_unless_all_respond_alike(connect, store, cluster, key, monkeypatch):
    # On a busy machine, the slow node would count as frozen.
    monkeypatch.setattr("quorate._core.failover._FROZEN_S", PATIENCE)
    store.put(key, 1)
    with Gateway(cluster.leader().url) as slow, Gateway(cluster.leader().url) as other:
        slow.rewrite = lambda path: time.sleep(0.4) or path
        assert connect([slow.url, other.url]).get(key, consistency="session").value == 1
        assert other.requests == []
        slow.rewrite = lambda path: until(lambda: other.requests) and path if "/read" in path else path
        assert connect([slow.url, other.url]).get(key, consistency="latest").value == 1


@one_mode
def test_a_read_under_a_lock_sees_what_came_before_it(connect, store, cluster, key, caplog):
    with lagging(cluster) as (leader, follower), Gateway(leader.url) as gateway:
        holder = connect([gateway.url, follower.url], consistency="session")
        store.put(key, 1)
        with holder.lock(key + "lock", ttl=600):
            gateway.always = (False, 404)
            assert holder.get(key).value == 1
    assert "lost data" not in caplog.text
