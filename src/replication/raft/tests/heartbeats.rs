//! Appends with entries and without: who is taken for alive, and what a follower makes of what it is sent.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::super::format::rpc::AppendEntriesResponse::{Conflict, HigherVote, Success};
use super::super::types::{LogEntry, Vote};
use super::played::*;
use super::{At, at, entry, put, write};
use crate::reason::Reason;
use crate::replication::outcome::ReadOptions;
use crate::replication::status::{Condition, NodeState, Role};
use crate::wire::{PeerPath, encode};

fn is_heartbeat_to(message: &SentMessage, id: u64) -> bool {
    (message.path, message.to) == (PeerPath::RaftHeartbeat, id)
}

/// A write of `k` at this place of the log.
fn write_at(at: At, value: &str) -> LogEntry {
    entry(at, vec![write("k", value)])
}

/// Peers of which the third has a log of its own, and keeps it as a follower must.
fn with_log_of_third(log: Arc<Mutex<Vec<At>>>) -> impl FnMut(&SentMessage) -> Option<Bytes> {
    move |message| {
        if (message.path, message.to) != (PeerPath::RaftAppend, 3) {
            return obedient(message);
        }
        let (append, mut log) = (message.append(), log.lock());
        let answer = match append.prev_log_id.map(at) {
            Some(prev) if !log.contains(&prev) => Conflict,
            _ => {
                for at in append.entries.iter().map(|entry| at(entry.log_id)) {
                    if !log.contains(&at) {
                        log.retain(|held| held.1 < at.1);
                        log.push(at);
                    }
                }
                Success
            }
        };
        Some(encode(&answer))
    }
}

// ---- the leader -------------------------------------------------------------------------------------------------------

#[tokio::test(start_paused = true)]
async fn a_leader_is_heard_by_everybody_in_every_interval() {
    let mut play = Play::leading().await;
    sleep(HEARTBEAT * 2).await;
    play.take_sent();
    sleep(HEARTBEAT * 20).await;
    let messages = play.take_sent();
    for id in [2, 3] {
        let beats: Vec<Instant> = messages
            .iter()
            .filter(|message| is_heartbeat_to(message, id))
            .map(|message| message.when)
            .collect();
        assert!(beats.len() >= 16, "{} in 20 intervals", beats.len());
        for pair in beats.windows(2) {
            let pause = pair[1] - pair[0];
            assert!(HEARTBEAT <= pause && pause <= HEARTBEAT + TICK, "{pause:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_heartbeat_says_what_is_committed() {
    let mut play = Play::leading().await;
    assert!(play.raft.write(put("k", "1")).await.is_ok());
    sleep(HEARTBEAT * 2).await;
    play.take_sent();
    sleep(HEARTBEAT * 2).await;
    let messages = play.take_sent();
    let beat = messages.iter().find(|message| is_heartbeat_to(message, 3)).unwrap().append();
    assert_eq!((beat.vote, beat.leader_commit.map(at)), (Vote::new_committed(2, ME), Some((2, 3))));
}

#[tokio::test(start_paused = true)]
async fn a_member_without_heartbeats_is_down_until_it_answers() {
    let mut play = Play::leading().await;
    sleep(HEARTBEAT * 2).await;
    play.peers(|message| obedient(message).filter(|_| message.to != 3));
    // The last one that it answers; one interval after it, nothing is missing yet.
    let answered =
        play.take_sent().into_iter().rfind(|message| is_heartbeat_to(message, 3)).unwrap().when + WAY;
    let (down, mut counts) = ((MISSED_MAX + 1) * HEARTBEAT, Vec::new());
    while play.follower(3).state != NodeState::Down {
        assert!(answered.elapsed() < down);
        assert_eq!(play.follower(3).state, NodeState::Up);
        counts.extend(play.follower(3).missed_heartbeats);
        sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(answered.elapsed(), down);
    counts.dedup();
    assert_eq!(counts, [0, 1, 2], "counted one by one");
    assert_eq!(
        (play.follower(3).missed_heartbeats, play.follower(2).state),
        (Some(MISSED_MAX), NodeState::Up)
    );
    let status = play.raft.status();
    assert_eq!(status.condition, Condition::Degraded);
    let message = status.message.unwrap();
    assert!(message.starts_with("1 of 2 other members are down"), "{message}");
    play.peers(obedient);
    play.until("it is up again", |play| play.follower(3).state == NodeState::Up).await;
    assert_eq!(play.follower(3).missed_heartbeats, Some(0));
    assert_eq!(play.raft.status().condition, Condition::Healthy);
}

#[tokio::test(start_paused = true)]
async fn a_slow_disk_does_not_hold_up_the_heartbeats_of_its_leader() {
    let mut play = Play::leading().await;
    sleep(HEARTBEAT * 2).await;
    play.take_sent();
    let latency = HEARTBEAT * 10;
    play.slow_down_disk(latency);
    assert!(play.raft.write(put("k", "1")).await.is_ok());
    sleep(latency).await;
    let messages = play.take_sent();
    let beats: Vec<Instant> =
        messages.iter().filter(|message| is_heartbeat_to(message, 2)).map(|message| message.when).collect();
    assert!(beats.len() >= 8, "{} in 10 intervals", beats.len());
    assert!(beats.windows(2).all(|pair| pair[1] - pair[0] <= HEARTBEAT + TICK));
    assert_eq!(play.role(), Role::Leader);
}

/// The leader's own disk is one of three, and works beside the others.
#[tokio::test(start_paused = true)]
async fn a_majority_without_the_leader_s_disk_commits() {
    let play = Play::leading().await;
    let latency = HEARTBEAT * 10;
    play.slow_down_disk(latency);
    let begun = Instant::now();
    let written = play.raft.write(put("k", "1")).await.unwrap();
    assert!(begun.elapsed() < latency && written.acks >= 1, "{:?}", begun.elapsed());
    // With one of them alone it does.
    play.peers(|message| obedient(message).filter(|_| message.to == 3));
    let begun = Instant::now();
    assert!(play.raft.write(put("k", "2")).await.is_ok());
    assert!(begun.elapsed() >= latency, "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_leader_brings_up_a_follower_that_has_nothing() {
    let play = Play::with_log(log_of(&[(1, 1), (1, 2), (1, 3), (1, 4)]), Vote::new_committed(1, 2)).await;
    let log = Arc::new(Mutex::new(Vec::new()));
    play.peers(with_log_of_third(log.clone()));
    play.until("the follower has all", |_| log.lock().len() == 6).await;
    assert_eq!(*log.lock(), [(0, 0), (1, 1), (1, 2), (1, 3), (1, 4), (2, 5)]);
    play.until("the leader knows", |play| play.follower(3).position == Some(5)).await;
    assert_eq!((play.follower(3).lag, play.log().await), (Some(0), log.lock().clone()));
}

#[tokio::test(start_paused = true)]
async fn a_leader_replaces_a_log_from_where_it_differs() {
    let play = Play::with_log(log_of(&[(1, 1), (1, 2), (3, 3)]), Vote::new_committed(3, 2)).await;
    let log = Arc::new(Mutex::new(vec![(0, 0), (1, 1), (1, 2), (2, 3), (2, 4), (2, 5), (2, 6)]));
    play.peers(with_log_of_third(log.clone()));
    play.until("the logs agree", |_| log.lock().last() == Some(&(4, 4))).await;
    assert_eq!(*log.lock(), [(0, 0), (1, 1), (1, 2), (3, 3), (4, 4)]);
}

#[tokio::test(start_paused = true)]
async fn a_write_is_acknowledged_once_a_majority_has_it() {
    let play = Play::leading().await;
    play.peers(|message| obedient(message).filter(|_| message.path == PeerPath::RaftHeartbeat));
    let writing = play.raft.write(put("k", "1"));
    tokio::pin!(writing);
    assert!(timeout(HEARTBEAT * 4, writing.as_mut()).await.is_err(), "heartbeats acknowledge no entry");
    assert_eq!(play.value("k"), None);
    play.peers(|message| obedient(message).filter(|_| message.to == 3));
    let written = writing.await.unwrap();
    assert_eq!((written.acks, written.quorum, play.value("k").as_deref()), (1, 1, Some("1")));
}

/// Shows G5.
#[tokio::test(start_paused = true)]
async fn a_long_way_makes_no_member_down() {
    let mut play = Play::leading().await;
    play.lengthen_way(HEARTBEAT * 3);
    sleep(HEARTBEAT * 10).await;
    play.take_sent();
    for _ in 0..200 {
        sleep(HEARTBEAT / 10).await;
        assert_eq!(play.follower(3).state, NodeState::Up);
    }
    let beats = play.take_sent().iter().filter(|message| is_heartbeat_to(message, 3)).count();
    assert!(beats >= 16, "{beats} in 20 intervals");
    play.raft.write(put("k", "1")).await.unwrap();
    let options = ReadOptions { is_linearizable: true, ..ReadOptions::default() };
    assert!(play.raft.read("k", options).await.is_ok(), "a majority confirms it");
    assert_eq!((play.role(), play.term()), (Role::Leader, 2));
}

/// Shows G5.
#[tokio::test(start_paused = true)]
async fn a_large_entry_has_the_time_that_its_bytes_need() {
    let play = Play::leading().await;
    let value = format!("\"{}\"", "x".repeat(200_000));
    // Its bytes take 2 s at the slowest rate that is allowed for.
    let asked_at = Arc::new(Mutex::new(Vec::new()));
    let seen = asked_at.clone();
    play.peers(move |message| {
        let is_large =
            message.path == PeerPath::RaftAppend && message.to == 3 && !message.append().entries.is_empty();
        if is_large {
            seen.lock().push(message.when);
        }
        obedient(message).filter(|_| !is_large && (message.path != PeerPath::RaftAppend || message.to == 3))
    });
    let _ = timeout(Duration::from_secs(9), play.raft.write(put("k", &value))).await;
    sleep(Duration::from_secs(9)).await;
    let asked_at = asked_at.lock().clone();
    assert!(asked_at.len() >= 2, "it is sent again");
    assert!(asked_at[1] - asked_at[0] >= Duration::from_secs(2), "{:?}", asked_at[1] - asked_at[0]);
    assert!(asked_at[1] - asked_at[0] <= Duration::from_secs(4), "{:?}", asked_at[1] - asked_at[0]);
}

/// Shows G5.
#[tokio::test(start_paused = true)]
async fn messages_get_smaller_after_a_timeout() {
    let play = Play::leading().await;
    // Member 2 makes the majority; the entries for member 3 pile up.
    play.peers(|message| {
        obedient(message).filter(|_| (message.path, message.to) != (PeerPath::RaftAppend, 3))
    });
    for number in 0..12 {
        assert!(play.raft.write(put("k", &format!("\"{number}-{}\"", "x".repeat(17_000)))).await.is_ok());
    }
    let counts = Arc::new(Mutex::new(Vec::new()));
    let seen = counts.clone();
    play.peers(move |message| {
        let count = match (message.path, message.to) {
            (PeerPath::RaftAppend, 3) => message.append().entries.len(),
            _ => return obedient(message),
        };
        seen.lock().push(count);
        // The link takes one entry at a time in the time that there is.
        obedient(message).filter(|_| count <= 1)
    });
    play.until("it has all", |play| play.follower(3).lag == Some(0)).await;
    let counts = counts.lock().clone();
    let most = counts.iter().copied().max().unwrap_or(0);
    assert!(most >= 8, "there was a batch to begin with: {counts:?}");
    let smaller = counts.iter().skip_while(|count| **count != most).skip(1).take_while(|count| **count > 1);
    assert!(smaller.count() <= 7, "halved each time: {counts:?}");
}

// ---- a follower -------------------------------------------------------------------------------------------------------

/// Shows G5.
#[tokio::test(start_paused = true)]
async fn heartbeats_are_answered_while_the_disk_is_busy() {
    let play = Play::start().await;
    assert_eq!(play.beat((2, 1), Some((1, 1))).await, Success);
    let latency = HEARTBEAT * 10;
    play.slow_down_disk(latency);
    let appending = play.append((2, 1), Some((1, 1)), vec![write_at((1, 2), "1")], None);
    tokio::pin!(appending);
    assert!(timeout(HEARTBEAT, appending.as_mut()).await.is_err(), "the entry is not on disk yet");
    let begun = Instant::now();
    assert_eq!(play.beat((2, 1), Some((1, 1))).await, Success);
    assert!(begun.elapsed() < HEARTBEAT, "{:?}", begun.elapsed());
    assert_eq!(appending.await, Success);
    // Whose log is shorter than its leader believes says so; who follows another one as well.
    assert_eq!(play.beat((2, 1), Some((1, 9))).await, Conflict);
    assert_eq!(play.heartbeat(3, 5).await, Success);
    std::assert_matches!(play.beat((2, 1), Some((1, 1))).await, HigherVote(_));
}

#[tokio::test(start_paused = true)]
async fn who_hears_from_its_leader_does_not_stand() {
    let mut play = Play::start().await;
    play.heartbeat(2, 1).await;
    play.take_sent();
    for _ in 0..50 {
        sleep(LEASE).await;
        assert_eq!(play.heartbeat(2, 1).await, Success);
    }
    assert!(play.take_sent().iter().all(|message| message.path != PeerPath::RaftPreVote));
    assert_eq!((play.role(), play.term()), (Role::Follower, 1));
    play.next(PeerPath::RaftPreVote).await;
}

#[tokio::test(start_paused = true)]
async fn the_silence_of_a_leader_shows_and_in_the_end_there_is_none() {
    let play = Play::start().await;
    play.heartbeat(2, 1).await;
    let begun = Instant::now();
    for _ in 0..5 {
        sleep(Duration::from_millis(100)).await;
        let shown = Duration::from_millis(play.last_contact_ms().unwrap());
        assert!(shown + TICK >= begun.elapsed() && shown <= begun.elapsed() + TICK, "{shown:?}");
        assert!(play.raft.ready().is_ok());
    }
    sleep(ELECTION_MAX * 2 - begun.elapsed() + TICK).await;
    assert_eq!(play.raft.ready().unwrap_err().reason, Reason::NoLeader);
    play.heartbeat(2, 1).await;
    assert_eq!(play.last_contact_ms(), Some(0));
    assert!(play.raft.ready().is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_heartbeat_of_a_lower_term_is_no_sign_of_life() {
    let mut play = Play::start().await;
    play.heartbeat(3, 5).await;
    let heard_last = Instant::now();
    play.take_sent();
    let asked = loop {
        sleep(HEARTBEAT).await;
        assert_eq!(play.heartbeat(2, 4).await, HigherVote(Vote::new_committed(5, 3)));
        if let Some(asked) =
            play.take_sent().into_iter().find(|message| message.path == PeerPath::RaftPreVote)
        {
            break asked;
        }
    };
    let waited = asked.when - heard_last;
    assert!(waited <= LEASE + ELECTION_MAX + TICK, "{waited:?}");
    let silence = Duration::from_millis(play.last_contact_ms().unwrap());
    assert!(silence >= LEASE, "{silence:?}");
}

#[tokio::test(start_paused = true)]
async fn followers_apply_what_the_leader_reports_committed() {
    let play = Play::start().await;
    assert_eq!(play.append((2, 1), Some((1, 1)), vec![write_at((1, 2), "7")], None).await, Success);
    let state = play.state().await;
    assert_eq!((state.log.last(), state.store), (Some(&(1, 2)), vec![]));
    assert_eq!(play.append((2, 1), Some((1, 2)), vec![], Some((1, 2))).await, Success);
    let state = play.state().await;
    assert_eq!((state.applied, play.value("k").as_deref()), (2, Some("7")));
}

/// An entry that a follower holds at an index is not the committed one if its term is another.
#[tokio::test(start_paused = true)]
async fn a_commit_beyond_the_log_applies_only_what_matches() {
    let mut log = log_of(&[(1, 1)]);
    log.push(write_at((1, 2), "\"never committed\""));
    let play = Play::with_log(log, Vote::new_committed(1, 2)).await;
    assert_eq!(play.append((3, 2), None, vec![], Some((2, 2))).await, Success);
    let state = play.state().await;
    assert!(state.applied < 2 && state.store.is_empty(), "{state:?}");
    let committed = write_at((2, 2), "\"committed\"");
    assert_eq!(play.append((3, 2), Some((1, 1)), vec![committed], Some((2, 2))).await, Success);
    play.until("it is applied", |play| play.applied() == 2).await;
    assert_eq!(play.value("k").as_deref(), Some("\"committed\""));
}

#[tokio::test(start_paused = true)]
async fn a_conflicting_tail_is_replaced_for_good() {
    let play = Play::with_log(log_of(&[(1, 1), (1, 2), (1, 3)]), Vote::new_committed(1, 2)).await;
    assert_eq!(play.append((3, 2), Some((1, 1)), vec![write_at((2, 2), "1")], None).await, Success);
    let expected = [(0, 0), (1, 1), (2, 2)];
    assert_eq!(play.log().await, expected);
    assert_eq!(play.crash().await.log().await, expected);
}

#[tokio::test(start_paused = true)]
async fn entries_after_a_gap_are_refused_until_what_is_missing_comes() {
    let play = Play::start().await;
    play.heartbeat(2, 3).await;
    let before = play.state().await;
    assert_eq!(play.append((2, 3), Some((1, 3)), vec![write_at((3, 4), "1")], Some((3, 4))).await, Conflict);
    assert_eq!(play.state().await, before);
    let entries = vec![write_at((2, 2), "1"), write_at((2, 3), "2"), write_at((3, 4), "3")];
    assert_eq!(play.append((2, 3), Some((1, 1)), entries, Some((3, 4))).await, Success);
    play.until("all is applied", |play| play.applied() == 4).await;
    assert_eq!(play.log().await, [(0, 0), (1, 1), (2, 2), (2, 3), (3, 4)]);
    assert_eq!(play.value("k").as_deref(), Some("3"));
}

#[tokio::test(start_paused = true)]
async fn a_conflicting_entry_is_removed_and_refused() {
    let play = Play::with_log(log_of(&[(1, 1), (1, 2), (1, 3)]), Vote::new_committed(1, 2)).await;
    assert_eq!(play.append((3, 3), Some((2, 2)), vec![write_at((3, 3), "1")], None).await, Conflict);
    // It cannot be committed: the leader would have it.
    assert_eq!(play.log().await, [(0, 0), (1, 1)]);
    let entries = vec![write_at((2, 2), "1"), write_at((3, 3), "2")];
    assert_eq!(play.append((3, 3), Some((1, 1)), entries, None).await, Success);
    assert_eq!(play.log().await, [(0, 0), (1, 1), (2, 2), (3, 3)]);
}

#[tokio::test(start_paused = true)]
async fn a_message_that_comes_twice_or_late_takes_nothing_back() {
    let play = Play::start().await;
    let (first, second) = (write_at((1, 2), "1"), write_at((1, 3), "2"));
    for entries in [vec![first.clone()], vec![first.clone(), second], vec![first]] {
        assert_eq!(play.append((2, 1), Some((1, 1)), entries, None).await, Success);
    }
    assert_eq!(play.append((2, 1), Some((1, 3)), vec![], Some((1, 3))).await, Success);
    play.until("all is applied", |play| play.applied() == 3).await;
    let state = play.state().await;
    assert_eq!((state.log, state.store[0].version), (vec![(0, 0), (1, 1), (1, 2), (1, 3)], 2));
}

#[tokio::test(start_paused = true)]
async fn an_entry_is_on_disk_before_the_leader_hears_so() {
    let play = Play::start().await;
    play.heartbeat(2, 1).await;
    let latency = Duration::from_millis(200);
    play.slow_down_disk(latency);
    let begun = Instant::now();
    assert_eq!(play.append((2, 1), Some((1, 1)), vec![write_at((1, 2), "1")], None).await, Success);
    assert!(begun.elapsed() >= latency, "{:?}", begun.elapsed());
    let late = play.append((2, 1), Some((1, 2)), vec![write_at((1, 3), "2")], None);
    assert!(timeout(latency / 2, late).await.is_err(), "told too early");
    let play = play.crash().await;
    assert_eq!(play.log().await, [(0, 0), (1, 1), (1, 2)]);
}

#[tokio::test(start_paused = true)]
async fn a_slow_disk_does_not_start_an_election() {
    let mut play = Play::start().await;
    play.heartbeat(2, 1).await;
    play.take_sent();
    play.slow_down_disk(ELECTION_MAX * 10);
    let appending = play.append((2, 1), Some((1, 1)), vec![write_at((1, 2), "1")], None);
    let beating = async {
        loop {
            // The answers wait for the disk too; the leader does not.
            let _ = timeout(HEARTBEAT, play.heartbeat(2, 1)).await;
            sleep(HEARTBEAT).await;
        }
    };
    tokio::select! {
        appended = appending => assert_eq!(appended, Success),
        () = beating => {}
    }
    assert!(play.take_sent().iter().all(|message| message.path != PeerPath::RaftPreVote));
    assert_eq!((play.role(), play.term()), (Role::Follower, 1));
}

/// Keeps out a member that catches up while it applies a large delete, and holds all that follows in memory.
/// Shows G2.
#[tokio::test(start_paused = true)]
async fn appends_wait_for_a_machine_that_is_further_behind_than_the_cache() {
    const BUSY: Duration = Duration::from_secs(5);
    let play = Play::start().await;
    play.append((2, 1), Some((1, 1)), Vec::new(), Some((1, 1))).await;
    play.until("its log is applied", |play| play.applied() == 1).await;
    let cluster = &play.raft.0.cluster;
    cluster.core.external_state_machine_request(|_| Box::pin(sleep(BUSY))).await.unwrap();
    let value = format!("\"{}\"", "x".repeat(cluster.settings.log_cache_bytes() / 2));
    for index in [2, 3] {
        let entries = vec![entry((1, index), vec![write("k", &value)])];
        play.append((2, 1), Some((1, index - 1)), entries, Some((1, index))).await;
    }
    assert_eq!((play.beat((2, 1), Some((1, 3))).await, play.applied()), (Success, 1));
    let response = play.append((2, 1), Some((1, 3)), vec![entry((1, 4), vec![write("k", "1")])], None).await;
    assert_eq!((response, play.applied()), (Success, 3));
}
