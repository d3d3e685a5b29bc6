//! The histories that have used a backup directory, and whether one has all writes of another. Pure.
//!
//! Two versions alone do not say which has more: a start raises the version without a write, a restore leaves
//! writes out, and a cluster that begins empty reuses versions. So each history names the write that it began
//! with, and these links lead back from the cluster's data. Versions decide only where the links end.

use serde::{Deserialize, Serialize};

use crate::replication::ancestry::{History, Lineage, Point, Skip};

/// The starts that are kept although they have no backup: a leader may restart without end.
const RECENT_STARTS: usize = 100;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Start {
    history: History,
    /// The [`Lineage::skip`], from the last write before it. `None` if only backups show the history.
    skip: Option<Skip>,
}

/// In the order in which the directory has seen them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Starts(Vec<Start>);

impl Starts {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds what `lineage` shows, unless it is known.
    pub(super) fn with(mut self, lineage: &Lineage) -> Starts {
        if let Some(history) = lineage.first.as_deref().map(History::of) {
            // It may run from old data directories, and be the ancestor of any other.
            if self.0.iter().all(|start| start.history != history) {
                self.0.insert(0, Start { history, skip: None });
            }
            self.add(history, Some(Skip::default()));
        }
        self.add(History::of(&lineage.id), lineage.skip);
        self
    }

    fn add(&mut self, history: History, skip: Option<Skip>) {
        let skip = skip.map(|skip| Skip { from: self.last_write(skip.from), ..skip });
        match self.0.iter_mut().find(|start| start.history == history) {
            Some(known) => known.skip = known.skip.or(skip),
            None => self.0.push(Start { history, skip }),
        }
    }

    /// Adds the histories that have a backup, oldest first, and drops the others unless they are recent.
    pub(super) fn with_backups(mut self, histories: &[History]) -> Starts {
        for history in histories {
            self.add(*history, None);
        }

        let old = self.0.len().saturating_sub(RECENT_STARTS);
        self.0.extract_if(..old, |start| !histories.contains(&start.history)).for_each(drop);
        self
    }

    /// The last write in this data, which is of an earlier history until its own has written.
    pub(super) fn last_write(&self, data: Point) -> Point {
        let skip = self.0.iter().find(|start| start.history == data.history).and_then(|start| start.skip);
        skip.filter(|skip| skip.to == data.version).map_or(data, |skip| skip.from)
    }

    /// Follows the links from `held` until they end or reach `wanted`. Also returns the index of the last one.
    fn trace(&self, mut held: Point, wanted: History) -> (Point, usize) {
        let mut oldest_link = self.0.len();
        for (index, start) in self.0.iter().enumerate().rev() {
            if start.history == held.history && held.history != wanted {
                held = start.skip.map_or(held, |skip| skip.from);
                oldest_link = index;
            }
        }
        (held, oldest_link)
    }

    /// Returns true if the links alone show that `held` has every write of `backup`.
    pub(super) fn proves_inclusion(&self, held: Point, backup: Point) -> bool {
        let write = self.last_write(backup);
        let (held, _) = self.trace(held, write.history);
        held.history == write.history && write.version <= held.version
    }

    /// Returns true if `held` has every write of `backup`, as far as the links and the versions show.
    pub(super) fn includes(&self, held: Point, backup: Point) -> bool {
        let write = self.last_write(backup);
        let (held, oldest_link) = self.trace(held, write.history);

        // What lies beyond the links is unknown, but has not begun after them. A backup alone shows no such
        // order, because it may have been copied in at any time.
        let mut later = self.0[oldest_link..].iter().filter(|start| start.skip.is_some());
        let is_other_branch =
            held.history != write.history && later.any(|start| start.history == write.history);
        write.version == 0 || (write.version <= held.version && !is_other_branch)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::store::Version;

    fn begun(id: &str, from: Point, to: Version) -> Lineage {
        Lineage { id: id.into(), version: to, skip: Some(Skip { from, to }), ..Lineage::default() }
    }

    #[derive(Clone, Default)]
    struct State {
        data: Point,
        /// The steps in which they were made.
        writes: BTreeSet<u64>,
    }

    /// Writes, restarts, restores and starts without data. `check` gets the step, and whether a backup is
    /// found to be included and is so. The directory sees the starts for which `is_seen` returns true.
    fn simulate(seed: u64, is_seen: impl Fn(bool) -> bool, check: impl Fn(u64, bool, bool)) {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut starts = Starts::default();
        let mut backups: Vec<State> = Vec::new();
        let mut now = State::default();
        let mut is_watched = true;

        for step in 0..40 {
            let to = match random.u8(..6) {
                action if action == 0 || backups.is_empty() => {
                    now = State::default();
                    Some(0)
                }
                1 => Some(now.data.version + 2),
                2 => {
                    now = backups[random.usize(..backups.len())].clone();
                    Some(step * 1_000)
                }
                _ => None,
            };
            if let Some(to) = to {
                let lineage = begun(&step.to_string(), now.data, to);
                is_watched = is_seen(random.bool());
                if is_watched {
                    let present = backups.iter().map(|backup| backup.data.history).filter(|_| random.bool());
                    starts = starts.with_backups(&Vec::from_iter(present)).with(&lineage);
                }
                now.data = Point::new(&lineage.id, to);
            }
            // Without its start, a backup that has no write of its own history cannot be told from one that has.
            if to.is_none() || !is_watched {
                now.data.version += 1;
                now.writes.insert(step);
            }

            for backup in backups.iter().filter(|_| is_watched) {
                check(step, starts.includes(now.data, backup.data), backup.writes.is_subset(&now.writes));
            }
            backups.push(now.clone());
        }
    }

    #[test]
    fn a_backup_is_included_exactly_if_all_its_writes_are() {
        for seed in 0..300 {
            simulate(seed, |_| true, |step, found, is| assert_eq!(found, is, "seed {seed}, step {step}"));
        }
    }

    #[test]
    fn starts_that_the_directory_has_missed_cause_no_false_warning() {
        for seed in 0..300 {
            simulate(seed, |coin| coin, |step, found, is| assert!(found || !is, "seed {seed}, step {step}"));
        }
    }

    /// A cluster of an earlier release loses all data. Its successor gets two writes, and is replaced by a restore.
    #[test]
    fn a_later_history_is_no_ancestor_of_one_whose_beginning_is_unknown() {
        let starts = Starts::default()
            .with_backups(&[History::of("a")])
            .with(&begun("c", Point::default(), 0))
            .with_backups(&[History::of("copied in")])
            .with(&begun("d", Point::new("a", 4), 1_000));
        let is_included = |id| starts.includes(Point::new("d", 1_000), Point::new(id, 2));
        assert_eq!(["copied in", "a", "c"].map(is_included), [true, true, false]);
    }

    #[test]
    fn restarts_displace_no_start_that_has_a_backup() {
        let (source, copy) = (Point::new("a", 1), Point::new("copy", 1_000));
        let mut starts = Starts::default().with(&begun("copy", source, copy.version));
        let mut now = Point::new("a", 2);
        for id in 2..300 {
            let lineage = begun(&id.to_string(), now, id * 1_000);
            now = Point::new(&lineage.id, lineage.version);
            starts = starts.with_backups(&[copy.history]).with(&lineage);
            assert!(starts.includes(now, copy) && !starts.includes(now, Point::new("a", 3)), "{id}");
        }
        assert_eq!(starts.0.len(), RECENT_STARTS + 2);
    }
}
