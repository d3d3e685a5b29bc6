//! The end of a lease, against the writes that race with it.

use super::*;
use crate::replication::outcome::Request;
use crate::store::Transaction;

/// A leader with a lease that has these keys, all on every follower. A group deletes a quarter of `max_tail` of them.
fn with_lease(keys: &[&str], max_tail: u64) -> (Arc<Leader>, LeaseId) {
    let mut shared = serving(3, 2, max_tail);
    Arc::get_mut(&mut shared).unwrap().settings.limits.backlog_max_bytes = 1 << 20;
    shared.core.lock().backlog = Backlog::new(1, 1 << 20);
    let lease = LeaseId::new(Ttl::parse("10s").unwrap(), 7);
    assert!(transact(&shared, lease.renewal(false)));
    keys.iter().for_each(|key| assert!(transact(&shared, attach(lease, key))));
    (shared, lease)
}

fn attach(lease: LeaseId, key: &str) -> Transaction {
    let mut write = Transaction::default();
    write.change_with(lease, key.into(), Change::put(Value::from_json_text("1")));
    write
}

fn ack_all(shared: &Leader) {
    let last = shared.core.lock().version;
    (0..3).for_each(|link| (1..=last).for_each(|version| ack(shared, link, version)));
}

/// Returns true if it has stored something, which all followers hold then.
fn transact(shared: &Leader, transaction: Transaction) -> bool {
    let before = shared.core.lock().version;
    let request = Request::new(transaction);
    let _ = shared.submit(request, Durability::Memory).now_or_never();
    ack_all(shared);
    shared.core.lock().version > before
}

async fn sweep(shared: &Leader) {
    tokio::select! {
        () = shared.sweep() => {}
        () = async { loop { ack_all(shared); sleep(Duration::from_millis(1)).await } } => {}
    }
}

fn keys(shared: &Leader) -> Vec<String> {
    shared.store.page("", None, usize::MAX).iter().map(|entry| entry.key.to_string()).collect()
}

/// Keeps out a key that outlives its lease because it was attached after the expiry became due.
#[tokio::test(start_paused = true)]
async fn an_expiry_takes_every_key_in_one_group_unless_the_lease_was_renewed() {
    let (shared, lease) = with_lease(&["a"], 100);
    let due = |if_version| DueChange { key: lease.key(), change: Change::DELETE, if_version };
    assert!(transact(&shared, lease.renewal(true)));
    shared.write_due(due(1)).await;
    assert_eq!(keys(&shared).len(), 3);
    let expiry = shared.write_due(due(4));
    assert!(transact(&shared, attach(lease, "b")));
    expiry.await;
    assert_eq!(keys(&shared), [""; 0]);
    let group = shared.core.lock().backlog.get(7).unwrap().group();
    assert_eq!((group.first, group.last), (7, 11));
}

/// Keeps out a key that outlives its lease, because the write that took it off the lease was lost.
#[tokio::test(start_paused = true)]
async fn the_expiry_of_a_lease_depends_on_writes_that_left_it() {
    for is_swept in [false, true] {
        let (shared, lease) = with_lease(&["a"], 100);
        store(&shared, put("a", Some("2")));
        if is_swept {
            shared.sweep().await;
            assert_eq!(keys(&shared), [&*lease.key(), "a"]);
            assert_eq!(newest_dependencies(&shared), [Dependency::Absence(4)]);
        }
        shared.write_due(DueChange { key: lease.key(), change: Change::DELETE, if_version: 1 }).await;
        assert_eq!(newest_dependencies(&shared), [Dependency::Absence(4)]);
        assert_eq!(keys(&shared), ["a"]);
    }
}

/// Keeps out a keep-alive between two groups, which would leave a lease with half of its keys.
#[tokio::test(start_paused = true)]
async fn a_lease_too_large_for_one_group_has_ended_with_the_first() {
    for is_restarted in [false, true] {
        let (shared, lease) = with_lease(&["a", "b", "c", "d", "e", "f"], 8);
        assert!(transact(&shared, lease.revocation()));
        assert_eq!(keys(&shared)[4..], ["c", "d", "e", "f"]);
        assert!(!transact(&shared, lease.renewal(true)) && !transact(&shared, attach(lease, "g")));
        store(&shared, put("d", Some("2")));
        if is_restarted {
            let mut core = shared.core.lock();
            core.leftovers = Leftovers::default();
            shared.inherit_leftovers(&mut core);
        }
        sweep(&shared).await;
        assert_eq!(keys(&shared), ["d"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_sweep_keeps_the_tie_of_a_key_that_was_attached_again() {
    let (shared, lease) = with_lease(&["a", "b"], 100);
    ["a", "b"].into_iter().for_each(|key| drop(store(&shared, put(key, None))));
    assert!(transact(&shared, attach(lease, "a")));
    sweep(&shared).await;
    assert_eq!(keys(&shared), [&*lease.key(), &*lease.tie("a"), "a"]);
}
