//! Reads on the leader's lease, and the promise of the voters that they rely on.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::super::format::rpc::{
    AppendEntriesRequest, AppendEntriesResponse, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use super::super::network::lease::{Heartbeat, HeartbeatReply};
use super::super::network::message::RaftSnapshotPart;
use super::super::types::Vote;
use super::played::*;
use super::{log_id, put};
use crate::replication::outcome::{ReadError, ReadOptions};
use crate::wire::{PeerPath, Refusal, encode};

/// An obedient peer that honours the lease.
pub(super) fn leasing(message: &SentMessage) -> Option<Bytes> {
    match message.path {
        PeerPath::RaftHeartbeat => Some(encode(&HeartbeatReply::Leased)),
        _ => obedient(message),
    }
}

/// How long a lease read takes.
pub(super) async fn lease_read(play: &Play) -> Result<Duration, ReadError> {
    let (begun, options) = (Instant::now(), ReadOptions { is_linearizable: true, ..ReadOptions::default() });
    play.raft.read_on_lease("k", options).await.map(|_| begun.elapsed())
}

async fn leading_with(part: fn(&SentMessage) -> Option<Bytes>) -> Play {
    let play = Play::leading().await;
    play.peers(part);
    play.raft.write(put("k", "1")).await.unwrap();
    sleep(HEARTBEAT * 2).await;
    play
}

/// Shows R56.
#[tokio::test(start_paused = true)]
async fn a_lease_read_asks_nobody_and_ends_before_the_promise_of_the_voters() {
    let mut play = leading_with(leasing).await;
    let last_sent = play.next(PeerPath::RaftHeartbeat).await.when;
    let last_sent = play.take_sent().last().map_or(last_sent, |message| message.when);
    play.peers(|_| None);
    assert_eq!(lease_read(&play).await.unwrap(), Duration::ZERO);
    tokio::time::sleep_until(last_sent + LEASE * 95 / 100).await;
    std::assert_matches!(lease_read(&play).await, Err(ReadError::Unavailable(_)));
}

/// Shows R56.
#[tokio::test(start_paused = true)]
async fn a_voter_that_declines_the_lease_makes_the_leader_ask_a_majority() {
    let play =
        leading_with(|message| if message.to == 2 { leasing(message) } else { obedient(message) }).await;
    assert!(lease_read(&play).await.unwrap() >= WAY);
    play.peers(|_| None);
    std::assert_matches!(lease_read(&play).await, Err(ReadError::Unavailable(_)));
}

async fn beat(play: &Play, lease: Option<Duration>) -> Result<HeartbeatReply, Refusal> {
    let vote = Vote::new_committed(1, 2);
    let append = AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
    let lease_ms = lease.map(|lease| lease.as_millis() as u64);
    play.tell(2, PeerPath::RaftHeartbeat, Heartbeat { append, lease_ms }).await
}

#[tokio::test(start_paused = true)]
async fn a_voter_honours_no_longer_lease_than_its_own() {
    let play = Play::start().await;
    assert_eq!(beat(&play, Some(LEASE)).await.unwrap(), HeartbeatReply::Leased);
    for lease in [None, Some(LEASE + WAY)] {
        assert_eq!(beat(&play, lease).await.unwrap(), HeartbeatReply::Plain(AppendEntriesResponse::Success));
    }
}

/// Shows R56.
#[tokio::test(start_paused = true)]
async fn a_restarted_voter_neither_votes_nor_stands_within_the_lease() {
    let play = Play::start().await;
    beat(&play, Some(LEASE)).await.unwrap();
    let mut play = play.crash().await;
    sleep(LEASE - TICK).await;
    assert!(!play.ask_vote(3, 2, (1, 1)).await.vote_granted);
    let stands = |message: &SentMessage| [PeerPath::RaftPreVote, PeerPath::RaftVote].contains(&message.path);
    assert!(!play.take_sent().iter().any(stands));
    sleep(TICK * 2).await;
    assert!(play.ask_vote(3, 2, (1, 1)).await.vote_granted);
}

/// The time from the leader's last successful heartbeat until this member votes in an election that is marked as a transfer.
async fn wait_for_marked_vote(play: &Play) -> Duration {
    let mut renewed_at = Instant::now();
    beat(play, Some(LEASE)).await.unwrap();
    let request = VoteRequest::new(Vote::new(2, 3), Some(log_id((1, 1))));
    let vote = play.tell(3, PeerPath::RaftVote, VoteRequest { leadership_transfer: true, ..request });
    let leading = async {
        loop {
            sleep(HEARTBEAT / 3).await;
            if matches!(beat(play, Some(LEASE)).await, Ok(HeartbeatReply::Leased)) {
                renewed_at = Instant::now();
            }
        }
    };
    let response: VoteResponse = tokio::select! {
        response = vote => response.unwrap(),
        never = leading => never,
    };
    assert!(response.vote_granted);
    renewed_at.elapsed()
}

/// Shows R56.
#[tokio::test(start_paused = true)]
async fn a_takeover_waits_for_the_lease_and_a_transfer_does_not() {
    assert!(wait_for_marked_vote(&Play::start().await).await >= LEASE);

    let play = Play::start().await;
    let transfer = openraft::raft::TransferLeaderRequest::new(Vote::new_committed(1, 2), 3, None);
    let transfer = TransferLeaderRequest::from(transfer);
    let _: serde_json::Value = play.tell(2, PeerPath::RaftTransfer, transfer).await.unwrap();
    assert!(wait_for_marked_vote(&play).await < HEARTBEAT);
}

/// Keeps out a snapshot that renews the leader's lease while this member waits for it to end.
/// Shows R56.
#[tokio::test(start_paused = true)]
async fn a_voter_that_waits_for_the_lease_accepts_no_snapshot() {
    let play = Play::start().await;
    let snapshot = async {
        sleep(HEARTBEAT).await;
        let vote = Vote::new_committed(1, 2);
        let part = RaftSnapshotPart { vote, sending: 1, number: 0, records: Vec::new(), is_last: false };
        play.tell::<_, serde_json::Value>(2, PeerPath::RaftSnapshot, part).await
    };
    let (_, response) = tokio::join!(wait_for_marked_vote(&play), snapshot);
    assert!(response.is_err_and(|refusal| refusal.message.contains("another leader")));
}

/// Keeps out a lease that rests on appends alone, to a voter that may have been restarted with other settings.
#[tokio::test(start_paused = true)]
async fn a_lease_needs_recent_replies_that_honour_it() {
    let play = leading_with(leasing).await;
    play.peers(|message| obedient(message).filter(|_| message.path == PeerPath::RaftAppend));
    for _ in 0..8 {
        sleep(HEARTBEAT).await;
        play.raft.write(put("k", "2")).await.unwrap();
    }
    play.peers(|_| None);
    sleep(TICK).await;
    std::assert_matches!(lease_read(&play).await, Err(ReadError::Unavailable(_)));
}

/// Shows R56.
#[tokio::test(start_paused = true)]
async fn within_the_lease_only_the_leader_itself_gets_a_vote() {
    let play = Play::start().await;
    beat(&play, Some(LEASE)).await.unwrap();
    assert!(!play.ask_vote(3, 2, (1, 1)).await.vote_granted);
    assert!(play.ask_vote(2, 2, (1, 1)).await.vote_granted);
    assert_ne!(beat(&play, Some(LEASE)).await.unwrap(), HeartbeatReply::Leased);
}

/// Shows R56.
#[tokio::test(start_paused = true)]
async fn a_leader_whose_transfer_fails_serves_reads_again_only_in_a_new_term() {
    let play = leading_with(leasing).await;
    play.raft.transfer_lead("n2").await.unwrap();
    lease_read(&play).await.unwrap();
    assert_eq!(play.term(), 3);
}

/// With two voters up, a handover needs this vote.
#[tokio::test(start_paused = true)]
async fn a_leader_votes_for_the_target_of_its_transfer_at_once() {
    let play = leading_with(leasing).await;
    let begun = Instant::now();
    play.raft.0.cluster.core.trigger().transfer_leader(2).await.unwrap();
    let request =
        VoteRequest { leadership_transfer: true, ..VoteRequest::new(Vote::new(3, 2), Some(log_id((2, 3)))) };
    let response: VoteResponse = play.tell(2, PeerPath::RaftVote, request).await.unwrap();
    assert!(response.vote_granted && begun.elapsed() < HEARTBEAT);
}
