//! The time that a message may take, and the size that the next one should have. PURE.
//!
//! With one timeout for all sizes, a large message could never be sent over a slow link: it would be cut off before it
//! has arrived, and sent again from its first byte, for ever. So a message has the time of an answer *plus* the time
//! that its bytes take at [`MIN_BYTES_PER_SECOND`]. After a timeout the next batch is half as large, down to one entry;
//! a single entry that timed out gets more time instead. Answers undo both slowly, because each attempt with a batch
//! that is too large costs a timeout. Small messages show how long an answer takes, including the receiver's disk, and
//! the timeout is at least twice that. One that timed out gets more time for its bytes too, until one of its size is answered.
//!
//! The answer to a repeated message shows nothing (Karn's algorithm, RFC 6298): the peer may have been at work on the first
//! copy for long, or have never got it. So only the next message gets as much time as both took together. If that was a
//! slow disk, its answer shows how slow; if messages were lost, it comes soon, and later losses cost a short timeout again.

use std::time::Duration;

/// The slowest link on which a message of any size arrives at the first attempt. Links up to `SLOWNESS_MAX` times
/// slower take a few attempts.
pub(crate) const MIN_BYTES_PER_SECOND: u64 = 100_000;

/// The factor by which a message that cannot be made smaller may exceed the time that [`MIN_BYTES_PER_SECOND`] gives it.
const SLOWNESS_MAX: u32 = 16;

/// Below this size, a message without an answer was most likely lost: that changes nothing for the bytes of larger ones.
const SMALL_BYTES: usize = 16 << 10;

/// The factor by which the answer may take longer than usual after time-outs in a row.
const BACKOFF_MAX: u32 = 4;

/// The longest time that an answer is expected to take, whatever the last ones took.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// Full batches that are answered before the next may be larger.
const ANSWERS_TO_GROW: u32 = 8;

/// The time that `bytes` take at [`MIN_BYTES_PER_SECOND`].
pub(crate) fn transfer_time(bytes: usize) -> Duration {
    Duration::from_micros((bytes as u64).saturating_mul(1_000_000) / MIN_BYTES_PER_SECOND)
}

/// The time for which a sender may wait until a message of `bytes` has arrived, at most.
pub(crate) fn transfer_time_max(bytes: usize) -> Duration {
    transfer_time(bytes) * SLOWNESS_MAX
}

/// The knowledge of a sender of batches about the link to one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pace {
    /// The setting: a batch is never meant to be larger.
    batch_bytes_max: usize,
    /// `1 <= batch_bytes <= batch_bytes_max`
    batch_bytes: usize,
    /// `1 <= slowness <= SLOWNESS_MAX`
    slowness: u32,
    /// The same for small messages, and for as many bytes of larger ones.
    small_slowness: u32,
    /// The largest of the small messages that have raised `small_slowness`.
    unanswered_bytes: usize,
    /// `1 <= backoff <= BACKOFF_MAX`
    backoff: u32,
    /// The longest time of an answer lately.
    slowest: Duration,
    /// The time for which the peer may have been at work on the message that is sent again now.
    waited: Duration,
    /// The time that the last message took with its repetitions, if it had to be repeated.
    repeated: Duration,
    /// Full batches answered since one of these changed.
    answers: u32,
}

impl Pace {
    /// For a link without measurements.
    pub(crate) fn new(batch_bytes_max: usize) -> Pace {
        let batch_bytes_max = batch_bytes_max.max(1);
        Pace {
            batch_bytes_max,
            batch_bytes: batch_bytes_max,
            slowness: 1,
            small_slowness: 1,
            unanswered_bytes: 0,
            backoff: 1,
            slowest: Duration::ZERO,
            waited: Duration::ZERO,
            repeated: Duration::ZERO,
            answers: 0,
        }
    }

    /// Bytes at which a batch is full. It always holds one entry, whatever the size of that.
    pub(crate) fn batch_bytes(&self) -> usize {
        self.batch_bytes
    }

    /// The time that a message of `bytes` may take when its answer alone may take `answer`, unless answers take longer here.
    pub(crate) fn timeout(&self, answer: Duration, bytes: usize) -> Duration {
        let measured = (self.slowest.max(self.repeated) * 2).min(ANSWER_MAX);
        let small = transfer_time(bytes.min(SMALL_BYTES)) * self.small_slowness;
        measured.max(answer * self.backoff) + small.max(transfer_time(bytes) * self.slowness)
    }

    /// Records that a batch of `bytes` with that many entries got no answer in time. `waited`: how long the peer's disk
    /// may have been at work on it; zero if the answer needs no disk, so that the message or its answer was lost.
    pub(crate) fn timed_out(&mut self, entries: usize, bytes: usize, waited: Duration) {
        self.answers = 0;
        // It had more time only because of the message before. If that counted, each loss would double the next timeout.
        if std::mem::take(&mut self.repeated).is_zero() {
            self.waited = (self.waited + waited).min(ANSWER_MAX);
        }
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        if bytes < SMALL_BYTES {
            self.small_slowness = (self.small_slowness * 2).min(SLOWNESS_MAX);
            self.unanswered_bytes = self.unanswered_bytes.max(bytes);
        } else if entries > 1 {
            self.batch_bytes = (self.batch_bytes.min(bytes) / 2).max(1);
        } else {
            self.slowness = (self.slowness * 2).min(SLOWNESS_MAX);
        }
    }

    /// Records that a batch of `bytes` was answered in time, and how long that took. A small one shows nothing about
    /// larger ones.
    pub(crate) fn answered(&mut self, bytes: usize, took: Duration) {
        self.backoff = 1;
        if bytes >= self.unanswered_bytes / 2 {
            (self.small_slowness, self.unanswered_bytes) = (1, 0);
        }
        let waited = std::mem::take(&mut self.waited);
        self.repeated = if waited.is_zero() { Duration::ZERO } else { waited + took };
        if bytes < SMALL_BYTES && waited.is_zero() {
            self.slowest = took.max(self.slowest * 7 / 8);
        }
        let is_at_best = self.batch_bytes == self.batch_bytes_max && self.slowness == 1;
        if is_at_best || bytes < self.batch_bytes / 2 {
            return;
        }
        self.answers += 1;
        if self.answers < ANSWERS_TO_GROW {
            return;
        }
        self.answers = 0;
        self.batch_bytes = self.batch_bytes.saturating_mul(2).min(self.batch_bytes_max);
        self.slowness = (self.slowness / 2).max(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const MB: usize = 1_000_000;

    #[test]
    fn time_follows_size() {
        let pace = Pace::new(MB);
        assert_eq!(pace.timeout(SECOND, 0), SECOND);
        assert_eq!(pace.timeout(SECOND, MB), SECOND + Duration::from_secs(10));
        assert!(pace.timeout(SECOND, 500) < SECOND + Duration::from_millis(10));
    }

    #[test]
    fn batches_halve_down_to_one_entry_and_grow_again() {
        let mut pace = Pace::new(MB);
        pace.timed_out(8, 600_000, Duration::ZERO);
        assert_eq!(pace.batch_bytes(), 300_000);
        (0..64).for_each(|_| pace.timed_out(2, pace.batch_bytes().max(SMALL_BYTES), Duration::ZERO));
        assert_eq!(pace.batch_bytes(), 1);
        (0..32 * ANSWERS_TO_GROW).for_each(|_| pace.answered(pace.batch_bytes().max(SMALL_BYTES), SECOND));
        assert_eq!(pace, Pace::new(MB));
        pace.timed_out(8, MB, Duration::ZERO);
        (0..100).for_each(|_| pace.answered(100, Duration::ZERO));
        assert_eq!(pace.batch_bytes(), MB / 2, "that a small one arrived proves nothing");
    }

    #[test]
    fn a_single_entry_that_timed_out_gets_more_time() {
        let mut pace = Pace::new(MB);
        (0..9).for_each(|_| pace.timed_out(1, MB, Duration::ZERO));
        assert_eq!(pace.batch_bytes(), MB, "it could not have been smaller");
        assert_eq!(pace.timeout(SECOND, MB), SECOND * BACKOFF_MAX + Duration::from_secs(160));
        assert!(pace.timeout(SECOND, 100) < SECOND * 5, "a small one is not given up much later");
        (0..9 * ANSWERS_TO_GROW).for_each(|_| pace.answered(MB, SECOND));
        assert_eq!(pace, Pace::new(MB));
    }

    /// Keeps out a batch that is cut off for ever: too small to be halved, and too large for its link.
    #[test]
    fn a_message_of_any_size_arrives_on_the_slowest_link() {
        let (answer, probe) = (SECOND / 50, 330);
        for bytes in (probe..4 * SMALL_BYTES).step_by(97) {
            // Raft mode sends an append without entries before each repetition.
            for probes in [false, true] {
                let mut pace = Pace::new(MB);
                let mut timeouts = 0;
                while pace.timeout(answer, bytes) < transfer_time_max(bytes) {
                    timeouts += 1;
                    assert!(timeouts <= SLOWNESS_MAX.ilog2(), "{bytes} bytes: {pace:?}");
                    pace.timed_out(1, bytes, Duration::ZERO);
                    if probes {
                        pace.answered(probe, transfer_time_max(probe));
                    }
                }
            }
        }
    }

    #[test]
    fn lost_small_messages_cost_little_time_and_none_after_an_answer() {
        let mut pace = Pace::new(MB);
        (0..50).for_each(|_| pace.timed_out(3, 1_000, Duration::ZERO));
        assert_eq!(pace.timeout(SECOND, 1_000), SECOND * BACKOFF_MAX + transfer_time_max(1_000));
        assert_eq!(pace.timeout(SECOND, MB), SECOND * BACKOFF_MAX + transfer_time(MB));
        pace.answered(1_000, Duration::ZERO);
        assert_eq!(pace, Pace::new(MB));
    }

    /// A slow disk is no slow link: what it delays does not get smaller, and is waited for from then on.
    #[test]
    fn small_messages_show_how_long_answers_take() {
        let mut pace = Pace::new(MB);
        pace.timed_out(5, 1_000, Duration::ZERO);
        assert_eq!((pace.batch_bytes(), pace.timeout(SECOND, 0)), (MB, SECOND * 2));
        pace.answered(1_000, SECOND * 2);
        assert_eq!(pace.timeout(SECOND, 0), SECOND * 4);
        (0..40).for_each(|_| pace.answered(1_000, Duration::ZERO));
        assert_eq!(pace.timeout(SECOND, 0), SECOND);
    }

    /// Keeps out timeouts that grow with every lost message, until each costs seconds.
    #[test]
    fn lost_messages_do_not_make_later_ones_wait() {
        let (answer, took) = (SECOND / 5, SECOND / 250);
        let mut pace = Pace::new(MB);
        for _ in 0..50 {
            let allowed = pace.timeout(answer, 0);
            assert_eq!(allowed, answer, "the first after one that was not lost");
            pace.timed_out(1, 500, allowed);
            pace.answered(500, took);
            assert!(pace.timeout(answer, 0) < answer * 3);
            pace.answered(500, took);
        }
    }

    /// A lost message holds up its link for the whole timeout, even when the network has long recovered.
    #[test]
    fn timeouts_do_not_compound_when_every_message_is_lost_at_first() {
        let (answer, took) = (SECOND / 5, SECOND / 250);
        let mut pace = Pace::new(MB);
        for _ in 0..50 {
            let allowed = pace.timeout(answer, 0);
            assert!(allowed < answer * 3, "{allowed:?}");
            pace.timed_out(1, 500, allowed);
            pace.answered(500, took);
        }
        pace.answered(500, SECOND * 2);
        for _ in 0..50 {
            let allowed = pace.timeout(answer, 0);
            assert!(allowed <= ANSWER_MAX, "after one slow answer: {allowed:?}");
            pace.timed_out(1, 500, allowed);
        }
    }

    /// The peer syncs one entry after the other. It answers a repetition when the first message is synced, which may be
    /// at once; taken for the time of an answer, that would cut off every entry.
    #[test]
    fn an_entry_that_is_synced_slowly_is_soon_waited_for() {
        for sync_ms in 10..=2_500 {
            let (sync, answer) = (Duration::from_millis(sync_ms), Duration::from_millis(500));
            let mut pace = Pace::new(MB);
            let mut entry = || {
                let (mut left, mut timeouts) = (sync, 0);
                while left > pace.timeout(answer, 0) {
                    let waited = pace.timeout(answer, 0);
                    left -= waited;
                    timeouts += 1;
                    pace.timed_out(1, 100, waited);
                }
                pace.answered(100, left);
                timeouts
            };
            let timeouts: Vec<u32> = (0..20).map(|_| entry()).collect();
            assert!(timeouts[0] <= 2, "a sync of {sync:?}: {timeouts:?}");
            assert!(timeouts[1..].iter().all(|count| *count == 0), "a sync of {sync:?}: {timeouts:?}");
        }
    }
}
