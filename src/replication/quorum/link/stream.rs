//! Sends entries to one follower.
//!
//! One request is in flight at a time, and entries that fall due meanwhile leave together in the next one. So a lone
//! write costs one small request per follower, a busy leader sends larger batches, and no setting has to choose between
//! the two.

use std::time::Duration;

use tokio::time::Instant;

use super::outbox::{Batch, Next, Outbox};
use super::{Link, RETRY_WAIT_MAX};
use crate::observe::{Ack, Delivery};
use crate::replication::coalesce::coalesce;
use crate::replication::diagnosis::diagnose;
use crate::replication::quorum::delay::DelayRange;
use crate::replication::quorum::leader::Core;
use crate::timer::Timer;
use crate::wire::{
    Addressee, CallError, CompactWriter, Header, Incarnation, Payload, PeerPath, ReplicateReply, decode,
};

impl Link {
    pub(super) async fn stream(&self) {
        let mut outbox = Outbox::new(self.shared.settings.limits.batch_max_bytes);
        let mut timer = self.shared.env.timers.timer();
        let mut retry_wait = Duration::ZERO;
        while let Some(next) = self.next(&mut outbox) {
            match next {
                Next::Again => tokio::task::yield_now().await,
                Next::Wait => self.wake().stream.notified().await,
                Next::WaitUntil(at) => self.wait_until(at, &mut *timer).await,
                Next::Coalesce => coalesce(|| self.shared.core.lock().version).await,
                Next::NeedsSnapshot => self.wake().snapshot.notify_one(),
                Next::Send(batch) => {
                    if self.send(batch, &mut outbox).await {
                        retry_wait = Duration::ZERO;
                    } else {
                        // A lost message is sent again soon, but a follower that refuses must not keep the leader busy.
                        retry_wait = (retry_wait * 2).clamp(Duration::from_millis(1), RETRY_WAIT_MAX);
                        tokio::time::sleep(retry_wait).await;
                    }
                }
            }
        }
    }

    /// Asks the outbox under the leader's lock, so that an acknowledgement and the choice of what to send never interleave.
    /// Returns `None` once the link is over.
    fn next(&self, outbox: &mut Outbox) -> Option<Next> {
        let mut guard = self.shared.core.lock();
        let core = &mut *guard;
        if self.is_over(&core.phase) {
            return None;
        }
        outbox.delay_range = self.delay_range();
        let progress = &mut core.progress[self.index];
        let mut next = outbox.next(progress, &core.backlog, &mut core.delays, Instant::now());
        match &mut next {
            Next::NeedsSnapshot => progress.fell_behind(),
            Next::Send(batch) => batch.body = self.request(core, batch),
            _ => {}
        }
        Some(next)
    }

    /// Writes the request of a batch that was taken under this hold of the lock, so that the backlog still has its entries. Copying a small
    /// entry costs no more than taking a reference to it would, and a large value is not copied.
    fn request(&self, core: &Core, batch: &Batch) -> Payload {
        let (header, stable) = (Header { epoch: core.epoch, to: batch.to }, self.shared.final_version(core));
        let mut writer = CompactWriter::replicate(header, core.backlog.floor(), stable, &batch.groups);
        for version in &batch.versions {
            let Some(kept) = core.backlog.get(*version) else {
                panic!("Q15: version {version} of a batch is not in the backlog")
            };
            writer.push(&kept.entry);
        }
        writer.finish()
    }

    /// The delays that were set by hand for this follower.
    fn delay_range(&self) -> Option<DelayRange> {
        let (min, max) = self.shared.env.faults.of(&self.wake().url)?.delay?;
        Some(DelayRange { min, max })
    }

    async fn wait_until(&self, at: Instant, timer: &mut dyn Timer) {
        tokio::select! {
            biased;
            () = self.wake().stream.notified() => {}
            () = timer.sleep_until(at) => {}
        }
    }

    /// Sends a batch and reports the answer. Returns whether it was acknowledged; if not, its entries are in the outbox again.
    async fn send(&self, batch: Batch, outbox: &mut Outbox) -> bool {
        let parts = batch.parts();
        let Batch { to, versions, sampled, number, body, .. } = batch;
        self.shared.env.observer.counted().batches.record(versions.len());
        let (url, size, sent_at) = (&self.wake().url, body.len(), Instant::now());
        let timeout = outbox.pace.timeout(self.rpc_timeout(), size);
        let answer = self.shared.env.transport.post(url, PeerPath::Replicate, body, timeout).await;
        let reply = answer
            .and_then(|answer| answer.of(Addressee::Node(to.0)))
            .and_then(|body| decode::<ReplicateReply>(&body).map_err(CallError::Garbled));
        let error = match reply {
            Ok(reply) => {
                let acked_at = Instant::now();
                outbox.pace.answered(size, acked_at - sent_at);
                let applied_in = Duration::from_micros(reply.applied_in_us.unwrap_or(0));
                let ack = Ack { follower: self.index, batch: number, sent_at, acked_at };
                let delivery =
                    (!sampled.is_empty()).then_some(Delivery { ack, applied_in, entries: sampled });
                // These versions, not `applied_through`: entries overtake one another, so the follower may hold them above
                // a gap.
                self.shared.acked(self.index, to, &versions, delivery.as_ref());
                self.shared.synced(self.index, to, reply.synced_through);
                return true;
            }
            Err(error) => error,
        };
        tracing::debug!(link = self.index, %error, "a batch was not acknowledged");
        // Only a time-out says something about the speed of the link. Other errors come at once. A follower answers from
        // memory.
        if sent_at.elapsed() >= timeout {
            outbox.pace.timed_out(parts, size, Duration::ZERO);
        }
        let is_settled = match &error {
            CallError::Refused(refusal) => self.refused(to, refusal),
            _ => false,
        };
        // Heartbeats detect a dead follower. This detects one that answers heartbeats but accepts no entries.
        if !is_settled {
            self.entries_failed(to, &error);
        }
        outbox.send_again(versions);
        false
    }

    /// A batch for this start of the follower was not acknowledged.
    fn entries_failed(&self, to: Incarnation, error: &CallError) {
        let mut core = self.shared.core.lock();
        let progress = &mut core.progress[self.index];
        let is_meant = progress.incarnation() == Some(to);
        let problem = format!("answers heartbeats, but does not acknowledge entries: it {}", diagnose(error));
        if is_meant && progress.entries_failed(problem.clone(), Instant::now(), self.rpc_timeout()) {
            tracing::warn!(follower = %self.wake().url, problem, "down");
        }
    }
}
