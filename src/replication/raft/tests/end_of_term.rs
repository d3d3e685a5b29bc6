//! A leader whose term ends: its calls in flight, and its transfers.

use tokio::time::sleep;

use super::super::membership::transfer::transfer_to;
use super::played::*;
use super::put;
use crate::replication::status::Role;
use crate::wire::PeerPath;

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

/// Its silence lets the others stand, should the target never do.
#[tokio::test(start_paused = true)]
async fn a_leader_stays_silent_for_a_target_that_is_slow_to_stand() {
    let mut play = Play::leading().await;
    transfer_to(&play.raft.0.cluster, "n3").await.unwrap();
    sleep(HEARTBEAT).await;
    play.take_sent();
    sleep(LEASE * 4).await;
    let silenced = [PeerPath::RaftVote, PeerPath::RaftHeartbeat, PeerPath::RaftAppend];
    assert!(play.take_sent().iter().all(|message| !silenced.contains(&message.path)));
    assert_eq!(play.term(), 2);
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
