//! A leader whose term ends: its calls in flight, and its transfers.

use std::pin::pin;

use tokio::time::{Instant, sleep, timeout};

use super::super::format::rpc::TransferLeaderRequest;
use super::super::membership::transfer::transfer_to;
use super::super::network::message::ReadIndexReply;
use super::played::*;
use super::put;
use crate::reason::Reason;
use crate::replication::status::Role;
use crate::wire::{PeerPath, encode};

/// Shows R55.
#[tokio::test(start_paused = true)]
async fn a_deposed_leader_repeats_no_heartbeat() {
    let mut play = Play::leading().await;
    play.peers(|_| None);
    play.next(PeerPath::RaftHeartbeat).await;
    play.heartbeat(2, 3).await;
    assert_eq!(play.state().await.role, Role::Follower);
    play.take_sent();
    sleep(LEASE).await;
    assert!(play.take_sent().iter().all(|message| message.path != PeerPath::RaftHeartbeat));
}

#[tokio::test(start_paused = true)]
async fn an_append_of_an_earlier_term_that_times_out_is_no_problem_of_its_member() {
    let play = Play::leading().await;
    sleep(HEARTBEAT).await;
    play.peers(|message| obedient(message).filter(|_| message.to == 2));
    play.raft.write(put("k", "1")).await.unwrap();
    play.heartbeat(2, 3).await;
    play.peers(obedient);
    play.raft.0.cluster.core.trigger().elect(false).await.unwrap();
    sleep(LEASE * 4).await;
    assert_eq!((play.term(), play.raft.0.cluster.problems()), (4, Vec::new()));
}

/// Shows G3.
#[tokio::test(start_paused = true)]
async fn a_leader_that_stops_does_not_stand_when_its_transfer_fails() {
    let mut play = Play::leading().await;
    play.raft.step_down().await;
    play.next(PeerPath::RaftTransfer).await;
    sleep(LEASE * 4).await;
    assert_eq!(play.term(), 2);
}

/// Keeps out a leader that beats a distant target, and one that waits for its target for ever.
#[tokio::test(start_paused = true)]
async fn a_leader_stays_silent_for_a_slow_target_and_then_stands() {
    let mut play = Play::leading().await;
    transfer_to(&play.raft.0.cluster, "n3").await.unwrap();
    sleep(HEARTBEAT).await;
    play.take_sent();

    sleep(LEASE * 2 - HEARTBEAT * 2).await;
    let silenced = [PeerPath::RaftVote, PeerPath::RaftHeartbeat, PeerPath::RaftAppend];
    assert!(play.take_sent().iter().all(|message| !silenced.contains(&message.path)));
    assert_eq!(play.term(), 2);

    sleep(LEASE).await;
    assert_eq!((play.role(), play.term()), (Role::Leader, 3));
    play.raft.write(put("k", "1")).await.unwrap();
}

/// Keeps out a handover to a voter that is catching up, and one to a voter that is down.
#[tokio::test(start_paused = true)]
async fn a_leader_that_stops_prefers_a_voter_that_is_up_to_date_and_then_one_that_is_up() {
    for (third_lags, target) in [(true, 2), (false, 3)] {
        let mut play = Play::leading().await;
        let respond = move |message: &SentMessage| {
            let is_lost = third_lags && (message.to, message.path) == (3, PeerPath::RaftAppend);
            if is_lost { None } else { obedient(message) }
        };
        play.peers(respond);
        play.raft.write(put("k", "1")).await.unwrap();
        play.peers(move |message| if message.to == 2 { None } else { respond(message) });
        sleep(HEARTBEAT * (MISSED_MAX + 2)).await;

        play.raft.step_down().await;
        let request: TransferLeaderRequest = play.next(PeerPath::RaftTransfer).await.body();
        assert_eq!(*openraft::raft::TransferLeaderRequest::from(request).to_node_id(), target);
    }
}

/// Keeps out a read that waits out its timeout for entries that can no longer arrive.
#[tokio::test(start_paused = true)]
async fn a_follower_that_stops_ends_the_reads_that_wait_for_its_log() {
    let play = Play::start().await;
    play.heartbeat(2, 1).await;
    play.peers(|message| {
        (message.path == PeerPath::RaftReadIndex).then(|| encode(&ReadIndexReply { index: 9 }))
    });

    let mut read = pin!(play.raft.catch_up(Instant::now() + LONG));
    assert!(timeout(HEARTBEAT, &mut read).await.is_err());
    play.raft.step_down().await;
    assert_eq!(timeout(HEARTBEAT, read).await.unwrap().unwrap_err().reason, Reason::NotCaughtUp);
}

#[tokio::test(start_paused = true)]
async fn a_transfer_begins_once_its_target_has_caught_up() {
    let mut play = Play::leading().await;
    play.peers(|message| {
        obedient(message).filter(|_| (message.to, message.path) != (3, PeerPath::RaftAppend))
    });
    play.raft.write(put("k", "1")).await.unwrap();
    let meanwhile = async {
        sleep(ELECTION_MAX).await;
        play.raft.write(put("k", "2")).await.unwrap();
        play.peers(obedient);
    };
    tokio::join!(transfer_to(&play.raft.0.cluster, "n3"), meanwhile).0.unwrap();
    assert_eq!((play.follower(3).lag, play.term()), (Some(0), 2));
    play.next(PeerPath::RaftTransfer).await;
}
