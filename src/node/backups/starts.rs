//! The starts that have skipped versions, and what they show of a backup. Pure.
//!
//! Two versions alone do not say which has more. A start raises the version without a write, and after a restore or a forced recovery
//! the cluster lacks the writes in between. Those continue from the clock, so no two of their histories have a version in common.

use serde::{Deserialize, Serialize};

use crate::replication::backup::{Lineage, Skip};
use crate::store::Version;

/// Restarts that are remembered: a leader may restart without end. Restores and recoveries all are.
const RESTARTS_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Start {
    /// The [`Lineage::id`].
    history: String,
    /// The [`Lineage::parent`], which only a restart has.
    parent: Option<String>,
    #[serde(flatten)]
    skip: Skip,
}

/// Oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Starts(Vec<Start>);

impl Starts {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the start of `lineage`, if it is new and has skipped versions.
    pub(super) fn with(mut self, lineage: &Lineage) -> Starts {
        let start = Start { history: lineage.id.clone(), parent: lineage.parent.clone(), skip: lineage.skip };
        if !self.0.contains(&start) {
            self.0.push(start);
        }
        // Also what was read from a file: each step back must reach a lower version.
        self.0.retain(|start| start.skip.from < start.skip.to);
        let is_restart = |start: &Start| start.parent.is_some();
        let excess = self.0.iter().filter(|start| is_restart(start)).count().saturating_sub(RESTARTS_MAX);
        self.0.extract_if(.., |start| is_restart(start)).take(excess).for_each(drop);
        self
    }

    /// The version of the last write that `history` had at `version`.
    pub(super) fn last_write(&self, history: &str, mut version: Version) -> Version {
        let mut history = Some(history);
        while let Some(start) = self
            .0
            .iter()
            .find(|start| start.skip.to == version && history.is_none_or(|history| history == start.history))
        {
            (history, version) = (start.parent.as_deref(), start.skip.from);
        }
        version
    }

    /// Returns true if the data of version `held` descends from the write of version `write`.
    pub(super) fn includes(&self, mut held: Version, write: Version) -> bool {
        let losses = self.0.iter().filter(|start| start.parent.is_none()).map(|start| start.skip);
        while let Some(loss) =
            losses.clone().filter(|loss| write < loss.to && loss.to <= held).max_by_key(|loss| loss.to)
        {
            held = loss.from;
        }
        write <= held
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn lineage(id: usize, parent: Option<usize>, from: Version, to: Version) -> Lineage {
        Lineage {
            id: id.to_string(),
            parent: parent.map(|parent| parent.to_string()),
            is_restart: parent.is_some(),
            began_at: from,
            version: to,
            skip: Skip { from, to },
        }
    }

    #[derive(Clone, Default)]
    struct State {
        history: usize,
        version: Version,
        writes: BTreeSet<Version>,
    }

    #[test]
    fn a_backup_is_included_exactly_if_all_its_writes_are() {
        for seed in 0..200 {
            let mut random = fastrand::Rng::with_seed(seed);
            let (mut starts, mut backups, mut now) =
                (Starts::default(), vec![State::default()], State::default());
            for step in 1..40 {
                let start = match random.u8(..3) {
                    0 => Some((Some(now.history), now.version + 100)),
                    1 => {
                        now = backups[random.usize(..backups.len())].clone();
                        Some((None, step as Version * 1_000_000))
                    }
                    _ => None,
                };
                if let Some((parent, to)) = start {
                    starts = starts.with(&lineage(step, parent, now.version, to));
                    (now.history, now.version) = (step, to);
                } else {
                    now.version += 1;
                    now.writes.insert(now.version);
                }
                for backup in &backups {
                    let write = starts.last_write(&backup.history.to_string(), backup.version);
                    let expected = backup.writes.is_subset(&now.writes);
                    assert_eq!(starts.includes(now.version, write), expected, "seed {seed}, step {step}");
                }
                backups.push(now.clone());
            }
        }
    }

    /// After a total data loss, a write may get the version at which an unrelated leader has restarted.
    #[test]
    fn a_restart_stands_for_its_own_history_alone() {
        let starts =
            Starts::default().with(&lineage(1, Some(0), 2, 102)).with(&lineage(3, Some(2), 102, 202));
        assert_eq!(
            [("1", 102), ("2", 102), ("3", 202)].map(|(id, at)| starts.last_write(id, at)),
            [2, 102, 102]
        );
    }

    #[test]
    fn restarts_do_not_displace_a_restore() {
        let mut starts = Starts::default().with(&lineage(0, None, 1, 1_000));
        for id in 1..=100 {
            let from = 1_000 * id as Version;
            starts = starts.with(&lineage(id, Some(id - 1), from, from + 1_000));
        }
        assert_eq!(starts.0.len(), RESTARTS_MAX + 1);
        assert!(starts.includes(101_000, 1) && !starts.includes(101_000, 2));
    }
}
