"""Reads, writes, transactions and leases on a healthy cluster."""

from datetime import timedelta
from enum import Enum

import pytest
from cluster import PATIENCE, Cluster, Gateway, http, one_mode, until

from quorate import Client, Conflict, Delete, Entry, Exists, Get, HasValue, HasVersion, OutcomeUnknown, Put, Rejected

LOOKALIKES = [{"$base64": "AAEC"}, {"$text": "abc"}, '{"$text" :"abc"}']
BYTES = [b"", b"text", b"\x00\x01\x02" * 9, bytes(range(256)), "\ufeffü\r\n\u2028".encode()]


def test_keys_and_values_read_back_as_they_were_written(store, key):
    names = ["a b+c", "%2F%", "../x", "ü?&=#", "line\nbreak", '"', "\u2028", "\x00", "z"]
    values = [None, False, 0, 2**70, 1.5, "", "42", "ü\n\nevent: synced\n", {"a": [1, {"b": None}]}]
    written = [
        Entry(key + name, value, store.put(key + name, value)) for name, value in zip(names, values, strict=True)
    ]
    assert [store.get(entry.key) for entry in written] == written
    written.sort(key=lambda entry: entry.key)
    assert store.list(key) == written
    assert store.list(key, after=written[1].key, limit=2) == written[2:4]
    listed = store.watch(prefix=key, initial=True).poll()
    assert [Entry(event.key, event.value, event.version) for event in listed] == written
    assert store.get(key) is None


@one_mode
def test_an_enum_member_means_its_value_in_every_argument(store, cluster, key):
    texts = {"PREFIX": key, "A": key + "a", "B": key + "b", "ALL": "all", "DISK": "disk", "STALE": "stale"}
    Text = Enum("Text", texts | {"LEASE": store.grant(600), "ONCE": key + "once"}, type=str)
    with store.watch(prefix=Text.PREFIX) as of_all, store.watch(Text.A) as of_one:
        version = store.put(Text.A, 1, quorum=Text.ALL, durability=Text.DISK, lease=Text.LEASE)
        assert next(of_all).version == next(of_one).version == version

    Number = Enum("Number", {"VERSION": version, "LIMIT": 1}, type=int)
    version = store.put(Text.A, 2, if_version=Number.VERSION)
    assert store.get(Text.A) == store.txn(then=[Get(Text.A)]).reads[Text.A] == Entry(key + "a", 2, version)
    assert store.get_many([Text.A]) == [store.get(key + "a")]
    with store.mirror(Text.PREFIX) as mirror:
        assert mirror.get(Text.A) == store.get(key + "a")
    assert store.history(Text.A).changes[0].version == version

    counted = store.increment(Text.B, idempotency_key=Text.ONCE)
    assert store.increment(key + "b", idempotency_key=key + "once") == counted
    assert store.list(Text.PREFIX, after=Text.A, limit=Number.LIMIT, consistency=Text.STALE) == [counted]
    assert store.delete(Text.B) and store.delete_prefix(Text.PREFIX) == 1


def test_get_many_returns_an_entry_or_none_for_each_key_in_order(store, key):
    a, b = (Entry(key + name, value, store.put(key + name, value)) for name, value in [("a", None), ("b", b"\xff")])
    assert store.get_many(iter([b.key, key + "missing", a.key, b.key])) == [b, None, a, b]
    assert store.get_many([]) == []
    with pytest.raises(TypeError, match="not one string"):
        store.get_many(key)
    with pytest.raises(Rejected, match="TXN_OPS_MAX"):
        store.get_many([key] * 129)


def test_bytes_stay_bytes_and_lookalikes_stay_json(store, cluster, key):
    values = BYTES + LOOKALIKES
    keys = [f"{key}{nth}" for nth in range(len(values))]
    with store.watch(prefix=key) as watch:
        for name, value in zip(keys, values, strict=True):
            store.put(name, value)
        assert [next(watch).value for _ in keys] == values
    assert [store.get(name).value for name in keys] == values
    assert [entry.value for entry in store.list(key)] == values
    assert [event.value for event in store.watch(prefix=key, initial=True).poll()] == values
    assert [entry.value for entry in store.txn(then=map(Get, keys)).reads.values()] == values
    assert [change.after.value for change in reversed(store.history(prefix=key).changes)] == values
    assert store.update(keys[1], lambda value: value + b"\xff").value == b"text\xff"


def test_bytes_are_those_of_the_kv_route(store, cluster, key):
    """Both must choose the same form of the envelope, or a comparison of equal bytes fails."""
    url, octets = f"{cluster.leader().url}/kv/{key}k", "application/octet-stream"
    for value in BYTES + [b"\n" * length for length in range(1, 8)]:
        http.put(url, content=value, headers={"content-type": octets}).raise_for_status()
        assert store.txn(when=[HasValue(key + "k", value)], then=[Put(key + "k", value + b"!")])
        assert http.get(url, headers={"accept": octets}).content == value + b"!"


def test_compare_and_swap_names_the_version_that_it_found(store, key):
    first = store.put(key, 1, if_version=0)
    second = store.put(key, 2, if_version=first)
    for attempt in (lambda: store.put(key, 3, if_version=0), lambda: store.delete(key, if_version=first)):
        with pytest.raises(Conflict) as raised:
            attempt()
        assert raised.value.version == second
    assert store.delete(key, if_version=second) is True
    assert store.delete(key) is False


def test_an_update_starts_again_after_a_concurrent_write(store, cluster, key):
    seen = []

    def add_one(value):
        seen.append(value)
        if len(seen) == 1:
            http.post(f"{cluster.leader().url}/write", json={"key": key, "value": 10}).raise_for_status()
        return (value or 0) + 1

    assert store.update(key, add_one) == store.get(key)
    assert seen == [None, 10]
    with pytest.raises(ZeroDivisionError):
        store.update(key, lambda value: value / 0)
    assert store.get(key).value == 11


def test_an_increment_counts_from_zero_and_returns_the_entry(store, key):
    assert store.increment(key) == store.get(key)
    assert [store.increment(key, by).value for by in (10, -20, 0)] == [11, -9, -9]
    first = store.increment(key, idempotency_key=key)
    store.put(key, "no longer a number")
    assert store.increment(key, idempotency_key=key) == first


def test_an_increment_keeps_the_expiry_or_the_lease(store, key):
    store.increment(key, ttl=600)
    store.increment(key, ttl="1h")
    assert 300 < store.increment(key).ttl < 700
    assert 300 < store.get(key).ttl < 700
    with store.lease(600) as lease:
        store.put(key, 0, lease=lease)
        assert store.increment(key, ttl="1h").value == 1
    assert store.get(key) is None


def test_an_increment_of_no_integer_or_beyond_64_bits_stores_nothing(store, key):
    for value, by in [("1", 1), (1.5, 1), (None, 1), (b"1", 1), (2**63 - 1, 1), (-(2**63), -1), (0, 2**63)]:
        before = Entry(key, value, store.put(key, value))
        with pytest.raises(Rejected, match="invalid_request"):
            store.increment(key, by)
        assert store.get(key) == before
    for by in (1.0, "1", b"1", True, None):
        with pytest.raises(TypeError, match="by must be an int"):
            store.increment(key, by)


@one_mode
def test_keys_of_a_dict_that_become_one_name_are_an_error(store, key):
    for value in [
        {7: 1, "7": 1},
        [{"a": {"-1.5": 1, -1.5: 2}}],
        {1e100: 1, "1e+100": 1},
        {None: 1, "null": 1},
        {True: 1, "true": 1},
    ]:
        with pytest.raises(ValueError, match="both become the JSON name"):
            store.put(key, value)
        with pytest.raises(ValueError, match="both become the JSON name"):
            store.txn(then=[Put(key, value)])
    assert store.get(key) is None

    store.put(key, {7: {7: 1}, 8: '"7":'})
    with pytest.raises(ValueError, match='name "7"'):
        store.update(key, lambda counts: counts | {7: 1})
    assert store.get(key).value == {"7": {"7": 1}, "8": '"7":'}


@pytest.mark.parametrize("mode", ["quorum", "raft"])
def test_only_delete_all_deletes_every_key(connect, mode, tmp_path):
    with Cluster(mode, tmp_path, size=2) as cluster:
        store = connect(cluster.urls)
        store.txn(then=[Put("a", 1), Put("b/c", 2, ttl=600)])
        with pytest.raises(Rejected, match=r"call delete_all\(\)"):
            store.delete_prefix("")
        assert [store.delete_all(), store.delete_all(), store.list()] == [2, 0, []]


def test_a_transaction_runs_one_branch(store, key):
    a, b, c = key + "a", key + "b", key + "c"
    version = store.put(a, None)
    transfer = {
        "when": [HasVersion(a, version), HasValue(a, None), Exists(b, False)],
        "then": [Delete(a), Put(b, [1], ttl="1h30m"), Get(a), Get(b)],
        "otherwise": [Get(c)],
    }
    done = store.txn(**transfer)
    assert done and done.reads == {a: None, b: Entry(b, [1], done.version)}
    again = store.txn(**transfer)
    assert not again and again.reads == {c: None}
    store.put(c, "x" * 100_000)
    assert store.txn(then=[Get(c)]).reads[c].value == "x" * 100_000
    assert store.delete_prefix(key) == 2
    assert store.list(key) == []


def test_a_wrong_request_is_rejected_and_stores_nothing(store, key):
    for attempt, code in [
        (lambda: store.put("", 1), "invalid_request"),
        (lambda: store.put(key, 1, quorum=99), "invalid_request"),
        (lambda: store.put(key, 1, ttl=0), "invalid_request"),
        (lambda: store.delete_prefix(""), "invalid_request"),
    ]:
        with pytest.raises(Rejected) as raised:
            attempt()
        assert (type(raised.value), raised.value.code) == (Rejected, code)
    for attempt in [
        lambda: store.put(key, float("nan")),
        lambda: store.put(key, {"nested": b"bytes"}),
        lambda: store.put(b'"key"', 1),
        lambda: store.get(b"key"),
        lambda: store.put(key, 1, ttl="soon"),
        lambda: store.get(key, consistency="strong"),
        lambda: store.txn(then=[{"op": "delete"}]),
        lambda: store.lock(key, ttl=0.5),
    ]:
        with pytest.raises((TypeError, ValueError)):
            attempt()
    assert store.list(key) == []


def test_a_lease_outlives_its_ttl_and_ends_with_its_block(store, key):
    with store.watch(key + "clock") as clock, store.lease(3) as lease:
        store.put(key + "a", 1, lease=lease)
        store.txn(then=[Put(key + "b", 2, lease=lease.id)])
        store.put(key + "clock", 0, ttl=timedelta(seconds=3.2))
        assert [next(clock).reason for _ in range(2)] == [None, "expired"]
        assert [entry.value for entry in store.list(key)] == [1, 2]
    assert store.list(key) == []
    assert not lease.lost.is_set()


def test_a_lease_that_has_ended_is_lost(store, key):
    with store.lease(1) as lease:
        store.revoke(lease)
        assert lease.lost.wait(PATIENCE)
    granted = store.grant("1m")
    store.put(key, 1, lease=granted)
    assert [store.keep_alive(granted), store.revoke(granted)] == [True, True]
    assert [store.keep_alive(granted), store.revoke(granted), store.get(key)] == [False, False, None]
    with pytest.raises(Rejected, match="lease_not_found"):
        store.put(key, 1, lease=granted)


@one_mode
def test_a_closed_client_loses_its_lock_and_ends_its_watches(store, key):
    watch = store.watch(key + "other")
    with store.lock(key, ttl=1) as lock:
        store.close()
        until(lock.lost.is_set)
    assert list(watch) == []
    with pytest.raises(RuntimeError, match="closed"):
        store.get(key)


def test_the_first_field_of_an_envelope_has_its_bytes(store, cluster, key):
    url = f"{cluster.leader().url}/kv/{key}k"
    for envelope in ('{"$text" :"a","$base64":"Yg=="}', '{"$base64" :"YQ==","$text":"b"}', '{"$text" :"a","$text":1}'):
        http.put(url, content=envelope, headers={"content-type": "application/json"}).raise_for_status()
        assert store.get(key + "k", consistency="latest").value == b"a"
        assert http.get(url, headers={"accept": "application/octet-stream"}).content == b"a"


def test_an_update_keeps_the_expiry_or_the_lease(store, key):
    store.put(key, 0)
    assert store.update(key, str).ttl is store.get(key).ttl is None
    store.put(key, 0, ttl=600)
    assert 300 < store.update(key, str).ttl < 601
    assert 300 < store.get(key).ttl < 700
    store.update(key, str, ttl="1h")
    assert store.list(key, expiry=True)[0].ttl > 3000
    with store.lease(600) as lease:
        store.put(key, 0, lease=lease)
        assert store.update(key, str) == store.get(key)
    assert store.get(key) is None


def test_an_update_with_keep_ttl_begins_a_window_and_does_not_extend_it(store, key):
    assert store.update(key, str, ttl=600, keep_ttl=True).ttl == 600
    assert 300 < store.update(key, str, ttl="1h", keep_ttl=True).ttl < 700
    assert 300 < store.get(key).ttl < 700


def test_a_key_expires_although_it_is_updated_all_the_time(store, key):
    store.put(key, "first", ttl=1.2)
    until(lambda: store.update(key, lambda value: value or "second").value == "second")


def test_keep_ttl_keeps_an_expiry_and_gives_a_new_key_its_ttl(store, key):
    store.put(key, 1, ttl=600, keep_ttl=True)
    store.put(key, 2, ttl="1h", keep_ttl=True)
    store.txn(then=[Put(key, 3, keep_ttl=True)])
    entry = store.get(key)
    assert entry.value == 3 and 300 < entry.ttl < 700


@one_mode
def test_an_update_in_the_last_second_gets_the_value_and_leaves_a_ttl(store, key):
    def is_counted():
        """On a busy machine, the key may really have expired."""
        store.put(key, 7, ttl=1)
        entry = store.update(key, lambda count: (count or 0) + 1)
        return entry.value == 8 and entry

    assert until(is_counted).ttl is not None


@one_mode
def test_a_key_that_ends_during_an_update_does_not_become_permanent(store, cluster, key):
    def update_after(path, **body):
        def function(value):
            if value == "old":
                http.post(cluster.leader().url + path, json=body).raise_for_status()
            return "new"

        return store.update(key, function)

    store.put(key, "old", lease=(lease := store.grant(600)))
    assert update_after("/lease/revoke", lease=lease).ttl == 1
    store.put(key, "old", ttl=600)
    assert update_after("/delete", key=key).ttl > 300 and store.get(key).ttl > 300
    store.put(key, "old", ttl=600)
    assert update_after("/write", key=key, value="permanent").ttl is store.get(key).ttl is None


def test_a_transaction_that_writes_reads_a_large_value_and_is_applied_once(connect, store, cluster, key):
    store.put(key + "large", "x" * 100_000)
    operations = [Get(key + "large"), Put(key + "copy", 1)]
    assert store.txn(then=operations).reads[key + "large"].value == "x" * 100_000
    assert store.delete(key + "copy")
    with Gateway(cluster.leader().url, None, (True, None)) as gateway, pytest.raises(OutcomeUnknown) as raised:
        connect([gateway.url]).txn(then=operations)
    assert (raised.value.idempotency_key, len(gateway.requests)) == (None, 2)


def test_a_large_read_in_a_transaction_rules_out_an_attempt_without_a_response(connect, store, cluster, key):
    url = cluster.leader().url
    store.put(key, "x" * 100_000)
    with Gateway(url, (False, None)) as gateway:
        assert connect([gateway.url]).txn(then=[Get(key), Delete(key)]).reads[key].value == "x" * 100_000
    assert http.post(url + gateway.requests[0], **gateway.copies[0]).status_code == 422


def test_a_key_that_is_deleted_during_an_update_returns_to_its_lease(store, cluster, key):
    def count(old):
        with Client(cluster.urls) as other:
            other.delete(key)
        return (old or 0) + 1

    with store.lease(ttl=600) as lease:
        store.put(key, 7, lease=lease)
        assert store.update(key, count).value == 1
        assert store.get(key).ttl is None
    assert store.get(key, consistency="latest") is None
