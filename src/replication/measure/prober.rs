//! Measures how stale reads are: now and then, a random follower is asked for a key some time after a write of it was
//! answered. The results go into the row of that write, beside which predictions are held. A client may ask for such a read too,
//! with a write of its own before it.
//!
//! The pauses are exponential, so the writes that are met are typical ones (Wolff, *Poisson Arrivals See Time Averages*, 1982).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::input::QuorumSize;
use crate::mode::Durability;
use crate::observe::rows::Probe;
use crate::observe::{Observer, PROBE_TIMES_MS, micros};
use crate::replication::Replication;
use crate::replication::outcome::{Write, WriteFailure, Written};
use crate::store::{Change, Key, PROBE_PREFIX, Value, Version};
use crate::timer::{ExactTimers, Timer, Timers, TokioTimers};

/// Asks followers until it is dropped, `reads_per_s` times a second on average. `peek` asks the follower of this name for the version
/// of a key, or any higher one up to which it has everything; `None` if there is no answer.
pub(in crate::replication) async fn probe<Peek: Future<Output = Option<Version>>>(
    observer: Observer,
    mut timer: Box<dyn Timer>,
    reads_per_s: u32,
    seed: u64,
    peek: impl Fn(Arc<str>, Key) -> Peek,
) {
    let mut rng = fastrand::Rng::with_seed(seed);
    loop {
        // 1 - x, because x may be 0 and is never 1.
        sleep(Duration::from_secs_f64(-(1.0 - rng.f64()).ln() / f64::from(reads_per_s))).await;
        let after = Duration::from_millis(PROBE_TIMES_MS[rng.usize(..PROBE_TIMES_MS.len())]);
        // Most writes have no row while there are many, and the next one that has is as good.
        let (version, answered_at, (key, arrived_at, followers)) = loop {
            let (version, answered_at) = (observer.next_answer().await, Instant::now());
            let target = observer.recorder().target(version);
            if let Some(target) = target {
                break (version, answered_at, target);
            }
        };
        let Some(follower) = followers.get(rng.usize(..followers.len().max(1))).cloned() else { continue };
        let write = AnsweredWrite { version, key, arrived_at, answered_at };
        read_after(&observer, &mut *timer, write, after, follower, &peek).await;
    }
}

/// A write whose answer has just been made.
struct AnsweredWrite {
    version: Version,
    key: Key,
    arrived_at: Instant,
    answered_at: Instant,
}

/// Reads a follower that long after the answer to a write, and adds the result to the row of the write. `None` if the follower does
/// not answer.
async fn read_after<Peek: Future<Output = Option<Version>>>(
    observer: &Observer,
    timer: &mut dyn Timer,
    write: AnsweredWrite,
    after: Duration,
    follower: Arc<str>,
    peek: impl FnOnce(Arc<str>, Key) -> Peek,
) -> Option<Probe> {
    let AnsweredWrite { version, key, arrived_at, answered_at } = write;
    if !after.is_zero() {
        timer.sleep_until(answered_at + after).await;
    }
    let sent_at = Instant::now();
    let found = peek(follower.clone(), key).await?;
    let us = |at: Instant| micros(at - arrived_at);
    let probe = Probe {
        follower,
        t_us: micros(after),
        sent_us: us(sent_at),
        seen_us: us(Instant::now()),
        stale: found < version,
    };
    observer.recorder().probed(version, probe.clone());
    Some(probe)
}

impl Replication {
    /// Reads a write that has just been acknowledged at `follower`, and adds the result to its row.
    pub(super) async fn read_back(
        &self,
        observer: &Observer,
        key: Key,
        version: Version,
        arrived_at: Instant,
        follower: Arc<str>,
    ) {
        let write = AnsweredWrite { version, key, arrived_at, answered_at: Instant::now() };
        let peek = |follower, key| self.peek_at(follower, key);
        read_after(observer, &mut *TokioTimers.timer(), write, Duration::ZERO, follower, peek).await;
    }

    /// Writes a key of the probes, waits for `quorum` followers, and reads it at `follower` that long after the answer. The read is
    /// `None` if that follower does not answer.
    pub(crate) async fn probe(
        &self,
        observer: &Observer,
        quorum: Option<u64>,
        follower: Arc<str>,
        after: Duration,
    ) -> Result<(Written, Option<ProbeRead>), WriteFailure> {
        let (key, arrived_at): (Key, _) = (format!("{PROBE_PREFIX}{follower}").into(), Instant::now());
        let change = Change::put(Value::from_json_text("null"));
        let write = Write { key: key.clone(), change, quorum, if_version: None, is_traced: true };
        if let Some(asked) = quorum
            && let Some(start) = self.wait_for_start(|all| QuorumSize(asked).of(all))
        {
            start.await;
        }
        // After an fsync, the read would leave later than it was asked to: predictions count from the acknowledgement.
        let written = self.submit(write.into_request(Some(Durability::Memory))).await?.written;
        let answered_at = Instant::now();
        let write = AnsweredWrite { version: written.version, key, arrived_at, answered_at };
        let peek = |follower, key| self.peek_at(follower, key);
        let probe = read_after(observer, &mut *ExactTimers.timer(), write, after, follower, peek).await;
        // Predictions count from the acknowledgement that completes the quorum, and a busy leader wakes this task much later.
        let completed_us =
            observer.recorder().row(written.version).and_then(|row| row.kth_ack_us(row.quorum));
        let completed = completed_us.map_or(answered_at - arrived_at, Duration::from_micros);
        let after_answer = |us| Duration::from_micros(us).saturating_sub(completed);
        let read = probe.map(|probe| ProbeRead {
            sent_after: after_answer(probe.sent_us),
            seen_after: after_answer(probe.seen_us),
            is_stale: probe.stale,
        });
        Ok((written, read))
    }
}

/// A read at a follower, with its times since the answer to the write before it.
#[derive(Debug)]
pub(crate) struct ProbeRead {
    /// The time from the answer to the write until it was sent.
    pub sent_after: Duration,
    /// The time from the answer to the write until it was answered.
    pub seen_after: Duration,
    /// True if it missed the write.
    pub is_stale: bool,
}
