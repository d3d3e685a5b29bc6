//! Tests of what a leader counts, admits and answers, with followers that are played by the test.

mod disks;
mod leases;
mod starting;

use std::cell::Cell;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::time::{Instant, sleep, timeout};

use super::write::{Admitted, NotStored, WriteOptions};
use super::*;
use crate::config::{LeaderConfig, Limits};
use crate::machine::watch::{Filter, Watched};
use crate::observe::Observer;
use crate::reason::Reason;
use crate::replication::outcome::{Found, ReadError, ReadOptions, WriteFailure};
use crate::replication::quorum::dependency::Dependency;
use crate::replication::quorum::recovery::QuorumRequirement;
use crate::store::{Change, DueChange, Entry, LeaseId, Operation, RetryKey, Ttl, Value};
use crate::tasks::Tasks;
use crate::timer::TokioTimers;
use crate::wire::{
    Faults, Member, Payload, PeerError, PeerPath, PeerResponse, RefusalReason, Roster, Transport,
};

/// Nobody answers.
struct Silence;

impl Transport for Silence {
    fn post(
        &self,
        _: &PeerUrl,
        _: PeerPath,
        _: Payload,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<PeerResponse, PeerError>> {
        async move {
            sleep(deadline).await;
            Err(PeerError::NoResponse("silence".into()))
        }
        .boxed()
    }
}

pub(crate) fn url(n: usize) -> PeerUrl {
    PeerUrl::parse(&format!("f{n}:1")).unwrap()
}

/// The incarnation that follower `n` is known by.
pub(crate) fn incarnation(n: usize) -> Incarnation {
    Incarnation(100 + n as u64)
}

/// A leader that recovers: no links yet, nothing stored.
pub(crate) fn recovering(followers: usize, write_quorum: usize, max_tail: u64) -> Arc<Leader> {
    let followers = (0..followers).map(url).collect();
    let settings = LeaderSettings {
        leader: LeaderConfig {
            followers,
            write_quorum,
            min_delay: Duration::ZERO,
            max_delay: Duration::ZERO,
            recovery_wait: Duration::from_millis(100),
        },
        limits: Limits {
            heartbeat_interval: Duration::from_millis(20),
            write_timeout: Duration::from_millis(300),
            read_timeout: Duration::from_millis(300),
            max_tail,
            // Room for two small entries or three.
            backlog_max_bytes: 600,
            batch_max_bytes: 400,
            ..Limits::default()
        },
        restore: None,
        file: None,
    };
    let env = Environment {
        node_id: "leader".into(),
        advertise: PeerUrl::parse("leader:1").unwrap(),
        transport: Arc::new(Silence),
        timers: Arc::new(TokioTimers),
        tasks: Tasks::new(),
        seed: 1,
        unix_ms: Arc::new(|| 1_000),
        observer: Observer::default(),
        faults: Faults::default(),
    };
    Arc::new(Leader::new(settings, Durability::Memory, MemoryConfig::UNLIMITED, env))
}

/// A leader that serves, its followers complete and up, and one link more, to a follower of an earlier list.
pub(crate) fn serving(followers: usize, write_quorum: usize, max_tail: u64) -> Arc<Leader> {
    let shared = recovering(followers, write_quorum, max_tail);
    let mut core = shared.core.lock();
    core.phase = Phase::Serving;
    core.progress = (0..=followers).map(|_| Progress::new(5)).collect();
    let member = |n| Member::new(incarnation(n), None);
    core.findings.responded = vec![None; followers + 1];
    core.findings.members = (0..=followers).map(member).map(Some).collect();
    let members = (0..followers).map(|n| (url(n), member(n))).collect();
    let roster = Some(Roster { members, ..Roster::default() });
    core.record.begin(Membership { roster, ..shared.membership.clone() }, Vec::new(), Vec::new());
    drop(core);
    assert!(shared.links.set((0..=followers).map(url).map(LinkHandle::new).collect()).is_ok());
    for link in 0..=followers {
        stage(&shared, link, 1);
        assert!(shared.installed(link, 1));
    }
    shared
}

/// Follower `link` stages snapshot `number` of all there is.
fn stage(shared: &Leader, link: usize, number: u64) {
    let mut core = shared.core.lock();
    let version = core.version;
    let progress = &mut core.progress[link];
    progress.promised(incarnation(link), format!("f{link}"));
    progress.begin_snapshot(number, version);
    assert!(progress.snapshot_begun(number));
}

pub(crate) fn put(key: &str, value: Option<&str>) -> Operation {
    let value = value.map(Value::from_json_text);
    Operation { key: key.into(), change: value.into(), if_version: None }
}

/// Stores a write at W; gives its version and where the answer will be.
pub(crate) fn store(shared: &Leader, write: Operation) -> (Version, oneshot::Receiver<usize>) {
    try_store(shared, write, shared.write_quorum()).expect("it is stored")
}

/// The reason, if it was refused.
fn try_store(
    shared: &Leader,
    write: Operation,
    quorum: usize,
) -> Result<(Version, oneshot::Receiver<usize>), &'static str> {
    let options = WriteOptions { quorum: Some(quorum as u64), ..WriteOptions::OWN };
    match shared.store_write(write, options, Instant::now()) {
        Ok(stored) => Ok((stored.version, stored.acks)),
        Err(NotStored::Rejected(WriteFailure::Refused(unavailable))) => Err(unavailable.reason.code()),
        Err(NotStored::Rejected(other)) => panic!("{other}"),
        Err(NotStored::PreconditionFailed { .. }) => Err("forbidden"),
    }
}

/// Stores values for these keys as one group, whether there is room for them or not.
fn append(shared: &Leader, keys: &[&str]) {
    let mut core = shared.core.lock();
    let entries = keys.iter().zip(core.version + 1..).map(|(key, version)| {
        let change = Change::put(Value::from_json_text("1"));
        Entry { key: (*key).into(), version, change }
    });
    let entries: Vec<_> = entries.collect();
    let admitted = Admitted { entries, depends_on: [].into(), companion: None };
    shared.append(&mut core, admitted, WriteOptions::OWN, Instant::now());
}

pub(crate) fn ack(shared: &Leader, link: usize, version: Version) {
    shared.acked(link, incarnation(link), &[version], None);
}

/// A moment later these followers confirm the leader, in the round that was asked for last.
async fn confirm(shared: &Leader, links: &[usize]) {
    sleep(Duration::from_millis(10)).await;
    let mut core = shared.core.lock();
    let round = core.record.round();
    links.iter().for_each(|link| core.progress[*link].confirm(round));
    drop(core);
    shared.notify_reads();
}

/// Everything that must be the same after a refusal as before.
fn stored(shared: &Leader) -> (Version, Version, Vec<Entry>) {
    let core = shared.core.lock();
    (core.version, core.backlog.next(), shared.store.snapshot_page(None, usize::MAX))
}

// ---- tallies ----------------------------------------------------------------------------------------------------

#[test]
fn a_follower_that_acknowledges_twice_is_one() {
    let shared = serving(3, 2, 10);
    let (version, mut answer) = store(&shared, put("a", Some("1")));
    ack(&shared, 0, version);
    ack(&shared, 0, version);
    assert_eq!(answer.try_recv(), Err(TryRecvError::Empty));
    ack(&shared, 2, version);
    assert_eq!(answer.try_recv(), Ok(2));
}

#[test]
fn a_restarted_follower_has_acknowledged_nothing() {
    let shared = serving(3, 2, 10);
    let (version, mut answer) = store(&shared, put("a", Some("1")));
    ack(&shared, 0, version);
    shared.forget(&mut shared.core.lock(), 0);
    ack(&shared, 1, version);
    assert_eq!(answer.try_recv(), Err(TryRecvError::Empty), "one copy is not two");
    ack(&shared, 2, version);
    assert_eq!(answer.try_recv(), Ok(2));
}

#[test]
fn an_answer_of_a_start_that_is_no_more_is_not_believed() {
    let shared = serving(3, 1, 10);
    let (version, mut answer) = store(&shared, put("a", Some("1")));
    shared.acked(0, Incarnation(9), &[version], None);
    assert_eq!(answer.try_recv(), Err(TryRecvError::Empty));
    assert_eq!(shared.holders(&shared.core.lock(), Dependency::Version(version)), 0);
    // It restarted while a batch was on its way: that one is another's.
    shared.forget(&mut shared.core.lock(), 1);
    ack(&shared, 1, version);
    assert_eq!(answer.try_recv(), Err(TryRecvError::Empty));
}

#[test]
fn a_follower_counts_only_once_its_snapshot_is_complete() {
    let shared = serving(3, 2, 10);
    let (_, mut before) = store(&shared, put("a", Some("1")));
    shared.core.lock().progress[0].fell_behind();
    stage(&shared, 0, 2);
    let (version, mut during) = store(&shared, put("b", Some("2")));
    for link in [0, 1] {
        (1..=version).for_each(|version| ack(&shared, link, version));
    }
    assert_eq!(before.try_recv(), Err(TryRecvError::Empty));
    assert_eq!(during.try_recv(), Err(TryRecvError::Empty));
    let core = shared.core.lock();
    assert_eq!(
        (
            shared.holders(&core, Dependency::Version(version)),
            shared.confirmers(&core, 0),
            shared.stable(&core)
        ),
        (1, 2, 0)
    );
    assert_eq!(shared.check_followers(&core, 3).unwrap_err().reason, Reason::FollowersDown);
    drop(core);
    assert!(shared.installed(0, 2));
    assert_eq!((before.try_recv(), during.try_recv()), (Ok(2), Ok(2)));
}

#[test]
fn a_follower_of_an_earlier_list_counts_for_nothing() {
    let shared = serving(2, 2, 10);
    let (version, mut answer) = store(&shared, put("a", Some("1")));
    for link in [0, 2] {
        ack(&shared, link, version);
    }
    assert_eq!(answer.try_recv(), Err(TryRecvError::Empty));
    assert_eq!(shared.holders(&shared.core.lock(), Dependency::Version(version)), 1);
}

// ---- admission --------------------------------------------------------------------------------------------------

#[test]
fn too_few_followers_up_and_nothing_is_stored() {
    let shared = serving(3, 2, 10);
    let before = stored(&shared);
    for link in [0, 1] {
        shared.core.lock().progress[link].went_down();
    }
    assert_eq!(try_store(&shared, put("a", Some("1")), 2).unwrap_err(), "followers_down");
    assert_eq!(stored(&shared), before);
    assert!(try_store(&shared, put("a", Some("1")), 1).is_ok(), "the quorum asked for is what counts");
}

#[test]
fn versions_stay_within_max_tail_of_what_w_followers_hold() {
    let shared = serving(3, 2, 3);
    for _ in 0..3 {
        store(&shared, put("a", Some("1")));
    }
    let before = stored(&shared);
    assert_eq!(try_store(&shared, put("b", Some("2")), 2).unwrap_err(), "tail_full");
    // One follower alone may be lost, and so may what lies above a gap.
    (1..=3).for_each(|version| ack(&shared, 0, version));
    ack(&shared, 1, 2);
    ack(&shared, 1, 3);
    assert_eq!(try_store(&shared, put("b", Some("2")), 1).unwrap_err(), "tail_full");
    assert_eq!(stored(&shared), before);
    ack(&shared, 1, 1);
    assert!(try_store(&shared, put("b", Some("2")), 2).is_ok());
}

#[test]
fn a_deposed_leader_refuses_for_good() {
    let shared = serving(3, 2, 10);
    let before = stored(&shared);
    shared.deposed(Epoch { number: 2_000, leader: Incarnation(2) });
    assert_eq!(try_store(&shared, put("a", Some("1")), 2).unwrap_err(), "deposed");
    shared.installed(0, 1);
    shared.serve_if_ready(&mut shared.core.lock());
    assert_eq!(shared.check_serving(&shared.core.lock()).unwrap_err().reason, Reason::Deposed);
    assert_eq!(stored(&shared), before);
}

/// Keeps out streams of events that stayed open at a leader which had been replaced, and never showed a change again.
#[tokio::test(start_paused = true)]
async fn whoever_watches_a_deposed_leader_is_sent_away() {
    let shared = serving(3, 2, 10);
    let tasks = Tasks::new();
    tasks.spawn_until_stopped("watches", shared.machine.watches.clone().dispatch());
    let mut watch = shared.machine.watches.enter().unwrap().open(Filter::Prefix("".into()), None).unwrap();
    shared.deposed(Epoch { number: 2_000, leader: Incarnation(2) });
    let told = timeout(Duration::from_secs(1), watch.next()).await;
    std::assert_matches!(told, Ok(Watched::Lagged));
    tasks.cancel();
}

#[tokio::test(start_paused = true)]
async fn a_quorum_that_is_not_reached_leaves_the_write_unknown() {
    let shared = serving(3, 2, 10);
    let (result, ()) = tokio::join!(shared.write(put("a", Some("1")), WriteOptions::OWN), async {
        sleep(Duration::from_millis(100)).await;
        ack(&shared, 0, 1);
    });
    assert_eq!(result, Err(WriteFailure::Unknown { version: 1, acks: 1, quorum: 2 }));
    assert_eq!(shared.store.get("a").map(|held| held.version), Some(1), "it stays");
    let core = shared.core.lock();
    assert!(core.backlog.get(1).is_some(), "and replication goes on");
}

/// Shows Q8.
#[tokio::test(start_paused = true)]
async fn a_refusal_waits_for_w_copies_and_w_confirmations() {
    let shared = serving(3, 2, 10);
    let (version, _answer) = store(&shared, put("a", Some("1")));
    let forbidden = || Operation { if_version: Some(77), ..put("a", Some("2")) };
    let attempt = async |links: &[usize]| {
        tokio::join!(shared.write(forbidden(), WriteOptions::OWN), confirm(&shared, links)).0.unwrap_err()
    };
    let is_unsettled = |error| matches!(error, WriteFailure::Refused(u) if u.reason == Reason::Unsettled);
    ack(&shared, 0, version);
    assert!(is_unsettled(attempt(&[0, 1, 2]).await), "one follower holds it");
    ack(&shared, 1, version);
    assert!(is_unsettled(attempt(&[0]).await), "one follower confirms");
    // The answer of a round before does not count for this one.
    assert!(is_unsettled(attempt(&[]).await));
    assert_eq!(attempt(&[0, 2]).await, WriteFailure::VersionMismatch { version });
    assert_eq!(stored(&shared).0, version, "nothing was stored");
}

// ---- reads --------------------------------------------------------------------------------------------------------

/// Shows Q8.
#[tokio::test(start_paused = true)]
async fn min_acks_waits_for_n_copies_and_n_confirmations() {
    let shared = serving(3, 2, 10);
    let (version, _answer) = store(&shared, put("a", Some("1")));
    let read = async |min_acks, links: &[usize]| {
        let options = ReadOptions { min_acks: Some(min_acks), ..ReadOptions::default() };
        tokio::join!(shared.read("a", options), confirm(&shared, links)).0
    };
    let found = Ok(Found { version, value: Value::from_json_text("1"), expires: false });
    let too_few = |acks, min_acks| Err(ReadError::NotEnoughAcks { version, acks, min_acks });
    ack(&shared, 0, version);
    assert_eq!(read(2, &[0, 1, 2]).await, too_few(1, 2), "one follower holds it");
    ack(&shared, 1, version);
    assert_eq!(read(2, &[0]).await, too_few(1, 2), "one follower confirms");
    assert_eq!(read(2, &[]).await, too_few(0, 2), "the answers of a round before do not count for this one");
    assert_eq!(read(2, &[0, 2]).await, found);
    assert_eq!(read(3, &[0, 1, 2]).await, too_few(2, 3), "what is asked for counts, not WRITE_QUORUM");
    ack(&shared, 2, version);
    assert_eq!(read(3, &[0, 1]).await, too_few(2, 3));
    assert_eq!(read(3, &[0, 1, 2]).await, found);
}

/// Keeps out: once its tombstone was dropped, a deleted key was taken for gone everywhere, whoever was still to hear of
/// the delete.
/// Shows Q2.
#[tokio::test(start_paused = true)]
async fn a_missing_key_depends_on_all_forgotten_deletes() {
    let shared = serving(3, 2, 100);
    let read = async |key, min_acks| {
        let options = ReadOptions { min_acks: Some(min_acks), ..ReadOptions::default() };
        tokio::join!(shared.read(key, options), confirm(&shared, &[0, 1, 2])).0
    };
    let delete = async || {
        tokio::join!(shared.write(put("a", None), WriteOptions::OWN), confirm(&shared, &[0, 1, 2])).0
    };
    let is_unsettled =
        |answer| matches!(answer, Err(WriteFailure::Refused(refusal)) if refusal.reason == Reason::Unsettled);
    let too_few = |acks, min_acks| Err(ReadError::NotEnoughAcks { version: 0, acks, min_acks });
    assert_eq!(read("a", 3).await, Err(ReadError::KeyNotFound), "nothing was ever deleted");

    store(&shared, put("a", Some("1")));
    let (deleted, _) = store(&shared, put("a", None));
    // So many more that the backlog has lost the delete.
    (0..10).for_each(|_| append(&shared, &["b"]));
    let last = shared.core.lock().version;
    for link in [0, 1] {
        (1..=last).for_each(|version| ack(&shared, link, version));
    }
    (1..=last).filter(|version| *version != deleted).for_each(|version| ack(&shared, 2, version));
    store(&shared, put("b", Some("2")));
    assert_eq!((shared.store.get("a"), shared.store.forgotten_through()), (None, deleted));
    assert_eq!(read("a", 2).await, Err(ReadError::KeyNotFound));
    assert_eq!(read("a", 3).await, too_few(2, 3), "one has not heard of the delete");
    assert_eq!(delete().await, Err(WriteFailure::KeyNotFound));

    shared.forget(&mut shared.core.lock(), 0);
    assert_eq!(read("a", 2).await, too_few(1, 2), "and one of the two that had has restarted");
    assert!(is_unsettled(delete().await));
    ack(&shared, 2, deleted);
    assert_eq!(read("a", 2).await, Err(ReadError::KeyNotFound));
    assert_eq!(delete().await, Err(WriteFailure::KeyNotFound));
}

/// Keeps out: a follower had a write that was built on a transaction by way of another write, and not the transaction.
/// Shows Q20.
#[test]
fn a_write_built_on_a_transaction_depends_on_it_however_late() {
    let shared = serving(3, 2, 100);
    append(&shared, &["a", "b"]);
    let two_have = |through| {
        [0, 1].into_iter().for_each(|link| (1..=through).for_each(|version| ack(&shared, link, version)));
    };
    two_have(2);
    let conditional = |key, version| {
        let (written, _) = store(&shared, Operation { if_version: Some(version), ..put(key, Some("1")) });
        let depends_on = shared.core.lock().backlog.get(written).unwrap().depends_on().to_vec();
        two_have(written);
        (written, depends_on)
    };
    assert_eq!(conditional("b", 2), (3, vec![Dependency::Version(2)]));
    assert_eq!(conditional("b", 3), (4, vec![Dependency::Version(3)]), "it was built on 2");
    (0..3).for_each(|link| (1..=4).for_each(|version| ack(&shared, link, version)));
    assert_eq!(conditional("b", 4), (5, vec![]), "all have it");
    assert_eq!(conditional("b", 5), (6, vec![]), "it replaces a write that nothing else belongs to");
    (0..10).for_each(|_| append(&shared, &["c"]));
    let last = shared.core.lock().version;
    assert!(shared.core.lock().backlog.get(6).is_none());
    two_have(last);
    assert_eq!(
        conditional("b", 6),
        (last + 1, vec![Dependency::Version(6)]),
        "nobody knows any more what 6 was built on"
    );
}

fn newest_dependencies(shared: &Leader) -> Vec<Dependency> {
    let core = shared.core.lock();
    let first = core.backlog.get(core.version).unwrap().group().first;
    core.backlog.get(first).unwrap().depends_on().to_vec()
}

#[tokio::test(start_paused = true)]
async fn plain_writes_wait_for_an_idempotent_one_and_not_for_each_other() {
    let shared = serving(3, 2, 100);
    shared.core.lock().backlog = Backlog::new(1, 1 << 20);
    let retry = RetryKey::new("first", &[], Ttl::parse("10m").unwrap(), 10);
    let transaction = crate::store::Transaction::write_once("a".into(), put("a", Some("1")).change, retry);
    let request = crate::replication::outcome::Request::new(transaction);
    std::assert_matches!(shared.submit(request, Durability::Memory).await, Err(WriteFailure::Unknown { .. }));
    let overwrite = |key| {
        store(&shared, put(key, Some("2")));
        newest_dependencies(&shared)
    };
    for _ in 0..3 {
        assert_eq!((overwrite("a"), overwrite("b")), (vec![Dependency::Version(1)], vec![]));
    }
    (0..2).for_each(|link| ack(&shared, link, 1));
    assert_eq!(overwrite("a"), [], "W followers hold the record");
}

/// Shows Q14.
#[tokio::test(start_paused = true)]
async fn a_leader_joins_a_quorum_read_once_w_confirmed_it() {
    let shared = serving(3, 2, 10);
    let (version, _answer) = store(&shared, put("a", Some("1")));
    // Of the followers nobody is there to be asked: the leader's own word is all there can be.
    let read = async |links: &[usize]| {
        let options = ReadOptions { quorum: Some(1), ..ReadOptions::default() };
        tokio::join!(shared.read("a", options), confirm(&shared, links)).0
    };
    let is_out_of_reach = |answer| matches!(answer, Err(ReadError::Unavailable(refusal)) if refusal.reason == Reason::QuorumNotReached);
    assert!(is_out_of_reach(read(&[1]).await), "one follower confirms");
    assert!(is_out_of_reach(read(&[]).await), "the answer of a round before does not count for this one");
    assert_eq!(read(&[1, 2]).await, Ok(Found { version, value: Value::from_json_text("1"), expires: false }));

    // The same when another node asks.
    let peek = async |links: &[usize]| tokio::join!(shared.peek("a"), confirm(&shared, links)).0;
    assert_eq!(peek(&[1]).await.map_err(|refusal| refusal.reason), Err(RefusalReason::Unavailable));
    let reply = peek(&[0, 1]).await.unwrap();
    assert_eq!((reply.data_epoch, reply.version), (shared.core.lock().epoch, Some(version)));
}

// ---- what is kept, and for how long ------------------------------------------------------------------------------

/// Keeps out: more in large values than the backlog holds, and every follower needed the whole store at once, so nobody could write.
/// Shows Q15.
#[test]
fn what_too_few_followers_hold_stays_in_the_backlog() {
    let shared = serving(3, 2, 100);
    let write = || try_store(&shared, put("a", Some("1")), 2).map(|(version, _)| version);
    let last = (0..100).map_while(|_| write().ok()).last().unwrap();
    assert_eq!(write(), Err("overloaded"));
    ack(&shared, 0, 1);
    assert_eq!(write(), Err("overloaded"), "one of two");
    ack(&shared, 1, 1);
    assert_eq!(write(), Ok(last + 1));
    assert_eq!((write(), shared.core.lock().backlog.floor()), (Err("overloaded"), 2));
}

#[test]
fn tombstones_are_kept_until_w_followers_hold_them() {
    let shared = serving(3, 2, 100);
    let acked_by = |links: &[usize], through| {
        for link in links {
            (1..=through).for_each(|version| ack(&shared, *link, version));
        }
    };
    let deleted = || shared.store.get("a").is_some_and(|held| held.change.is_delete());
    store(&shared, put("a", Some("1")));
    store(&shared, put("a", None));
    acked_by(&[0, 1], 2);
    store(&shared, put("b", Some("1")));
    assert!(deleted() && shared.core.lock().backlog.floor() <= 2, "it is in the backlog");
    let shared = serving(3, 2, 100);
    let deleted = || shared.store.get("a").is_some_and(|held| held.change.is_delete());
    store(&shared, put("a", Some("1")));
    store(&shared, put("a", None));
    (0..10).for_each(|_| append(&shared, &["b"]));
    assert!(deleted() && shared.core.lock().backlog.floor() > 2, "nobody holds it yet");
    for version in 1..=12 {
        ack(&shared, 0, version);
    }
    append(&shared, &["b"]);
    assert!(deleted(), "one of two");
    for version in 1..=13 {
        ack(&shared, 2, version);
        ack(&shared, 0, version);
    }
    store(&shared, put("b", Some("1")));
    assert_eq!(shared.store.get("a"), None);
}

fn recover_from_w_3(core: &mut Core, requirements: Vec<QuorumRequirement>) {
    let own = core.record.membership().clone();
    let earlier = vec![Membership { write_quorum: 3, ..own.clone() }];
    core.phase = Phase::Recovering;
    core.record.begin(own, earlier, requirements);
}

#[test]
fn it_serves_once_every_list_has_enough_complete_followers() {
    let shared = serving(3, 2, 10);
    {
        let mut core = shared.core.lock();
        let requirements = vec![
            QuorumRequirement { links: vec![0, 3], needed: 2 },
            QuorumRequirement { links: vec![0, 1, 2], needed: 2 },
        ];
        recover_from_w_3(&mut core, requirements);
        (0..4).for_each(|link| core.progress[link].fell_behind());
    }
    for (link, serves) in [(0, false), (2, false), (3, true)] {
        stage(&shared, link, 2);
        assert!(shared.installed(link, 2));
        let core = shared.core.lock();
        assert_eq!(shared.check_serving(&core).is_ok(), serves, "after link {link}");
        let recorded = if serves { 1 } else { 2 };
        assert_eq!(core.record.memberships().len(), recorded, "what came before is honoured until then");
    }
}

/// Keeps out a leader that recovers for ever because a follower of an earlier start is gone for good.
#[test]
fn earlier_followers_that_are_gone_can_be_given_up() {
    let shared = serving(3, 2, 10);
    let data_epoch = Epoch { number: 7, leader: Incarnation(7) };
    {
        let mut core = shared.core.lock();
        let requirements = [3, 2].map(|needed| QuorumRequirement { links: vec![0, 1, 2], needed }).into();
        recover_from_w_3(&mut core, requirements);
        core.findings.adopted = Some(Adopted { data_epoch, through: 0, at: Instant::now() });
        core.progress[2].restarted();
        core.progress[2].went_down();
    }
    assert_eq!(shared.waits_for(&shared.core.lock()), None, "it may still come");
    shared.core.lock().findings.adopted =
        Some(Adopted { data_epoch, through: 0, at: Instant::now() - Duration::from_secs(1) });
    let wait = shared.waits_for(&shared.core.lock()).unwrap();
    assert_eq!((wait.data_epoch, wait.missing), (data_epoch, vec![url(2)]));
    assert!(shared.accept_loss(Epoch { number: 8, ..data_epoch }).is_err(), "another one");
    shared.accept_loss(data_epoch).unwrap();
    for link in 0..2 {
        assert!(shared.check_serving(&shared.core.lock()).is_err(), "W followers must hold the new history");
        stage(&shared, link, 2);
        assert!(shared.installed(link, 2));
    }
    let core = shared.core.lock();
    assert_eq!(core.record.origin().history(), Some(shared.incarnation));
    assert!(shared.check_serving(&core).is_ok());
    assert_eq!(core.record.memberships(), [core.record.membership().clone()]);
}

/// Shows Q18.
#[tokio::test(start_paused = true)]
async fn a_change_of_w_holds_once_it_is_recorded() {
    for (before, after) in [(2, 3), (3, 2)] {
        let shared = serving(3, before, 100);
        let recorded = || {
            let membership = shared.core.lock().record.membership().clone();
            (membership.write_quorum, membership.larger_quorum)
        };
        let is_answered = Cell::new(false);
        let change = async {
            shared.set_write_quorum(after).await.unwrap();
            is_answered.set(true);
        };
        tokio::join!(change, async {
            sleep(Duration::from_millis(10)).await;
            assert_eq!((shared.write_quorum(), recorded()), (3, (2, Some(3))));
            // Two followers are too few for the larger one.
            confirm(&shared, &[0, 1]).await;
            sleep(Duration::from_millis(10)).await;
            assert_eq!((shared.write_quorum(), recorded()), (3, (2, Some(3))));
            confirm(&shared, &[2]).await;
            sleep(Duration::from_millis(10)).await;
            assert_eq!((shared.write_quorum(), recorded()), (after, (after, None)));
            // A start after the loss of W nodes must meet a follower that knows it.
            let all_but_one: Vec<usize> = (1..after).collect();
            confirm(&shared, &all_but_one).await;
            sleep(Duration::from_millis(10)).await;
            assert!(!is_answered.get(), "too few have recorded {after}");
            confirm(&shared, &[0]).await;
            sleep(Duration::from_millis(10)).await;
            assert!(is_answered.get(), "{after} have recorded it");
        });
    }
}
