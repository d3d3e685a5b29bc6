//! Heartbeats to one member, on links whose round trip is longer than the heartbeat interval.
//!
//! openraft sends one heartbeat at a time and reports its answer with the time at which it was *sent*. A leader's
//! lease depends on that time. So an answer may count for the heartbeat that it
//! answers or for an earlier one, but never for a later one. If each answer were simply awaited, a follower would
//! receive nothing for a whole round trip, or for a whole timeout if a message is lost. Therefore a heartbeat without
//! an answer is sent again every interval, and the first answer to any copy answers it. An answer to an earlier
//! heartbeat is dropped, but shows that the member is up. A read round gets a copy of its own at once.
//!
//! Owns the open exchanges, so that their connections are reused. Does not know what a heartbeat contains.

use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::replication::flow::window::WINDOW_MESSAGES_MAX;
use crate::replication::raft::format::rpc::AppendEntriesResponse;
use crate::wire::PeerError;

/// Heartbeats to one member that are under way at a time; each has a connection of its own.
const IN_FLIGHT_MAX: usize = 8;

/// In place of the number of a heartbeat: a copy for a read round.
const FOR_READ: u64 = 0;

/// The answer to a heartbeat.
pub(crate) type HeartbeatResult = Result<AppendEntriesResponse, PeerError>;

/// An exchange: the heartbeat that it belongs to, how long it took, the answer.
type Exchange = BoxFuture<'static, (u64, Duration, HeartbeatResult)>;

/// The heartbeats to one member.
pub(crate) struct Heartbeats {
    interval: Duration,
    timeout: Duration,
    /// The number of the heartbeat that waits for its answer.
    number: u64,
    /// Copies in flight for read rounds. They do not count for [`IN_FLIGHT_MAX`].
    for_reads: usize,
    /// Never locked: the lock only makes the link `Sync`, as openraft wants it.
    in_flight: Mutex<FuturesUnordered<Exchange>>,
}

impl Heartbeats {
    /// Sent every `interval`, given up after `timeout`.
    pub(crate) fn new(interval: Duration, timeout: Duration) -> Heartbeats {
        Heartbeats { interval, timeout, number: 0, for_reads: 0, in_flight: Mutex::default() }
    }

    /// Sends one with `post`, again every interval, and returns the first answer. `answered` is called for every answer,
    /// late ones included, and how long it took. Another copy leaves whenever `read_waits` completes.
    pub(crate) async fn send<Waits: Future<Output = ()>>(
        &mut self,
        post: impl Fn() -> BoxFuture<'static, HeartbeatResult>,
        answered: impl Fn(Duration),
        read_waits: impl Fn() -> Waits,
    ) -> HeartbeatResult {
        self.number += 1;
        let number = self.number;
        let in_flight = self.in_flight.get_mut();
        let give_up = Instant::now() + self.timeout;
        let (mut next_at, mut copies) = (Instant::now(), 0_usize);
        let copy = |number| -> Exchange {
            let (exchange, sent_at) = (post(), Instant::now());
            Box::pin(async move {
                let answer = exchange.await;
                (number, sent_at.elapsed(), answer)
            })
        };
        loop {
            // Sent without a timer, which could be late by up to a millisecond: linearizable reads wait for this.
            if next_at <= Instant::now() {
                next_at += self.interval;
                // Copies of earlier heartbeats count too, because each of them still holds a connection.
                if in_flight.len() - self.for_reads < IN_FLIGHT_MAX {
                    copies += 1;
                    assert!(copies <= IN_FLIGHT_MAX, "G2: more heartbeats are under way than allowed");
                    in_flight.push(copy(number));
                }
            }
            tokio::select! {
                biased;
                Some((answers, took, answer)) = in_flight.next(), if !in_flight.is_empty() => {
                    if answer.is_ok() {
                        answered(took);
                    }
                    self.for_reads -= usize::from(answers == FOR_READ);
                    // This answer may be older than the current heartbeat, and then says nothing about who leads since.
                    if answers != number {
                        continue;
                    }
                    assert!(copies > 0, "R17: more answers than heartbeats");
                    copies -= 1;
                    // A failed copy decides nothing while another one may still be answered.
                    if answer.is_ok() || copies == 0 {
                        return answer;
                    }
                }
                () = read_waits(), if self.for_reads < WINDOW_MESSAGES_MAX => {
                    self.for_reads += 1;
                    in_flight.push(copy(FOR_READ));
                }
                () = sleep_until(next_at), if next_at < give_up => {}
                () = sleep_until(give_up) => {
                    return Err(PeerError::NoResponse(format!("no response to a heartbeat within {:?}", self.timeout)));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::FutureExt;
    use tokio::time::sleep;

    use super::*;

    const INTERVAL: Duration = Duration::from_millis(50);
    const ROUND_TRIP: Duration = Duration::from_millis(170);

    fn success() -> HeartbeatResult {
        Ok(AppendEntriesResponse::Success)
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_round_trip_is_filled_with_copies() {
        let mut heartbeats = Heartbeats::new(INTERVAL, Duration::from_secs(1));
        let (sent, answered) = (AtomicUsize::new(0), AtomicUsize::new(0));
        let post = || {
            sent.fetch_add(1, Ordering::Relaxed);
            sleep(ROUND_TRIP).map(|()| success()).boxed()
        };
        let begun = Instant::now();
        for round in 1..=10 {
            let heard = |took| {
                assert_eq!(took, ROUND_TRIP);
                answered.fetch_add(1, Ordering::Relaxed);
            };
            assert!(heartbeats.send(post, heard, pending).await.is_ok());
            assert_eq!(begun.elapsed(), ROUND_TRIP * round, "each waits for an answer of its own");
        }
        let (sent, answered) = (sent.load(Ordering::Relaxed), answered.load(Ordering::Relaxed));
        assert!((30..=40).contains(&sent), "{sent} in 1.7 s");
        assert!(answered + IN_FLIGHT_MAX >= sent, "{answered} of {sent}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_heartbeat_is_made_up_for_after_one_interval() {
        let mut heartbeats = Heartbeats::new(INTERVAL, Duration::from_secs(1));
        let sent = AtomicUsize::new(0);
        let begun = Instant::now();
        let post = || match sent.fetch_add(1, Ordering::Relaxed) {
            0 => pending().boxed(),
            _ => futures::future::ready(success()).boxed(),
        };
        assert!(heartbeats.send(post, |_| (), pending).await.is_ok());
        assert_eq!(begun.elapsed(), INTERVAL);
    }

    /// An answer that was sent before a heartbeat left says nothing about who leads after that.
    #[tokio::test(start_paused = true)]
    async fn an_answer_counts_for_no_later_heartbeat() {
        let mut heartbeats = Heartbeats::new(INTERVAL, INTERVAL * 3);
        let is_first = AtomicUsize::new(0);
        let late = Arc::new(AtomicUsize::new(0));
        let post = || match is_first.fetch_add(1, Ordering::Relaxed) {
            0..3 => sleep(INTERVAL * 4).map(|()| success()).boxed(),
            _ => pending().boxed(),
        };
        let heard = |_| _ = late.fetch_add(1, Ordering::Relaxed);
        assert!(heartbeats.send(post, heard, pending).await.is_err());
        assert!(heartbeats.send(post, heard, pending).await.is_err(), "answers to the first came meanwhile");
        assert!(late.load(Ordering::Relaxed) >= 2, "and showed that the member lives");
    }

    /// Keeps out heartbeats that waited for the timer's next tick before they left, and cost linearizable reads two thirds
    /// of their rate.
    #[tokio::test(start_paused = true)]
    async fn a_heartbeat_leaves_at_once() {
        let mut heartbeats = Heartbeats::new(INTERVAL, Duration::from_secs(1));
        // Between two ticks of the timer.
        tokio::time::advance(Duration::from_micros(300)).await;
        let begun = Instant::now();
        assert!(heartbeats.send(|| futures::future::ready(success()).boxed(), |_| (), pending).await.is_ok());
        assert_eq!(begun.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_connection_is_no_news_to_wait_for() {
        let mut heartbeats = Heartbeats::new(INTERVAL, Duration::from_secs(1));
        let begun = Instant::now();
        let post = || futures::future::ready(Err(PeerError::NotSent("refused".into()))).boxed();
        assert!(heartbeats.send(post, |_| (), pending).await.is_err());
        assert_eq!(begun.elapsed(), Duration::ZERO);
    }
}
