//! The length of the log: when a snapshot is taken, and which entries are purged after it.
//!
//! A snapshot is due after `SNAPSHOT_EVERY` entries or `SNAPSHOT_EVERY_BYTES`, whichever comes first: openraft by itself
//! counts entries alone, and one may be as large as a batch. Once snapshots are larger than `SNAPSHOT_EVERY_BYTES`, the
//! next is due after as many bytes as the last one has: writing snapshots then takes no more of the disk than writing the
//! log does, and a member that receives one finds the log after it still there, if it takes snapshots in faster than
//! writes come. Behind a snapshot the log keeps some entries ([`LOG_KEPT`]) for members that are a little behind, as far as
//! they are in memory.
//!
//! openraft postpones a purge for as long as it streams the purged entries to a member. One that responds, but is slower than the writes,
//! would hold the whole log. So after [`HELD_MAX`] snapshots its stream is interrupted, and it gets a snapshot instead.
//!
//! openraft's own policies for both are disabled: openraft's purging and ours could each undo what the other decided.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::timeout;

use crate::replication::raft::cluster::Cluster;
use crate::replication::raft::snapshot;
use crate::replication::raft::storage::log::{Log, LogSize};

/// The log behind a snapshot that is being sent is kept until it is this many times as large as what is appended between two snapshots.
/// Then it is purged, and the member needs another snapshot.
const HELD_MAX: u64 = 8;
/// Entries kept in the log behind a snapshot, for members that are a little behind; no more than `SNAPSHOT_EVERY`.
const LOG_KEPT: u64 = 1000;
/// The time after which a snapshot that was requested is requested again.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

/// Takes snapshots when they are due, and purges the log behind them. Ends when openraft ends.
pub(crate) async fn run(cluster: Arc<Cluster>, log: Log, folder: PathBuf) {
    let settings = &cluster.settings;
    // Entries from before this start count too. Otherwise a node that restarts often would never take a snapshot.
    let mut begun = LogSize::default();
    let mut held = Held::default();
    // The end of the last purge that was requested, and the snapshots in a row that found such a purge still waiting.
    let (mut requested, mut postponed) = (0, 0);
    loop {
        let between = amount_between(
            settings.member.snapshot_every,
            settings.member.snapshot_every_bytes,
            snapshot::size(&folder),
        );
        let due = LogSize {
            entries: begun.entries.saturating_add(between.entries),
            bytes: begun.bytes.saturating_add(between.bytes),
        };
        tokio::select! {
            biased;
            () = log.grown_to(due) => {}
            () = cluster.peers.outgoing.unreadable.notified() => {
                // The state in memory is sound. The new file replaces the damaged one even if it covers no more, which openraft's
                // metrics do not show, so nothing waits for it: the next transfer that fails asks again.
                if cluster.core.trigger().snapshot().await.is_err() {
                    return;
                }
                continue;
            }
        }
        // Read before the snapshot is taken: what is appended meanwhile may not be in it, and counts toward the next one.
        begun = log.appended();
        if take_snapshot(&cluster).await.is_none() {
            return;
        }
        let needed = held.needed(cluster.peers.outgoing.oldest(), log.appended().bytes, between.bytes);
        let purged = cluster.core.metrics().borrow_watched().purged.map_or(0, |purged| purged.index);
        postponed = if purged < requested { postponed + 1 } else { 0 };
        let Some(through) = purge(&cluster, &log, needed).await else { return };
        requested = through;
        if postponed >= HELD_MAX {
            leave_behind(&cluster, through);
        }
    }
}

/// Interrupts the replication to the members that still need entries up to `through`.
fn leave_behind(cluster: &Cluster, through: u64) {
    let metrics = cluster.core.metrics();
    let metrics = metrics.borrow_watched();
    let members = metrics.replication.iter().flatten();
    let behind = members.filter(|(_, matching)| matching.is_none_or(|matching| matching.index < through));
    cluster.peers.outgoing.interrupt_appends(behind.map(|(id, _)| *id).collect());
}

/// The log that is kept for a member that receives a snapshot.
#[derive(Default)]
struct Held {
    /// The last entry of that snapshot, and the bytes that had been appended when this began.
    since: Option<(u64, u64)>,
}

impl Held {
    /// The last entry that may be purged for the oldest snapshot on its way; `None` if nothing is kept for it, because there is none, or
    /// because too much was written since.
    fn needed(&mut self, oldest: Option<u64>, appended_bytes: u64, between_bytes: u64) -> Option<u64> {
        let through = oldest?;
        let (_, since) = match self.since {
            Some(since) if since.0 == through => since,
            _ => *self.since.insert((through, appended_bytes)),
        };
        let is_small = appended_bytes.saturating_sub(since) <= between_bytes.saturating_mul(HELD_MAX);
        is_small.then_some(through)
    }
}

/// The entries and bytes that may be appended between a snapshot of this size and the next one.
fn amount_between(entries: u64, bytes: u64, size: u64) -> LogSize {
    match size <= bytes {
        true => LogSize { entries, bytes },
        false => LogSize { entries: u64::MAX, bytes: size },
    }
}

/// Takes a snapshot. `None`: openraft has ended.
async fn take_snapshot(cluster: &Cluster) -> Option<()> {
    let mut metrics = cluster.core.metrics();
    let before = metrics.borrow_and_update().snapshot;
    loop {
        // Without anything new in it there would be none.
        while metrics.borrow_and_update().last_applied <= before {
            metrics.changed().await.ok()?;
        }
        cluster.core.trigger().snapshot().await.ok()?;
        let taken = async {
            while metrics.borrow_and_update().snapshot <= before {
                metrics.changed().await.ok()?;
            }
            Some(())
        };
        // A failed snapshot shows only as silence: openraft gets an empty one instead, and its metrics stay as they are.
        if let Ok(taken) = timeout(SNAPSHOT_TIMEOUT, taken).await {
            return taken;
        }
    }
}

/// Purges the entries that the snapshot covers, except those that are kept, and those after `needed`. Returns the last of them.
/// `None`: openraft has ended.
async fn purge(cluster: &Cluster, log: &Log, needed: Option<u64>) -> Option<u64> {
    let covered = cluster.core.metrics().borrow_watched().snapshot?.index;
    // `few` leaves the newest entries to members that are a little behind, `in_memory` gives up those that would have
    // to be read from the disk. Neither may go beyond the snapshot.
    let few = covered.saturating_sub(LOG_KEPT.min(cluster.settings.member.snapshot_every));
    let in_memory = log.first_cached().saturating_sub(1);
    let through = few.max(in_memory).min(covered).min(needed.unwrap_or(covered));
    assert!(through <= covered, "R28: the log would be purged beyond the snapshot");
    cluster.core.trigger().purge_log(through).await.ok().map(|()| through)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keeps out a member that gets one snapshot after the other while writes go on, because the log behind each was purged meanwhile.
    #[test]
    fn the_log_behind_a_snapshot_on_its_way_is_kept_within_limits() {
        let mut held = Held::default();
        assert_eq!(held.needed(None, 100, 10), None);
        assert_eq!(held.needed(Some(7), 100, 10), Some(7));
        assert_eq!(held.needed(Some(7), 180, 10), Some(7));
        assert_eq!(
            held.needed(Some(7), 181, 10),
            None,
            "a member that never keeps up must not fill the disk"
        );
        assert_eq!(held.needed(Some(9), 190, 10), Some(9));
    }

    #[test]
    fn a_large_snapshot_is_not_written_anew_for_every_few_entries() {
        let between = |size| {
            let LogSize { entries, bytes } = amount_between(10, 1000, size);
            (entries, bytes)
        };
        assert_eq!([between(0), between(1000)], [(10, 1000); 2]);
        assert_eq!(between(1001), (u64::MAX, 1001));
    }
}
