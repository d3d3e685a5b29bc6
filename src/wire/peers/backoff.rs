//! Spaces the messages to a peer that does not respond.
//!
//! A message that is given up takes its connection with it, so every message to a stalled peer opens a new one. That can fill the queue
//! of a relay for longer than the stall lasts. The measure is the time of silence, not a count of failures: callers also drop messages
//! that have not failed, and many may fail at once.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// A shorter silence delays nothing.
const SILENCE_MIN: Duration = Duration::from_millis(500);
/// The pause between two messages is one part in that many of the silence, so it grows exponentially with their number.
const SILENCE_SHARE: u32 = 4;
/// The longest pause, and so the longest that a peer which is back may go unnoticed.
const BACKOFF_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The silence of one peer.
#[derive(Default)]
pub(super) struct Backoff {
    /// The first message since the last response, and the earliest time for the next one.
    silence: Mutex<Option<(Instant, Instant)>>,
    ended: Notify,
}

/// What may become of a message.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// It leaves.
    Now,
    /// It leaves as the only one for a while, to find out whether the peer is back.
    Trial,
    /// It stays.
    None,
}

impl Backoff {
    /// Waits for the turn of a message, until `until` at most.
    pub(super) async fn turn(&self, until: Instant) -> Turn {
        loop {
            let (ended, now) = (self.ended.notified(), Instant::now());
            let next_at = {
                let mut silence = self.silence.lock();
                let (since, next_at) = silence.get_or_insert((now, now));
                let silent_for = now.saturating_duration_since(*since);
                if silent_for < SILENCE_MIN {
                    return Turn::Now;
                }
                if *next_at <= now {
                    // Members that lost each other at the same moment must not stay in step.
                    let pause = (silent_for / SILENCE_SHARE).min(BACKOFF_PAUSE_MAX);
                    *next_at = now + pause.mul_f64(1.0 - fastrand::f64() / 4.0);
                    return Turn::Trial;
                }
                if until <= now {
                    return Turn::None;
                }
                *next_at
            };
            let _ = timeout_at(next_at.min(until), ended).await;
        }
    }

    /// Something has responded at the address.
    pub(super) fn reset(&self) {
        if self.silence.lock().take().is_some_and(|(since, next_at)| since != next_at) {
            self.ended.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_silent_peer_gets_a_message_a_second_and_all_of_them_once_it_responds() {
        let backoff = Backoff::default();
        let mut sent = [0; 20];
        for millisecond in (0..20_000).step_by(10) {
            let turn = backoff.turn(Instant::now()).await;
            sent[millisecond / 1_000] += usize::from(turn != Turn::None);
            advance(Duration::from_millis(10)).await;
        }
        assert!(sent[0] > 50 && sent[4..].iter().all(|count| (1..=2).contains(count)), "{sent:?}");
        assert_eq!(backoff.turn(Instant::now() + BACKOFF_PAUSE_MAX).await, Turn::Trial);
        let (begun, round_trip) = (Instant::now(), Duration::from_millis(5));
        let responds = async {
            sleep(round_trip).await;
            backoff.reset();
        };
        assert_eq!(tokio::join!(backoff.turn(begun + BACKOFF_PAUSE_MAX), responds).0, Turn::Now);
        assert_eq!(begun.elapsed(), round_trip);
    }
}
