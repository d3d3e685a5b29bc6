//! The check that the files of a data folder belong together: the database and the snapshot beside it.
//!
//! Each file was checked when it was opened; here the pair is checked. A snapshot of another cluster, or one that ends
//! before the log behind it begins, would be loaded without an error, and the node would serve a state that its cluster
//! never had. A crash never leaves such a pair (docs/architecture/5-invariants.md, "Order at a crash"), so a file was
//! exchanged, copied or removed.
//!
//! There is one pair that a crash of an earlier version may have left: an installed snapshot beside a log that still
//! has the conflicting tail. It is repaired ([`drop_conflicting_tail`]), because the snapshot holds what the cluster
//! has committed.

use std::io;

use crate::replication::raft::snapshot::record::SnapshotHead;
use crate::storage::{Database, Facts, Identity, LogPosition};

/// Checks the snapshot in use, with head `head`, against the database. The error says what does not match and what to
/// do.
pub(crate) fn check_snapshot(
    identity: &Identity,
    facts: &Facts,
    head: Option<&SnapshotHead>,
) -> Result<(), String> {
    const REJOIN: &str =
        "remove this member from the cluster, and let the node join again with an empty directory";
    let purged = facts.purged.map(|purged| purged.index);
    let Some(head) = head else {
        return match purged {
            // Nothing is purged, so the log alone still yields the whole state.
            None => Ok(()),
            Some(purged) => Err(format!(
                "the snapshot is missing, and the log up to index {purged} is purged: put the snapshot back, or {REJOIN}"
            )),
        };
    };
    let unknown = || "a cluster that it does not name".to_owned();
    let of = head.cluster_id.as_ref().map_or_else(unknown, |cluster_id| format!("cluster {cluster_id}"));
    match &identity.cluster_id {
        None => {
            return Err(format!(
                "the snapshot belongs to {of}, and the database next to it to no cluster: a snapshot alone does not make a \
                 member. If this node is to be a new one, use an empty directory; if it was a member, {REJOIN}"
            ));
        }
        Some(own) if head.cluster_id.as_ref().is_some_and(|cluster_id| cluster_id != own) => {
            return Err(format!(
                "the snapshot belongs to {of}, and the database next to it to cluster {own}: put the snapshot back that was \
                 there, or {REJOIN}"
            ));
        }
        Some(_) => {}
    }
    let covered = head.meta.last_log_id.map(|last| last.index);
    if purged > covered {
        let (covered, purged) = (covered.unwrap_or(0), purged.unwrap_or(0));
        return Err(format!(
            "the snapshot ends at index {covered}, and the log is purged up to index {purged}: it is older than the one \
             that was there. Put that one back, or {REJOIN}"
        ));
    }
    Ok(())
}

/// Removes the log if it conflicts with the snapshot, whose head is `head`: if its entry at the snapshot's end is
/// another one, or if it ends earlier with entries of a later term, which no majority can have had.
pub(crate) async fn drop_conflicting_tail(
    database: &Database,
    facts: &mut Facts,
    head: Option<&SnapshotHead>,
) -> io::Result<()> {
    let Some(covered) = head.and_then(|head| head.meta.last_log_id) else { return Ok(()) };
    let covered = LogPosition { term: covered.leader_id.term, index: covered.index };
    let Some(last) = facts.last else { return Ok(()) };
    // A conflicting tail is truncated before the purge is queued, so a log that is purged this far has none left.
    let is_purged = facts.purged.is_some_and(|purged| purged.index >= covered.index);
    let is_short = last.index < covered.index;
    if is_purged || (is_short && last.term <= covered.term) {
        return Ok(());
    }
    let row = database.read(covered.index..covered.index + 1, 1).await?.pop();
    if row.is_some_and(|row| row.position == covered) {
        return Ok(());
    }
    tracing::warn!(
        "the log ends at index {} of term {} and contradicts the snapshot, which ends at index {} of term {}: a crash came \
         between the two; what no majority had is removed from the log",
        last.index,
        last.term,
        covered.index,
        covered.term
    );
    // The order matters: if a crash left only the purge on disk, the next start would take the log for repaired.
    database.truncate(covered.index.checked_sub(1));
    database.purge(covered);
    database.flush().await?;
    // The log in memory is built from these facts, which were read before the repair.
    (facts.purged, facts.last, facts.bytes) = (Some(covered), Some(covered), 0);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use openraft::Membership;

    use super::*;
    use crate::config::Synchronous;
    use crate::replication::raft::storage::open;
    use crate::replication::raft::types::{LogId, Member, SnapshotMeta, StoredMembership};
    use crate::storage::disk::Disk;
    use crate::storage::testing::Folder;
    use crate::storage::{LogRow, Opened};

    fn identity(cluster_id: Option<&str>) -> Identity {
        let cluster_id = cluster_id.map(str::to_owned);
        Identity {
            storage_id: 1,
            cluster_id,
            was_member: true,
            restores_nothing: false,
            was_removed: false,
            displaced_by: None,
            is_reverted: false,
            start: 1,
            origin: None,
            unfinished: None,
        }
    }

    fn facts(purged: Option<u64>) -> Facts {
        Facts { purged: purged.map(|index| LogPosition { term: 1, index }), ..Facts::default() }
    }

    fn head(cluster_id: &str, index: u64) -> SnapshotHead {
        let member = Member {
            node_id: "n".into(),
            url: "http://a:1".into(),
            cluster_id: cluster_id.into(),
            start: 0,
            ..Member::default()
        };
        let membership = Membership::new(vec![BTreeSet::from([7])], BTreeMap::from([(7, member)])).unwrap();
        let at = |index| Some(LogId::new_term_index(1, index));
        let last_membership = StoredMembership::new(at(0), membership);
        SnapshotHead::new(SnapshotMeta { last_log_id: at(index), last_membership }, 5)
    }

    fn opened(folder: &Folder) -> Opened {
        open(folder.path(), 1, Synchronous::Full, &Disk::Threads).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Keeps out "store is corrupted" at the start of a node that died after a snapshot was in place and before the tail that
    /// it contradicts was taken back on disk; and, where terms hid the contradiction, entries that no majority had.
    /// Shows R44.
    #[tokio::test]
    async fn a_tail_that_contradicts_the_snapshot_is_removed() {
        let at = |term, index| LogPosition { term, index };
        for (log, covered, expected) in [
            // It goes on behind the snapshot's end, or ends just there, or before it.
            (vec![(1, 30), (2, 50)], (3, 40), (Some(at(3, 40)), Some(at(3, 40)))),
            (vec![(1, 30), (2, 40)], (3, 40), (Some(at(3, 40)), Some(at(3, 40)))),
            (vec![(1, 30), (3, 50), (5, 60)], (4, 50), (Some(at(4, 50)), Some(at(4, 50)))),
            (vec![(1, 30), (5, 40)], (4, 50), (Some(at(4, 50)), Some(at(4, 50)))),
            // Nothing is removed from a log that agrees, or that is merely short.
            (vec![(1, 30), (3, 60)], (3, 40), (None, Some(at(3, 60)))),
            (vec![(1, 30)], (3, 40), (None, Some(at(1, 30)))),
        ] {
            let folder = Folder::new();
            let Opened { database, .. } = opened(&folder);
            let command: std::sync::Arc<serde_json::value::RawValue> =
                serde_json::value::RawValue::from_string("[]".into()).unwrap().into();
            let mut from = 1;
            for (term, through) in log.clone() {
                let rows = (from..=through)
                    .map(|index| LogRow { position: at(term, index), command: command.clone() });
                database.append(rows.collect(), Box::new(|result| result.unwrap()));
                from = through + 1;
            }
            database.close();
            let head = SnapshotHead::new(
                SnapshotMeta {
                    last_log_id: Some(LogId::new_term_index(covered.0, covered.1)),
                    ..SnapshotMeta::default()
                },
                1,
            );
            for _ in 0..2 {
                let Opened { database, mut facts, .. } = opened(&folder);
                drop_conflicting_tail(&database, &mut facts, Some(&head)).await.unwrap();
                assert_eq!((facts.purged, facts.last), expected, "{log:?} {covered:?}");
                database.close();
                let facts = opened(&folder).facts;
                assert_eq!((facts.purged, facts.last), expected, "{log:?} {covered:?}");
            }
        }
    }

    #[test]
    fn a_pair_that_belongs_together_is_taken() {
        for purged in [None, Some(3), Some(9)] {
            check_snapshot(&identity(Some("c")), &facts(purged), Some(&head("c", 9))).unwrap();
        }
        for cluster_id in [None, Some("c")] {
            check_snapshot(&identity(cluster_id), &facts(None), None).unwrap();
        }
    }

    /// Keeps out a folder that held only a foreign snapshot, and was taken for a blank node's.
    /// Shows R37.
    #[test]
    fn a_foreign_missing_or_older_snapshot_is_refused() {
        let refused = |cluster_id, purged, head: Option<SnapshotHead>| {
            check_snapshot(&identity(cluster_id), &facts(purged), head.as_ref()).unwrap_err()
        };
        for (error, part) in [
            (
                refused(None, None, Some(head("c", 9))),
                "belongs to cluster c, and the database next to it to no",
            ),
            (
                refused(Some("d"), None, Some(head("c", 9))),
                "belongs to cluster c, and the database next to it to cluster d",
            ),
            (
                refused(Some("c"), Some(10), Some(head("c", 9))),
                "ends at index 9, and the log is purged up to index 10",
            ),
            (refused(Some("c"), Some(10), None), "is missing, and the log up to index 10 is purged"),
        ] {
            assert!(error.contains(part), "{error}");
        }
    }
}
