//! Turns intents, such as a prefix delete, into the transactions that the log can hold.
//!
//! That needs the exact state to which the entry will be applied, so it happens behind a [`Barrier`]. Each intent is
//! resolved on a rehearsal of those before it, so any number of them share a commit, also those of one key.

use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::Instant;

use super::{Admission, Capacity, Halt, InFlight, Plan, Proposer, undecided};
use crate::replication::intents::group_limits;
use crate::replication::outcome::WriteFailure;
use crate::replication::raft::applier::pause_after;
use crate::replication::raft::cluster::barrier::Barrier;
use crate::replication::raft::types::dedup::{Dedup, Verdict};
use crate::replication::raft::types::proposal::{Proposal, size_bytes};
use crate::replication::raft::types::{Command, Outcome};
use crate::store::consul::Report;
use crate::store::{Action, Change, DeleteReason, GroupLimits, Intent, Key, Operation, Version};

/// The time for which intents are resolved before other tasks, and so heartbeats, get their turn.
const RESOLVED_AT_ONCE: Duration = Duration::from_millis(2);

/// Returns true for an idempotent prefix delete, before which a majority must confirm this leader. A deposed one could
/// reject it for too many keys, although its successor has carried out another attempt.
pub(super) fn must_confirm(write: &InFlight) -> bool {
    matches!(&write.pending.action, Action::Intent(intent) if matches!(**intent, Intent::DeletePrefix { retry: Some(_), .. }))
}

impl<'a> Proposer<'a> {
    /// Waits until the whole log is applied, and keeps other entries out.
    pub(super) async fn barrier(&mut self, deadline: Instant) -> Result<Barrier<'a>, Halt> {
        let Proposer { cluster, capacity, leader, .. } = *self;
        let barrier =
            cluster.appends.barrier(&cluster.core, leader.term, std::mem::take(&mut self.must_confirm));
        let Ok(Some(barrier)) = self.while_leading(deadline, barrier).await else {
            return Err(Halt::NotAppended);
        };

        // `Resolver::plan` notes writes with `keep_ttl` for the state machine. What that has left were repeats, or
        // never committed.
        capacity.reader.kept.lock().clear();

        // An overdue key must go before it is written with `keep_ttl`: a busy one has a new version before each
        // ordinary expiry.
        let expiry = |key: &Key| {
            let if_version = Some(capacity.reader.machine.expirations.overdue(key)?);
            Some(Operation {
                key: key.clone(),
                change: Change::Delete { reason: DeleteReason::Expired },
                if_version,
            })
        };
        let kept = self.waiting.iter().filter_map(|write| write.pending.action.kept_keys());
        let expiries = Vec::from_iter(kept.flat_map(|keys| keys.all()).filter_map(expiry));
        if !expiries.is_empty()
            && self.commit(Command::new(expiries), Some(barrier.blank), deadline).await.is_err()
        {
            cluster.appends.lose_track();
            return Err(Halt::NotAppended);
        }
        Ok(barrier)
    }
}

/// Resolves the intents of one entry.
#[derive(Default)]
pub(super) struct Resolver {
    /// A copy of what the state machine remembers, with this entry's intents.
    dedup: Option<Dedup>,
    resumed_at: Option<Instant>,
}

impl Resolver {
    /// Plans an intent as the next change after those that were admitted.
    pub(super) async fn plan(
        &mut self,
        admission: &mut Admission<'_>,
        capacity: &Capacity,
        write: &InFlight,
        settled: u64,
        intent: &Intent,
    ) -> Result<Plan, WriteFailure> {
        if self.resumed_at.get_or_insert_with(Instant::now).elapsed() > RESOLVED_AT_ONCE {
            yield_now().await;
            self.resumed_at = None;
        }

        // Judging also forgets what is settled, so it comes before anything can fail.
        let dedup = self.dedup.get_or_insert_with(|| capacity.reader.dedup());
        let verdict = dedup.judge(write.id, settled, |_| true);

        let (transaction, report) = {
            let time_left = &|key: &str| capacity.reader.machine.expirations.left(key);
            let limits = group_limits(&admission.cluster.settings.limits);
            match intent.resolve(&admission.room.draft, GroupLimits { time_left, ..limits }) {
                Ok(resolved) => resolved,
                Err(problem) if verdict == Verdict::New => return Err(WriteFailure::Invalid(problem)),
                // A repeat gets the outcome of its first copy, whatever has become of its keys.
                Err(_) => Default::default(),
            }
        };

        // With many keys, the resolution, the rehearsal and the encoding are a step each.
        let keys = transaction.then.len();
        pause_after(keys).await;
        let mut plan = admission.check(write, Proposal::Transaction(transaction.into()))?;

        // The state machine skips a repeat, and so must the rehearsal.
        if verdict == Verdict::Dropped {
            return Err(undecided("its origin no longer waits for it"));
        }
        if verdict == Verdict::New {
            admission.room.reserve(&plan.proposal)?;
            plan.rehearsed = Some(Rehearsed { report, version: admission.room.draft.version() });
            // Any outcome makes a second copy in this entry a repeat.
            dedup.remember(write.id, Outcome::Dropped);
        }

        if let Some(keys) = intent.kept_keys() {
            capacity.reader.kept.lock().insert(write.id, keys.clone());
        }
        admission.bytes += size_bytes(&plan.proposal.clone().into_action());
        pause_after(keys).await;
        Ok(plan)
    }
}

/// What an intent has done in the rehearsal.
pub(super) struct Rehearsed {
    report: Option<Box<Report>>,
    version: Version,
}

impl Rehearsed {
    /// Returns the report for the client, after checking that the state machine has come to the same result.
    pub(super) fn report_of(self, outcome: &Outcome) -> Option<Box<Report>> {
        let is_as_rehearsed = match outcome {
            Outcome::Transaction(done) => done.is_replayed || done.version == self.version,
            other => matches!(other, Outcome::Refused(_)),
        };
        assert!(is_as_rehearsed, "G21: an intent was resolved on another state than it was applied to");
        self.report
    }
}
