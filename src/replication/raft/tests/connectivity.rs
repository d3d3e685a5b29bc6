//! A leader that no majority responds to, and one that cannot be called.

use std::collections::BTreeSet;

use openraft::Membership;
use openraft::entry::RaftEntry;
use tokio::time::{Instant, sleep};

use super::super::format::rpc::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest, VoteResponse};
use super::super::types::{LogEntry, Vote};
use super::played::*;
use super::{log_id, put};
use crate::replication::status::Role;
use crate::wire::{PeerPath, encode};

fn puts_off_elections(message: &SentMessage) -> bool {
    [PeerPath::RaftAppend, PeerPath::RaftHeartbeat].contains(&message.path)
}

/// Keeps out heartbeats and repeated appends that arrive while their responses are lost.
/// Shows R55.
#[tokio::test(start_paused = true)]
async fn a_leader_without_responses_only_probes_until_a_majority_is_back() {
    let mut play = Play::leading().await;
    play.peers(|_| None);
    assert!(play.raft.write(put("k", "1")).await.is_err());
    play.take_sent();
    sleep(LONG).await;
    let sent = play.take_sent();
    assert!(!sent.is_empty() && !sent.iter().any(puts_off_elections));
    play.peers(|message| obedient(message).filter(|_| message.to == 2));
    play.until("its write is committed", |play| play.value("k").is_some()).await;
    assert_eq!((play.role(), play.term()), (Role::Leader, 2));
}

/// Keeps out an election whenever the followers wait for their disks.
#[tokio::test(start_paused = true)]
async fn a_leader_goes_on_while_a_majority_responds_to_probes() {
    let mut play = Play::leading().await;
    play.peers(|message| obedient(message).filter(|_| message.path == PeerPath::RaftPreVote));
    sleep(ELECTION_MAX * 4).await;
    play.take_sent();
    sleep(ELECTION_MAX * 4).await;
    assert!(play.take_sent().iter().any(|message| message.path == PeerPath::RaftHeartbeat));
}

#[tokio::test(start_paused = true)]
async fn a_probe_waits_for_no_disk_and_changes_nothing() {
    let play = Play::start().await;
    play.slow_down_disk(ELECTION_MAX * 10);
    let probing = async {
        sleep(HEARTBEAT).await;
        let (begun, probe) = (Instant::now(), VoteRequest::new(Vote::new(0, 2), None));
        let response: VoteResponse = play.tell(2, PeerPath::RaftPreVote, probe).await.unwrap();
        assert_eq!((response.vote_granted, begun.elapsed().as_millis()), (false, 0));
    };
    // The new term has to be synced.
    tokio::join!(play.heartbeat(3, 5), probing);
    assert_eq!((play.term(), play.voted_for()), (5, Some(3)));
}

/// Keeps out a replaced leader that never learns it, because it reaches only a minority.
#[tokio::test(start_paused = true)]
async fn a_muted_leader_steps_down_when_one_member_has_a_higher_term() {
    let five = Membership::new(vec![BTreeSet::from_iter(1..=5)], members(1..=5)).unwrap();
    let founding = LogEntry::new_membership(log_id((0, 0)), five);
    let play = Play::with_log(vec![founding], Vote::new_committed(1, 2)).await;
    play.peers(obedient);
    play.until("it leads", |play| play.role() == Role::Leader).await;
    play.peers(|_| None);
    sleep(ELECTION_MAX * 10).await;
    let successor = Vote::new_committed(7, 3);
    play.peers(move |message| match (message.to, message.path) {
        (2, PeerPath::RaftPreVote) => Some(voted(successor, false)),
        (2, _) if puts_off_elections(message) => Some(encode(&AppendEntriesResponse::HigherVote(successor))),
        _ => None,
    });
    play.until("it leads no more", |play| play.role() == Role::Follower).await;
    assert_eq!(play.term(), 7);
}

/// Member 3 asks to take over from member 2, which is heard all the time. Returns whether this member agrees, and whether it would vote
/// for member 2 afterwards.
async fn asked_for_takeover(responding: &'static [u64]) -> (bool, bool) {
    let play = Play::start().await;
    play.heartbeat(2, 1).await;
    play.peers(|message| obedient(message).filter(|_| responding.contains(&message.to)));
    let ask = async |candidate, leadership_transfer| {
        let request = VoteRequest::new(Vote::new(2, candidate), Some(log_id((1, 1))));
        let request = VoteRequest { leadership_transfer, ..request };
        let response: VoteResponse = play.tell(candidate, PeerPath::RaftPreVote, request).await.unwrap();
        response.vote_granted
    };
    let leading = async {
        loop {
            play.heartbeat(2, 1).await;
            sleep(HEARTBEAT).await;
        }
    };
    let agrees = tokio::select! {
        agrees = ask(3, true) => agrees,
        never = leading => never,
    };
    // Otherwise they would elect this member when the lease ends.
    play.peers(|_| None);
    sleep(LEASE + TICK).await;
    (agrees, ask(2, false).await)
}

/// Keeps out one member with a broken link that deposes a working leader, and leaders that depose each other in turn.
#[tokio::test(start_paused = true)]
async fn a_takeover_needs_an_unreachable_leader_and_a_reachable_candidate() {
    assert_eq!(asked_for_takeover(&[3]).await, (true, false));
    assert_eq!(asked_for_takeover(&[2, 3]).await, (false, true));
    assert_eq!(asked_for_takeover(&[]).await, (false, false));
}

/// Keeps out a takeover that is left to the usual election, which fails while the other voters hear the leader.
#[tokio::test(start_paused = true)]
async fn a_member_takes_over_from_a_leader_that_a_majority_cannot_call() {
    let (play, vote) = (Play::start().await, Vote::new_committed(1, 2));
    play.heartbeat(2, 1).await;
    play.peers(move |message| match (message.to, message.path) {
        (2, _) => None,
        (_, PeerPath::RaftPreVote | PeerPath::RaftVote) if !message.vote().leadership_transfer => {
            Some(voted(vote, false))
        }
        _ => obedient(message),
    });
    let leading = async {
        loop {
            let heartbeat =
                AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
            // The member rejects it while the lease runs out.
            let _ = play.tell::<_, AppendEntriesResponse>(2, PeerPath::RaftAppend, heartbeat).await;
            sleep(HEARTBEAT).await;
        }
    };
    let taking_over = async {
        // Only a call shows that the leader does not respond.
        let _ = play.raft.write(put("k", "1")).await;
        play.until("it leads", |play| play.role() == Role::Leader).await;
    };
    tokio::select! {
        () = taking_over => assert_eq!(play.term(), 2),
        never = leading => never,
    }
}
