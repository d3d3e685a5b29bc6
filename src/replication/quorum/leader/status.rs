//! The status of the leader and of its followers, and the entries that its backlog still holds.

use std::sync::Arc;

use tokio::time::Instant;

use super::write::serving_bits;
use super::{Core, Leader, Phase};
use crate::mode::{Durability, Mode};
use crate::reason::Unavailable;
use crate::replication::history::{
    LOG_LINE_BYTES, LOG_PAGE_BYTES, LogError, LogLine, LogOp, LogPage, LogRange, OpOutcome, TermOrEpoch,
};
use crate::replication::outcome::millis;
use crate::replication::quorum::backlog::Size;
use crate::replication::quorum::progress::Progress;
use crate::replication::rows::RecordedRows;
use crate::replication::status::Timing;
use crate::replication::status::{
    ClusterView, Condition, ModeStatus, NodeState, NodeView, RecoveryStatus, Role,
};
use crate::store::{Entry, Group, Version};
use crate::wire::WireEntry;

impl Leader {
    pub(crate) fn status(&self) -> ClusterView {
        let core = self.core.lock();
        let (condition, message) = self.condition(&core);
        let own = NodeView {
            is_replica: false,
            node_id: Some(self.env.node_id.clone()),
            url: self.env.advertise.to_string(),
            role: Role::Leader,
            state: NodeState::Up,
            position: Some(core.version),
            lag: Some(0),
            missed_heartbeats: Some(0),
            last_contact_ms: Some(0),
            problem: None,
        };
        let members = self.members(&core);
        let followers =
            self.membership.followers.iter().zip(members).enumerate().map(|(link, (url, progress))| {
                let acked_version = progress.held().through();
                NodeView {
                    is_replica: false,
                    node_id: progress.node_id().map(|name| name.to_string()),
                    url: url.to_string(),
                    role: Role::Follower,
                    state: progress.node_state(),
                    position: Some(acked_version),
                    lag: Some(core.version.saturating_sub(acked_version)),
                    missed_heartbeats: Some(progress.missed()),
                    last_contact_ms: progress.last_contact().map(|at| millis(at.elapsed())),
                    problem: self.problem_of(&core, link).map(str::to_owned),
                }
            });
        let without_disk = self.membership.followers.iter().zip(members).filter(|(_, progress)| {
            self.default_durability() == Durability::Disk
                && progress.is_serving()
                && progress.directory().is_none()
        });
        let wait = self.waits_for(&core);
        ClusterView {
            waits_for: wait.as_ref().map(|wait| wait.why.clone()),
            condition,
            message,
            role: Role::Leader,
            version: core.version,
            leader: Some(own.url.clone()),
            last_contact_ms: None,
            write_quorum: Some(self.write_quorum()),
            nodes: std::iter::once(own).chain(followers).collect(),
            mode: ModeStatus::Leader {
                epoch: core.epoch,
                backlog_bytes: core.backlog.bytes(),
                delays: core.delays.status(),
                snapshots: members.iter().map(|progress| progress.snapshots()).sum(),
                snapshots_begun: core.snapshots,
                without_disk: without_disk.map(|(url, _)| url.to_string()).collect(),
                recovery: wait.map(|wait| RecoveryStatus {
                    epoch: wait.data_epoch,
                    missing: wait.missing.iter().map(ToString::to_string).collect(),
                    is_overdue: wait.is_overdue,
                    message: wait.why.to_string(),
                }),
            },
        }
    }

    /// The round trips to the followers. A message has as long as a follower may be silent.
    pub(crate) fn timing(&self) -> Timing {
        let (core, limits) = (self.core.lock(), &self.settings.limits);
        let followers = self.membership.followers.iter().zip(self.members(&core));
        Timing {
            round_trips: followers
                .filter_map(|(url, progress)| Some((url.to_string(), progress.round_trip()?)))
                .collect(),
            round_trip_max: Some(limits.down_after().min(limits.write_timeout)),
            ..Timing::default()
        }
    }

    /// The rows of sampled writes.
    pub(crate) fn recorded_rows(&self) -> RecordedRows {
        let (serving, every) = {
            let core = self.core.lock();
            (serving_bits(self.members(&core)), core.sampler.every())
        };
        let mut rows = self.env.observer.recorder();
        // Without new writes nobody else notices that a follower is down, and its last rows would stay open.
        rows.settle(serving, Instant::now());
        RecordedRows {
            rows: rows.settled(),
            cycles_us: rows.cycles_us(),
            every,
            mode: Mode::Quorum,
            write_quorum: self.write_quorum(),
            followers: self.follower_count(),
        }
    }

    /// Returns `Ok` if a write would be accepted now, and else the reason.
    pub(crate) fn takes_writes(&self) -> Result<(), Unavailable> {
        let core = self.core.lock();
        self.check_serving(&core)?;
        self.check_admission(
            &core,
            Size { entries: 1, bytes: 0 },
            self.write_quorum(),
            self.default_durability(),
        )
    }

    /// Checks that the leader serves, and has the followers and disks that a write needs by default.
    pub(crate) fn ready(&self) -> Result<(), Unavailable> {
        let core = self.core.lock();
        self.check_serving(&core)?;
        self.check_followers(&core, self.write_quorum())?;
        self.check_disks(&core, self.write_quorum(), self.default_durability())
    }

    /// Returns the leader's condition, and the reason if it is not healthy.
    fn condition(&self, core: &Core) -> (Condition, Option<String>) {
        let refusal = self.check_serving(core).err();
        let serving = self.members(core).iter().filter(|progress| progress.is_serving()).count();
        match (&core.phase, refusal) {
            (Phase::Recovering, refusal) => (Condition::Recovering, refusal.map(|refusal| refusal.message)),
            (_, Some(refusal)) => (Condition::Degraded, Some(refusal.message)),
            (_, None) if serving < self.follower_count() => {
                let mut unused = (0..self.follower_count()).filter(|link| !core.progress[*link].is_serving());
                let problem = unused.find_map(|link| {
                    Some(format!("; {} {}", self.membership.followers[link], self.problem_of(core, link)?))
                });
                let message = format!(
                    "{serving} of {} followers are up and in sync{}",
                    self.follower_count(),
                    problem.unwrap_or_default()
                );
                (Condition::Degraded, Some(message))
            }
            _ => match self.check_disks(core, self.write_quorum(), self.default_durability()) {
                Ok(()) => (Condition::Healthy, None),
                Err(too_few) => (Condition::Degraded, Some(too_few.message)),
            },
        }
    }

    pub(crate) fn log(&self, range: LogRange) -> Result<LogPage, LogError> {
        let (taken, epoch, first, end) = {
            let core = self.core.lock();
            let (first, end) = (core.backlog.floor(), core.backlog.next());
            if range.from.is_some_and(|from| from < first) {
                return Err(LogError::Purged { first });
            }
            let stable = self.stable(&core);
            let complete: Vec<&Progress> =
                self.members(&core).iter().filter(|progress| progress.is_complete()).collect();
            let take = |version: Version| {
                let holders = || complete.iter().filter(|progress| progress.held().contains(version)).count();
                // Cheap under the lock: clones share their values.
                let kept = core.backlog.get(version)?;
                // Followers may have gaps above `stable`. If W of them hold this very version all the same, the next
                // leader finds it.
                let is_committed = version <= stable || holders() >= self.write_quorum();
                Some(Taken { version, entry: kept.entry.clone(), group: kept.group(), is_committed })
            };
            let taken = match range.from {
                Some(from) => {
                    // Also the part of the first transaction that comes before it.
                    let from = core.backlog.get(from).map_or(from, |entry| entry.group().first);
                    limited((from..end).map_while(take), range.lines_max)
                }
                None => {
                    // Backwards, so that a full page lacks the oldest entries and not the newest.
                    let mut newest = limited((first..end).rev().map_while(take), range.lines_max);
                    newest.reverse();
                    newest
                }
            };
            (taken, core.epoch.to_string(), first, end)
        };
        let epoch: Arc<str> = epoch.into();
        let next = taken.last().map_or(range.from.unwrap_or(end), |taken| taken.version + 1);
        let lines = taken.into_iter().map(|taken| line_of(taken, &epoch)).collect::<Result<_, _>>()?;
        Ok(LogPage { first, end, next, lines })
    }
}

/// An entry of the backlog on its way out of the lock.
struct Taken {
    version: Version,
    entry: WireEntry,
    group: Group,
    is_committed: bool,
}

/// The first groups of entries that fit into a page, and the first one in any case: a transaction is never cut.
fn limited(entries: impl Iterator<Item = Taken>, lines_max: usize) -> Vec<Taken> {
    let (mut bytes, mut page): (usize, Vec<Taken>) = (0, Vec::new());
    for entry in entries {
        let Group { first, last } = entry.group;
        let is_next_group = page.last().is_some_and(|before| before.group != entry.group);
        let lines = page.len() as u64 + (last - first + 1);
        if is_next_group && (lines > lines_max as u64 || bytes >= LOG_PAGE_BYTES) {
            break;
        }
        bytes += entry.entry.json_bytes_max() + LOG_LINE_BYTES;
        page.push(entry);
    }
    page
}

fn line_of(taken: Taken, epoch: &Arc<str>) -> Result<LogLine, LogError> {
    let Entry { key, version, change } = Entry::try_from(taken.entry).map_err(LogError::Failed)?;
    Ok(LogLine {
        index: version,
        written_in: TermOrEpoch::Epoch(epoch.clone()),
        op: LogOp::Change { key, value: change.into_value(), outcome: OpOutcome::Done(version) },
        group: Some(taken.group).filter(|group| !group.is_single()),
        is_committed: taken.is_committed,
    })
}
