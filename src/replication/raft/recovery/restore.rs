//! Founds a cluster on existing data: on a backup, or on the folder of one member of a cluster that has lost its
//! quorum. The folder must not be in use.
//!
//! Either way the founder becomes the only member of a *new* cluster, with a snapshot that covers its whole log. Other
//! nodes join it with empty folders and receive the snapshot. Messages from the old cluster name another cluster id,
//! and are refused.
//!
//! 1. The database records what is begun ([`Database::begin_founding`]): no node starts on a folder where that has not
//!    ended.
//! 2. The snapshot is written beside the old one and takes its place. It holds everything that the old one and the log
//!    hold.
//! 3. One transaction binds the folder to the new cluster and purges the log ([`Database::found`]).
//!
//! After an interruption at any point, the same command is repeated: before step 3 the whole log is still there, and
//! after step 2 the snapshot covers it.
//!
//! *The whole log is kept*, and not only the entries that are known to be committed. An acknowledged entry was on the
//! disks of a majority, but this member may not have learned that before the others were lost. So entries that were
//! never acknowledged may be restored too. Their clients were told that the outcome is unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::stream;
use openraft::EntryPayload;
use openraft::storage::{RaftSnapshotBuilder, RaftStateMachine};

use super::verify::check_snapshot;
use crate::machine::hash_check::outvoted_at;
use crate::replication::ancestry::{Point, Skip, version_after_loss};
use crate::replication::backup::Restore;
use crate::replication::raft::applier::Applier;
use crate::replication::raft::snapshot;
use crate::replication::raft::snapshot::SnapshotStore;
use crate::replication::raft::storage::log::Log;
use crate::replication::raft::storage::{exists, open_unchanged};
use crate::replication::raft::types::{LogEntry, LogId, Member, STORAGE_ID_MAX, StorageId};
use crate::storage::disk::Disk;
use crate::storage::{
    Database, Directory, Facts, FoundedOn, Founding, Identity, LogPosition, OpenError, Opened, VoteRecord,
};
use crate::store::Version;
use crate::timer::unix_ms;

/// Bytes of entries that are read from the log at a time.
const READ_BYTES: usize = 4 << 20;

/// The founder: the only member of the new cluster.
pub(crate) struct Founder<'a> {
    pub(crate) directory: Directory,
    pub(crate) disk: &'a Disk,
    pub(crate) storage_id: StorageId,
    /// This node is to form a cluster if its folder is empty.
    pub(crate) forms: bool,
    /// With the id of the new cluster.
    pub(crate) member: Member,
}

/// Restores a backup into an opened folder, if that is configured and has not been done yet. Returns what the database
/// then holds. Refuses, and changes nothing, if the folder holds other data.
pub(crate) async fn restore(
    mut founder: Founder<'_>,
    database: &Database,
    identity: Identity,
    facts: Facts,
    wanted: Option<&Restore>,
) -> Result<(Identity, Facts), String> {
    let wanted_sha256 = wanted.map(|restore| restore.summary.sha256.as_str());
    match &identity.unfinished {
        Some(FoundedOn::RestoredFrom(sha256)) if wanted_sha256 == Some(sha256) => {
            tracing::info!(
                "the restore of this directory was interrupted: it is done again from the beginning"
            );
        }
        Some(FoundedOn::RestoredFrom(sha256)) => {
            return Err(format!(
                "a restore from the backup with sha256 {sha256} was begun here and has not ended: start it again with \
                 RESTORE_FROM naming that file, or with an empty directory"
            ));
        }
        Some(FoundedOn::RecoveredFrom(cluster_id)) => {
            return Err(format!(
                "a recovery from cluster {cluster_id} was begun here and has not ended: run quorate recover --data-dir \
                 {} --accept-loss {cluster_id} again",
                founder.directory.path().display()
            ));
        }
        None => {}
    }
    let Some(wanted) = wanted else { return Ok((identity, facts)) };
    let sha256 = &wanted.summary.sha256;
    if identity.unfinished.is_none() {
        match &identity.origin {
            Some(FoundedOn::RestoredFrom(from)) if from == sha256 => {
                tracing::info!(
                    sha256,
                    "RESTORE_FROM: this cluster began from that backup; it continues with what it has now"
                );
                return Ok((identity, facts));
            }
            Some(FoundedOn::RestoredFrom(from)) => {
                return Err(format!(
                    "RESTORE_FROM names a backup with sha256 {sha256}, but this cluster began from another one, {from}: \
                     nothing was changed; leave RESTORE_FROM out, or restore into an empty directory"
                ));
            }
            _ if identity.cluster_id.is_some() || facts.last.is_some() => {
                return Err(format!(
                    "RESTORE_FROM begins a new cluster, and this directory holds data of {} already: nothing was changed; \
                     leave RESTORE_FROM out, or restore into an empty directory",
                    identity
                        .cluster_id
                        .as_deref()
                        .map_or("a cluster".to_owned(), |id| format!("cluster {id}"))
                ));
            }
            // It would join a cluster with other data.
            _ if !founder.forms => {
                return Err("RESTORE_FROM is for the node that forms the cluster: set BOOTSTRAP=1 with it on one \
                            node, and leave it out on the others, which get the data from that one; nothing was restored"
                    .to_owned());
            }
            _ => {}
        }
    }
    let origin = FoundedOn::RestoredFrom(sha256.clone());
    database.begin_founding(origin.clone()).await.map_err(text)?;
    // A snapshot never replaces one that covers more, and one that was left in the folder may cover more than the new one.
    snapshot::remove(&founder.directory).map_err(text)?;
    let now_ms = match founder.disk {
        Disk::Threads => unix_ms(),
        // A simulation must repeat exactly.
        Disk::Simulated(_) => 0,
    };
    let loading = wanted.clone();
    let contents =
        founder.disk.work(move || loading.load(now_ms).map_err(std::io::Error::other)).await.map_err(text)?;
    let mut applier = Applier::new(&founder.directory, founder.disk.clone()).map_err(text)?;
    let (version, keys) = (contents.summary.head.version, contents.summary.count);
    let skip = Skip { from: Point::of(&contents.summary.head), to: version.max(version_after_loss(now_ms)) };
    applier.begin_with(contents.store, skip.to);
    founder.member.cluster_id = skip.cluster_id(&founder.member.cluster_id);
    let founding = write_snapshot(&founder, applier, None, facts.vote, origin).await?;
    database.found(founding.clone()).await.map_err(text)?;
    tracing::info!(
        cluster_id = founding.cluster_id,
        version,
        keys,
        sha256,
        "restored: a new cluster with this node as its only member"
    );
    Ok(founded(identity, founding))
}

/// Step 2: the applier's state, with the founder as its only member, as the snapshot of the folder.
async fn write_snapshot(
    founder: &Founder<'_>,
    mut applier: Applier,
    last: Option<LogId>,
    vote: Option<VoteRecord>,
    origin: FoundedOn,
) -> Result<Founding, String> {
    let (last_term, last_index) = last.map_or((0, 0), |last| (last.leader_id.term, last.index));
    // In any term that the folder knows, this node may have voted for another member. Only a later term is free.
    let term = last_term.max(vote.map_or(0, |vote| vote.term)) + 1;
    let through = LogPosition { term, index: last_index + 1 };
    let membership = openraft::Membership::new(
        vec![BTreeSet::from([founder.storage_id])],
        BTreeMap::from([(founder.storage_id, founder.member.clone())]),
    )
    .map_err(text)?;
    let entry = LogEntry {
        log_id: LogId::new_term_index(through.term, through.index),
        payload: EntryPayload::Membership(membership),
    };
    applier.apply(stream::iter([Ok((entry, None))])).await.map_err(text)?;
    applier.get_snapshot_builder().await.unthrottled().build_snapshot().await.map_err(text)?;
    // A running node continues with a longer log if a snapshot cannot be written. Here that is an error.
    let written = applier.get_current_snapshot().await.map_err(text)?;
    let expected = Some(LogId::new_term_index(through.term, through.index));
    if written.is_none_or(|written| written.meta.last_log_id != expected) {
        return Err("the snapshot could not be written: check the directory's disk".to_owned());
    }
    // The last entry is of this term. The node votes for itself in it, so that it can never help another node to lead there.
    let vote = VoteRecord { term, voted_for: founder.storage_id, committed: false };
    Ok(Founding { cluster_id: founder.member.cluster_id.clone(), through, vote, origin })
}

fn founded(identity: Identity, founding: Founding) -> (Identity, Facts) {
    let Founding { cluster_id, through, vote, origin } = founding;
    let identity = Identity {
        cluster_id: Some(cluster_id),
        origin: Some(origin),
        unfinished: None,
        was_removed: false,
        ..identity
    };
    let through = Some(through);
    (identity, Facts { vote: Some(vote), committed: through, purged: through, last: through, bytes: 0 })
}

/// The state of a member that is not running.
#[derive(Clone, Debug)]
pub(crate) struct Survivor {
    /// Names its folder.
    pub storage_id: StorageId,
    /// Its name and address, as the cluster knew them.
    pub member: Member,
    /// The other members, as far as it knows.
    pub others: Vec<Member>,
    /// The last term that it knows.
    pub term: u64,
    /// The end of its log.
    pub last: LogPosition,
    /// Entries up to here are known to be on a majority.
    pub committed: u64,
    /// The last version, once the whole log is applied.
    pub version: Version,
    /// The last version that is known to be on a majority.
    pub version_committed: Version,
    /// It has voted in its cluster, or caught up with it as a read replica.
    pub was_member: bool,
}

/// The outcome of a recovery.
#[derive(Clone, Debug)]
pub(crate) enum RecoveryOutcome {
    /// No loss was accepted, and nothing was changed.
    Examined(Survivor),
    /// The folder is a cluster of one now.
    Recovered {
        /// The member that it was made from.
        survivor: Survivor,
        /// The new cluster.
        cluster_id: String,
    },
    /// The recovery was carried out before.
    AlreadyRecovered {
        /// The cluster that the folder belongs to.
        cluster_id: String,
    },
}

/// Why a folder was not recovered. Nothing was changed, unless the message says so.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecoverError {
    /// It cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// There is nothing to recover.
    #[error("{} holds no data of a raft member: nothing was changed; check --data-dir", .0.display())]
    NoData(PathBuf),
    /// The accepted cluster id is not that of the folder.
    #[error("{0}: nothing was changed")]
    Refused(String),
    /// Its snapshot or its log cannot be read.
    #[error("{} cannot be recovered, and nothing was changed: {error}", .folder.display())]
    Unreadable {
        /// The folder.
        folder: PathBuf,
        /// The error of the read.
        error: String,
    },
    /// It was begun and did not end.
    #[error("the recovery of {} did not end: {error}; run the same command again", .folder.display())]
    Failed {
        /// The folder.
        folder: PathBuf,
        /// The error that stopped it.
        error: String,
    },
}

/// Examines the folder of a member that is not running. With `accept_loss`, the id of its cluster, it turns the folder
/// into a new cluster with one member.
pub(crate) async fn recover(
    folder: &Path,
    accept_loss: Option<&str>,
) -> Result<RecoveryOutcome, RecoverError> {
    if !exists(folder) {
        return Err(RecoverError::NoData(folder.to_owned()));
    }
    let disk = Disk::Threads;
    // A folder that was being created when its node died gets this id, and a node that starts on it later keeps it.
    let storage_id = fastrand::u64(1..STORAGE_ID_MAX);
    let Opened { database, identity, facts, .. } = open_unchanged(folder, storage_id, &disk)?;
    let database = Arc::new(database);
    let recovered = recover_opened(folder, &disk, &database, &identity, &facts, accept_loss).await;
    let closing = database.clone();
    // The thread writes what is still pending, and releases the folder.
    let close = move || {
        closing.close();
        Ok(())
    };
    // An error changes nothing: whatever the outcome reports was synced before.
    let _ = disk.work(close).await;
    recovered
}

async fn recover_opened(
    folder: &Path,
    disk: &Disk,
    database: &Arc<Database>,
    identity: &Identity,
    facts: &Facts,
    accept_loss: Option<&str>,
) -> Result<RecoveryOutcome, RecoverError> {
    let refused = |why: String| RecoverError::Refused(why);
    let Some(old_id) = identity.cluster_id.clone() else {
        return Err(refused(format!("{} belongs to no cluster", folder.display())));
    };
    if let Some(FoundedOn::RestoredFrom(sha256)) = &identity.unfinished {
        return Err(refused(format!(
            "a restore from the backup with sha256 {sha256} was begun here and has not ended"
        )));
    }
    if let Some(accepted) = accept_loss.filter(|accepted| *accepted != old_id) {
        return match &identity.origin {
            // The command was repeated after it had succeeded, so the folder already names the new cluster.
            Some(FoundedOn::RecoveredFrom(from)) if from == accepted => {
                Ok(RecoveryOutcome::AlreadyRecovered { cluster_id: old_id })
            }
            _ => Err(refused(format!("{} is of cluster {old_id}, not {accepted}", folder.display()))),
        };
    }
    if identity.is_reverted && accept_loss.is_some() {
        return Err(refused(format!(
            "this directory is an older copy of what the member had, and lacks what it acknowledged to cluster {old_id}: recover \
             another one"
        )));
    }
    if identity.was_removed && accept_loss.is_some() {
        return Err(refused(format!(
            "this member was removed from cluster {old_id} and may lack what was written since: recover another one"
        )));
    }
    let failed = |error: String| RecoverError::Failed { folder: folder.to_owned(), error };
    let unreadable = |error: String| RecoverError::Unreadable { folder: folder.to_owned(), error };
    let outvoted = outvoted_at(folder).map_err(|error| unreadable(text(error)))?;
    if let Some(version) = outvoted.filter(|_| accept_loss.is_some()) {
        return Err(refused(format!(
            "the data of this member differed from the majority's at version {version}: recover another one, or delete the file \
             `outvoted` in its directory to continue with wrong data"
        )));
    }
    // Without its snapshot, a purged log yields only the last writes. The snapshot of a recovery that did not end covers
    // everything already, and names the new cluster.
    if identity.unfinished.is_none() {
        let directory = database.directory().clone();
        let head = disk.work(move || Ok(SnapshotStore::open(&directory)?.head())).await;
        check_snapshot(identity, facts, head.map_err(|error| unreadable(text(error)))?.as_ref())
            .map_err(refused)?;
    }
    let (mut applier, mut survivor) = read(disk, database, identity, facts).await.map_err(unreadable)?;
    // If an earlier attempt was interrupted, its snapshot names the cluster that it was about to found, and has skipped versions.
    let named = std::mem::replace(&mut survivor.member.cluster_id, old_id.clone());
    if let Some(skip) = Skip::in_cluster_id(&named).filter(|_| named != old_id) {
        (survivor.version, survivor.version_committed) = (skip.from.version, skip.from.version);
    }
    if accept_loss.is_none() {
        return Ok(RecoveryOutcome::Examined(survivor));
    }
    // The lost members may have given versions above this one's, and clients may remember them, as fencing tokens for example.
    let to = applier.reader().applied().version.max(version_after_loss(unix_ms()));
    applier.skip_versions(to);
    let skip = Skip { from: Point::new(&old_id, survivor.version), to };
    let cluster_id = skip.cluster_id(&format!("{:016x}", fastrand::u64(1..STORAGE_ID_MAX)));
    // A read replica becomes a voter: the new cluster has no other.
    let member = Member {
        cluster_id: cluster_id.clone(),
        start: identity.start,
        replica: false,
        ..survivor.member.clone()
    };
    let founder = Founder {
        directory: database.directory().clone(),
        disk,
        storage_id: identity.storage_id,
        forms: true,
        member,
    };
    let origin = FoundedOn::RecoveredFrom(old_id);
    database.begin_founding(origin.clone()).await.map_err(|error| failed(text(error)))?;
    let last = LogId::new_term_index(survivor.last.term, survivor.last.index);
    let founding = write_snapshot(&founder, applier, Some(last), facts.vote, origin).await.map_err(failed)?;
    database.found(founding).await.map_err(|error| failed(text(error)))?;
    Ok(RecoveryOutcome::Recovered { survivor, cluster_id })
}

/// Loads the snapshot and the whole log into an applier, and reports what they hold. Changes nothing.
async fn read(
    disk: &Disk,
    database: &Arc<Database>,
    identity: &Identity,
    facts: &Facts,
) -> Result<(Applier, Survivor), String> {
    let mut applier = Applier::new(database.directory(), disk.clone()).map_err(text)?;
    if let Some(held) = applier.get_current_snapshot().await.map_err(text)? {
        applier.install_snapshot(&held.meta, held.snapshot).await.map_err(text)?;
    }
    let applied = |applier: &Applier| applier.reader().applied();
    let log = Log::new(database.clone(), facts, READ_BYTES, 0, Arc::new(unix_ms));
    let (_, end) = log.ends();
    let committed = facts.committed.map_or(0, |committed| committed.index);
    let mut next = match applied(&applier).index {
        0 => log.ends().0,
        index => index + 1,
    };
    let mut version_committed = applied(&applier).version;
    while next < end {
        // The committed entries end where a part ends, so that the version at their end is known.
        let part_end = if next <= committed { end.min(committed + 1) } else { end };
        let entries = log.entries(next, part_end, READ_BYTES).await.map_err(text)?;
        let Some(last) = entries.last().map(|entry| entry.log_id.index) else {
            return Err(format!("the log has no entry {next}, and the snapshot ends before it"));
        };
        applier
            .apply(stream::iter(entries.into_iter().map(|entry| Ok((entry, None)))))
            .await
            .map_err(text)?;
        next = last + 1;
        if last <= committed {
            version_committed = applied(&applier).version;
        }
    }
    let (last, membership) = applier.applied_state().await.map_err(text)?;
    let Some(last) = last else { return Err("there is neither a snapshot nor a log".to_owned()) };
    let nodes = membership.membership().nodes();
    let (mut member, mut others) = (None, Vec::new());
    for (id, node) in nodes {
        match *id == identity.storage_id {
            true => member = Some(node.clone()),
            false => others.push(node.clone()),
        }
    }
    // The membership has them in the order of their storage ids, which are random.
    others.sort_by(|one, other| (&one.node_id, &one.url).cmp(&(&other.node_id, &other.url)));
    let survivor = Survivor {
        storage_id: identity.storage_id,
        member: member.unwrap_or_default(),
        others,
        term: facts.vote.map_or(0, |vote| vote.term),
        last: LogPosition { term: last.leader_id.term, index: last.index },
        committed,
        version: applied(&applier).version,
        version_committed,
        was_member: identity.was_member,
    };
    Ok((applier, survivor))
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Synchronous;
    use crate::mode::Mode;
    use crate::replication::raft::storage::open;
    use crate::replication::raft::types::Command;
    use crate::replication::raft::types::proposal::Operation;
    use crate::storage::LogRow;
    use crate::storage::testing::Folder;
    use crate::store::backup::{BackupHead, written};
    use crate::store::{Entry as StoreEntry, Value};

    const OLD: &str = "00000000000000aa";

    fn opened(folder: &Folder) -> (Arc<Database>, Identity, Facts) {
        let Opened { database, identity, facts, .. } =
            open(folder.path(), 7, Synchronous::Full, &Disk::Threads).unwrap();
        (Arc::new(database), identity, facts)
    }

    fn founder(folder: &Folder) -> Founder<'_> {
        let member = Member {
            node_id: "n".into(),
            url: "http://n:1".into(),
            cluster_id: "new".into(),
            start: 1,
            ..Member::default()
        };
        Founder { directory: folder.directory(), disk: &Disk::Threads, storage_id: 7, forms: true, member }
    }

    /// A member of cluster `OLD` with ten writes in its log, of which three are known to be committed.
    async fn member() -> Folder {
        let folder = Folder::new();
        let (database, _, _) = opened(&folder);
        database.join_cluster(OLD).await.unwrap();
        let row = |index: u64| {
            let value = Some(Value::from_json_text(&index.to_string()));
            let operation =
                Operation { key: format!("k{index}").into(), change: value.into(), if_version: None };
            LogRow {
                position: LogPosition { term: 3, index },
                command: Command::new(vec![operation]).text().clone(),
            }
        };
        let (done, appended) = std::sync::mpsc::channel();
        database.append((0..10).map(row).collect(), Box::new(move |result| done.send(result).unwrap()));
        appended.recv().unwrap().unwrap();
        database.save_committed(LogPosition { term: 3, index: 2 });
        database.close();
        folder
    }

    /// Checks the folder after a recovery.
    async fn check_recovered(folder: &Folder, cluster_id: &str) {
        let (database, identity, facts) = opened(folder);
        assert_eq!((identity.cluster_id.as_deref(), identity.unfinished), (Some(cluster_id), None));
        assert_eq!(identity.origin, Some(FoundedOn::RecoveredFrom(OLD.into())));
        assert_eq!(
            (facts.last, facts.committed),
            (facts.purged, facts.purged),
            "the snapshot covers everything"
        );
        let mut applier = Applier::new(&folder.directory(), Disk::Threads).unwrap();
        let held = applier.get_current_snapshot().await.unwrap().unwrap();
        assert_eq!(held.meta.last_log_id.map(|last| last.index), facts.last.map(|last| last.index));
        applier.install_snapshot(&held.meta, held.snapshot).await.unwrap();
        // Ten writes were here, and nobody knows how many elsewhere.
        let version = applier.reader().applied().version;
        assert!(version > 1_700_000_000_000_000);
        assert_eq!(Skip::in_cluster_id(cluster_id), Some(Skip { from: Point::new(OLD, 10), to: version }));
        assert_eq!(applier.reader().store().count(), 10);
        let (_, membership) = applier.applied_state().await.unwrap();
        let members: Vec<_> =
            membership.nodes().map(|(id, member)| (*id, member.cluster_id.clone())).collect();
        assert_eq!(members, [(7, cluster_id.to_owned())]);
        database.close();
    }

    /// Shows R52, R53.
    #[tokio::test]
    async fn an_interrupted_founding_is_done_again() {
        for interrupted_after in 0..3 {
            let folder = member().await;
            let (mut database, mut identity, mut facts) = opened(&folder);
            let origin = FoundedOn::RecoveredFrom(OLD.into());
            if interrupted_after > 0 {
                database.begin_founding(origin.clone()).await.unwrap();
                database.close();
                drop(database);
                // What the next start finds on disk.
                (database, identity, facts) = opened(&folder);
                let refused = restore(founder(&folder), &database, identity.clone(), facts, None).await;
                assert!(refused.unwrap_err().contains(OLD), "no node starts on it");
            }
            if interrupted_after > 1 {
                let read = read(&Disk::Threads, &database, &identity, &facts).await;
                let (mut applier, survivor) = read.unwrap();
                let last = LogId::new_term_index(survivor.last.term, survivor.last.index);
                let mut founder = founder(&folder);
                let skip =
                    Skip { from: Point::new(OLD, survivor.version), to: version_after_loss(unix_ms()) };
                founder.member.cluster_id = skip.cluster_id("new");
                applier.skip_versions(skip.to);
                write_snapshot(&founder, applier, Some(last), facts.vote, origin).await.unwrap();
            }
            database.close();
            drop(database);
            let recovered = recover(folder.path(), Some(OLD)).await.unwrap();
            let RecoveryOutcome::Recovered { survivor, cluster_id } = recovered else {
                panic!("{recovered:?}")
            };
            assert_eq!(survivor.version, 10, "after {interrupted_after} steps");
            assert_ne!(cluster_id, OLD);
            check_recovered(&folder, &cluster_id).await;
            let again = recover(folder.path(), Some(OLD)).await.unwrap();
            std::assert_matches!(again, RecoveryOutcome::AlreadyRecovered { .. });
            check_recovered(&folder, &cluster_id).await;
        }
    }

    /// Keeps out: with a purged log and no snapshot, the cluster was founded with the last writes alone.
    #[tokio::test]
    async fn a_folder_without_its_snapshot_is_not_recovered() {
        let folder = member().await;
        let (database, ..) = opened(&folder);
        database.purge(LogPosition { term: 3, index: 5 });
        database.flush().await.unwrap();
        database.close();
        drop(database);
        for accepted in [None, Some(OLD)] {
            let refused = recover(folder.path(), accepted).await;
            std::assert_matches!(
                &refused,
                Err(RecoverError::Refused(why)) if why.contains("snapshot is missing")
            );
        }
        let (database, identity, _) = opened(&folder);
        assert_eq!((identity.cluster_id.as_deref(), identity.unfinished), (Some(OLD), None));
        database.close();
    }

    #[tokio::test]
    async fn looking_and_refusing_change_nothing() {
        let folder = member().await;
        let looked_at = recover(folder.path(), None).await.unwrap();
        let RecoveryOutcome::Examined(survivor) = looked_at else { panic!("{looked_at:?}") };
        assert_eq!((survivor.version, survivor.version_committed, survivor.committed), (10, 3, 2));
        assert_eq!(survivor.last, LogPosition { term: 3, index: 9 });
        for wrong in ["", "00000000000000ab"] {
            let refused = recover(folder.path(), Some(wrong)).await;
            std::assert_matches!(refused, Err(RecoverError::Refused(_)));
        }
        std::assert_matches!(recover(&folder.path().join("x"), None).await, Err(RecoverError::NoData(_)));
        let (database, identity, facts) = opened(&folder);
        assert!(matches!(
            recover(folder.path(), Some(OLD)).await,
            Err(RecoverError::Open(OpenError::InUse { .. }))
        ));
        assert_eq!(
            (identity.cluster_id.as_deref(), identity.unfinished, identity.origin),
            (Some(OLD), None, None)
        );
        assert_eq!((facts.last.map(|last| last.index), facts.purged), (Some(9), None));
        assert_eq!(snapshot::size(folder.path()), 0);
        database.close();
    }

    fn backup(folder: &Folder, version: Version) -> Restore {
        let value = Some(Value::from_json_text("[\n]"));
        let entry =
            |version| StoreEntry { key: format!("k{version}").into(), version, change: value.clone().into() };
        let entries: Vec<StoreEntry> = (1..=version).map(entry).collect();
        let bytes = written(BackupHead::new(Mode::Quorum, version, "n", 0), &entries);
        let path = folder.path().join(format!("{version}.backup"));
        std::fs::write(&path, bytes).unwrap();
        Restore::open(&path, 100, 100).unwrap()
    }

    /// Shows G6.
    #[tokio::test]
    async fn a_restore_is_done_once_and_only_into_an_empty_folder() {
        let (files, folder) = (Folder::new(), Folder::new());
        let (wanted, other) = (backup(&files, 5), backup(&files, 4));
        {
            let (database, identity, facts) = opened(&folder);
            let joins = Founder { forms: false, ..founder(&folder) };
            let refused = restore(joins, &database, identity, facts, Some(&wanted)).await;
            assert!(refused.unwrap_err().contains("BOOTSTRAP"));
            database.close();
        }
        for interrupted in [true, false] {
            let (database, identity, facts) = opened(&folder);
            if interrupted {
                // Begun, and its snapshot written, but not ended.
                let origin = FoundedOn::RestoredFrom(wanted.summary.sha256.clone());
                database.begin_founding(origin.clone()).await.unwrap();
                let applier = Applier::new(&folder.directory(), Disk::Threads).unwrap();
                write_snapshot(&founder(&folder), applier, None, None, origin.clone()).await.unwrap();
                for asked in [None, Some(&other)] {
                    let identity = Identity { unfinished: Some(origin.clone()), ..identity.clone() };
                    let refused = restore(founder(&folder), &database, identity, facts, asked).await;
                    assert!(refused.unwrap_err().contains(&wanted.summary.sha256));
                }
            } else {
                let restored = restore(founder(&folder), &database, identity, facts, Some(&wanted)).await;
                let (identity, facts) = restored.unwrap();
                let skip = Skip::in_cluster_id(identity.cluster_id.as_ref().unwrap()).unwrap();
                assert_eq!(skip.from, Point::of(&wanted.summary.head));
                let refused =
                    restore(founder(&folder), &database, identity.clone(), facts, Some(&other)).await;
                assert!(refused.unwrap_err().contains("nothing was changed"));
                let again =
                    restore(founder(&folder), &database, identity.clone(), facts, Some(&wanted)).await;
                assert_eq!(again, Ok((identity, facts)));
            }
            database.close();
        }
        let (database, identity, facts) = opened(&folder);
        assert_eq!(identity.origin, Some(FoundedOn::RestoredFrom(wanted.summary.sha256.clone())));
        assert_eq!((facts.last, facts.last), (facts.purged, Some(LogPosition { term: 1, index: 1 })));
        database.close();
        let mut applier = Applier::new(&folder.directory(), Disk::Threads).unwrap();
        let held = applier.get_current_snapshot().await.unwrap().unwrap();
        applier.install_snapshot(&held.meta, held.snapshot).await.unwrap();
        assert!(applier.reader().applied().version > 1_700_000_000_000_000);
        assert_eq!(applier.reader().store().count(), 5);

        let occupied = member().await;
        let (database, identity, facts) = opened(&occupied);
        let refused = restore(founder(&occupied), &database, identity, facts, Some(&wanted)).await;
        assert!(refused.unwrap_err().contains(OLD));
        database.close();
    }
}
