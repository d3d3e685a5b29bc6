//! How many messages a sender keeps in flight.
//!
//! To a near peer, one: what waits meanwhile leaves as one batch, and more messages would only cost CPU time. On a long link that makes
//! a request wait for the message before its own, which doubles its latency. So the window opens with the round trip. Its messages are
//! paced, because a burst would take every slot at once and leave the next request to wait as before.

use std::collections::VecDeque;
use std::future::pending;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// The shortest round trip at which the window opens.
const DISTANT_MIN: Duration = Duration::from_millis(5);
/// Messages that leave within one round trip, at most.
const MESSAGES_PER_ROUND_TRIP: u32 = 10;
/// The shortest time between two messages.
const GAP_MIN: Duration = Duration::from_millis(2);
/// Messages in flight, at most. That is more than leave in a round trip, because a response may also wait for a disk.
pub(crate) const WINDOW_MESSAGES_MAX: usize = 16;
/// No message follows that many bytes in flight. Each has a connection of its own, so a small one would overtake a large one, and
/// large ones would share a slow link until all of them time out.
const WINDOW_BYTES_MAX: usize = 64 << 10;
/// Round trips that a message may take beside others: it may need a new connection, with the handshakes of TCP and TLS.
const COLD_ROUND_TRIPS: u32 = 4;
/// Round trips that are remembered.
const ROUND_TRIPS_KEPT: usize = 16;

/// The durations of the last exchanges with a peer.
#[derive(Default)]
pub(crate) struct RoundTrips(VecDeque<Duration>);

impl RoundTrips {
    pub(crate) fn record(&mut self, took: Duration) {
        self.0.truncate(ROUND_TRIPS_KEPT - 1);
        self.0.push_front(took);
    }

    /// The one that included the least waiting.
    pub(crate) fn shortest(&self) -> Option<Duration> {
        self.0.iter().min().copied()
    }

    /// The same if the peer is distant. For a near one, the newest round trip usually tells.
    pub(crate) fn if_distant(&self) -> Option<Duration> {
        self.0.iter().all(|took| *took >= DISTANT_MIN).then(|| self.shortest()).flatten()
    }

    /// The same, once there are enough: the shortest of a few may still include waiting.
    pub(crate) fn settled(&self) -> Option<Duration> {
        self.shortest().filter(|_| self.0.len() == ROUND_TRIPS_KEPT)
    }
}

/// Returns true if messages overlap at this round trip.
pub(crate) fn is_distant(round_trip: Option<Duration>) -> bool {
    round_trip >= Some(DISTANT_MIN)
}

/// The time for the response to a message that leaves while others are in flight, if that of a lone one is `usual`.
pub(crate) fn overlapping_timeout(usual: Duration, round_trip: Option<Duration>) -> Duration {
    usual.max(round_trip.unwrap_or_default() * COLD_ROUND_TRIPS)
}

/// The messages that one sender has in flight.
#[derive(Default)]
pub(crate) struct Window {
    messages: usize,
    bytes: usize,
    sent_at: Option<Instant>,
}

impl Window {
    /// Completes when another message may leave, provided that none ends meanwhile. Up to `lone` never wait.
    pub(crate) async fn slot(&self, lone: usize, round_trip: impl FnOnce() -> Option<Duration>) {
        let Some(sent_at) = self.sent_at.filter(|_| self.messages >= lone) else { return };
        let has_room = self.messages < WINDOW_MESSAGES_MAX && self.bytes < WINDOW_BYTES_MAX;
        match round_trip().filter(|round_trip| has_room && is_distant(Some(*round_trip))) {
            Some(round_trip) => {
                let at = sent_at + (round_trip / MESSAGES_PER_ROUND_TRIP).max(GAP_MIN);
                // A timer that is due already may still take a millisecond.
                if at > Instant::now() {
                    sleep_until(at).await;
                }
            }
            None => pending().await,
        }
    }

    /// A message has left.
    pub(crate) fn open(&mut self, bytes: usize) {
        (self.messages, self.bytes) = (self.messages + 1, self.bytes + bytes);
        self.sent_at = Some(Instant::now());
    }

    /// It has got its response, or has failed.
    pub(crate) fn close(&mut self, bytes: usize) {
        (self.messages, self.bytes) = (self.messages - 1, self.bytes - bytes);
    }

    /// Bytes in flight.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    /// The times in milliseconds at which messages leave while none gets a response.
    async fn departures(lone: usize, round_trip_ms: Option<u64>, bytes: usize) -> Vec<u128> {
        let (mut window, begun, mut times) = (Window::default(), Instant::now(), Vec::new());
        let round_trip = || round_trip_ms.map(Duration::from_millis);
        while timeout(Duration::from_secs(60), window.slot(lone, round_trip)).await.is_ok() {
            window.open(bytes);
            times.push(begun.elapsed().as_millis());
        }
        times
    }

    #[tokio::test(start_paused = true)]
    async fn the_window_follows_the_round_trip() {
        assert_eq!(departures(1, None, 100).await, [0]);
        assert_eq!(departures(2, Some(4), 100).await, [0, 0]);
        assert_eq!(departures(1, Some(100), 100).await, Vec::from_iter((0..160).step_by(10)));
        assert_eq!(departures(1, Some(5), 40_000).await, [0, 2]);
    }
}
