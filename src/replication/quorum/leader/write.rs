//! A write at the leader: stored in one step under the lock, answered once its quorum holds it.

use std::slice;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::precondition::{FailedPrecondition, precondition};
use super::wait::Waited;
use super::{Core, Shared};
use crate::address::PeerUrl;
use crate::input::QuorumSize;
use crate::mode::{Durability, Mode};
use crate::observe::NewRow;
use crate::replication::outcome::{Unavailable, Write, WriteFailure, Written};
use crate::replication::quorum::backlog::{BacklogEntry, Constraints};
use crate::replication::quorum::dependency::Dependency;
use crate::replication::quorum::progress::Progress;
use crate::replication::reason::Reason;
use crate::store::{Companion, Entry, Group, Key, Version};
use crate::wire::WireEntry;

impl Shared {
    /// Stores a write and waits for its quorum.
    pub(crate) async fn write(&self, write: Write, durability: Durability) -> Result<Written, WriteFailure> {
        let started = Instant::now();
        let deadline = started + self.settings.limits.write_timeout;
        self.check_quorum(write.quorum)?;
        match self.store_write(write, durability, started) {
            Ok(stored) => self.replicated(stored, deadline).await,
            Err(NotStored::Refused(failure)) => Err(failure),
            Err(NotStored::Forbidden(failed, round)) => {
                Err(Box::pin(self.settle(failed, round, durability, deadline)).await)
            }
        }
    }

    /// Sends what was stored to all followers, and waits until its quorum holds it.
    pub(super) async fn replicated(
        &self,
        stored: Stored,
        deadline: Instant,
    ) -> Result<Written, WriteFailure> {
        let Stored { version, quorum, durability, .. } = stored;
        let held = self.held_by_quorum(stored, deadline).await;
        if durability == Durability::Memory {
            return held;
        }
        match Box::pin(self.wait_synced(version, quorum, deadline)).await {
            Ok(acks) => Ok(Written::here(version, acks, quorum)),
            Err(acks) => Err(WriteFailure::Unknown { version, acks, quorum }),
        }
    }

    async fn held_by_quorum(&self, stored: Stored, deadline: Instant) -> Result<Written, WriteFailure> {
        let Stored { version, quorum, mut answer, .. } = stored;
        // Only now that the lock is released: each link takes it as soon as it wakes.
        self.wake_streams();
        if !self.waiting_reads.is_empty() {
            self.changed.notify_waiters();
        }
        // The links take over in `Link::next_batch`. The one that completes the quorum wakes this task from
        // `count_ack` (`acks.rs`).
        match timeout_at(deadline, &mut answer).await {
            Ok(Ok(acks)) => {
                assert!(
                    acks >= quorum,
                    "Q4: version {version} is acknowledged by {acks} of {quorum} followers"
                );
                self.env.observer.answered(version);
                Ok(Written::here(version, acks, quorum))
            }
            _ => {
                let mut core = self.core.lock();
                // The last acknowledgement may have come between the deadline and the lock.
                if let Ok(acks) = answer.try_recv() {
                    return Ok(Written::here(version, acks, quorum));
                }
                let acks = core.tally.expire(version);
                Err(WriteFailure::Unknown { version, acks, quorum })
            }
        }
    }

    /// Makes all changes of one write at the leader, under the lock.
    pub(super) fn store_write(
        &self,
        write: Write,
        durability: Durability,
        now: Instant,
    ) -> Result<Stored, NotStored> {
        let mut core = self.core.lock();
        self.check_serving(&core)?;
        // Read once, and under the lock: W may change at any other moment.
        let quorum = self.quorum_of(write.quorum);
        let is_blind = write.if_version.is_none() && !write.change.is_delete();
        // Read under the lock that also assigns the version, so that no other write comes between the check and the
        // store. A blind write has no check.
        let held = if is_blind { None } else { self.store.get(&write.key) };
        let forgotten = self.store.forgotten_through();
        let checked = Dependency::new(held.as_ref(), forgotten);
        if let Err(failed) = precondition(&write, held, forgotten) {
            self.check_disks(&core, self.write_quorum(), durability)?;
            let round = self.ask_confirmation(&mut core);
            return Err(NotStored::Forbidden(failed, round));
        }
        let entry = Entry { key: write.key, version: core.version + 1, change: write.change };
        self.check_admission(&core, (1, json_bytes(&entry)), quorum, durability)?;
        self.check_capacity(slice::from_ref(&entry)).map_err(NotStored::Refused)?;
        // The write replaces what it was checked against. It can do without it, unless that was a part of a transaction, has an
        // idempotency record, or has dependencies itself. Nobody knows any more about an entry that has left the backlog.
        let is_entangled = |version| {
            let entry = core.backlog.get(version);
            entry.is_none_or(|entry| !entry.is_alone() || !entry.depends_on().is_empty())
        };
        let depends_on = match checked {
            _ if is_blind => self.overwritten_record(&core, &entry.key).into_iter().collect(),
            Dependency::Version(version) if !is_entangled(version) => [].into(),
            _ => self.missing_somewhere(&core, &[checked]),
        };
        let options =
            GroupOptions { quorum, durability, depends_on, companion: None, is_traced: write.is_traced };
        Ok(self.append(&mut core, [entry], options, now))
    }

    /// The dependency that keeps an unconditional write of `key` from overtaking an idempotent one that can still be lost. If only the
    /// later write survived this leader, a retry of the earlier one would be stored again, on top of it.
    pub(super) fn overwritten_record(&self, core: &Core, key: &str) -> Option<Dependency> {
        if core.backlog.last_idempotent() == 0 {
            return None;
        }
        // A power cut takes what is only in memory.
        let stable = self.stable(core).min(self.kept(core));
        // Spares the lookup of the key while no idempotent request is in flight.
        if core.backlog.last_idempotent() <= stable {
            return None;
        }
        let version = self.store.get(key)?.version;
        let replaced = core.backlog.get(version)?;
        let dependency = match *replaced.depends_on() {
            [] if replaced.is_alone() => return None,
            // Not the replaced write itself, or all later writes of a busy key would wait for one another.
            [inherited] if replaced.is_alone() => inherited,
            _ => Dependency::Version(version),
        };
        let (Dependency::Version(needed) | Dependency::Absence(needed)) = dependency;
        (needed > stable).then_some(dependency)
    }

    /// Those dependencies that some follower is not known to hold.
    pub(super) fn missing_somewhere(&self, core: &Core, all: &[Dependency]) -> Box<[Dependency]> {
        let is_everywhere = |dependency: &Dependency| {
            self.members(core).iter().all(|member| dependency.is_within(member.held()))
        };
        all.iter().copied().filter(|dependency| !is_everywhere(dependency)).collect()
    }

    /// Refuses that many changes, of that many bytes, if they cannot be replicated now. They have no version yet and are stored nowhere, so
    /// their client may send them again.
    pub(super) fn check_admission(
        &self,
        core: &Core,
        size: (usize, usize),
        quorum: usize,
        durability: Durability,
    ) -> Result<(), Unavailable> {
        self.check_followers(core, quorum)?;
        self.check_disks(core, quorum, durability)?;
        self.check_room(core, size)
    }

    /// Stores entries as one group, and makes them ready to be sent. They have the next versions, and were admitted.
    pub(super) fn append(
        &self,
        core: &mut Core,
        entries: impl IntoIterator<Item = Entry, IntoIter: ExactSizeIterator>,
        options: GroupOptions,
        now: Instant,
    ) -> Stored {
        let GroupOptions { quorum, durability, depends_on, companion, is_traced } = options;
        let entries = entries.into_iter();
        let group = Group { first: core.version + 1, last: core.version + entries.len() as u64 };
        assert!(group.first <= group.last, "Q15: a group without entries");
        let constraints = Constraints::of(group, depends_on);
        let (waiter, answer) = oneshot::channel();
        let mut waiter = Some(waiter);
        let _whole = (!group.is_single()).then(|| self.store.begin_group());
        // Nothing below refuses an entry: a version is never assigned without its entry.
        for entry in entries {
            let version = core.version + 1;
            assert_eq!(entry.version, version, "Q9: a version is skipped or given twice");
            assert_eq!(core.backlog.next(), version, "Q15: the backlog has a gap");
            assert_eq!(core.tally.span().1 + 1, version, "Q4: a write gets the tally of another one");
            core.version = version;
            // Followers acknowledge a group as a whole, so its last entry stands for all of it.
            let is_last = version == group.last;
            let retry = companion.as_ref().filter(|_| is_last).cloned().map(Box::new);
            let sent = WireEntry { retry, ..entry.clone().into() };
            let bytes = sent.json_bytes_max();
            let is_sampled = is_last && (core.sampler.takes(version, now) || is_traced);
            if is_sampled {
                self.begin_row(core, &entry.key, version, bytes, quorum, now);
            }
            if is_last {
                self.note_stored(core, group, durability, is_sampled, now);
            }
            core.backlog.append(BacklogEntry {
                entry: sent,
                // A request has 1 GiB at most.
                bytes: u32::try_from(bytes).unwrap_or(u32::MAX),
                stored_at: now,
                is_sampled,
                constraints: constraints.clone(),
            });
            core.tally.open(quorum, waiter.take_if(|_| is_last));
            self.note_leftovers(core, &entry);
            let is_newest = self.store.apply(&entry);
            self.expirations.note(&entry, now);
            self.watches.feed().record(entry, group);
            assert!(is_newest, "Q9: version {version} is below the one that its key has");
        }
        if let Some(companion) = companion {
            self.expirations.note_request(group.last, companion.ttl(), now);
            let is_new = self.store.remember(companion, group.last);
            assert!(is_new, "R16: the request of version {} is remembered already", group.last);
        }
        if self.store.tombstones() > 0 {
            // An answer that a key is missing depends on every tombstone dropped so far. Up to `stable`, W followers
            // hold those deletes already.
            let unneeded = (core.backlog.floor() - 1).min(self.stable(core));
            self.store.drop_tombstones(unneeded);
        }
        Stored { version: group.last, quorum, durability, answer }
    }

    /// Begins the row of a write, before any link can have sent its entry.
    fn begin_row(
        &self,
        core: &Core,
        key: &Key,
        version: Version,
        bytes: usize,
        quorum: usize,
        arrived_at: Instant,
    ) {
        let members = self.members(core);
        let names = members.iter().zip(&self.membership.followers);
        let name = |(progress, url): (&Progress, &PeerUrl)| match progress.node_id() {
            Some(name) => name.clone(),
            None => url.as_str().into(),
        };
        let begun = NewRow {
            version,
            key: key.clone(),
            bytes,
            arrived_at,
            quorum,
            timeout: self.settings.limits.write_timeout,
            mode: Mode::Quorum,
            committed_at: None,
            followers: names.map(name).collect(),
            cycle_us: self.env.observer.take_cycle_us(),
        };
        self.env.observer.recorder().begin(begun, serving_bits(members));
    }

    /// The followers that a write waits for which asks for this quorum, or for none. It was checked.
    pub(super) fn quorum_of(&self, asked: Option<u64>) -> usize {
        asked.map_or_else(|| self.write_quorum(), |quorum| QuorumSize(quorum).of(self.follower_count()))
    }

    /// Refuses a write that asks for a quorum that this cluster does not have.
    pub(super) fn check_quorum(&self, quorum: Option<u64>) -> Result<(), WriteFailure> {
        let count = self.follower_count();
        match quorum {
            Some(asked) if !(1..=count).contains(&QuorumSize(asked).of(count)) => Err(WriteFailure::Invalid(
                format!("quorum={asked}: it counts followers, so it must be from 1 to {count}"),
            )),
            _ => Ok(()),
        }
    }

    /// Versions must stay within `MAX_TAIL` of what W followers keep, so that the next leader can skip all that this one
    /// may have assigned; and a client that waits must not lose its place in the tally.
    fn check_room(&self, core: &Core, (count, bytes): (usize, usize)) -> Result<(), Unavailable> {
        let (version, stable) = (core.version + count as u64, self.stable(core));
        let kept = self.kept(core);
        if version - kept.min(version) > self.settings.limits.max_tail {
            return Err(Unavailable::new(
                Reason::TailFull,
                format!(
                    "WRITE_QUORUM followers hold every write up to {kept} only, MAX_TAIL ({}) behind: nothing was stored, \
                     try again when they have caught up",
                    self.settings.limits.max_tail
                ),
            ));
        }
        // Followers that lack an entry which the backlog has dropped need the whole store. If W of them did, nobody could write.
        if !core.backlog.has_room((count, bytes), stable) {
            return Err(Unavailable::new(
                Reason::Overloaded,
                format!(
                    "entries of BACKLOG_MAX_BYTES ({}) wait for WRITE_QUORUM followers: nothing was stored, try again",
                    self.settings.limits.backlog_max_bytes
                ),
            ));
        }
        if !core.tally.has_room(count) {
            return Err(Unavailable::new(
                Reason::Overloaded,
                "too many writes wait for their quorum: nothing was stored, try again",
            ));
        }
        Ok(())
    }

    /// A refusal that depends on a version is a read of that version. It is answered only once W followers hold the
    /// version and have confirmed this leader, so that no client is refused because of a write that is lost later.
    async fn settle(
        &self,
        failed: FailedPrecondition,
        round: u64,
        durability: Durability,
        deadline: Instant,
    ) -> WriteFailure {
        let needed = self.write_quorum();
        match self.wait_settled(&[failed.dependency], round, (needed, durability), deadline).await {
            Ok(()) => failed.error,
            Err(Waited::Overloaded(unavailable) | Waited::NotServing(unavailable)) => {
                WriteFailure::Refused(unavailable)
            }
            Err(Waited::Deadline { acks }) => WriteFailure::Refused(Unavailable::new(
                Reason::Unsettled,
                format!(
                    "the condition does not hold for the newest version of the key at the leader ({}), but only {acks} of \
                     {needed} followers have that version yet, so it may still be lost: nothing was stored, try again",
                    failed.dependency
                ),
            )),
        }
    }
}

/// Bytes that an entry counts in the backlog, without the record of its request.
pub(super) fn json_bytes(entry: &Entry) -> usize {
    WireEntry::from(entry.clone()).json_bytes_max()
}

/// The followers that are complete and up, as a set of links.
pub(super) fn serving_bits(members: &[Progress]) -> u64 {
    let serving = members.iter().enumerate().filter(|(_, progress)| progress.is_serving());
    serving.fold(0, |bits, (link, _)| bits | 1 << link)
}

/// The parts of a group beside its entries.
pub(super) struct GroupOptions {
    /// Followers that must hold it.
    pub quorum: usize,
    /// Where they must hold it.
    pub durability: Durability,
    /// A follower gets the group once it holds these. Otherwise it could survive what it was decided by.
    pub depends_on: Box<[Dependency]>,
    /// The record of its request, which goes with the last entry.
    pub companion: Option<Companion>,
    /// The client asks who acknowledges it, and when.
    pub is_traced: bool,
}

/// A write that the leader has stored.
pub(super) struct Stored {
    pub version: Version,
    /// Followers that it waits for.
    pub quorum: usize,
    pub durability: Durability,
    /// Gets the number of followers that hold it, once these are enough.
    pub answer: oneshot::Receiver<usize>,
}

/// Why a write was not stored.
pub(super) enum NotStored {
    Refused(WriteFailure),
    /// Its precondition does not hold. A round of confirmation has been started.
    Forbidden(FailedPrecondition, u64),
}

impl From<Unavailable> for NotStored {
    fn from(unavailable: Unavailable) -> NotStored {
        NotStored::Refused(unavailable.into())
    }
}
