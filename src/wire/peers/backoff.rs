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

/// A silence ends when nothing has been sent for this long: a lost message says nothing about the peer minutes later.
const SILENCE_MEMORY: Duration = Duration::from_secs(3);

/// The silence of one peer.
#[derive(Default)]
pub(super) struct Backoff {
    silence: Mutex<Option<Silence>>,
    ended: Notify,
}

struct Silence {
    /// The first message since the last response.
    since: Instant,
    /// The last one.
    sent_at: Instant,
    /// The time until the next one may leave.
    pause: Duration,
}

impl Backoff {
    /// Returns true if a message may leave. One that is held back waits until `until` for a response to another one.
    ///
    /// A message that `is_optional` obeys a silence, but neither begins nor tests one. Its caller drops it as soon as faster peers have
    /// responded, so it would make a healthy peer look silent.
    pub(super) async fn admit(&self, is_optional: bool, until: Instant) -> bool {
        let ended = self.ended.notified();
        self.take_turn(is_optional, Instant::now()) || timeout_at(until, ended).await.is_ok()
    }

    fn take_turn(&self, is_optional: bool, now: Instant) -> bool {
        let mut known = self.silence.lock();
        known.take_if(|silence| now - silence.sent_at > SILENCE_MEMORY);
        if is_optional {
            return known.as_ref().is_none_or(|silence| silence.pause.is_zero());
        }
        let silence = known.get_or_insert(Silence { since: now, sent_at: now, pause: Duration::ZERO });
        if now - silence.sent_at < silence.pause {
            return false;
        }
        silence.sent_at = now;
        if now - silence.since >= SILENCE_MIN {
            // Members that lost each other at the same moment must not stay in step.
            let pause = ((now - silence.since) / SILENCE_SHARE).min(BACKOFF_PAUSE_MAX);
            silence.pause = pause.mul_f64(1.0 - fastrand::f64() / 4.0);
        }
        true
    }

    /// Something has responded at the address.
    pub(super) fn reset(&self) {
        if self.silence.lock().take().is_some_and(|silence| !silence.pause.is_zero()) {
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
            sent[millisecond / 1_000] += usize::from(backoff.take_turn(false, Instant::now()));
            advance(Duration::from_millis(10)).await;
        }
        assert!(sent[0] > 50 && sent[4..].iter().all(|count| (1..=2).contains(count)), "{sent:?}");
        backoff.take_turn(false, Instant::now());
        let (begun, round_trip) = (Instant::now(), Duration::from_millis(5));
        let responds = async {
            sleep(round_trip).await;
            backoff.reset();
        };
        assert!(tokio::join!(backoff.admit(false, begun + BACKOFF_PAUSE_MAX), responds).0);
        assert_eq!(begun.elapsed(), round_trip);
    }

    #[test]
    fn neither_dropped_reads_nor_an_old_loss_delay_an_election() {
        let (backoff, begun) = (Backoff::default(), Instant::now());
        let at = |tenths: u32| begun + Duration::from_millis(100) * tenths;
        assert!((0..100).all(|tenths| backoff.take_turn(true, at(tenths))));
        assert!((0..3).all(|_| backoff.take_turn(false, at(100))));
        assert!((0..3).all(|_| backoff.take_turn(false, at(600))), "the first three were lost");
        assert!(backoff.take_turn(false, at(610)) && !backoff.take_turn(true, at(610)));
    }
}
