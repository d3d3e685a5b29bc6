//! A transaction at the leader: decided and stored in one step under the lock, answered once its quorum holds it.
//!
//! It may depend on writes that no quorum holds yet. They must not be lost while it survives, so no follower gets it before them.
//! Waiting for their quorum before storing it would let one busy key starve every transaction that reads it.

use std::sync::Arc;

use tokio::time::Instant;

use super::{Admitted, Stored, WriteOptions};
use crate::reason::{Reason, Unavailable};
use crate::replication::intents::group_limits;
use crate::replication::outcome::{Committed, OLDER_THAN_RECORDS, WriteFailure, Written};
use crate::replication::quorum::backlog::Size;
use crate::replication::quorum::dependency::Dependency;
use crate::replication::quorum::leader::wait::Waited;
use crate::replication::quorum::leader::{Core, Leader};
use crate::store::consul::Report;
use crate::store::{
    Companion, Decided, Draft, Entry, GroupLimits, Intent, RetryKey, Transaction, TransactionOutcome,
};

/// A transaction, or what the leader resolves to one.
pub(super) enum Source {
    Transaction(Arc<Transaction>),
    Intent(Arc<Intent>),
}

impl Source {
    fn retry(&self) -> Option<&RetryKey> {
        match self {
            Source::Transaction(transaction) => transaction.retry.as_ref(),
            Source::Intent(intent) => intent.retry(),
        }
    }
}

/// The result of a transaction at the leader.
struct CarriedOut {
    outcome: TransactionOutcome,
    /// Followers that must hold it.
    quorum: usize,
    kind: CarriedOutKind,
}

enum CarriedOutKind {
    /// It has written something.
    Stored(Stored),
    /// It was carried out before, and what is remembered of it depends on these.
    Replayed { depends_on: Vec<Dependency> },
    /// It has written nothing. Its answer depends on these, and on followers that confirm this leader in `round`.
    ReadOnly { depends_on: Vec<Dependency>, round: u64 },
    /// It is idempotent and does not fit. If followers do not confirm this leader in `round`, another one may have stored it.
    Full { full: WriteFailure, round: u64 },
}

impl Leader {
    /// Carries out a transaction, and waits for its quorum.
    pub(super) async fn transact(
        &self,
        source: Source,
        options: WriteOptions,
    ) -> Result<Committed, WriteFailure> {
        let durability = options.durability;
        let started = Instant::now();
        let deadline = started + self.settings.limits.write_timeout;
        self.check_quorum_range(options.quorum)?;

        let (CarriedOut { outcome, quorum, kind }, report) = {
            let mut core = self.core.lock();
            let retry = source.retry();
            self.check_serving(&core).map_err(|refused| WriteFailure::unseen(refused, retry.is_some()))?;
            if let Some(retry) = retry
                && let Some(late_since) = self.machine.expirations.late_since(retry, started)
                && self.store.may_have_forgotten(retry, late_since)
            {
                return Err(WriteFailure::Undecided { message: OLDER_THAN_RECORDS.into() });
            }

            match &source {
                Source::Transaction(transaction) => {
                    (self.carry_out(&mut core, transaction, None, options, started)?, None)
                }
                Source::Intent(intent) => {
                    let draft = Draft::new(&self.store, core.version);
                    let (resolved, report) = self.resolve(&draft, intent)?;
                    (self.carry_out(&mut core, &resolved, Some(intent), options, started)?, report)
                }
            }
        };

        let written = match kind {
            // The followers that hold what it has written hold what it depends on as well.
            CarriedOutKind::Stored(stored) => self.replicate(stored, deadline).await?,
            CarriedOutKind::Replayed { depends_on } => {
                // Not a refusal, whatever happens: what it has written may be stored.
                let version = outcome.version;
                let unknown = |waited| match waited {
                    Waited::Deadline { acks } => WriteFailure::Unknown { version, acks, quorum },
                    Waited::Overloaded(_) | Waited::NotServing(_) => {
                        WriteFailure::Unknown { version, acks: 0, quorum }
                    }
                };
                self.wait_settled(&depends_on, 0, (quorum, durability), deadline).await.map_err(unknown)?;
                Written::here(version, quorum, quorum)
            }
            CarriedOutKind::ReadOnly { depends_on, round } => {
                self.wait_settled(&depends_on, round, (quorum, durability), deadline)
                    .await
                    .map_err(not_settled)?;
                Written::here(outcome.version, quorum, quorum)
            }
            CarriedOutKind::Full { full, round } => {
                return Err(match self.wait_held(&[], round, self.write_quorum(), deadline).await {
                    Ok(()) => full,
                    Err(_) => WriteFailure::Undecided {
                        message: "the store is full, and too few followers have confirmed this leader".into(),
                    },
                });
            }
        };
        Ok(Committed { written: Written { transaction: Some(Arc::new(outcome)), ..written }, report })
    }

    /// Makes all changes of a transaction at the leader, under the lock.
    fn carry_out(
        &self,
        core: &mut Core,
        transaction: &Transaction,
        resolved_from: Option<&Intent>,
        options: WriteOptions,
        now: Instant,
    ) -> Result<CarriedOut, WriteFailure> {
        let quorum = self.quorum_of(options.quorum);

        let mut depends_on = Vec::new();
        let forgotten = self.store.forgotten_through();
        let held = |key: &str| {
            let held = self.store.get(key);
            depends_on.push(Dependency::new(held.as_ref(), forgotten));
            held
        };
        let decided =
            transaction.decide(core.version, &self.store.skips, held, |max| self.surplus_requests(max));
        let Decided { mut outcome, bookkeeping, mut entries, companion } = decided?;
        if outcome.is_replayed {
            return Ok(CarriedOut { outcome, quorum, kind: CarriedOutKind::Replayed { depends_on } });
        }

        let mut kept: &[_] = &[];
        if let Some(intent) = resolved_from {
            kept = intent.kept_keys().map_or(kept, |keys| keys.branch(outcome.succeeded));
            // Any earlier write may have decided it, if only by deleting a key with its prefix.
            depends_on = vec![Dependency::Absence(core.version)];
        }
        if let Some(dependency) = self.end_lease(core, &mut entries) {
            depends_on.push(dependency);
            outcome.version = core.version + (bookkeeping.len() + entries.len()) as u64;
        }

        let count = bookkeeping.len() + entries.len();
        if count == 0 {
            // A follower whose disk is full or hangs takes no entries, but still confirms a read.
            if !transaction.only_reads() || self.disks_reachable(core) < quorum {
                self.check_disks(core, quorum, options.durability).map_err(WriteFailure::Refused)?;
            }
            let round = self.ask_confirmation(core);
            let kind = CarriedOutKind::ReadOnly { depends_on, round };
            return Ok(CarriedOut { outcome, quorum, kind });
        }

        let max_tail = self.settings.limits.max_tail;
        if count as u64 > max_tail {
            return Err(WriteFailure::Invalid(format!(
                "the transaction writes {} keys, more than the versions that MAX_TAIL ({max_tail}) allows: nothing was stored",
                count
            )));
        }

        let entries: Vec<Entry> = bookkeeping.into_iter().chain(entries).collect();
        let mut size = Size::of(&entries);
        size.bytes += companion.as_ref().map_or(0, Companion::json_bytes_max);
        self.check_admission(core, size, quorum, options.durability).map_err(WriteFailure::Refused)?;
        if let Err(full) = self.check_capacity(&entries) {
            if transaction.retry.is_none() {
                return Err(full);
            }
            let round = self.ask_confirmation(core);
            return Ok(CarriedOut { outcome, quorum, kind: CarriedOutKind::Full { full, round } });
        }

        depends_on.extend(entries.iter().filter_map(|entry| self.overwritten_record(core, &entry.key)));
        let depends_on = self.missing_somewhere(core, &depends_on);

        let deadlines = self.machine.expirations.save(kept);
        let stored = self.append(core, Admitted { entries, depends_on, companion }, options, now);
        self.machine.expirations.restore(deadlines);
        assert_eq!(stored.version, outcome.version, "Q9: a transaction has other versions than were decided");
        Ok(CarriedOut { outcome, quorum, kind: CarriedOutKind::Stored(stored) })
    }

    fn resolve(
        &self,
        draft: &Draft<'_>,
        intent: &Intent,
    ) -> Result<(Transaction, Option<Box<Report>>), WriteFailure> {
        let limits = &self.settings.limits;
        // An idempotency record takes a version, and so may the floor that makes room for it.
        let keys = (limits.max_tail as usize).saturating_sub(if intent.retry().is_some() { 2 } else { 0 });
        let time_left = &|key: &str| self.machine.expirations.left(key);
        let limits = GroupLimits { keys, time_left, ..group_limits(limits) };
        intent.resolve(draft, limits).map_err(WriteFailure::Invalid)
    }
}

/// Why a transaction that has written nothing gets no answer.
fn not_settled(waited: Waited) -> WriteFailure {
    WriteFailure::Refused(match waited {
        Waited::Overloaded(unavailable) | Waited::NotServing(unavailable) => unavailable,
        Waited::Deadline { acks } => Unavailable::new(
            Reason::Unsettled,
            format!(
                "only {acks} followers hold what the transaction has read and have confirmed this leader, so it may still be lost: \
                 nothing was stored, try again"
            ),
        ),
    })
}
