//! Each call of the client, in both modes.

use std::time::Duration;

use quorate_client::{Cause, Compare, Consistency, Error, EventKind, Op, Txn, Value};
use serde_json::json;

use super::{HOUR, Store, builder, in_both_modes, noting, run, urls, within};
use crate::support::command::run as command;
use crate::support::processes::{Cluster, until};

in_both_modes!(
    keys_are_written_read_and_deleted,
    the_history_has_the_replaced_values_in_pages,
    an_update_keeps_the_expiry_and_can_abort,
    an_increment_tells_the_time_that_is_left,
    a_transaction_that_writes_reads_a_large_value,
    locks_are_shared_with_the_commands,
    a_lease_is_kept_alive_and_takes_its_keys_along
);

fn an_increment_tells_the_time_that_is_left(cluster: Store) {
    let store = builder([cluster.nodes[cluster.leader()].url()]).build().unwrap();
    run(async {
        assert_eq!(store.increment("n", 1).await.unwrap().ttl, None);
        let left = store.increment("n", 1).ttl(HOUR).await.unwrap().ttl.unwrap();
        assert!(HOUR / 2 < left && left <= HOUR, "{left:?}");
    });
}

fn keys_are_written_read_and_deleted(cluster: Store) {
    // Through one follower, which may have to name the leader.
    let follower = &cluster.nodes[(cluster.leader() + 1) % 3];
    let store = builder([follower.url()]).build().unwrap();
    run(async {
        assert_eq!(store.get("a/ &?ü").await, Ok(None));
        let version = store.put("a/ &?ü", json!({"n": [1, null]})).if_version(0).quorum_all().await.unwrap();
        let entry = store.get("a/ &?ü").await.unwrap().unwrap();
        assert_eq!(
            (&*entry.key, entry.value.as_json(), entry.version),
            ("a/ &?ü", r#"{"n":[1,null]}"#, version)
        );
        assert!(entry.value.parse::<u64>().unwrap_err().is(Cause::Invalid));
        let Err(Error::Rejected(conflict)) = store.put("a/ &?ü", 1).if_version(0).await else {
            panic!("stored")
        };
        assert_eq!((conflict.cause, conflict.version), (Cause::Conflict, Some(version)));
        assert!(store.put("", 1).await.unwrap_err().is(Cause::Invalid));

        store.put("a/bytes", Value::from_bytes([0, 255])).ttl(HOUR).await.unwrap();
        store.put("a/null", ()).await.unwrap();
        let listed = store.list("a/").after("a/ &?ü").consistency(Consistency::Latest).await.unwrap();
        assert_eq!(Vec::from_iter(listed.iter().map(|entry| &*entry.key)), ["a/bytes", "a/null"]);
        assert_eq!((listed[0].value.bytes(), listed[1].value.as_json()), (Some(vec![0, 255]), "null"));
        assert_eq!(store.list("").limit(1).await.unwrap(), [entry]);

        let once = || store.put("once", 1).idempotency_key("order 7");
        assert_eq!(once().await.unwrap(), once().await.unwrap());
        let add = |old: Option<u64>| old.unwrap_or(10) + 1;
        assert_eq!(store.update("once", add).await.unwrap().value.as_json(), "2");
        assert_eq!(store.update_with("new", add, |put| put.ttl(HOUR)).await.unwrap().value.as_json(), "11");

        let txn = Txn::new()
            .when([Compare::value("once", 2), Compare::exists("new", true), Compare::version("none", 0)])
            .then([Op::put("once", Value::from_bytes("x")).ttl(HOUR), Op::delete("new"), Op::get("a/null")])
            .otherwise([Op::get("once"), Op::get("new")]);
        let done = store.txn(txn.clone()).await.unwrap();
        assert_eq!((done.succeeded, done.reads["a/null"].as_ref()), (true, Some(&listed[1])));
        let done = store.txn(txn).await.unwrap();
        assert_eq!((done.succeeded, &done.reads["new"]), (false, &None));
        assert_eq!(done.reads["once"].as_ref().unwrap().value.bytes(), Some(b"x".to_vec()));

        assert!(store.delete("once").if_version(version).await.unwrap_err().is(Cause::Conflict));
        assert_eq!([store.delete("once").await, store.delete("once").await], [Ok(true), Ok(false)]);
        assert_eq!([store.delete_prefix("a/").await, store.delete_prefix("a/").await], [Ok(3), Ok(0)]);
        assert_eq!(store.list("").await, Ok(Vec::new()));
    });
}

/// Keeps out a lock of a program that the command takes for other data, and an observer that reports each renewal.
fn locks_are_shared_with_the_commands(cluster: Store) {
    let (store, notices) = noting(urls(&cluster));
    let all = urls(&cluster).join(",");
    let lock = |name| command(&["lock", name, "--wait", "0", "--url", &all, "--", "/bin/true"], &[]);
    run(async {
        let mut observer = store.observe("job").await.unwrap();
        let first = store.elect("job", "a").ttl(HOUR).await.unwrap();
        let leader = observer.next().await.unwrap();
        assert_eq!((&*leader.value, store.leader("job").await.unwrap().as_ref()), ("a", Some(&leader)));
        let (code, _, said) = lock("job");
        assert!(code == 4 && said.contains("job is held by a"), "{code}: {said}");
        assert!(store.lock("job").wait(Duration::ZERO).await.unwrap_err().is(Cause::Conflict));

        // A renewal, as docs/clients.md describes it.
        store.put("job", json!({"id": leader.id, "holder": "a", "more": 1})).ttl(HOUR).await.unwrap();
        assert_eq!(lock("job").0, 4);
        let token = first.token();
        let (second, released) = tokio::join!(store.elect("job", "b").ttl(HOUR).into_future(), async {
            within(|| notices.lock().iter().any(|line| line == "job is held by a: waiting")).await;
            first.release().await
        });
        let second = second.unwrap();
        assert!(released.is_ok() && second.token() > token && !second.is_lost());
        assert_eq!(observer.next().await.unwrap().value, "b");

        let mut changes = store.watch("job").await.unwrap();
        drop(second);
        assert_eq!(changes.next().await.unwrap().kind, EventKind::Delete);
        assert_eq!(lock("job").0, 0);

        let third = store.lock("other").ttl(Duration::from_secs(3)).await.unwrap();
        store.put("other", "data").await.unwrap();
        third.lost().await;
        assert!(third.is_lost() && third.release().await.is_err());
        assert!(store.lock("other").await.unwrap_err().message().contains("is no lock"));
    });
}

/// Keeps out an update that made a key permanent.
fn the_history_has_the_replaced_values_in_pages(cluster: Store) {
    let follower = &cluster.nodes[(cluster.leader() + 1) % 3];
    let store = builder([follower.url()]).build().unwrap();
    run(async {
        let first = store.put("h/a", ()).ttl(HOUR).await.unwrap();
        store.put("h/b", 1).await.unwrap();
        store.delete_prefix("h/").await.unwrap();

        let page = store.history_prefix("h/").limit(2).await.unwrap();
        let deleted = &page.changes[1];
        let before = deleted.before.clone().unwrap();
        assert_eq!((&*deleted.key, before.value, before.ttl), ("h/a", Value::new(&()).ok(), Some(HOUR)));
        assert_eq!((&deleted.after, deleted.reason.as_deref()), (&None, Some("deleted")));
        assert!(deleted.transaction.as_ref().unwrap().contains(&page.changes[0].version));
        assert!(deleted.applied.is_some() && page.first <= first);

        let rest = store.history("h/a").before(page.next.unwrap()).await.unwrap();
        assert_eq!((rest.changes.len(), rest.changes[0].version, rest.next), (1, first, None));
    });
}

fn an_update_keeps_the_expiry_and_can_abort(cluster: Store) {
    let (store, add) = (builder(urls(&cluster)).build().unwrap(), |old: Option<u64>| old.unwrap_or(0) + 1);
    run(async {
        let left = async |key| store.get(key).await.unwrap().unwrap().ttl;
        store.put("timed", 1).ttl(HOUR).await.unwrap();
        store.update("timed", add).await.unwrap();
        store.put("timed", 3).keep_ttl().ttl(HOUR * 3).await.unwrap();
        let all = urls(&cluster).join(",");
        assert_eq!(command(&["put", "timed", "4", "--keep-ttl", "--url", &all], &[]).0, 0);
        store.txn(Txn::new().then([Op::put("timed", 5).keep_ttl()])).await.unwrap();
        for left in [left("timed").await, store.list("timed").expiry().await.unwrap()[0].ttl] {
            assert!(left > Some(HOUR / 2) && left < Some(HOUR * 2), "{left:?}");
        }
        let entry = store.update_with("timed", add, |put| put.ttl(HOUR * 3)).await.unwrap();
        assert!(left("timed").await > Some(HOUR * 2));
        let abort = |_: Option<u64>| Err::<_, Box<dyn std::error::Error>>("sold out".into());
        assert_eq!(store.try_update("timed", abort).await.unwrap_err().to_string(), "sold out");
        assert!(store.put("timed", [f64::NAN]).await.unwrap_err().is(Cause::Invalid));
        assert_eq!(store.get("timed").await, Ok(Some(entry)));

        // Updates do not keep it from expiring.
        store.put("hot", 1).ttl(Duration::from_secs(1)).await.unwrap();
        while store.update("hot", add).await.unwrap().value.as_json() != "1" {}

        for (rival, value, expires) in
            [(&["delete", "raced"][..], "1", true), (&["put", "raced", "20"][..], "21", false)]
        {
            store.put("raced", 7).ttl(HOUR).await.unwrap();
            let overtaken = |old: Option<u64>| {
                if old == Some(7) {
                    assert_eq!(command(rival, &[("QUORATE_URL", all.as_str())]).0, 0);
                }
                add(old)
            };
            assert_eq!(store.update("raced", overtaken).await.unwrap().value.as_json(), value);
            assert_eq!(left("raced").await.is_some(), expires, "{rival:?}");
        }

        let lease = store.lease(HOUR).await.unwrap();
        store.put("leased", 1).lease(&lease).await.unwrap();
        assert_eq!(store.update("leased", add).await.unwrap().value.as_json(), "2");
        lease.revoke().await.unwrap();
        assert_eq!(store.get("leased").consistency(Consistency::Latest).await, Ok(None));
    });
}

/// Keeps out a rejection because of an idempotency key that the caller never gave.
fn a_transaction_that_writes_reads_a_large_value(cluster: Store) {
    let (store, large) = (builder(urls(&cluster)).build().unwrap(), "x".repeat(100_000));
    let take = Txn::new().then([Op::get("large"), Op::delete("large")]);
    run(async {
        store.put("large", &large).await.unwrap();
        assert!(store.txn(take.clone()).idempotency_key("own").await.unwrap_err().is(Cause::Invalid));
        assert_eq!(store.txn(take).await.unwrap().reads["large"].as_ref().unwrap().value.parse(), Ok(large));
        assert_eq!(store.get("large").await, Ok(None));
    });
}

fn a_lease_is_kept_alive_and_takes_its_keys_along(cluster: Store) {
    let store = builder(urls(&cluster)).build().unwrap();
    run(async {
        let mut changes = store.watch_prefix("s/").await.unwrap();
        let kept = store.lease(Duration::from_secs(3)).await.unwrap();
        store.put("s/kept", 1).lease(&kept).await.unwrap();
        // Granted later with the same TTL, so the first one outlives it only by its renewals.
        let left = store.grant(Duration::from_secs(3)).await.unwrap();
        store.txn(Txn::new().then([Op::put("s/left", 1).lease(&left)])).await.unwrap();
        let mut next_delete = async || loop {
            let event = changes.next().await.unwrap();
            if event.kind == EventKind::Delete {
                return (event.key, event.reason.unwrap());
            }
        };
        assert_eq!(next_delete().await, ("s/left".into(), "expired".into()));
        assert!(store.keep_alive(&left).await.unwrap_err().is(Cause::LeaseNotFound) && !kept.is_lost());
        store.revoke(kept.id()).await.unwrap();
        assert_eq!(next_delete().await, ("s/kept".into(), "deleted".into()));
        assert!(kept.lost().await.is(Cause::LeaseNotFound));
        assert_eq!(kept.revoke().await, Ok(()));

        let dropped = store.lease(HOUR).await.unwrap();
        store.put("s/dropped", 1).lease(&dropped).await.unwrap();
        drop(dropped);
        assert_eq!(next_delete().await.0, "s/dropped");
    });
}

/// Keeps out a waiter that was silent for ever at a full store.
#[test]
fn a_waiter_says_once_that_the_store_is_full() {
    let cluster = Cluster::start(1, 1, &[("MAX_STORE_BYTES", "1MiB")]);
    let (store, notices) = noting(vec![cluster.nodes[0].url()]);
    run(async {
        let held = store.lock("held").ttl(Duration::from_secs(9)).await.unwrap();
        let mut count = 0;
        for size in [50_000, 2_000, 0] {
            let full = loop {
                count += 1;
                if let Err(error) = store.put(format!("big/{count}"), "x".repeat(size)).await {
                    break error;
                }
            };
            assert!(full.is(Cause::StoreFull), "{full}");
        }
        let mut renewals = store.watch("held").await.unwrap();
        let refused = store.lock("job").ttl(HOUR).wait(Duration::from_millis(2_500)).await.unwrap_err();
        assert!(refused.is(Cause::StoreFull), "{refused}");
        let said = std::mem::take(&mut *notices.lock());
        assert!(matches!(&said[..], [line] if line.starts_with("waiting for job: store_full")), "{said:?}");
        assert!(renewals.next().await.unwrap().kind == EventKind::Put && !held.is_lost());
        let (lock, _) = tokio::join!(store.lock("job").ttl(HOUR).into_future(), async {
            within(|| !notices.lock().is_empty()).await;
            store.delete_prefix("big/").await.unwrap()
        });
        assert_eq!(lock.unwrap().release().await, Ok(()));
    });
}

/// Shows G8.
#[test]
fn a_rejected_write_and_an_unknown_outcome_differ() {
    let mut cluster = Cluster::start(1, 1, &[]);
    let impatient = builder([cluster.nodes[0].url()]).timeout(Duration::from_millis(900)).build().unwrap();
    let store = builder([cluster.nodes[0].url()]).build().unwrap();
    cluster.nodes[0].freeze();
    let error = run(impatient.put("k", 1).into_future()).unwrap_err();
    let Error::OutcomeUnknown { idempotency_key: Some(key), .. } = error else { panic!("{error:?}") };
    cluster.nodes[0].thaw();
    let again = || store.put("k", 1).idempotency_key(&key);
    run(async {
        let version = again().await.unwrap();
        store.put("k", 2).await.unwrap();
        assert_eq!(again().await, Ok(version));
        assert_eq!(store.get("k").await.unwrap().unwrap().value.as_json(), "2");
    });
    cluster.kill(&[0]);
    let fresh = builder([cluster.nodes[0].url()]).timeout(Duration::from_secs(2)).build().unwrap();
    assert_eq!(run(fresh.put("k", 3).into_future()).unwrap_err().cause(), Some(Cause::NoConnection));
}

/// Keeps out a read at a lagging node that misses the client's own write, or shows a key again that it has seen deleted.
#[test]
fn a_client_never_goes_back_in_time() {
    let mut cluster =
        Cluster::start(2, 1, &[("ALLOW_FAULTS", "1"), ("CLUSTER_TOKEN", ""), ("READ_TIMEOUT", "200ms")]);
    let version = cluster.nodes[0].write("?quorum=2", "gone", 1);
    let cut = format!("/faults/{}", cluster.nodes[2].health()["node_id"].as_str().unwrap());
    assert_eq!(cluster.nodes[0].text("PUT", &cut, Some(r#"{"cut":"both"}"#)).0, 200);
    let all = urls(&cluster);
    let client = |order: &[usize]| {
        builder(order.iter().map(|node| &all[*node])).consistency(Consistency::Session).build().unwrap()
    };
    let (writer, reader) = (client(&[2, 1]), client(&[1, 2, 0]));
    run(async {
        writer.delete("gone").await.unwrap();
        let deleter = client(&[0, 2]);
        assert_eq!(deleter.delete("gone").await, Ok(false));
        let stale = client(&[2]).get("gone").consistency(Consistency::Stale).await;
        assert_eq!(stale.unwrap().unwrap().version, version);
        assert_eq!(client(&[2]).get("gone").consistency(Consistency::Latest).await, Ok(None));
        until("the follower has the delete", || {
            let read = cluster.nodes[1].get("/read?key=gone")?;
            if read.status == 404 { Ok(()) } else { Err(read.body.to_string()) }
        });
        assert_eq!(reader.get("gone").await, Ok(None));
        cluster.nodes[1].kill();
        assert_eq!(reader.get("gone").await, Ok(None));
        // Only the node is left that lacks the delete.
        cluster.nodes[0].kill();
        assert!(deleter.with_timeout(Duration::from_millis(500)).get("gone").await.is_err());
    });
}

/// Keeps out reads that wait for ever for a version of a cluster that has lost all data.
#[test]
fn a_client_outlasts_an_empty_start() {
    let mut cluster = Cluster::start(1, 1, &[("READ_TIMEOUT", "200ms")]);
    let store = builder(urls(&cluster)).build().unwrap();
    run(async {
        for value in 0..5 {
            store.put("k", value).await.unwrap();
        }
        let mut watch = store.watch("k").await.unwrap();
        cluster.kill(&[0, 1]);
        cluster.restart(&[0, 1]);
        assert_eq!(store.get("k").await, Ok(None));
        assert_eq!(watch.next().await.unwrap().kind, EventKind::Delete);
    });
}
