//! A write at the leader: stored atomically under the lock, and acknowledged once its quorum holds it.
//!
//! A plain write runs through this file from top to bottom. The submodules have what only some writes need.

mod admission;
mod bookkeeping;
mod conditions;
mod precondition;
mod transaction;

use std::slice;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::{Core, Leader};
use crate::machine::Effect;
use crate::mode::Durability;
use crate::reason::Unavailable;
use crate::replication::outcome::{Committed, Request, WriteFailure, Written};
use crate::replication::quorum::backlog::{BacklogEntry, Constraints, Size};
use crate::replication::quorum::dependency::Dependency;
use crate::replication::quorum::syncs::SyncGoal;
use crate::store::{Action, Companion, Entry, Group, Operation, PROBE_PREFIX, Version};
pub(super) use bookkeeping::serving_bits;
use precondition::FailedPrecondition;
use transaction::Source;

impl Leader {
    /// Carries out a client's change, with the durability that it asks for or the default.
    pub(crate) async fn serve_write(&self, request: Request) -> Result<Committed, WriteFailure> {
        let asked = request.durability.unwrap_or(self.default_durability());

        // Nobody misses a probe. So no later write has to save it, and no later leader to look for it.
        let is_probe = matches!(&request.action, Action::Write(write) if write.key.starts_with(PROBE_PREFIX));
        let durability = if is_probe { asked } else { self.durability_of(asked).await };

        let committed = self.submit(request, durability).await?;
        if !is_probe {
            self.note_acknowledged(committed.written.version, asked);
        }
        Ok(committed)
    }

    /// Carries out any change and waits for its quorum. `durability` is the one in effect for the request.
    pub(crate) async fn submit(
        &self,
        request: Request,
        durability: Durability,
    ) -> Result<Committed, WriteFailure> {
        let options = WriteOptions { quorum: request.quorum, durability, is_traced: request.is_traced };
        match request.action {
            Action::Write(operation) => {
                let written = self.write(operation, options).await?;
                Ok(Committed { written, report: None })
            }
            Action::Transaction(given) => Box::pin(self.transact(Source::Transaction(given), options)).await,
            Action::Intent(intent) => Box::pin(self.transact(Source::Intent(intent), options)).await,
        }
    }

    /// Stores a write and waits for its quorum.
    pub(super) async fn write(
        &self,
        operation: Operation,
        options: WriteOptions,
    ) -> Result<Written, WriteFailure> {
        let now = Instant::now();
        let deadline = now + self.settings.limits.write_timeout;
        self.check_quorum_range(options.quorum)?;

        match self.store_write(operation, options, now) {
            Ok(stored) => self.replicate(stored, deadline).await,
            Err(NotStored::Rejected(failure)) => Err(failure),
            Err(NotStored::PreconditionFailed { failed, round }) => {
                Err(Box::pin(self.settle(failed, round, options.durability, deadline)).await)
            }
        }
    }

    /// Checks a write and gives it the next version, under one hold of the lock, so that no other write and no
    /// change of W comes between the two.
    pub(super) fn store_write(
        &self,
        operation: Operation,
        options: WriteOptions,
        now: Instant,
    ) -> Result<Stored, NotStored> {
        let core = &mut *self.core.lock();
        self.check_serving(core)?;
        let checked_against = self.check_precondition(core, &operation, options.durability)?;

        let entry = Entry { key: operation.key, version: core.version + 1, change: operation.change };
        let entries = slice::from_ref(&entry);
        self.check_admission(core, Size::of(entries), self.quorum_of(options.quorum), options.durability)?;
        self.check_capacity(entries).map_err(NotStored::Rejected)?;

        let depends_on = self.dependencies_of(core, &entry.key, checked_against);
        let admitted = Admitted { entries: [entry], depends_on, companion: None };
        Ok(self.append(core, admitted, options, now))
    }

    /// Adds a group of entries to the backlog, the store and the tally. A plain write is a group of one.
    ///
    /// This cannot fail, so no version is ever assigned without its entry.
    pub(super) fn append(
        &self,
        core: &mut Core,
        admitted: Admitted<impl IntoIterator<Item = Entry, IntoIter: ExactSizeIterator>>,
        options: WriteOptions,
        now: Instant,
    ) -> Stored {
        let entries = admitted.entries.into_iter();
        let group = core.assign_versions(entries.len());
        let constraints = Constraints::of(group, admitted.depends_on);
        let on_disk = (options.durability == Durability::Disk).then(|| self.goal_of_write(group.last));

        // Readers see all of a transaction, or nothing.
        let _atomic = (!group.is_single()).then(|| self.store.begin_group());
        for entry in entries {
            assert_eq!(entry.version, core.backlog.next(), "Q9: a version is skipped or given twice");
            let mut outgoing =
                BacklogEntry::new(&entry, constraints.clone(), admitted.companion.as_ref(), now);
            if entry.version == group.last {
                outgoing.is_sampled = self.sample(core, &entry.key, &outgoing, options, on_disk);
                self.sync_if_needed(core, group, options.durability);
            }

            core.backlog.append(outgoing);
            self.apply(core, entry, group, now);
        }
        if let Some(companion) = admitted.companion {
            let is_new = self.machine.remember(companion, group.last, now);
            assert!(is_new, "R16: the request of version {} is remembered already", group.last);
        }
        self.drop_tombstones(core);

        let quorum = self.quorum_of(options.quorum);
        let acks = core.open_tally(group, quorum);
        Stored { version: group.last, quorum, on_disk, acks }
    }

    /// Puts an entry into the store, and tells the machine.
    fn apply(&self, core: &mut Core, entry: Entry, group: Group, now: Instant) {
        self.note_leftovers(core, &entry);

        let was_leased = self.store.tie_of(&entry.key).is_some();
        let Ok(held) = self.store.replace(&entry) else {
            panic!("Q9: version {} is below the one that its key has", entry.version);
        };
        self.machine.note(entry, group, Effect::Replaced { held, was_leased }, now);
    }

    /// Has the links send what was stored to all followers, and waits until its quorum holds it.
    pub(super) async fn replicate(&self, stored: Stored, deadline: Instant) -> Result<Written, WriteFailure> {
        let Stored { version, quorum, on_disk, .. } = stored;

        // Only now that the lock is released: each link takes it as soon as it wakes.
        self.wake_streams();
        self.notify_reads();

        let mut acks = self.held_by_quorum(stored, deadline).await;
        if let Some(goal) = on_disk {
            acks = Box::pin(self.wait_synced(goal, quorum, deadline)).await;
        }

        match acks {
            Ok(acks) => Ok(Written::here(version, acks, quorum)),
            // The entry stays, and its replication continues.
            Err(acks) => Err(WriteFailure::Unknown { version, acks, quorum }),
        }
    }

    /// Waits until `count_ack` (`acks.rs`) has counted the quorum, and fails at the deadline. Either way it
    /// returns the number of followers that hold the write.
    async fn held_by_quorum(&self, mut stored: Stored, deadline: Instant) -> Result<usize, usize> {
        let Stored { version, quorum, .. } = stored;
        if let Ok(Ok(acks)) = timeout_at(deadline, &mut stored.acks).await {
            assert!(acks >= quorum, "Q4: version {version} is acknowledged by {acks} of {quorum} followers");
            self.env.observer.answered(version);
            return Ok(acks);
        }

        // The last acknowledgement may have come between the deadline and the lock.
        let mut core = self.core.lock();
        stored.acks.try_recv().map_err(|_| core.tally.expire(version))
    }
}

impl Core {
    fn assign_versions(&mut self, count: usize) -> Group {
        let group = Group { first: self.version + 1, last: self.version + count as u64 };
        assert!(count > 0, "Q15: a group without entries");
        assert_eq!(self.backlog.next(), group.first, "Q15: the backlog has a gap");

        self.version = group.last;
        group
    }

    /// Followers acknowledge a group atomically, so its client waits for the last version alone.
    fn open_tally(&mut self, group: Group, quorum: usize) -> oneshot::Receiver<usize> {
        assert_eq!(self.tally.span().1 + 1, group.first, "Q4: a write gets the tally of another one");
        for _ in group.first..group.last {
            self.tally.open(quorum, None);
        }

        let (waiter, acks) = oneshot::channel();
        self.tally.open(quorum, Some(waiter));
        acks
    }
}

/// How a change is to be replicated.
#[derive(Clone, Copy)]
pub(super) struct WriteOptions {
    /// The followers that must hold it; `None` means W.
    pub quorum: Option<u64>,
    /// Where they must hold it.
    pub durability: Durability,
    /// The client asks who acknowledges it, and when.
    pub is_traced: bool,
}

impl WriteOptions {
    /// The options of the leader's own writes. No client is told of them, so they wait for no disk.
    pub(super) const OWN: WriteOptions =
        WriteOptions { quorum: None, durability: Durability::Memory, is_traced: false };
}

/// A change that has passed all checks under the present hold of the lock.
pub(super) struct Admitted<Entries> {
    /// Its entries, which have the next versions.
    pub entries: Entries,
    /// The writes that decided it. No follower gets it before them, or it could survive without them.
    pub depends_on: Box<[Dependency]>,
    /// Its idempotency record, which goes with the last entry.
    pub companion: Option<Companion>,
}

/// A write that the leader has stored.
pub(super) struct Stored {
    pub version: Version,
    /// The number of followers that it waits for.
    pub quorum: usize,
    /// What those must have synced, unless it is a `memory` write.
    pub on_disk: Option<SyncGoal>,
    /// Receives the number of followers that hold it, once these are enough.
    pub acks: oneshot::Receiver<usize>,
}

/// Why a write was not stored.
pub(super) enum NotStored {
    Rejected(WriteFailure),
    /// Its client may learn that once followers have confirmed this leader in `round`.
    PreconditionFailed {
        failed: FailedPrecondition,
        round: u64,
    },
}

impl From<Unavailable> for NotStored {
    fn from(unavailable: Unavailable) -> NotStored {
        NotStored::Rejected(unavailable.into())
    }
}
