//! The identity of members: addresses that change, copies of a member, and one that has forgotten what it acknowledged.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use super::super::format::rpc::{AppendEntriesRequest, VoteRequest};
use super::super::types::{LogId, StorageId, Vote};
use super::log_id;
use super::played::*;
use crate::address::PeerUrl;
use crate::replication::raft::network::addresses::{Sender, Start};
use crate::replication::raft::network::message::{
    HelloReply, HelloRequest, Introduction, JoinReply, JoinRequest, Message, RaftHeader,
};
use crate::replication::status::Role;
use crate::wire::{PeerPath, Refusal, RefusalReason, encode};

/// Longer than a learner may be silent.
const LONG_SILENCE: Duration = Duration::from_secs(70);

fn sender(place: StorageId, number: u64, id: u64) -> Sender {
    Sender { url: PeerUrl::parse(&url(place)).unwrap(), start: Start { number, id } }
}

fn introduction(id: StorageId, at: Sender) -> Introduction {
    let cluster_id = Some(CLUSTER.to_owned());
    Introduction {
        cluster_name: None,
        cluster_id,
        storage_id: id,
        node_id: format!("n{id}"),
        at,
        uptime_ms: 0,
        willing: None,
        is_forming: false,
        founders: Vec::new(),
        is_replica: false,
    }
}

async fn ask<Reply: DeserializeOwned>(
    play: &Play,
    path: PeerPath,
    request: impl Serialize,
) -> Result<Reply, Refusal> {
    let answer = play.raft.handle(path, encode(&request)).await?;
    Ok(serde_json::from_slice(&answer).unwrap())
}

async fn hello(play: &Play, id: StorageId, at: Sender) -> Result<HelloReply, Refusal> {
    ask(play, PeerPath::RaftHello, HelloRequest { from: introduction(id, at), is_probe: false }).await
}

fn heartbeat(acknowledged: Option<LogId>) -> bytes::Bytes {
    let body = AppendEntriesRequest {
        vote: Vote::new_committed(1, 2),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };
    let header = RaftHeader { cluster_id: CLUSTER.into(), from: 2, to: ME };
    encode(&Message { header, sender: sender(2, 1, 7), acknowledged, body })
}

/// A peer that does as it is asked, and says who it is where it is asked; `places` says who is at which address.
fn present(
    places: impl Fn(StorageId) -> Option<Introduction> + Send + 'static,
) -> impl FnMut(&SentMessage) -> Option<bytes::Bytes> {
    move |message| match message.path {
        PeerPath::RaftHello => Some(encode(&HelloReply { from: places(message.to)?, addresses: Vec::new() })),
        _ => obedient(message),
    }
}

/// Keeps out links that went on to the address of before for as long as their leader led.
/// Shows R38.
#[tokio::test(start_paused = true)]
async fn a_leader_follows_a_member_to_its_new_address() {
    let mut play = Play::leading().await;
    play.peers(|message| if message.to == 3 { None } else { obedient(message) });
    play.take_sent();
    hello(&play, 3, sender(9, 2, 7)).await.unwrap();
    let is_found = async { while play.next(PeerPath::RaftHeartbeat).await.to != 9 {} };
    timeout(LONG, is_found).await.expect("it is spoken to at its new address");
    play.until("it is up", |play| play.raft.ready().is_ok() && play.raft.status().message.is_none()).await;
    play.take_sent();
    sleep(LONG).await;
    let is_sent_there = |message: &SentMessage| message.to == 3 && message.path == PeerPath::RaftHeartbeat;
    assert!(!play.take_sent().iter().any(is_sent_there), "nothing is sent to the old address");
}

/// Keeps out a member that is removed while it is down, because another one runs at its address by then.
#[tokio::test(start_paused = true)]
async fn a_silent_member_stays_when_another_uses_its_address() {
    let play = Play::leading().await;
    // Member 2 answers wherever it is, member 3 does not.
    play.peers(|message| match (message.addressee(), message.path) {
        // A probe, which precedes a removal. `obedient` would insist on the member's first address.
        (Some(2), PeerPath::RaftPreVote) => Some(voted(Vote::new(0, ME), false)),
        (Some(2), _) => obedient(message),
        _ => None,
    });
    let moved = JoinRequest {
        cluster_name: None,
        cluster_id: Some(CLUSTER.into()),
        storage_id: 2,
        node_id: "n2".into(),
        url: url(3),
        was_member: true,
        start: Start { number: 2, id: 7 },
        is_replica: false,
    };
    let reply: JoinReply = ask(&play, PeerPath::RaftJoin, moved).await.unwrap();
    assert!(reply.is_accepted);
    let has_moved =
        |play: &Play| play.raft.members().iter().any(|member| member.storage_id == 2 && member.url == url(3));
    play.until("member 2 is known to be at the address of member 3", has_moved).await;
    sleep(LONG_SILENCE).await;
    assert_eq!(play.raft.members().len(), 3);
}

/// A message that was under way for long must not lead back.
/// Shows R38.
#[tokio::test(start_paused = true)]
async fn an_announcement_of_an_earlier_start_changes_nothing() {
    let mut play = Play::leading().await;
    hello(&play, 3, sender(9, 5, 7)).await.unwrap();
    let late = hello(&play, 3, sender(8, 4, 6)).await;
    assert_eq!(late.unwrap_err().reason, RefusalReason::OlderCopy);
    play.take_sent();
    sleep(LONG).await;
    let messages = play.take_sent();
    assert!(messages.iter().any(|message| message.to == 9) && messages.iter().all(|message| message.to != 8));
}

/// Keeps out two processes that vote as one member: the one that is known goes on, the other one is refused.
/// Shows R39.
#[tokio::test(start_paused = true)]
async fn a_copied_member_is_refused_while_the_original_runs() {
    let play = Play::leading().await;
    play.peers(present(|place| (place == 3).then(|| introduction(3, sender(3, 2, 7)))));
    hello(&play, 3, sender(3, 2, 7)).await.unwrap();
    let before = play.log().await.len();
    let twin = sender(9, 3, 8);
    assert_eq!(hello(&play, 3, twin.clone()).await.unwrap_err().reason, RefusalReason::Superseded);
    let join = JoinRequest {
        cluster_name: None,
        cluster_id: Some(CLUSTER.into()),
        storage_id: 3,
        node_id: "n3".into(),
        url: url(9),
        was_member: true,
        start: twin.start,
        is_replica: false,
    };
    let joined: Result<JoinReply, Refusal> = ask(&play, PeerPath::RaftJoin, join).await;
    assert_eq!(joined.unwrap_err().reason, RefusalReason::Superseded);
    let vote = VoteRequest::new(Vote::new(9, 3), None);
    let header = RaftHeader { cluster_id: CLUSTER.into(), from: 3, to: ME };
    let vote = encode(&Message { header, sender: twin, acknowledged: None, body: vote });
    assert!(play.raft.handle(PeerPath::RaftVote, vote).await.is_err(), "it does not vote for a copy");
    sleep(Duration::from_secs(5)).await;
    assert_eq!(play.log().await.len(), before, "no change of members was written");
    assert_eq!(play.term(), 2);
}

/// One that comes back from a partition, and whose folder was started elsewhere meanwhile.
#[tokio::test(start_paused = true)]
async fn a_member_that_is_told_that_a_later_start_of_it_runs_stops() {
    let play = Play::start().await;
    play.peers(|message| {
        (message.path == PeerPath::RaftHello).then(|| {
            let from = Introduction { uptime_ms: u64::MAX, ..introduction(ME, sender(2, 9, 9)) };
            encode(&HelloReply { from, addresses: Vec::new() })
        })
    });
    play.until("it stops", Play::is_stopping).await;
}

/// Keeps out a member that was put back from an old copy of its folder and counts for a majority without what it had promised
/// to keep.
/// Shows R40.
#[tokio::test(start_paused = true)]
async fn a_member_that_holds_less_than_it_acknowledged_stops() {
    let play = Play::start().await;
    for acknowledged in [None, Some(log_id((0, 0))), Some(log_id((1, 1)))] {
        assert!(play.raft.handle(PeerPath::RaftAppend, heartbeat(acknowledged)).await.is_ok());
    }
    let lost = play.raft.handle(PeerPath::RaftAppend, heartbeat(Some(log_id((1, 2))))).await;
    assert_eq!(lost.unwrap_err().reason, RefusalReason::Reverted);
    play.until("it stops", Play::is_stopping).await;
}

/// The leader tells a member what this has acknowledged, and says what is wrong with one that has lost it.
#[tokio::test(start_paused = true)]
async fn a_leader_says_that_a_member_has_lost_what_it_acknowledged() {
    let mut play = Play::leading().await;
    let told = Arc::new(Mutex::new(Vec::new()));
    let seen = told.clone();
    play.peers(move |message| {
        if message.to == 3 && message.path == PeerPath::RaftHeartbeat {
            seen.lock().push(message.acknowledged());
        }
        obedient(message)
    });
    sleep(Duration::from_secs(1)).await;
    assert_eq!(told.lock().last().copied().flatten().map(|log_id| log_id.index), Some(2));
    play.refuse(3, Refusal::new(RefusalReason::Reverted, "it was put back from a copy"));
    play.until("its health says so", |play| {
        play.raft.status().message.is_some_and(|message| message.contains("put back from a copy"))
    })
    .await;
    let problem = play.follower(3).problem.unwrap();
    assert!(problem.contains("says: it was put back from a copy"), "{problem}");
    play.take_sent();
}

/// Shows R42.
#[tokio::test(start_paused = true)]
async fn another_cluster_is_named_in_health() {
    let play = Play::start().await;
    play.heartbeat(2, 1).await;
    let header = RaftHeader { cluster_id: "another".into(), from: 7, to: ME };
    let vote = VoteRequest::new(Vote::new(9, 7), None);
    let answer: Result<(), Refusal> = play.tell_as(header, PeerPath::RaftVote, vote).await;
    assert_eq!(answer.unwrap_err().reason, RefusalReason::WrongCluster);
    let message = play.raft.status().message.unwrap();
    assert!(message.contains("another cluster, another"), "{message}");
}

/// Keeps out two members that both took themselves for the leader, had only old addresses of each other, and asked nobody for new ones.
/// Shows R38.
#[tokio::test(start_paused = true)]
async fn a_leader_that_reaches_nobody_looks_for_the_others() {
    let mut play = Play::leading().await;
    play.peers(present(|place| Some(introduction(place, sender(place, 1, 7)))));
    let greets = |play: &mut Play| play.take_sent().iter().any(|message| message.path == PeerPath::RaftHello);
    sleep(LONG).await;
    greets(&mut play);
    sleep(LONG).await;
    assert!(!greets(&mut play), "it reaches a majority");
    play.peers(|_| None);
    sleep(LONG).await;
    assert!(greets(&mut play));
}

/// `quorate recover` has made another cluster of member 3, which keeps its storage id.
#[tokio::test(start_paused = true)]
async fn the_search_for_a_member_degrades_no_cluster() {
    let play = Play::leading().await;
    let greetings = Arc::new(Mutex::new(Vec::new()));
    let seen = greetings.clone();
    let stranger = Introduction { cluster_id: Some("another".into()), ..introduction(3, sender(3, 1, 7)) };
    let mut part = present(move |place| {
        Some(if place == 3 { stranger.clone() } else { introduction(2, sender(2, 1, 7)) })
    });
    play.peers(move |message| {
        if message.path == PeerPath::RaftHello {
            seen.lock().push((message.to, message.greeting().is_probe));
        }
        part(message).filter(|_| message.to == 2 || message.path == PeerPath::RaftHello)
    });
    sleep(LONG).await;
    let count = |greeting| greetings.lock().iter().filter(|other| **other == greeting).count();
    assert!(count((3, true)) > 1, "it goes on looking");
    assert_eq!((count((2, false)), count((3, false))), (1, 0));
    assert_eq!(play.raft.0.cluster.peers.foreign_cluster(), None);
}

/// Keeps out learners that stay members for ever: each one costs messages, and the health of the cluster.
/// Shows R43.
#[tokio::test(start_paused = true)]
async fn a_learner_that_never_catches_up_is_removed_in_the_end() {
    let play = Play::leading().await;
    play.peers(|message| if message.to == 4 { None } else { obedient(message) });
    let join = join_request();
    let reply: JoinReply = ask(&play, PeerPath::RaftJoin, join).await.unwrap();
    assert!(reply.is_accepted);
    let is_member = |play: &Play| play.raft.members().iter().any(|member| member.storage_id == 4);
    play.until("it is a learner", is_member).await;
    sleep(Duration::from_secs(30)).await;
    assert!(is_member(&play), "not yet");
    sleep(LONG_SILENCE).await;
    assert!(!is_member(&play));
    assert_eq!(play.raft.members().len(), 3);
}

/// Keeps out nodes that joined a cluster which was never formed: the node that was forming it had died before it was on disk, and
/// then nobody could form another one.
/// Shows R25.
#[tokio::test(start_paused = true)]
async fn nobody_joins_a_cluster_that_is_being_formed() {
    let play = Play::outside().await;
    let peers = &play.raft.0.cluster.peers;
    peers.set_cluster_id(CLUSTER);
    let join = join_request();
    peers.update_status(|status| status.is_forming = true);
    let refused: Result<JoinReply, Refusal> = ask(&play, PeerPath::RaftJoin, &join).await;
    assert_eq!(refused.unwrap_err().reason, RefusalReason::Unavailable);
    peers.update_status(|status| status.is_forming = false);
    let reply: JoinReply = ask(&play, PeerPath::RaftJoin, &join).await.unwrap();
    assert_eq!(reply.cluster_id, CLUSTER);
}

/// A voter that is removed while it is down may not know that it voted: it must not come back as a member all the same.
/// Shows R43.
#[tokio::test(start_paused = true)]
async fn a_removed_voter_that_does_not_know_that_it_voted_stays_away() {
    let recorded = Play::leading().await;
    recorded.raft.remove_member("n3").await.unwrap();
    assert_member_3_stays_away(&recorded).await;

    let unrecorded = Play::start().await;
    unrecorded.append((2, 1), Some((1, 1)), vec![half_a_removal((1, 2))], Some((1, 2))).await;
    unrecorded.append((2, 1), Some((1, 2)), vec![unrecorded_removal((1, 3))], Some((1, 3))).await;
    unrecorded.peers(obedient);
    unrecorded.until("it leads", |play| play.role() == Role::Leader && play.applied() == 4).await;
    assert_member_3_stays_away(&unrecorded).await;
}

async fn assert_member_3_stays_away(play: &Play) {
    let join = JoinRequest {
        cluster_name: None,
        cluster_id: Some(CLUSTER.into()),
        storage_id: 3,
        node_id: "n3".into(),
        url: url(3),
        was_member: false,
        start: START,
        is_replica: false,
    };
    let joined: Result<JoinReply, Refusal> = ask(play, PeerPath::RaftJoin, join).await;
    assert_eq!(joined.unwrap_err().reason, RefusalReason::Removed);
    sleep(LONG).await;
    assert!(play.raft.members().iter().all(|member| member.storage_id != 3));
}
