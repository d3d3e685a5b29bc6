"""A mirror while nodes fail, lag or lose their history."""

import time

import pytest
from cluster import PATIENCE, Cluster, Gateway, http, one_mode, run, until
from test_failover import lagging
from test_kills import under_kills
from test_watch import forget_history

from quorate import Rejected, Unavailable

DOWN = (False, 502)


def values(mirror):
    return {entry.key: entry.value for entry in mirror.list()}


def warnings(caplog):
    return [message for message in caplog.messages if "keeps trying" in message]


def test_every_sync_brings_the_earlier_writes_while_leaders_are_killed(connect, store, cluster, key):
    def write_and_read():
        count = store.increment(key).value
        mirror.sync()
        assert mirror.get(key).value >= count

    with connect(cluster.urls).mirror(key) as mirror:
        calls = under_kills(cluster, write_and_read, write_and_read, write_and_read)
        assert values(mirror) == {key: calls}


def test_it_passes_a_frozen_node(connect, store, cluster, key):
    frozen, other = cluster.followers()
    store.put(key, 1)
    with connect([frozen.url, other.url]).mirror(key) as mirror, frozen.frozen():
        connect([other.url]).put(key, 2)
        until(lambda: mirror.get(key).value == 2)
        mirror.sync()


def test_it_is_current_at_a_lagging_follower_after_its_start_and_each_sync(connect, cluster, key):
    writer = connect([cluster.leader().url])
    with lagging(cluster) as (leader, follower), Gateway("") as balancer:
        balancer.rewrite = lambda path: (follower if path.startswith("/watch") else leader).url + path
        writer.put(key, 0)
        with connect([balancer.url]).mirror(key) as mirror:
            for count in range(1, 4):
                assert mirror.get(key).value == count - 1
                writer.put(key, count)
                mirror.sync()


def test_the_polls_of_a_follower_that_is_cut_off_do_not_make_it_younger(connect, cluster, key):
    leader, follower = cluster.leader(), cluster.followers()[0]
    writer = connect([leader.url])
    writer.put(key, "old")
    with Gateway("") as balancer:
        balancer.rewrite = lambda path: (follower if path.startswith("/watch") else leader).url + path
        with connect([balancer.url], timeout=3).mirror(key) as mirror:
            http.put(f"{leader.url}/faults/{follower.name}", json={"cut": "both"}).raise_for_status()
            try:
                writer.put(key, "new")
                written_at = time.monotonic()
                with pytest.raises(Unavailable):
                    mirror.sync(timeout=1.5)
                assert time.monotonic() - written_at < mirror.age and mirror.get(key).value == "old"
            finally:
                http.delete(f"{leader.url}/faults")

            mirror.sync(timeout=PATIENCE)
            assert mirror.get(key).value == "new"


def test_in_an_outage_it_serves_what_it_has_and_warns_once(connect, store, cluster, key, caplog):
    store.put(key, "old")
    with Gateway(cluster.leader().url) as gateway, connect([gateway.url], timeout=3).mirror(key) as mirror:
        gateway.always, failed_at = DOWN, time.monotonic()
        gateway.requests.clear()
        until(lambda: gateway.requests.count("/txn?base64=true") >= 2)
        store.put(key, "new")

        with pytest.raises(Unavailable, match="status 502"):
            mirror.sync(timeout=0.3)
        assert time.monotonic() - failed_at < mirror.age and mirror.get(key).value == "old"
        assert len(warnings(caplog)) == 1

        gateway.always, healed_at = None, time.monotonic()
        until(lambda: mirror.age < time.monotonic() - healed_at)
        assert mirror.get(key).value == "new"


@one_mode
def test_without_a_leader_in_reach_it_follows_a_follower_but_ages(connect, store, cluster, key):
    leader, follower = cluster.leader(), cluster.followers()[0]
    with Gateway("") as balancer:
        balancer.rewrite = lambda path: leader.url + path
        with connect([balancer.url]).mirror(key) as mirror:
            # The gateway closes the connection if it cannot forward a request.
            balancer.rewrite = lambda path: follower.url + path if path.startswith("/watch") else path
            cut_at = time.monotonic()
            with pytest.raises(Unavailable):
                mirror.sync(timeout=0.3)

            store.put(key, 1)
            until(lambda: mirror.get(key))
            assert time.monotonic() - cut_at < mirror.age


def test_it_outlasts_a_rejected_token_and_a_failing_function_for_headers(connect, tmp_path):
    token_file, headers = tmp_path / "token", [{}]
    token_file.write_text("between-the-nodes-only")
    with Cluster("raft", tmp_path, size=1, CLUSTER_TOKEN=token_file.read_text()) as cluster:
        store = connect(cluster.urls, token_file=token_file, headers=lambda: headers[0])
        store.put("key", 1)
        with store.mirror("") as mirror:
            headers.clear()
            with pytest.raises(IndexError):
                mirror.sync()
            headers.append({})
            mirror.sync()

            node = cluster.nodes[0]
            node.kill()
            node.settings["CLUSTER_TOKEN"] = "a-new-one-for-the-nodes"
            cluster.heal()
            with pytest.raises(Rejected, match="unauthorized"):
                mirror.sync()
            assert values(mirror) == {"key": 1}

            token_file.write_text(node.settings["CLUSTER_TOKEN"])
            store.put("key", 2)
            mirror.sync()
            assert values(mirror) == {"key": 2}


def test_it_lists_again_when_no_node_has_its_changes(connect, store, cluster, key):
    for name in ("same", "changed", "deleted"):
        store.put(key + name, 0)
    node = cluster.leader()
    with Gateway(node.url) as gateway, connect([gateway.url]).mirror(key) as mirror:
        gateway.always = DOWN
        with pytest.raises(Unavailable):
            mirror.sync(timeout=0.3)
        store.delete(key + "deleted")
        store.put(key + "changed", 1)
        forget_history(cluster, node)

        gateway.always = None
        assert mirror.changed(1) == 2
        assert values(mirror) == {key + "same": 0, key + "changed": 1}
        assert sum("initial" in path for path in gateway.requests) >= 2


@pytest.mark.parametrize("mode", ["quorum", "raft"])
def test_it_goes_back_with_a_restore_and_an_empty_start(connect, mode, tmp_path):
    backup = tmp_path / "backup"
    with Cluster(mode, tmp_path, size=2) as cluster:
        store = connect(cluster.urls)
        store.put("app/kept", "backed up")
        run("backup", backup, "--url", cluster.leader().url).check_returncode()
        store.put("app/kept", "lost")
        store.put("app/lost", "lost")

        with connect(cluster.urls).mirror("app/") as mirror:
            first, settings = cluster.nodes[0], cluster.nodes[0].settings
            first.settings = settings | {"RESTORE_FROM": str(backup), "PEERS": "", "EXPECT_NODES": ""}
            cluster.restart_empty()
            mirror.sync()
            assert values(mirror) == {"app/kept": "backed up"}

            first.settings = settings
            cluster.restart_empty()
            # The same key at the same version.
            store.put("app/kept", "new")
            mirror.sync()
            assert values(mirror) == {"app/kept": "new"}


def test_the_polls_of_an_old_history_complete_no_sync(connect, cluster, key, tmp_path):
    old = cluster.leader()
    connect([old.url]).put(key, "old")
    with Cluster(cluster.mode, tmp_path, size=2) as new, Gateway("") as balancer:
        connect(new.urls).put(key, "new")
        balancer.rewrite = lambda path: old.url + path
        with connect([balancer.url]).mirror(key) as mirror:
            leader = new.leader()
            balancer.rewrite = lambda path: (old if path.startswith("/watch") else leader).url + path
            with pytest.raises(Unavailable):
                mirror.sync(timeout=0.5)

            balancer.rewrite = lambda path: leader.url + path
            mirror.sync()
            assert values(mirror) == {key: "new"}
