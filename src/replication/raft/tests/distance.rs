//! A leader whose members are distant: appends and read rounds overlap, and confirm no more than they show.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::super::format::rpc::AppendEntriesResponse;
use super::lease::{lease_read, leasing};
use super::played::*;
use super::put;
use crate::replication::outcome::{ReadError, ReadOptions};
use crate::wire::{PeerPath, encode};

const ROUND_TRIP: Duration = Duration::from_millis(100);

async fn leading_from_afar() -> Play {
    let mut play = Play::leading().await;
    play.peers(leasing);
    play.lengthen_way(ROUND_TRIP);
    sleep(ROUND_TRIP * 20).await;
    play.raft.write(put("k", "1")).await.unwrap();
    play.take_sent();
    play
}

/// The longest simulated time that a request of eight closed-loop clients takes, which begin at different moments.
async fn slowest_of(request: impl AsyncFn()) -> Duration {
    let client = async |nth: u32| {
        sleep(ROUND_TRIP / 13 * nth).await;
        let mut slowest = Duration::ZERO;
        for _ in 0..10 {
            let begun = Instant::now();
            request().await;
            slowest = slowest.max(begun.elapsed());
        }
        slowest
    };
    join_all((0..8).map(client)).await.into_iter().max().unwrap()
}

async fn read(play: &Play) -> Result<(), ReadError> {
    play.raft.read("k", ReadOptions { is_linearizable: true, ..ReadOptions::default() }).await.map(drop)
}

#[tokio::test(start_paused = true)]
async fn no_request_waits_for_the_round_trip_of_another() {
    let play = leading_from_afar().await;
    let one_round_trip = ROUND_TRIP..ROUND_TRIP * 13 / 10;
    let writes = slowest_of(async || drop(play.raft.write(put("k", "2")).await.unwrap())).await;
    assert!(one_round_trip.contains(&writes), "{writes:?}");
    let reads = slowest_of(async || read(&play).await.unwrap()).await;
    assert!(one_round_trip.contains(&reads), "{reads:?}");
    assert_eq!(lease_read(&play).await.unwrap(), Duration::ZERO);
}

/// Shows R17.
#[tokio::test(start_paused = true)]
async fn responses_to_earlier_messages_confirm_no_read() {
    let play = leading_from_afar().await;
    let late = async {
        sleep(ROUND_TRIP / 2).await;
        play.peers(|_| None);
        read(&play).await
    };
    let (early, written, late) = tokio::join!(read(&play), play.raft.write(put("k", "2")), late);
    assert!(early.is_ok() && written.is_ok());
    std::assert_matches!(late, Err(ReadError::Unavailable(_)));
}

/// The commit of one write falls due while the next is in flight, whose acknowledgement would cover an append without entries.
/// Shows R56.
#[tokio::test(start_paused = true)]
async fn the_lease_counts_from_the_departure_of_an_acknowledged_append() {
    let play = leading_from_afar().await;
    let second = async {
        sleep(ROUND_TRIP / 5).await;
        let silence = async {
            sleep(ROUND_TRIP / 5).await;
            play.peers(|_| None);
            Instant::now()
        };
        tokio::join!(play.raft.write(put("k", "3")), silence)
    };
    let (first, (second, silent_since)) = tokio::join!(play.raft.write(put("k", "2")), second);
    assert!(first.is_ok() && second.is_ok());
    tokio::time::sleep_until(silent_since + LEASE * 9 / 10).await;
    std::assert_matches!(lease_read(&play).await, Err(ReadError::Unavailable(_)));
}

#[tokio::test(start_paused = true)]
async fn an_append_that_overtakes_another_is_sent_again() {
    let mut play = leading_from_afar().await;
    let (mut appends, mut ends) = (0, BTreeMap::new());
    play.peers(move |message| {
        if message.path != PeerPath::RaftAppend {
            return leasing(message);
        }
        let append = message.append();
        let prev = append.prev_log_id.unwrap().index;
        let end = ends.entry(message.to).or_insert(prev);
        let is_pipelined = message.acknowledged().unwrap().index < prev;
        appends += usize::from(is_pipelined);
        if prev > *end || (is_pipelined && appends % 5 == 0) {
            return Some(encode(&AppendEntriesResponse::Conflict));
        }
        *end = (*end).max(prev + append.entries.len() as u64);
        obedient(message)
    });
    slowest_of(async || drop(play.raft.write(put("k", "2")).await.unwrap())).await;
    let sent = play.take_sent();
    let to_2 = sent.iter().filter(|message| message.to == 2 && message.path == PeerPath::RaftAppend);
    let starts: Vec<_> = to_2.map(|message| message.append().prev_log_id).collect();
    assert!(!starts.is_sorted(), "nothing was sent again");
    assert_eq!((play.raft.version(), play.term()), (81, 2));
}
