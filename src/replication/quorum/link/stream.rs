//! Sends entries to one follower.
//!
//! To a near follower one request is in flight at a time, and entries that fall due meanwhile leave together in the next one. So a lone
//! write costs one small request per follower, a busy leader sends larger batches, and no setting has to choose between
//! the two. Requests to a distant one overlap ([`Window`]), and may overtake one another as entries do.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until};

use super::outbox::{Batch, Next, Outbox};
use super::{Link, RETRY_WAIT_MAX};
use crate::observe::{Ack, Delivery};
use crate::replication::flow::coalesce::coalesce;
use crate::replication::flow::window::{RoundTrips, Window, overlapping_timeout};
use crate::replication::quorum::delay::DelayRange;
use crate::replication::quorum::leader::Core;
use crate::replication::status::diagnosis::diagnose;
use crate::timer::Timer;
use crate::wire::{
    Addressee, CompactWriter, Header, Incarnation, Payload, PeerError, PeerPath, ReplicateReply, decode,
};

/// A batch whose request has ended.
struct Exchange {
    batch: Box<Batch>,
    size: usize,
    timeout: Duration,
    sent_at: Instant,
    /// An error is large and rare, and an exchange is moved several times.
    reply: Result<ReplicateReply, Box<PeerError>>,
}

impl Link {
    /// Sends each batch as it falls due, and reports each response, until the link is over.
    pub(super) async fn stream(&self) {
        let mut outbox = Outbox::new(self.shared.settings.limits.batch_max_bytes);
        let mut timer = self.shared.env.timers.timer();
        let mut window = Window::default();
        let mut round_trips = RoundTrips::default();
        let mut in_flight = FuturesUnordered::<_>::new();
        let mut retry_wait = Duration::ZERO;
        let mut retry_at = None;

        loop {
            let next_batch = async {
                if let Some(at) = retry_at {
                    sleep_until(at).await;
                }
                // After a failure, one request at a time finds out whether the follower is back.
                window.slot(1, || if retry_at.is_none() { round_trips.if_distant() } else { None }).await;
                self.next_batch(&mut outbox, &mut *timer).await
            };

            let exchange: Exchange = tokio::select! {
                biased;
                Some(exchange) = in_flight.next(), if !in_flight.is_empty() => exchange,
                batch = next_batch => {
                    let Some(batch) = batch else { return };
                    let response_time = if in_flight.is_empty() {
                        self.rpc_timeout()
                    } else {
                        overlapping_timeout(self.rpc_timeout(), round_trips.shortest())
                    };
                    let timeout = outbox.pace.timeout(response_time, window.bytes() + batch.body.len());

                    window.open(batch.body.len());
                    in_flight.push(self.send(batch, timeout));
                    continue;
                }
            };

            window.close(exchange.size);
            let ended_at = Instant::now();
            if exchange.reply.is_ok() {
                round_trips.record(ended_at - exchange.sent_at);
                retry_wait = Duration::ZERO;
                retry_at = None;
            } else {
                // A lost message is sent again soon, but a follower that refuses must not keep the leader busy.
                retry_wait = (retry_wait * 2).clamp(Duration::from_millis(1), RETRY_WAIT_MAX);
                retry_at = Some(ended_at + retry_wait);
            }

            self.report(exchange, ended_at, &mut outbox);
        }
    }

    /// Waits until entries are due. Returns `None` once the link is over. Cancel safe.
    async fn next_batch(&self, outbox: &mut Outbox, timer: &mut dyn Timer) -> Option<Box<Batch>> {
        loop {
            match self.next(outbox)? {
                Next::Again => tokio::task::yield_now().await,
                Next::Wait => self.handle().stream.notified().await,
                Next::WaitUntil(at) => self.wait_until(at, timer).await,
                Next::Coalesce => coalesce(|| self.shared.core.lock().version).await,
                Next::NeedsSnapshot => self.handle().snapshot.notify_one(),
                Next::Send(batch) => return Some(Box::new(batch)),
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
        let header = Header { epoch: core.epoch, to: batch.to };
        let stable = self.shared.final_version(core);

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
        let (min, max) = self.shared.env.faults.of(self.url())?.delay?;
        Some(DelayRange { min, max })
    }

    async fn wait_until(&self, at: Instant, timer: &mut dyn Timer) {
        tokio::select! {
            biased;
            () = self.handle().stream.notified() => {}
            () = timer.sleep_until(at) => {}
        }
    }

    /// Sends a batch to `/replicate`. The follower receives it in `reply` (`http/routes/peer/mod.rs`), and
    /// its response comes back through `report` to `Leader::acked` (`leader/acks.rs`).
    async fn send(&self, mut batch: Box<Batch>, timeout: Duration) -> Exchange {
        self.shared.env.observer.counted().batches.record(batch.versions.len());

        let body = std::mem::take(&mut batch.body);
        let size = body.len();
        let sent_at = Instant::now();
        let response = self.shared.env.transport.post(self.url(), PeerPath::Replicate, body, timeout).await;

        // Only the incarnation that the batch was meant for can acknowledge it.
        let reply = response
            .and_then(|response| response.of(Addressee::Node(batch.to.0)))
            .and_then(|body| decode::<ReplicateReply>(&body).map_err(PeerError::Garbled));
        Exchange { batch, size, timeout, sent_at, reply: reply.map_err(Box::new) }
    }

    /// Passes the acknowledgement of a batch to the leader, or else has its entries sent again.
    fn report(&self, exchange: Exchange, ended_at: Instant, outbox: &mut Outbox) {
        let Exchange { batch, size, timeout, sent_at, reply } = exchange;
        let took = ended_at - sent_at;

        match reply {
            Ok(reply) => {
                outbox.pace.answered(size, took);
                self.acknowledged(*batch, &reply, sent_at, ended_at);
            }
            Err(error) => {
                // Only a timeout says something about the speed of the link. Other errors come at once.
                if took >= timeout {
                    outbox.pace.timed_out(batch.parts(), size, Duration::ZERO);
                }
                self.not_acknowledged(*batch, &error, outbox);
            }
        }
    }

    fn acknowledged(&self, batch: Batch, reply: &ReplicateReply, sent_at: Instant, acked_at: Instant) {
        let Batch { to, versions, sampled, number, .. } = batch;
        let applied_in = Duration::from_micros(reply.applied_in_us.unwrap_or(0));
        let ack = Ack { follower: self.index, batch: number, sent_at, acked_at };
        let delivery = (!sampled.is_empty()).then_some(Delivery { ack, applied_in, entries: sampled });

        // These versions, not `applied_through`: entries overtake one another, so the follower may hold them
        // above a gap.
        self.shared.acked(self.index, to, &versions, delivery.as_ref());
        self.shared.synced(self.index, to, reply.synced_through, &[]);
    }

    fn not_acknowledged(&self, batch: Batch, error: &PeerError, outbox: &mut Outbox) {
        let Batch { to, session, versions, .. } = batch;
        tracing::debug!(link = self.index, %error, "a batch was not acknowledged");

        // Heartbeats detect a dead follower. This detects one that responds to them but accepts no entries.
        let is_settled = match error {
            PeerError::Refused(refusal) => self.handle_rejection(to, refusal),
            _ => false,
        };
        if !is_settled {
            self.entries_failed(to, error);
        }

        // A later session has begun anew, from what the follower holds.
        if outbox.is_in(session) {
            outbox.send_again(versions);
        }
    }

    /// A batch for this start of the follower was not acknowledged.
    fn entries_failed(&self, to: Incarnation, error: &PeerError) {
        let mut core = self.shared.core.lock();
        let progress = &mut core.progress[self.index];
        let is_meant = progress.incarnation() == Some(to);
        let problem = match error {
            PeerError::NoResponse(cause) => format!("does not acknowledge entries: {cause}"),
            _ => format!("does not acknowledge entries, because it {}", diagnose(error)),
        };
        if is_meant && progress.entries_failed(problem.clone(), Instant::now(), self.rpc_timeout()) {
            tracing::warn!(follower = %self.url(), problem, "down");
        }
    }
}
