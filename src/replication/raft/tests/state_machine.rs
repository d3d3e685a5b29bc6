//! The state machine on committed entries, without network and consensus.

use std::collections::BTreeSet;

use futures::stream;
use openraft::entry::RaftEntry;
use openraft::storage::{RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, Membership};

use super::super::applier::{Applier, Reader};
use super::super::format::values::Encoded;
use super::super::types::{Command, Identified, LogEntry, WriteId};
use super::played::members;
use super::{at, entry, log_id, write};
use crate::replication::history::Applied;
use crate::replication::history::OpOutcome;
use crate::replication::raft::types::proposal::Operation;
use crate::storage::disk::Disk;
use crate::storage::testing::Folder;
use crate::store;

/// A machine, and what it has applied.
struct Desk {
    applier: Applier,
    reader: Reader,
    index: u64,
    folder: Folder,
}

impl Desk {
    fn new() -> Desk {
        let folder = Folder::new();
        let applier = Applier::new(&folder.directory(), Disk::Threads).unwrap();
        Desk { reader: applier.reader(), applier, index: 0, folder }
    }

    /// Applies these operations as the next entry. Returns the outcome of each.
    async fn apply(&mut self, operations: Vec<Operation>) -> Vec<OpOutcome> {
        let count = operations.len();
        self.apply_payload(EntryPayload::Normal(Command::new(operations))).await;
        (0..count).map(|place| self.reader.outcome(self.index, place).0).collect()
    }

    /// Applies a write of member 1 with this start and sequence, which waits for none up to `settled`.
    async fn apply_of(&mut self, start: u64, sequence: u64, settled: u64, operation: Operation) -> OpOutcome {
        let id = WriteId { origin: 1, start, sequence };
        let write = Identified { proposal: operation.into(), id, settled };
        self.apply_payload(EntryPayload::Normal(Command::identified([write].into_iter()))).await;
        self.reader.outcome(self.index, 0).0
    }

    async fn apply_payload(&mut self, payload: EntryPayload<Command, super::super::types::Membership>) {
        self.index += 1;
        self.apply_entry(LogEntry { log_id: log_id((1, self.index)), payload }).await;
    }

    async fn apply_entry(&mut self, entry: LogEntry) {
        self.index = entry.log_id.index;
        self.applier.apply(stream::iter([Ok((entry, None))])).await.unwrap();
    }

    fn value(&self, key: &str) -> Option<String> {
        Some(self.reader.store().get(key)?.change.into_value()?.as_str().to_owned())
    }

    fn version_of(&self, key: &str) -> Option<u64> {
        Some(self.reader.store().get(key)?.version)
    }

    fn contents(&self) -> Vec<store::Entry> {
        self.reader.store().snapshot_page(None, usize::MAX)
    }

    /// Makes a snapshot, and installs it on `other`.
    async fn copy_to(&mut self, other: &mut Desk) {
        let snapshot = self.applier.get_snapshot_builder().await.build_snapshot().await.unwrap();
        other.applier.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
        other.index = self.index;
    }
}

fn delete(key: &str) -> Operation {
    Operation { key: key.into(), change: store::Change::DELETE, if_version: None }
}

fn only_if(version: u64, operation: Operation) -> Operation {
    Operation { if_version: Some(version), ..operation }
}

#[tokio::test]
async fn a_write_is_there_with_the_version_it_was_given() {
    let mut desk = Desk::new();
    assert_eq!(desk.apply(vec![write("a", "1")]).await, [OpOutcome::Done(1)]);
    assert_eq!((desk.value("a").as_deref(), desk.version_of("a")), (Some("1"), Some(1)));
    assert_eq!(desk.reader.applied(), Applied { index: 1, version: 1 });
}

#[tokio::test]
async fn a_later_write_takes_the_place_of_the_one_before() {
    let mut desk = Desk::new();
    desk.apply(vec![write("a", "1"), write("b", "2")]).await;
    assert_eq!(desk.apply(vec![write("a", "3")]).await, [OpOutcome::Done(3)]);
    assert_eq!((desk.value("a").as_deref(), desk.version_of("a")), (Some("3"), Some(3)));
    assert_eq!((desk.value("b").as_deref(), desk.reader.store().count()), (Some("2"), 2));
}

#[tokio::test]
async fn a_delete_has_a_version_and_leaves_nothing_behind() {
    let mut desk = Desk::new();
    desk.apply(vec![write("a", "1")]).await;
    assert_eq!(desk.apply(vec![delete("a")]).await, [OpOutcome::Done(2)]);
    assert_eq!((desk.contents(), desk.reader.store().tombstones()), (vec![], 0));
    assert_eq!(desk.reader.applied().version, 2);
}

#[tokio::test]
async fn a_delete_of_nothing_is_refused_and_gets_no_version() {
    let mut desk = Desk::new();
    let outcomes = desk.apply(vec![delete("a"), write("b", "1"), delete("a")]).await;
    assert_eq!(outcomes, [OpOutcome::Refused, OpOutcome::Done(1), OpOutcome::Refused]);
    assert_eq!(desk.reader.applied(), Applied { index: 1, version: 1 });
}

#[tokio::test]
async fn versions_go_up_by_one_whatever_is_refused_between() {
    let mut desk = Desk::new();
    let mut given = Vec::new();
    for round in 0..20u64 {
        let key = format!("k{}", round % 3);
        let operations = vec![
            write(&key, "1"),
            only_if(999, write(&key, "2")),
            delete("none"),
            write("x", "3"),
            delete(&key),
        ];
        for outcome in desk.apply(operations).await {
            if let OpOutcome::Done(version) = outcome {
                given.push(version);
            }
        }
    }
    assert_eq!(given, (1..=60).collect::<Vec<u64>>());
    assert_eq!(desk.reader.applied().version, 60);
}

#[tokio::test]
async fn a_write_on_a_version_is_done_on_that_version_only() {
    let mut desk = Desk::new();
    desk.apply(vec![write("a", "1"), write("b", "1")]).await;
    let outcomes = desk.apply(vec![only_if(2, write("a", "2")), only_if(1, write("a", "3"))]).await;
    assert_eq!(outcomes, [OpOutcome::Refused, OpOutcome::Done(3)]);
    assert_eq!(desk.apply(vec![only_if(1, write("a", "4"))]).await, [OpOutcome::Refused]);
    assert_eq!(desk.value("a").as_deref(), Some("3"));
}

#[tokio::test]
async fn version_0_asks_for_a_key_that_is_not_there() {
    let mut desk = Desk::new();
    assert_eq!(desk.apply(vec![only_if(0, write("a", "1"))]).await, [OpOutcome::Done(1)]);
    assert_eq!(desk.apply(vec![only_if(0, write("a", "2"))]).await, [OpOutcome::Refused]);
    desk.apply(vec![delete("a")]).await;
    assert_eq!(
        desk.apply(vec![only_if(0, write("a", "3"))]).await,
        [OpOutcome::Done(3)],
        "deleted is not there"
    );
    assert_eq!(
        desk.apply(vec![only_if(0, delete("b"))]).await,
        [OpOutcome::Refused],
        "there is nothing to delete"
    );
}

#[tokio::test]
async fn a_delete_on_a_version_is_done_on_that_version_only() {
    let mut desk = Desk::new();
    desk.apply(vec![write("a", "1"), write("a", "2")]).await;
    assert_eq!(desk.apply(vec![only_if(1, delete("a"))]).await, [OpOutcome::Refused]);
    assert_eq!(desk.version_of("a"), Some(2));
    assert_eq!(desk.apply(vec![only_if(2, delete("a"))]).await, [OpOutcome::Done(3)]);
    assert_eq!(desk.value("a"), None);
}

#[tokio::test]
async fn operations_of_one_entry_see_those_before_them() {
    let mut desk = Desk::new();
    let operations = vec![
        write("a", "1"),
        only_if(1, write("a", "2")),
        only_if(1, write("a", "3")),
        only_if(2, delete("a")),
        delete("a"),
        only_if(0, write("a", "4")),
    ];
    let outcomes = desk.apply(operations).await;
    let done = OpOutcome::Done;
    assert_eq!(outcomes, [done(1), done(2), OpOutcome::Refused, done(3), OpOutcome::Refused, done(4)]);
    assert_eq!((desk.value("a").as_deref(), desk.version_of("a")), (Some("4"), Some(4)));
}

#[tokio::test]
async fn entries_without_operations_change_no_key_and_give_no_version() {
    let mut desk = Desk::new();
    desk.apply(vec![write("a", "1")]).await;
    let before = desk.contents();
    let membership = Membership::new(vec![BTreeSet::from([1, 2])], members([1, 2, 3])).unwrap();
    desk.apply_payload(EntryPayload::Blank).await;
    desk.apply_payload(EntryPayload::Membership(membership.clone())).await;
    desk.apply_payload(EntryPayload::Blank).await;
    assert_eq!(desk.contents(), before);
    assert_eq!(desk.reader.applied(), Applied { index: 4, version: 1 });
    let (last, stored) = desk.applier.applied_state().await.unwrap();
    assert_eq!(last.map(at), Some((1, 4)));
    assert_eq!((stored.log_id().map(at), stored.membership()), (Some((1, 3)), &membership));
}

#[tokio::test]
async fn values_come_back_letter_by_letter() {
    let texts =
        ["null", "-0.0e+1", r#"{"b":[1, 2.50],"a":"\u00fc"}"#, r#""ü\n""#, "123456789012345678901234567890"];
    let (mut desk, mut copy) = (Desk::new(), Desk::new());
    let writes = texts.iter().enumerate().map(|(n, text)| write(&format!("k{n} \"ü"), text));
    desk.apply(writes.collect()).await;
    desk.copy_to(&mut copy).await;
    for (n, text) in texts.iter().enumerate() {
        for desk in [&desk, &copy] {
            assert_eq!(desk.value(&format!("k{n} \"ü")).as_deref(), Some(*text));
        }
    }
}

/// Keeps out a node that ends because a snapshot could not be written for want of descriptors or room.
/// Shows R46.
#[tokio::test]
async fn a_failed_snapshot_is_no_fatal_error() {
    let mut desk = Desk::new();
    desk.apply(vec![write("a", "1")]).await;
    let obstacle = desk.folder.path().join("snapshot.new");
    std::fs::create_dir(&obstacle).unwrap();
    for attempts in 1..=3 {
        let built = desk.applier.get_snapshot_builder().await.build_snapshot().await.unwrap();
        assert_eq!(built.meta.last_log_id, None);
        let problem = desk.applier.snapshots().problem().unwrap();
        assert!(problem.contains(&format!("{attempts} attempts failed")), "{problem}");
    }
    std::fs::remove_dir(&obstacle).unwrap();
    let built = desk.applier.get_snapshot_builder().await.build_snapshot().await.unwrap();
    assert_eq!(built.meta.last_log_id.map(at), Some((1, 1)));
    assert_eq!(desk.applier.snapshots().problem(), None);
}

#[tokio::test]
async fn an_installed_snapshot_takes_the_place_of_everything() {
    let (mut desk, mut other) = (Desk::new(), Desk::new());
    other.apply(vec![write("stale", "1"), write("both", "2"), write("both", "3")]).await;
    for n in 0..5 {
        desk.apply(vec![write("both", &n.to_string())]).await;
    }
    desk.copy_to(&mut other).await;
    assert_eq!(other.contents(), desk.contents());
    assert_eq!((other.value("stale"), other.value("both").as_deref()), (None, Some("4")));
    assert_eq!(other.reader.applied(), Applied { index: 5, version: 5 });
    let (last, _) = other.applier.applied_state().await.unwrap();
    assert_eq!(last.map(at), Some((1, 5)));
    assert_eq!(other.apply(vec![write("both", "5")]).await, [OpOutcome::Done(6)]);
}

#[tokio::test]
async fn a_snapshot_plus_later_entries_equals_all_entries() {
    let (mut all, mut part) = (Desk::new(), Desk::new());
    let mut rng = fastrand::Rng::with_seed(11);
    for index in 1..=60 {
        let operations = random_operations(&mut rng);
        if index > 30 {
            part.apply(operations.clone()).await;
        }
        all.apply(operations).await;
        if index == 30 {
            all.copy_to(&mut part).await;
        }
    }
    assert!(all.contents().len() > 3);
    assert_eq!((part.contents(), part.reader.applied()), (all.contents(), all.reader.applied()));
}

#[tokio::test]
async fn a_newer_snapshot_replaces_the_older_file() {
    let mut desk = Desk::new();
    for n in 1..=2u64 {
        desk.apply(vec![write(&format!("k{n}"), "1")]).await;
        desk.applier.get_snapshot_builder().await.build_snapshot().await.unwrap();
        let current = desk.applier.get_current_snapshot().await.unwrap().unwrap();
        assert_eq!(current.meta.last_log_id.map(at), Some((1, n)));
    }
    let Desk { folder, .. } = desk;
    let mut applier = Applier::new(&folder.directory(), Disk::Threads).unwrap();
    let current = applier.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(current.meta.last_log_id.map(at), Some((1, 2)));
    assert_eq!(current.snapshot.load().unwrap().store.count(), 2);
}

#[tokio::test]
async fn all_members_decide_alike() {
    let mut rng = fastrand::Rng::with_seed(3);
    let mut desks = [Desk::new(), Desk::new(), Desk::new()];
    let (mut done, mut refused) = (0, 0);
    for index in 1..=200 {
        let operations = random_operations(&mut rng);
        let mut outcomes = Vec::new();
        for (n, desk) in desks.iter_mut().enumerate() {
            // One gets its entries from the wire.
            let entry = entry((1, index), operations.clone());
            let text = serde_json::to_string(&entry.encode()).unwrap();
            desk.apply_entry(if n == 2 {
                Encoded::decode(serde_json::from_str(&text).unwrap()).unwrap()
            } else {
                entry
            })
            .await;
            outcomes.push(
                (0..operations.len()).map(|place| desk.reader.outcome(index, place).0).collect::<Vec<_>>(),
            );
        }
        assert!(outcomes.iter().all(|one| *one == outcomes[0]), "{outcomes:?}");
        done += outcomes[0].iter().filter(|outcome| matches!(outcome, OpOutcome::Done(_))).count();
        refused += outcomes[0].iter().filter(|outcome| **outcome == OpOutcome::Refused).count();
    }
    assert!(done > 100 && refused > 100, "{done} done, {refused} refused");
    let [one, others @ ..] = &desks;
    for other in others {
        assert_eq!((other.contents(), other.reader.applied()), (one.contents(), one.reader.applied()));
    }
}

/// Writes and deletes of few keys, half of them on a version.
fn random_operations(rng: &mut fastrand::Rng) -> Vec<Operation> {
    let count = rng.usize(1..5);
    let mut operation = || {
        let key = format!("k{}", rng.u8(..8));
        let operation = if rng.u8(..3) == 0 { delete(&key) } else { write(&key, &rng.u32(..).to_string()) };
        if rng.bool() { only_if(rng.u64(..4) * rng.u64(..40), operation) } else { operation }
    };
    (0..count).map(|_| operation()).collect()
}

#[tokio::test]
async fn who_waits_for_an_entry_is_woken_when_it_is_applied() {
    let mut desk = Desk::new();
    let reader = desk.reader.clone();
    let waiting = reader.wait_until(|applied| applied.index >= 2);
    tokio::pin!(waiting);
    desk.apply(vec![write("a", "1")]).await;
    assert!(futures::poll!(waiting.as_mut()).is_pending(), "one entry is not two");
    desk.apply_entry(LogEntry::new_blank(log_id((1, 2)))).await;
    waiting.await;
}

/// A desk whose members are these.
async fn desk_of(members_of: &[u64]) -> Desk {
    let mut desk = Desk::new();
    desk.apply_payload(membership_of(members_of)).await;
    desk
}

fn membership_of(ids: &[u64]) -> EntryPayload<Command, super::super::types::Membership> {
    let voters = BTreeSet::from_iter(ids.iter().copied());
    EntryPayload::Membership(Membership::new(vec![voters], members(ids.iter().copied())).unwrap())
}

/// Keeps out: a forwarded write that came twice was done twice, and brought an old value back over a newer one.
#[tokio::test]
async fn a_write_that_comes_again_is_applied_once() {
    let mut desk = desk_of(&[1, 2]).await;
    assert_eq!(desk.apply_of(5, 1, 0, write("a", "1")).await, OpOutcome::Done(1));
    assert_eq!(desk.apply_of(5, 2, 0, write("a", "2")).await, OpOutcome::Done(2));
    assert_eq!(desk.apply_of(5, 1, 0, write("a", "1")).await, OpOutcome::Repeated);
    assert_eq!(desk.value("a").as_deref(), Some("2"), "the newer value stays");
    assert_eq!(desk.apply_of(5, 3, 2, only_if(2, delete("a"))).await, OpOutcome::Done(3));
    assert_eq!(desk.apply_of(5, 3, 2, only_if(2, delete("a"))).await, OpOutcome::Repeated);
    assert_eq!(
        desk.apply_of(5, 1, 0, write("a", "1")).await,
        OpOutcome::Repeated,
        "forgotten, and so dropped"
    );
    assert_eq!(desk.apply_of(5, 4, 2, only_if(9, write("a", "3"))).await, OpOutcome::Refused);
    assert_eq!(desk.apply(vec![write("a", "4")]).await, [OpOutcome::Done(4)], "of no identity");
    assert_eq!(
        desk.apply_of(5, 4, 2, only_if(4, write("a", "3"))).await,
        OpOutcome::Refused,
        "decided the first time"
    );
    assert_eq!(desk.apply_of(6, 1, 0, write("a", "5")).await, OpOutcome::Done(5), "of a later start");
    assert_eq!(desk.apply_of(5, 9, 2, write("a", "6")).await, OpOutcome::Repeated, "of the start before");
    assert_eq!(desk.value("a").as_deref(), Some("5"));
}

/// The record of a node's writes goes when the node is removed; a repeat that comes later must not pass for a new write.
#[tokio::test]
async fn nothing_of_a_node_that_is_no_member_is_applied() {
    let mut desk = desk_of(&[2]).await;
    assert_eq!(desk.apply_of(5, 1, 0, write("a", "1")).await, OpOutcome::Repeated, "not a member yet");
    desk.apply_payload(membership_of(&[1, 2])).await;
    assert_eq!(desk.apply_of(5, 2, 0, write("a", "2")).await, OpOutcome::Done(1));
    desk.apply_payload(membership_of(&[2])).await;
    assert_eq!(desk.apply_of(5, 2, 0, write("a", "2")).await, OpOutcome::Repeated);
    assert_eq!(desk.version_of("a"), Some(1));
}

/// Keeps out a member that was brought up by a snapshot and applies what the others drop.
#[tokio::test]
async fn a_snapshot_holds_what_is_remembered_of_writes() {
    let (mut desk, mut other) = (desk_of(&[1, 2]).await, Desk::new());
    desk.apply_of(5, 1, 0, write("a", "1")).await;
    desk.apply_of(5, 2, 0, write("a", "2")).await;
    desk.copy_to(&mut other).await;
    for desk in [&mut desk, &mut other] {
        assert_eq!(desk.apply_of(5, 1, 0, write("a", "1")).await, OpOutcome::Repeated);
        assert_eq!((desk.value("a").as_deref(), desk.version_of("a")), (Some("2"), Some(2)));
        assert_eq!(desk.apply_of(5, 3, 2, write("a", "3")).await, OpOutcome::Done(3));
    }
    assert_eq!(other.contents(), desk.contents());
}
