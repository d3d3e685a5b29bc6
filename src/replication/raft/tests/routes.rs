//! Every route between members: a good message is answered as it should be, a malformed one refused, without effect.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::Membership;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::super::format::rpc::{
    AppendEntriesResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use super::super::snapshot;
use super::super::snapshot::record::Record;
use super::super::types::{SnapshotMeta, StorageId, StoredMembership, Vote};
use super::played::*;
use super::{At, entry, log_id, put, write};
use crate::reason::Reason;
use crate::replication::outcome::{ReadError, ReadOptions};
use crate::replication::raft::network::forwarded::{ForwardedAction, ForwardedBatch};
use crate::replication::raft::network::message::{
    BatchOrigin, InviteReply, InviteRequest, JoinReply, JoinRequest, PartRecord, RaftPeekReply,
    RaftSnapshotPart, ReadIndexReply, ReadIndexRequest, SnapshotPartReply, WriteReply, WriteResult,
};
use crate::replication::raft::types::proposal::Operation;
use crate::replication::status::Role;
use crate::storage::frames::Frame;
use crate::storage::testing::Folder;
use crate::store;
use crate::wire::{PeekRequest, PeerPath, Refusal, RefusalKind, RefusalReason, encode};

/// Bodies that are no message of any route.
const MALFORMED: [&str; 5] = [
    "",
    "{",
    "[]",
    r#"{"header":{"cluster_id":"played","from":2},"body":{}}"#,
    r#"{"header":{"cluster_id":"played","from":2,"to":1},"body":7}"#,
];

/// Malformed messages to this route are refused, and nothing is as if they had come.
async fn refuses_malformed(play: &Play, path: PeerPath) {
    let before = play.state().await;
    for body in MALFORMED {
        let refusal = play.raft.handle(path, Bytes::from_static(body.as_bytes())).await.unwrap_err();
        assert_eq!(refusal.reason, RefusalReason::InvalidRequest, "{body}: {refusal}");
    }
    assert_eq!(play.state().await, before);
}

/// A message without a header.
async fn ask<Reply: DeserializeOwned>(
    play: &Play,
    path: PeerPath,
    request: &impl Serialize,
) -> Result<Reply, Refusal> {
    let answer = play.raft.handle(path, encode(request)).await?;
    Ok(serde_json::from_slice(&answer).unwrap())
}

#[tokio::test(start_paused = true)]
async fn append_takes_entries() {
    let play = Play::start().await;
    refuses_malformed(&play, PeerPath::RaftAppend).await;
    let entries = vec![entry((1, 2), vec![write("k", "1")])];
    let answer = play.append((2, 1), Some((1, 1)), entries, Some((1, 2))).await;
    assert_eq!(answer, AppendEntriesResponse::Success);
    let state = play.state().await;
    assert_eq!((state.log.last(), state.applied), (Some(&(1, 2)), 2));
}

#[tokio::test(start_paused = true)]
async fn vote_gives_a_vote() {
    let play = Play::start().await;
    sleep(LEASE).await;
    refuses_malformed(&play, PeerPath::RaftVote).await;
    let answer = play.ask_vote(3, 2, (1, 1)).await;
    assert_eq!((answer.vote_granted, answer.vote), (true, Vote::new(2, 3)));
    assert_eq!(answer.last_log_id, Some(log_id((1, 1))));
}

#[tokio::test(start_paused = true)]
async fn pre_vote_promises_a_vote_and_gives_none() {
    let play = Play::start().await;
    sleep(LEASE).await;
    refuses_malformed(&play, PeerPath::RaftPreVote).await;
    let before = play.state().await;
    let request = VoteRequest::new(Vote::new(2, 3), Some(log_id((1, 1))));
    let answer: VoteResponse = play.tell(3, PeerPath::RaftPreVote, request).await.unwrap();
    assert!(answer.vote_granted);
    assert_eq!(play.state().await, before);
}

/// The records of a snapshot of two keys, up to index 40 of term 2.
fn snapshot_records() -> Vec<PartRecord> {
    snapshot_records_through((2, 40))
}

fn snapshot_records_through(last: At) -> Vec<PartRecord> {
    let folder = Folder::new();
    let membership = Membership::new(vec![BTreeSet::from([ME, 2, 3])], members([ME, 2, 3])).unwrap();
    let last_membership = StoredMembership::new(Some(log_id((0, 0))), membership);
    let meta = SnapshotMeta { last_log_id: Some(log_id(last)), last_membership };
    let entry = |key: &str, version| {
        let value = Some(store::Value::from_json_text("{\n \"n\": 1\r\n}"));
        Record::Entry(store::Entry { key: key.into(), version, change: value.into() })
    };
    let mut pages = vec![vec![entry("a", 7), entry("b", 30)]].into_iter();
    let file = snapshot::write(&folder.path().join("snapshot"), meta, 33, snapshot::Throttle::Off, || {
        pages.next().unwrap_or_default()
    })
    .unwrap();
    let record =
        |frame: Frame<'_>| PartRecord(frame.kind.into(), RawValue::from_string(frame.text.into()).unwrap());
    let mut frames = file.frames().unwrap();
    std::iter::from_fn(|| frames.read().unwrap().map(record)).collect()
}

fn part(number: u64, records: &[PartRecord], is_last: bool) -> RaftSnapshotPart {
    RaftSnapshotPart {
        vote: Vote::new_committed(2, 2),
        sending: 9,
        number,
        records: records.to_vec(),
        is_last,
    }
}

#[tokio::test(start_paused = true)]
async fn snapshot_is_installed_after_its_last_part() {
    let play = Play::start().await;
    refuses_malformed(&play, PeerPath::RaftSnapshot).await;
    let before = play.state().await;
    let records = snapshot_records();
    let abandoned = || RaftSnapshotPart { sending: 8, ..part(0, &records[..1], false) };
    let _: SnapshotPartReply = play.tell(2, PeerPath::RaftSnapshot, abandoned()).await.unwrap();
    for (number, part_records) in (0..).zip(records.chunks(2)) {
        // Twice, as when the answer was lost: the second time it is known to have come. So is the first part, however late.
        for number in [number, number, 0] {
            let part = part(number, if number == 0 { &records[..2] } else { part_records }, false);
            let reply: SnapshotPartReply = play.tell(2, PeerPath::RaftSnapshot, part).await.unwrap();
            assert_eq!(reply.vote, None);
        }
        // A late copy of what was sent before does not take the place of this one.
        let late: Result<SnapshotPartReply, Refusal> =
            play.tell(2, PeerPath::RaftSnapshot, abandoned()).await;
        assert_eq!(late.err().map(|refusal| refusal.reason), Some(RefusalReason::SnapshotDiscarded));
    }
    assert_eq!(play.state().await, before, "half a snapshot is none");
    // The last part may come twice as well, and has the same answer.
    for _ in 0..2 {
        let last = part(2, &[], true);
        let reply: SnapshotPartReply = play.tell(2, PeerPath::RaftSnapshot, last).await.unwrap();
        assert_eq!(reply.vote, Some(Vote::new_committed(2, 2)));
    }
    let state = play.state().await;
    let held: Vec<_> = state.store.iter().map(|entry| (&*entry.key, entry.version)).collect();
    assert_eq!((state.applied, held), (40, vec![("a", 7), ("b", 30)]));
    // The log goes on behind it, and so do the versions.
    let entries = vec![entry((2, 41), vec![write("a", "2")])];
    let answer = play.append((2, 2), Some((2, 40)), entries, Some((2, 41))).await;
    assert_eq!(answer, AppendEntriesResponse::Success);
    play.until("it is applied", |play| play.applied() == 41).await;
    assert_eq!(play.raft.version(), 34);
}

/// Keeps out a member that takes the keys of a snapshot to be as old as the last entry of its own log.
/// Shows G15.
#[tokio::test(start_paused = true)]
async fn the_time_of_the_last_write_covers_a_snapshot() {
    let stored_by = |play: &Play| play.raft.0.database.stored_by.get();
    let play = Play::start().await;
    assert_eq!(stored_by(&play), None);

    let whole = part(0, &snapshot_records(), true);
    let _: SnapshotPartReply = play.tell(2, PeerPath::RaftSnapshot, whole).await.unwrap();
    assert!(stored_by(&play.crash().await).is_some());
}

/// Keeps out two leaders that replace each other's snapshot for ever. One that transfers its leadership sends no heartbeats, so it has no
/// other way to learn of its successor.
/// Shows R55.
#[tokio::test(start_paused = true)]
async fn a_deposed_leader_learns_the_vote_instead_of_replacing_a_staged_snapshot() {
    let vote = Vote::new_committed(2, 2);
    let play = Play::with_log(log_of(&[(1, 1)]), vote).await;
    play.heartbeat(2, 2).await;
    let records = snapshot_records();
    let send = async |from, part| {
        let reply: SnapshotPartReply = play.tell(from, PeerPath::RaftSnapshot, part).await.unwrap();
        reply.vote
    };
    assert_eq!(send(2, part(0, &records, false)).await, None);
    for number in [0, 1] {
        let stale = part(number, &records[..1], false);
        let stale = RaftSnapshotPart { vote: Vote::new_committed(1, 3), sending: 8, ..stale };
        assert_eq!(send(3, stale).await, Some(vote));
    }
    assert_eq!(send(2, part(1, &[], true)).await, Some(vote));
    assert_eq!(play.state().await.applied, 40);
}

/// Keeps out a panic of openraft, which applied entries that a queued snapshot had replaced.
#[tokio::test(start_paused = true)]
async fn late_appends_between_two_snapshots_do_not_stop_the_member() {
    const SYNC: Duration = Duration::from_millis(20);
    let log = log_of(&[(1, 1), (1, 2), (1, 3), (1, 4)]);
    let play = Play::with_log(log, Vote::new_committed(2, 2)).await;
    play.slow_down_disk(SYNC);
    let send = async |sending, last| {
        let whole = RaftSnapshotPart { sending, ..part(0, &snapshot_records_through(last), true) };
        let _: SnapshotPartReply = play.tell(2, PeerPath::RaftSnapshot, whole).await.unwrap();
    };
    let append = |prev| play.append((2, 2), Some(prev), Vec::new(), None);
    let during_the_first = async {
        sleep(SYNC + WAY).await;
        tokio::join!(biased; append((1, 3)), append((1, 4)), send(2, (2, 40)))
    };
    tokio::join!(biased; send(1, (1, 2)), during_the_first);
    play.until("the second is installed", |play| play.applied() == 40).await;
    assert!(!play.is_stopping());
}

/// Shows G5.
#[tokio::test(start_paused = true)]
async fn a_heartbeat_does_not_wait_for_the_installation_of_a_snapshot() {
    let play = Play::start().await;
    play.heartbeat(2, 2).await;
    play.slow_down_disk(HEARTBEAT * 10);
    // The installation waits for the sync of this entry.
    let appending = play.append((2, 2), Some((1, 1)), vec![entry((2, 2), vec![write("k", "1")])], None);
    let installing = async {
        sleep(HEARTBEAT).await;
        let whole = part(0, &snapshot_records_through((2, 40)), true);
        let _: SnapshotPartReply = play.tell(2, PeerPath::RaftSnapshot, whole).await.unwrap();
    };
    let meanwhile = async {
        sleep(HEARTBEAT * 3).await;
        let begun = Instant::now();
        assert_eq!(play.beat((2, 2), Some((1, 1))).await, AppendEntriesResponse::Success);
        assert!(begun.elapsed() < HEARTBEAT && play.applied() < 40, "{:?}", begun.elapsed());
    };
    tokio::join!(biased; appending, installing, meanwhile);
    play.until("it is installed", |play| play.applied() == 40).await;
}

/// Keeps out a snapshot that replaces the store, and ends its watches, although the log has all of it.
#[tokio::test(start_paused = true)]
async fn a_snapshot_that_the_log_has_overtaken_only_commits_its_entries() {
    let play = Play::start().await;
    let entries = (2..5).map(|index| entry((2, index), vec![write("k", &index.to_string())])).collect();
    play.append((2, 2), Some((1, 1)), entries, None).await;
    let whole = part(0, &snapshot_records_through((2, 3)), true);
    let _: SnapshotPartReply = play.tell(2, PeerPath::RaftSnapshot, whole).await.unwrap();
    play.until("they are applied", |play| play.applied() == 3).await;
    assert_eq!((play.value("k").as_deref(), play.is_stopping()), (Some("3"), false));
}

/// Keeps out a truncation of committed memberships, at a member that has started without its commit index.
#[tokio::test(start_paused = true)]
async fn a_snapshot_truncates_only_from_its_conflict_on() {
    let mut log = log_of(&[(1, 1)]);
    log.extend([half_a_removal((1, 2)), entry((1, 3), vec![write("k", "1")])]);
    let play = Play::with_log(log, Vote::new_committed(1, 2)).await;
    let whole = part(0, &snapshot_records_through((2, 3)), true);
    let _: SnapshotPartReply = play.tell(2, PeerPath::RaftSnapshot, whole).await.unwrap();
    play.until("it is installed", |play| play.applied() == 3).await;
    assert_eq!((play.value("k"), play.is_stopping()), (None, false));
}

/// Keeps out entries of a deposed leader that count as committed, because its stream carried the commit index of a later term.
#[tokio::test(start_paused = true)]
async fn a_commit_index_of_a_later_term_commits_nothing() {
    let play = Play::start().await;
    let entries = vec![entry((1, 2), vec![write("k", "1")])];
    let response = play.append((2, 1), Some((1, 1)), entries, Some((3, 2))).await;
    assert_eq!(response, AppendEntriesResponse::Success);
    assert_eq!((play.state().await.log.last(), play.value("k")), (Some(&(1, 2)), None));
}

#[tokio::test(start_paused = true)]
async fn snapshot_that_lacks_a_part_or_a_record_is_discarded() {
    let play = Play::start().await;
    let before = play.state().await;
    let records = snapshot_records();
    let send = async |part| {
        let sent: Result<SnapshotPartReply, Refusal> = play.tell(2, PeerPath::RaftSnapshot, part).await;
        sent.map(|reply| reply.vote).map_err(|refusal| refusal.reason)
    };
    assert_eq!(send(part(0, &records[..1], false)).await, Ok(None));
    assert_eq!(send(part(2, &records[2..], false)).await, Err(RefusalReason::SnapshotDiscarded));
    // All parts are there, but one is a record short.
    assert_eq!(send(part(0, &records[..1], false)).await, Ok(None));
    assert_eq!(send(part(1, &records[2..], false)).await, Ok(None));
    assert_eq!(send(part(2, &[], true)).await, Err(RefusalReason::SnapshotDiscarded));
    assert_eq!(play.state().await, before);
}

#[tokio::test(start_paused = true)]
async fn transfer_makes_the_member_stand_at_once() {
    let mut play = Play::start().await;
    let entries = vec![entry((1, 2), vec![write("k", "1")])];
    play.append((2, 1), Some((1, 1)), entries, None).await;
    refuses_malformed(&play, PeerPath::RaftTransfer).await;
    play.take_sent();
    let request = |to, last| TransferLeaderRequest {
        from_leader: Vote::new_committed(1, 2),
        to_node_id: to,
        last_log_id: Some(log_id(last)),
    };
    let answer: TransferLeaderResponse =
        play.tell(2, PeerPath::RaftTransfer, request(ME, (1, 2))).await.unwrap();
    assert_eq!(answer, Ok(()));
    sleep(ELECTION_MIN / 2).await;
    let messages = play.take_sent();
    let asked: Vec<_> = messages.iter().filter(|message| message.path == PeerPath::RaftVote).collect();
    assert_eq!(asked.iter().map(|message| message.to).collect::<Vec<_>>(), [2, 3]);
    assert!(
        asked
            .iter()
            .all(|message| message.vote().leadership_transfer && message.vote().vote == Vote::new(2, ME))
    );
    assert!(messages.iter().all(|message| message.path != PeerPath::RaftPreVote));
    assert_eq!(play.role(), Role::Candidate);
}

#[tokio::test(start_paused = true)]
async fn write_is_carried_out_by_the_leader_only() {
    let play = Play::leading().await;
    refuses_malformed(&play, PeerPath::RaftWrite).await;
    let request = |term| {
        let none = Operation { change: store::Change::DELETE, ..write("none", "1") };
        let operations = [write("k", "1"), none, Operation { if_version: Some(5), ..write("k", "2") }];
        let writes = operations.map(|write| ForwardedAction::new(&store::Action::Write(write)));
        let mut writes = Vec::from(writes);
        writes[0].sequence = Some(4);
        let origin = BatchOrigin { storage_id: 2, start: 5, settled: 3, attempt: 1, term };
        ForwardedBatch { writes, time_limit_ms: 500, origin }
    };
    let term = play.state().await.term;
    let reply: WriteReply = play.tell(2, PeerPath::RaftWrite, request(term)).await.unwrap();
    assert_eq!(reply.node_id, "n1");
    let [WriteResult::Written { version: 1, acks: 1.., quorum: 1, .. }, none, mismatch] = &reply.results[..]
    else {
        panic!("{:?}", reply.results)
    };
    assert_eq!((none, mismatch), (&WriteResult::KeyNotFound, &WriteResult::VersionMismatch(1)));
    assert_eq!(play.value("k").as_deref(), Some("1"));
    // A copy is not carried out, and says nothing of the outcome of the message.
    let before = play.state().await;
    let reply: WriteReply = play.tell(2, PeerPath::RaftWrite, request(term)).await.unwrap();
    assert!(
        reply.results.len() == 3 && reply.results.iter().all(|r| matches!(r, WriteResult::Undecided(_))),
        "{:?}",
        reply.results
    );
    // What was for the leader of an earlier term is not for the one of this, but this node may have had it then.
    let reply: WriteReply = play.tell(2, PeerPath::RaftWrite, request(term - 1)).await.unwrap();
    assert!(
        reply.results.iter().all(|result| matches!(result, WriteResult::Undecided(_))),
        "{:?}",
        reply.results
    );
    assert_eq!(play.state().await, before);

    let follower = Play::start().await;
    follower.heartbeat(2, 1).await;
    let before = follower.state().await;
    let reply: WriteReply = follower.tell(3, PeerPath::RaftWrite, request(9)).await.unwrap();
    assert!(reply.results.iter().all(|result| *result == WriteResult::NotLeader), "{:?}", reply.results);
    assert_eq!(reply.results.len(), 3);
    // A copy of it, or of what came before this node was started, may have been appended.
    for term in [9, 0] {
        let reply: WriteReply = follower.tell(3, PeerPath::RaftWrite, request(term)).await.unwrap();
        assert!(reply.results.iter().all(|result| matches!(result, WriteResult::Undecided(_))), "{term}");
    }
    assert_eq!(follower.state().await, before);
}

#[tokio::test(start_paused = true)]
async fn read_index_comes_from_a_leader_that_a_majority_confirms() {
    let play = Play::leading().await;
    refuses_malformed(&play, PeerPath::RaftReadIndex).await;
    assert!(play.raft.write(put("k", "1")).await.is_ok());
    let ask = async |play: &Play| -> Result<u64, RefusalReason> {
        let asked = play.tell(2, PeerPath::RaftReadIndex, ReadIndexRequest { lease: false }).await;
        asked.map(|ReadIndexReply { index }| index).map_err(|refusal: Refusal| refusal.reason)
    };
    assert_eq!(ask(&play).await, Ok(3));
    play.peers(|_| None);
    assert_eq!(ask(&play).await, Err(RefusalReason::Unavailable), "nobody confirms it");

    let follower = Play::start().await;
    follower.heartbeat(2, 1).await;
    assert_eq!(ask(&follower).await, Err(RefusalReason::Unavailable), "it does not lead");
}

/// `piggyback` drops appends that openraft takes for sent. A read must neither wait for their responses nor be confirmed by them.
#[tokio::test(start_paused = true)]
async fn reads_need_and_get_a_majority_while_commits_are_piggybacked() {
    const WRITES: usize = 100;
    let mut play = Play::leading().await;
    for is_reachable in [true, false] {
        let mut version = 0;
        for _ in 0..WRITES {
            version = play.raft.write(put("k", "1")).await.unwrap().version;
        }
        let sent = play.take_sent();
        let appends = sent.iter().filter(|message| (message.path, message.to) == (PeerPath::RaftAppend, 2));
        let empty = appends.filter(|message| message.append().entries.is_empty()).count();
        assert!(empty < WRITES / 2, "{empty} commits had a message of their own");
        play.peers(move |message| obedient(message).filter(|_| is_reachable));
        let read = play.raft.read("k", ReadOptions { is_linearizable: true, ..ReadOptions::default() }).await;
        assert_eq!(read.ok().map(|found| found.version), is_reachable.then_some(version));
    }
}

/// A read that took the answer of a round under way could miss what was acknowledged before it began.
/// Shows R31.
#[tokio::test(start_paused = true)]
async fn a_read_joins_only_a_round_that_began_after_it_arrived() {
    let follower = Play::start().await;
    follower.heartbeat(2, 1).await;
    let rounds = Arc::new(AtomicU64::new(0));
    let seen = rounds.clone();
    follower.peers(move |message| {
        (message.path == PeerPath::RaftReadIndex).then(|| {
            seen.fetch_add(1, Ordering::Relaxed);
            encode(&ReadIndexReply { index: 0 })
        })
    });
    let read = || follower.raft.read("k", ReadOptions { is_linearizable: true, ..ReadOptions::default() });
    let while_it_is_under_way = async {
        while rounds.load(Ordering::Relaxed) == 0 {
            yield_now().await;
        }
        // They share the next one.
        let late = tokio::join!(read(), read());
        assert_eq!(late, (Err(ReadError::KeyNotFound), Err(ReadError::KeyNotFound)));
        rounds.load(Ordering::Relaxed)
    };
    let (first, rounds) = tokio::join!(read(), while_it_is_under_way);
    assert_eq!((first, rounds), (Err(ReadError::KeyNotFound), 2));
}

/// A key that it does not have yet it must not call missing.
/// Shows R33.
#[tokio::test(start_paused = true)]
async fn a_node_that_joins_shows_nothing_until_it_has_caught_up() {
    let play = Play::outside().await;
    play.peers(|message| {
        let reply = JoinReply {
            cluster_id: CLUSTER.into(),
            is_accepted: true,
            is_next: true,
            leader: None,
            stays_learner: None,
        };
        (message.path == PeerPath::RaftJoin).then(|| encode(&reply))
    });
    let is_in = |play: &Play| !matches!(&play.raft.ready(), Err(why) if why.reason == Reason::NoCluster);
    play.until("it knows its cluster", is_in).await;
    let read = play.raft.read("k", ReadOptions::default()).await;
    std::assert_matches!(&read, Err(ReadError::Unavailable(why)) if why.reason == Reason::Incomplete);
    assert_eq!(play.raft.check_serving().unwrap_err().reason, Reason::Incomplete);
    assert_eq!(play.raft.ready().unwrap_err().reason, Reason::Incomplete);
}

#[tokio::test(start_paused = true)]
async fn peek_shows_what_the_member_holds_whoever_leads() {
    let play = Play::leading().await;
    refuses_malformed(&play, PeerPath::RaftPeek).await;
    assert!(play.raft.write(put("k", "1")).await.is_ok());
    let peek = async |key: &str| -> (u64, Option<u64>, Option<String>) {
        let reply: RaftPeekReply =
            play.tell(2, PeerPath::RaftPeek, PeekRequest { key: key.to_owned() }).await.unwrap();
        (reply.applied, reply.version, reply.value.map(|value| value.as_str().to_owned()))
    };
    assert_eq!(peek("k").await, (1, Some(1), Some("1".to_owned())));
    assert_eq!(peek("other").await, (1, None, None));
    play.peers(|_| None);
    play.until("nobody answers it", |play| play.raft.ready().is_err()).await;
    assert_eq!(peek("k").await.0, 1);
}

#[tokio::test(start_paused = true)]
async fn join_makes_a_voter_of_a_node_that_takes_the_log() {
    let play = Play::leading().await;
    refuses_malformed(&play, PeerPath::RaftJoin).await;
    let reply: JoinReply = ask(&play, PeerPath::RaftJoin, &join_request()).await.unwrap();
    assert_eq!((reply.cluster_id.as_str(), reply.is_accepted), (CLUSTER, true));
    let is_voter =
        |play: &Play| play.raft.members().iter().any(|member| member.storage_id == 4 && member.is_voter);
    play.until("it votes", is_voter).await;
    // One that would take the name of another is refused.
    let twin = JoinRequest { storage_id: 5, node_id: "n2".into(), url: url(5), ..join_request() };
    let twin: Result<JoinReply, Refusal> = ask(&play, PeerPath::RaftJoin, &twin).await;
    assert_eq!(twin.unwrap_err().kind, Some(RefusalKind::NameTaken));
    let stranger = JoinRequest { cluster_id: Some("another".into()), ..join_request() };
    let stranger: Result<JoinReply, Refusal> = ask(&play, PeerPath::RaftJoin, &stranger).await;
    assert_eq!(stranger.unwrap_err().reason, RefusalReason::WrongCluster);
    assert!(play.raft.members().iter().all(|member| member.storage_id != 5));
}

/// One that asks again and again, and then dies, must not hold up the others for as often as it asked, nor come back from
/// the queue after it was removed.
#[tokio::test(start_paused = true)]
async fn join_is_asked_for_many_times_and_waits_once() {
    let play = Play::leading().await;
    play.peers(|message| if message.to == 4 { None } else { obedient(message) });
    for _ in 0..20 {
        let reply: JoinReply = ask(&play, PeerPath::RaftJoin, &join_request()).await.unwrap();
        assert!(reply.is_accepted);
        sleep(HEARTBEAT).await;
    }
    let is_member =
        |play: &Play, id: StorageId| play.raft.members().iter().any(|member| member.storage_id == id);
    play.until("it is a learner", |play| is_member(play, 4)).await;
    let other = JoinRequest { storage_id: 5, node_id: "n5".into(), url: url(5), ..join_request() };
    let reply: JoinReply = ask(&play, PeerPath::RaftJoin, &other).await.unwrap();
    assert!(reply.is_accepted);
    let asked = Instant::now();
    play.until("the next one has its turn", |play| is_member(play, 5)).await;
    assert!(asked.elapsed() < Duration::from_secs(10), "{:?}", asked.elapsed());
    play.raft.remove_member("n4").await.unwrap();
    sleep(LONG).await;
    assert!(!is_member(&play, 4));
}

/// Keeps out a read replica that is promoted once it has caught up, or dropped like a learner once it has been silent for a minute.
#[tokio::test(start_paused = true)]
async fn a_read_replica_is_neither_promoted_nor_dropped() {
    let play = Play::leading().await;
    let replica = JoinRequest { is_replica: true, ..join_request() };
    let votes = |id: StorageId| {
        play.raft.members().iter().find(|member| member.storage_id == id).map(|member| member.is_voter)
    };
    for _ in 0..2 {
        let reply: JoinReply = ask(&play, PeerPath::RaftJoin, &replica).await.unwrap();
        assert!(reply.is_accepted);
        sleep(LONG).await;
        assert_eq!(votes(4), Some(false));
    }
    let as_voter: Result<JoinReply, Refusal> = ask(&play, PeerPath::RaftJoin, &join_request()).await;
    let as_voter = as_voter.unwrap_err();
    assert_eq!(as_voter.kind, Some(RefusalKind::VoterMismatch));
    assert!(as_voter.message.contains("VOTER=0"));

    play.peers(|message| if message.to >= 4 { None } else { obedient(message) });
    let learner = JoinRequest { storage_id: 5, node_id: "n5".into(), url: url(5), ..join_request() };
    let _: JoinReply = ask(&play, PeerPath::RaftJoin, &learner).await.unwrap();
    sleep(Duration::from_secs(10)).await;
    assert_eq!(votes(5), Some(false));
    sleep(Duration::from_secs(70)).await;
    assert_eq!((votes(4), votes(5)), (Some(false), None));
}

#[tokio::test(start_paused = true)]
async fn join_at_a_follower_names_the_leader() {
    let play = Play::start().await;
    play.heartbeat(2, 1).await;
    let before = play.state().await;
    let reply: JoinReply = ask(&play, PeerPath::RaftJoin, &join_request()).await.unwrap();
    assert!(!reply.is_accepted);
    assert_eq!(reply.leader.map(|leader| (leader.node_id, leader.url)), Some(("n2".into(), url(2))));
    assert_eq!(play.state().await, before);
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_cluster_states_that_in_its_rejections() {
    let play = Play::outside().await;

    let joined: Result<JoinReply, Refusal> = ask(&play, PeerPath::RaftJoin, &join_request()).await;
    assert_eq!(joined.unwrap_err().kind, Some(RefusalKind::NoCluster));

    let peeked: Result<RaftPeekReply, Refusal> =
        play.tell(2, PeerPath::RaftPeek, PeekRequest { key: "k".into() }).await;
    assert_eq!(peeked.unwrap_err().kind, Some(RefusalKind::NoCluster));
}

#[tokio::test(start_paused = true)]
async fn invite_makes_a_node_without_a_cluster_ask_that_leader() {
    let mut play = Play::outside().await;
    refuses_malformed(&play, PeerPath::RaftInvite).await;
    play.take_sent();
    let request = InviteRequest { cluster_name: None, leader: url(3) };
    let reply: InviteReply = ask(&play, PeerPath::RaftInvite, &request).await.unwrap();
    assert_eq!((reply.node_id.as_str(), reply.cluster_id, reply.was_member), ("n1", None, false));
    while play.next(PeerPath::RaftJoin).await.to != 3 {}

    let mut member = Play::leading().await;
    let reply: InviteReply =
        ask(&member, PeerPath::RaftInvite, &InviteRequest { cluster_name: None, leader: url(9) })
            .await
            .unwrap();
    assert_eq!((reply.storage_id, reply.cluster_id.as_deref()), (ME, Some(CLUSTER)));
    sleep(LONG).await;
    assert!(member.take_sent().iter().all(|message| message.to != 9), "one that has a cluster asks nobody");
}

/// Keeps out the answer that nothing was changed, while the node that had been asked joined.
#[tokio::test(start_paused = true)]
async fn an_invitation_without_an_answer_is_sent_again() {
    let play = Play::leading().await;
    let mut invitations = 0;
    play.peers(move |message| {
        if message.path != PeerPath::RaftInvite {
            return obedient(message);
        }
        invitations += 1;
        let reply = InviteReply {
            storage_id: 4,
            node_id: "n4".into(),
            cluster_id: None,
            was_member: false,
            is_replica: false,
        };
        (invitations > 1).then(|| encode(&reply))
    });
    let join = async {
        let reply: JoinReply = ask(&play, PeerPath::RaftJoin, &join_request()).await.unwrap();
        assert!(reply.is_accepted);
    };
    let invited = url(4);
    let (added, ()) = tokio::join!(play.raft.add_member(&invited), join);
    assert_eq!(added.map(|member| member.storage_id).ok(), Some(4));
}

#[tokio::test(start_paused = true)]
async fn routes_of_the_other_mode_are_refused() {
    let play = Play::leading().await;
    let others = PeerPath::ALL.into_iter().filter(|path| !path.as_str().starts_with("/raft/"));
    let mut count = 0;
    for path in others {
        refuses_malformed(&play, path).await;
        count += 1;
    }
    assert_eq!(count, 6);
}
