"""A retry tells its age, so that it is not applied again after its idempotency record was evicted."""

import time

import pytest
from cluster import Cluster, Gateway, free_port, http, one_mode, until

from quorate import Get, OutcomeUnknown, Put

RESPONSE_LOST = (True, None)
RECORDS_MAX = 16


def ages(gateway):
    return [age and int(age) for age in (headers["quorate-retry-age"] for headers in gateway.headers)]


@pytest.fixture(scope="module", params=["quorum", "raft"])
def forgetful(request, tmp_path_factory):
    with Cluster(request.param, tmp_path_factory.mktemp("forgetful"), size=2, IDEMPOTENCY_MAX=RECORDS_MAX) as cluster:
        yield cluster


def evict(url, key):
    """Others change the key and push out every record."""
    for count in range(3 * RECORDS_MAX):
        headers = {"idempotency-key": f"{key}{count}"}
        http.post(f"{url}/write", json={"key": key, "value": 0}, headers=headers).raise_for_status()


def evict_before(nth, gateway, key):
    """Evicts at the gateway's `nth` request, and drops those of that time: an age allows for only a short transit."""

    def rewrite(path):
        if len(gateway.requests) == nth:
            gateway.always = (False, None)
            evict(gateway.target, key)
            gateway.script, gateway.always = [gateway.always], None
        return path

    gateway.rewrite = rewrite


@pytest.mark.parametrize(
    "change",
    [
        lambda store, key: store.put(key, 1),
        lambda store, key: store.increment(key),
        lambda store, key: store.txn(then=[Put(key, 1), Get(key)]),
    ],
    ids=["put", "increment", "txn"],
)
def test_a_retry_whose_record_is_evicted_is_not_applied_again(connect, forgetful, key, change):
    with Gateway(forgetful.leader().url, RESPONSE_LOST) as gateway:
        evict_before(2, gateway, key)
        with pytest.raises(OutcomeUnknown):
            change(connect([gateway.url], timeout=3), key)
    assert len(gateway.requests) > 2 and forgetful.data(key) == {key: 0}


def test_the_repeat_of_an_unknown_outcome_is_not_applied_again_after_an_eviction(connect, forgetful, key):
    with Gateway(forgetful.leader().url, RESPONSE_LOST) as gateway:
        gateway.always = (False, 413)
        with pytest.raises(OutcomeUnknown) as first:
            connect([gateway.url]).increment(key)
        repeat = {"idempotency_key": first.value.idempotency_key}

        gateway.always = None
        assert connect([gateway.url]).increment(key, **repeat).value == 1

        evict(gateway.target, key)
        with pytest.raises(OutcomeUnknown):
            connect([gateway.url], timeout=2).increment(key, **repeat)
    assert forgetful.data(key) == {key: 0}


@one_mode
def test_only_a_generated_key_that_is_handed_back_has_an_age_at_once(connect, cluster, key):
    with Gateway(cluster.leader().url) as gateway:
        store, began_ms = connect([gateway.url]), time.time_ns() // 1_000_000
        store.put(key, 1)
        store.put(key, 1, idempotency_key=key)
        with store.lock(key + "lock", ttl=600):
            assert set(ages(gateway)) == {None}

        generated = gateway.headers[0]["idempotency-key"]
        marker, made_ms, random = generated.split(":")
        assert (marker, len(random)) == ("qgen", 32) and began_ms <= int(made_ms) <= time.time() * 1000

        least_ms = time.time_ns() // 1_000_000 - int(made_ms)
        store.put(key, 1, idempotency_key=generated)
        assert least_ms <= ages(gateway)[-1] <= time.time() * 1000 - began_ms

        # The clock was set back by an hour, so the call's own age is the larger one.
        gateway.script.append(RESPONSE_LOST)
        store.put(key, 1, idempotency_key=f"qgen:{began_ms + 3_600_000}:{key}")
        first, retry = ages(gateway)[-2:]
        assert first == 0 < retry


def test_a_lock_is_acquired_although_the_record_of_its_write_is_evicted(connect, forgetful, key):
    # The first request reads the key, and the second one, which would create it, gets lost.
    with Gateway(forgetful.leader().url, None, (False, None)) as gateway:
        evict_before(3, gateway, key + "other")
        with connect([gateway.url]).lock(key, ttl=60, wait=0) as lock:
            assert lock.owned()


def test_the_age_counts_from_the_first_attempt_that_may_be_stored(connect, cluster, key):
    with Gateway(cluster.leader().url, RESPONSE_LOST, RESPONSE_LOST) as gateway:
        gateway.rewrite = lambda path: time.sleep(0.1) or path
        store, began_at = connect([gateway.url]), time.monotonic()
        assert store.increment(key).value == 1
        first, second, third = ages(gateway)
        assert first is None and 100 <= second <= third - 100 <= (time.monotonic() - began_at) * 1000

        # Neither the next call nor the retry of a read has one.
        store.put(key, 2)
        gateway.script.append(RESPONSE_LOST)
        store.get(key)
        assert ages(gateway)[3:] == [None] * 3


@one_mode
def test_there_is_no_age_after_attempts_that_stored_nothing(connect, cluster, key, monkeypatch):
    # On a busy machine, the follower's response might come after a hedge.
    monkeypatch.setattr("quorate._core.failover._HEDGE_S", 10)
    leader = cluster.leader()
    with Gateway(cluster.followers()[0].url) as follower, Gateway(leader.url) as gateway:
        connect([f"127.0.0.1:{free_port()}", follower.url, gateway.url]).put(key, 1)
    assert (ages(follower), ages(gateway)) == ([None], [None])


@one_mode
def test_an_attempt_in_flight_counts(connect, cluster, key):
    with Gateway(cluster.leader().url) as silent, Gateway(cluster.leader().url) as other:
        silent.rewrite = lambda path: until(lambda: other.requests) and path
        assert connect([silent.url, other.url]).increment(key).value == 1
    assert ages(silent) == [None] and ages(other)[0] >= 250
