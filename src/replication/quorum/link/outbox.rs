//! The entries that are to leave for one follower, and their order in time. PURE.
//!
//! The outbox takes entries in from the backlog, draws a delay for each, and hands out what is due in batches. An entry is
//! handed out once; [`Outbox::send_again`] puts back what was not acknowledged. Entries may overtake one another, as on a
//! real network. A group has one delay, and all of it leaves in one batch, with its first entry. What depends on other entries
//! leaves after them or in the same batch, which a follower applies as a whole.
//!
//! ```text
//!                           ┌──── held back ◀──┐
//!                           ▼                  │ depends on an entry that the follower lacks
//!   backlog ──cursor──▶ schedule ──due─────────┴──▶ batch ──▶ acknowledged
//!                           ▲                         │
//!                           └─────── send_again ──────┘
//! ```

use std::collections::BTreeMap;

use tokio::time::Instant;

use crate::observe::SentEntry;
use crate::replication::quorum::backlog::Backlog;
use crate::replication::quorum::delay::{DelayRange, Delays, Due, Schedule};
use crate::replication::quorum::dependency::Dependency;
use crate::replication::quorum::progress::Progress;
use crate::store::{Group, Version};
use crate::wire::{Incarnation, Pace, Payload};

/// Entries that one call of [`Outbox::next`] takes in at most: the caller holds the leader's lock meanwhile.
const SCHEDULE_CHUNK: u64 = 4_096;

/// Entries that are taken in and not sent yet, at most; the others stay in the backlog until these have left.
const SCHEDULE_MAX: usize = 65_536;

/// The next step of the stream.
#[derive(Debug)]
pub(super) enum Next {
    /// Send these entries.
    Send(Batch),
    /// Wait until an entry falls due, or for new entries.
    WaitUntil(Instant),
    /// Wait for new entries.
    Wait,
    /// Call again at once: there were too many new entries for one hold of the lock.
    Again,
    /// Entries are due, and more are likely to arrive in a moment: let other tasks run first.
    Coalesce,
    /// The backlog does not hold an entry that the follower lacks: it needs a snapshot.
    NeedsSnapshot,
}

/// Entries that leave in one request.
#[derive(Debug)]
pub(super) struct Batch {
    /// The start of the follower that they are meant for.
    pub(super) to: Incarnation,
    /// The session of the link in which they were handed out.
    pub(super) session: u64,
    pub(super) versions: Vec<Version>,
    /// The groups of several entries among them.
    pub(super) groups: Vec<Group>,
    /// Those of them that rows are kept of.
    pub(super) sampled: Vec<SentEntry>,
    /// Numbers the batches of this link.
    pub(super) number: u64,
    /// The request. The stream writes it.
    pub(super) body: Payload,
}

impl Batch {
    /// The number of batches that it could be split into: a group leaves as a whole.
    pub(super) fn parts(&self) -> usize {
        let beside_the_first = |group: &Group| (group.last - group.first) as usize;
        self.versions.len() - self.groups.iter().map(beside_the_first).sum::<usize>()
    }
}

/// The state of a stream.
#[derive(Debug)]
pub(super) struct Outbox {
    /// The session of the link that the rest belongs to; see [`Progress::session`].
    session: u64,
    schedule: Schedule,
    /// Due, but the follower lacks what they depend on: by the version that is missing, and their own.
    held_back: BTreeMap<(Version, Version), Due>,
    /// The next version to take in.
    cursor: Version,
    /// Versions up to this one were assigned before the session began. The follower catches up with them without a delay.
    overdue_through: Version,
    /// The last batch had more than one entry, which shows that the leader is busy.
    last_batch_was_shared: bool,
    /// Other tasks were let run since the last batch.
    has_coalesced: bool,
    /// Batches handed out so far.
    batches: u64,
    /// The size of batches, and the time that they may take.
    pub(super) pace: Pace,
    /// The delays of this follower, if they differ from those of the others.
    pub(super) delay_range: Option<DelayRange>,
}

impl Outbox {
    /// An outbox whose batches are about `batch_max_bytes` long at most.
    pub(super) fn new(batch_max_bytes: usize) -> Outbox {
        Outbox {
            // No link is ever in this session, so the first call begins one.
            session: u64::MAX,
            schedule: Schedule::default(),
            held_back: BTreeMap::new(),
            cursor: 0,
            overdue_through: 0,
            last_batch_was_shared: false,
            has_coalesced: false,
            batches: 0,
            pace: Pace::new(batch_max_bytes),
            delay_range: None,
        }
    }

    /// Takes new entries from the backlog, and returns those that are due by `now`.
    pub(super) fn next(
        &mut self,
        progress: &Progress,
        backlog: &Backlog,
        delays: &mut Delays,
        now: Instant,
    ) -> Next {
        let (true, Some(to)) = (progress.is_streaming(), progress.incarnation()) else {
            return Next::Wait;
        };
        if self.session != progress.session() {
            self.begin_session(progress, backlog);
        }
        if self.cursor < backlog.floor() {
            return Next::NeedsSnapshot;
        }

        self.take_in(progress, backlog, delays);
        self.reconsider(0, Version::MAX);
        if !self.schedule.is_due(now) {
            return self.idle(backlog);
        }

        if self.last_batch_was_shared && !self.has_coalesced {
            // A busy leader has unread requests in its sockets that could share this batch. Without this pause, batches
            // shrink and each write costs more, the faster the followers answer. A lone write does not wait.
            self.has_coalesced = true;
            return Next::Coalesce;
        }

        let Some(mut batch) = self.take_due(to, progress, backlog, delays, now) else {
            return Next::NeedsSnapshot;
        };
        if batch.versions.is_empty() {
            return self.idle(backlog);
        }

        self.last_batch_was_shared = batch.versions.len() > 1;
        self.has_coalesced = false;
        self.batches += 1;
        batch.number = self.batches;
        Next::Send(batch)
    }

    /// The next step if nothing is due.
    fn idle(&self, backlog: &Backlog) -> Next {
        match self.schedule.next_at() {
            _ if self.cursor < backlog.next() && self.schedule.has_room(SCHEDULE_MAX) => Next::Again,
            Some(at) => Next::WaitUntil(at),
            None => Next::Wait,
        }
    }

    /// Returns true if no later session has begun.
    pub(super) fn is_in(&self, session: u64) -> bool {
        self.session == session
    }

    /// Puts versions back that were not acknowledged. They leave with the next batch, unless an acknowledgement comes first.
    pub(super) fn send_again(&mut self, versions: Vec<Version>) {
        for version in versions {
            self.schedule.add(version, None);
        }
    }

    /// Starts over from what the follower holds: of what was sent in an earlier session, only acknowledgements are known to
    /// have arrived.
    fn begin_session(&mut self, progress: &Progress, backlog: &Backlog) {
        self.session = progress.session();
        self.schedule.clear();
        self.held_back.clear();
        self.cursor = progress.held().through() + 1;
        self.overdue_through = backlog.next() - 1;
    }

    /// Schedules the new entries of the backlog, each group with its own delay. `Link::next_batch` sleeps
    /// until one is due, and `Link::send` sends it (`stream.rs`).
    fn take_in(&mut self, progress: &Progress, backlog: &Backlog, delays: &mut Delays) {
        assert!(self.cursor >= backlog.floor(), "Q15: an entry that the follower lacks is skipped");
        let end = backlog.next().min(self.cursor + SCHEDULE_CHUNK);

        while self.cursor < end && self.schedule.has_room(SCHEDULE_MAX) {
            let version = self.cursor;
            self.cursor += 1;

            // A group is scheduled by its first version, unless the follower has it.
            if progress.held().contains(version) {
                continue;
            }
            let Some(entry) = backlog.get(version) else { continue };
            if entry.group().first != version {
                continue;
            }

            // A follower that catches up gets old entries at once.
            let is_delayed = version > self.overdue_through;
            let at = if is_delayed {
                delays.draw(self.delay_range).map(|delay| entry.stored_at + delay)
            } else {
                None
            };
            self.schedule.add(version, at);
        }
    }

    /// The follower may hold the versions from `first` to `last` by now.
    fn reconsider(&mut self, first: Version, last: Version) {
        if self.held_back.is_empty() {
            return;
        }
        for (_, Due { version, delayed_until }) in
            self.held_back.extract_if((first, 0)..=(last, Version::MAX), |_, _| true)
        {
            self.schedule.add(version, delayed_until);
        }
    }

    /// Takes entries that are due by `now` until a batch is full. `None` if the backlog has dropped one of them.
    fn take_due(
        &mut self,
        to: Incarnation,
        progress: &Progress,
        backlog: &Backlog,
        delays: &mut Delays,
        now: Instant,
    ) -> Option<Batch> {
        let mut versions = Vec::new();
        let mut sampled = Vec::new();
        let mut bytes = 0;
        let mut groups = Vec::new();
        // What the follower will hold with that many of `versions`. Most batches never need it.
        let mut with_batch = None;

        // Compared before a group is added, so that one larger than a whole batch can leave too.
        while bytes < self.pace.batch_bytes() {
            let Some(Due { version, delayed_until }) = self.schedule.pop_due(now) else { break };
            if progress.held().contains(version) {
                continue;
            }

            // The versions taken out so far are not lost: the snapshot that follows covers them.
            let due = backlog.get(version)?;
            let group = due.group();
            // It was put back together with the first of its group.
            if group.first != version {
                continue;
            }

            let missing = |dependency: &Dependency| {
                let (held, counted) = with_batch.get_or_insert_with(|| (progress.held().clone(), 0));
                for taken in &versions[std::mem::replace(counted, versions.len())..] {
                    held.insert(*taken);
                }
                (!dependency.is_within(held)).then(|| match *dependency {
                    Dependency::Version(needed) => needed,
                    // The newest, so that a chain is reconsidered link by link.
                    Dependency::Absence(through) if !held.contains(through) => through,
                    Dependency::Absence(_) => held.through() + 1,
                })
            };
            if let Some(needed) = due.depends_on().iter().find_map(missing) {
                self.held_back.insert((needed, version), Due { version, delayed_until });
                continue;
            }

            if delayed_until.is_some() {
                delays.injected.record(now.saturating_duration_since(due.stored_at));
            }
            if !group.is_single() {
                groups.push(group);
            }
            for version in group.first..=group.last {
                let entry = backlog.get(version)?;
                if entry.is_sampled {
                    let delay = delayed_until.map_or_default(|at| at - entry.stored_at);
                    sampled.push(SentEntry { version, delay });
                }
                bytes += entry.bytes as usize + 1;
                versions.push(version);
            }
            self.reconsider(group.first, group.last);
        }

        // The callers add the number and the body.
        Some(Batch {
            to,
            session: self.session,
            versions,
            groups,
            sampled,
            number: 0,
            body: Payload::default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;
    use crate::replication::quorum::backlog::{BacklogEntry, Constraints};

    const BATCH_BYTES: usize = 100;
    const ENTRY_BYTES: usize = 30;

    /// A follower that has installed a snapshot of everything up to `through`.
    fn complete(through: Version) -> Progress {
        let mut progress = Progress::new(3);
        progress.promised(Incarnation(1), "f".into());
        bring_up_to_date(&mut progress, 1, through);
        progress
    }

    fn bring_up_to_date(progress: &mut Progress, snapshot: u64, through: Version) {
        progress.begin_snapshot(snapshot, through);
        assert!(progress.snapshot_begun(snapshot) && progress.installed(snapshot));
    }

    fn delays(max: Duration) -> Delays {
        Delays::new(DelayRange { min: max / 10, max }, fastrand::Rng::with_seed(1))
    }

    fn append(backlog: &mut Backlog, now: Instant) {
        append_group(backlog, now, 1, []);
    }

    fn append_group(
        backlog: &mut Backlog,
        stored_at: Instant,
        length: u64,
        depends_on: impl IntoIterator<Item = Dependency>,
    ) {
        let group = Group { first: backlog.next(), last: backlog.next() + length - 1 };
        let constraints = Constraints::of(group, depends_on.into_iter().collect());
        for _ in 0..length {
            let constraints = constraints.clone();
            backlog
                .append(BacklogEntry { constraints, ..BacklogEntry::sample(ENTRY_BYTES, group, stored_at) });
        }
    }

    proptest! {
        /// Whatever is lost, refused or dropped from the backlog: the follower comes to hold every entry, none leaves before
        /// its delay, none that it is known to hold leaves again, no group is split, and nothing arrives before what it depends on.
        /// Shows Q20.
        #[test]
        fn every_entry_arrives_in_time(
            seed in any::<u64>(), steps in 1usize..300, backlog_bytes in 300usize..6_000, max_ms in 0u64..5,
        ) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (mut now, max) = (Instant::now(), Duration::from_millis(max_ms));
            let (mut backlog, mut delays) = (Backlog::new(1, backlog_bytes), delays(max));
            let (mut progress, mut outbox) = (complete(0), Outbox::new(BATCH_BYTES));
            let (mut stored_at, mut snapshots, mut has_failed) = (vec![now], 1, false);
            // The session begins here: what is stored before it does has no delay.
            prop_assert!(matches!(outbox.next(&progress, &backlog, &mut delays, now), Next::Wait));
            for step in 0.. {
                // At the end nothing fails any more, and the rest must arrive.
                let is_calm = step >= steps;
                if !is_calm && rng.bool() {
                    let length = [1, 1, 1, 2, 9][rng.usize(..5)];
                    let dependency = |version| match version % 2 {
                        0 => Dependency::Absence(version),
                        _ => Dependency::Version(version),
                    };
                    let newest = backlog.next() - 1;
                    let older = (0..rng.usize(..4)).map(|_| newest.saturating_sub(rng.u64(..8))).collect::<Vec<_>>();
                    append_group(&mut backlog, now, length, older.into_iter().filter(|v| *v > 0).map(dependency));
                    stored_at.resize(backlog.next() as usize, now);
                }
                match outbox.next(&progress, &backlog, &mut delays, now) {
                    Next::Send(batch) => {
                        let last = batch.versions.last().and_then(|last| backlog.get(*last)).unwrap().group();
                        let before_last = batch.versions.len() - (last.last + 1 - last.first) as usize;
                        prop_assert!(before_last < BATCH_BYTES.div_ceil(ENTRY_BYTES + 1));
                        let mut groups = batch.groups.iter();
                        for version in &batch.versions {
                            let group = backlog.get(*version).unwrap().group();
                            if group.first == *version && !group.is_single() {
                                prop_assert_eq!(groups.next(), Some(&group));
                            }
                            let place = batch.versions.iter().position(|other| other == version).unwrap();
                            let begin = place - (version - group.first) as usize;
                            let whole: Vec<Version> = (group.first..=group.last).collect();
                            prop_assert_eq!(&batch.versions[begin..begin + whole.len()], &whole[..], "split");
                            prop_assert!(!progress.held().contains(*version), "{version} is held already");
                            for dependency in backlog.get(*version).unwrap().depends_on() {
                                let (Dependency::Version(last) | Dependency::Absence(last)) = *dependency;
                                let first = if matches!(dependency, Dependency::Absence(_)) { progress.held().through() + 1 } else { last };
                                let is_there = |needed| progress.held().contains(needed) || batch.versions[..place].contains(&needed);
                                prop_assert!((first..=last).all(is_there), "{version} without {dependency}");
                            }
                            let waited = now - stored_at[*version as usize];
                            prop_assert!(has_failed || snapshots > 1 || waited >= max / 10, "{version} left early");
                        }
                        if is_calm || rng.u8(..4) > 0 {
                            batch.versions.iter().for_each(|version| { progress.acked(*version); });
                        } else {
                            has_failed = true;
                            outbox.send_again(batch.versions);
                        }
                    }
                    Next::WaitUntil(at) => {
                        prop_assert!(at > now, "an entry that is due must leave");
                        now = if is_calm { at } else { now + Duration::from_micros(rng.u64(1..2_000)) };
                    }
                    Next::NeedsSnapshot => {
                        progress.fell_behind();
                        snapshots += 1;
                        bring_up_to_date(&mut progress, snapshots, backlog.next() - 1);
                    }
                    Next::Wait if is_calm => break,
                    Next::Wait | Next::Again | Next::Coalesce => {}
                }
            }
            prop_assert_eq!(progress.held().through(), backlog.next() - 1);
        }
    }

    /// Keeps out a link that goes on with the oldest entry that is left, so that its follower never gets the ones before.
    #[test]
    fn a_follower_that_lacks_dropped_entries_needs_a_snapshot() {
        let (now, mut delays) = (Instant::now(), delays(Duration::ZERO));
        let mut backlog = Backlog::new(1, 3 * ENTRY_BYTES);
        (0..9).for_each(|_| append(&mut backlog, now));
        let floor = backlog.floor();
        assert!(floor > 2, "entries were dropped");
        let mut next =
            |held_through| Outbox::new(BATCH_BYTES).next(&complete(held_through), &backlog, &mut delays, now);
        std::assert_matches!(next(floor - 2), Next::NeedsSnapshot);
        std::assert_matches!(next(floor - 1), Next::Send(_));
    }

    #[test]
    fn a_busy_leader_coalesces_once_before_each_batch() {
        let now = Instant::now();
        let (mut backlog, mut delays) = (Backlog::new(1, 10_000), delays(Duration::ZERO));
        let (progress, mut outbox) = (complete(0), Outbox::new(BATCH_BYTES));
        let mut next = |entries: usize, backlog: &mut Backlog| {
            (0..entries).for_each(|_| append(backlog, now));
            outbox.next(&progress, backlog, &mut delays, now)
        };
        assert!(matches!(next(1, &mut backlog), Next::Send(_)), "a lone write does not wait");
        assert!(matches!(next(2, &mut backlog), Next::Send(_)), "nor does what follows a lone write");
        std::assert_matches!(next(1, &mut backlog), Next::Coalesce);
        std::assert_matches!(next(0, &mut backlog), Next::Send(_));
        assert!(matches!(next(1, &mut backlog), Next::Send(_)), "the last batch had one entry");
    }
}
