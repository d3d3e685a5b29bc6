//! Backups by the clock: the leader writes one into `BACKUP_DIR` every `BACKUP_EVERY`, and keeps the newest `BACKUP_KEEP`.
//!
//! A backup is written under another name, synced, read back and checked, and only then renamed: a file with a backup's
//! name is whole. None is written while nothing has changed since the newest one in the folder. All nodes may have the
//! same settings, and even the same folder; only the one that leads writes. Backups of another history are never
//! pruned ([`retention`]), and none is written into the space that a data directory needs ([`room`]).

mod retention;
mod room;
mod starts;

use std::fs::{self, File};
use std::io::{self, BufReader, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::config::BackupConfig;
use crate::directory_sync::sync_directory;
use crate::observe::REPEATED;
use crate::replication::Replication;
use crate::replication::ancestry::Lineage;
use crate::replication::backup::{Backup, Backups, LastBackup};
use crate::replication::status::{ModeStatus, Role};
use crate::store::Version;
use crate::store::backup::{BackupHead, BackupReader, verify};
use crate::tasks::spawn_background_thread;
use retention::Retention;
pub(super) use room::Room;

/// The interval at which a node checks that it leads, and that a backup is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which a node that starts checks whether it has the cluster's data.
const START_INTERVAL: Duration = Duration::from_millis(20);
/// The pause after a backup that failed.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// The time in which a quorum must confirm that this node has every acknowledged write.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
const PREFIX: &str = "quorate-";
const SUFFIX: &str = ".backup";
const PART_SUFFIX: &str = ".backup.part";

/// Writes backups until the node stops. `started_at` is the node's version before its first request.
pub(super) async fn run(
    config: BackupConfig,
    folder: PathBuf,
    room: Room,
    replication: Replication,
    backups: Backups,
    node_id: String,
    started_at: Version,
) {
    if replication.is_quorum_follower() {
        return;
    }
    backups.note_schedule(config.backup_every);
    let look_every = CHECK_INTERVAL.min(config.backup_every);
    // When the next one is due, since this node leads.
    let mut due = None;
    let mut retention = classify(&config, &folder, &replication, &backups, started_at).await;
    loop {
        if let Err(error) = update(&mut retention, Retention::sync).await {
            tracing::warn!(target: REPEATED, "BACKUP_DIR={}: {error}", folder.display());
        }
        if let Some(warning) = backups.note_lost(retention.lost()) {
            tracing::warn!("{warning}");
        }
        sleep(look_every).await;
        if replication.role() != Role::Leader {
            // Another node's backups may be in the folder by the time that this one leads again.
            due = None;
            backups.forget_failure();
            continue;
        }
        if due.is_some_and(|due| Instant::now() < due) {
            continue;
        }
        let newest = retention.newest(list_async(&folder).await.unwrap_or_default());
        backups.note_newest(newest.as_ref().map(|newest| newest.summary(&folder)));
        if due.is_none()
            && let Some(age) = newest.as_ref().map(BackupFile::age).filter(|age| *age < config.backup_every)
        {
            due = Some(Instant::now() + (config.backup_every - age));
            continue;
        }
        let stale = replication.confirm_fresh(CONFIRM_TIMEOUT).await.err().map(|stale| stale.message);
        let is_confirmed = stale.is_none();
        match save_fresh(&folder, &room, &replication, &backups, &node_id, newest.as_ref(), stale).await {
            Ok(saved) => {
                if let Some(Saved { path, version, count }) = saved {
                    tracing::info!(file = %path.display(), version, keys = count, "backup written");
                    backups.note_newest(Some(LastBackup { file: path, version, made_at: SystemTime::now() }));
                }
                backups.note_success();
                due = Some(Instant::now() + config.backup_every);
            }
            Err(error) => {
                note_failure(&backups, &folder, &error);
                due = Some(Instant::now() + RETRY_AFTER.min(config.backup_every));
            }
        }
        // Also after a failure: a lower `BACKUP_KEEP` must free a disk that has no room for another backup.
        if is_confirmed
            && let Err(error) =
                update(&mut retention, move |retention| retention.prune(config.backup_keep)).await
        {
            tracing::warn!(target: REPEATED, "BACKUP_DIR={}: old backups are not removed: {error}", folder.display());
        }
    }
}

fn note_failure(backups: &Backups, folder: &Path, error: &str) {
    let message = format!("BACKUP_DIR={}: no backup was written: {error}", folder.display());
    if backups.note_failure(&message) {
        tracing::warn!("{message}; it will be retried");
    }
}

/// Waits until the node has the cluster's data, and compares that with the backups in the directory.
async fn classify(
    config: &BackupConfig,
    folder: &Path,
    replication: &Replication,
    backups: &Backups,
    started_at: Version,
) -> Retention {
    let attempt = || async move {
        // The files first: a backup that another node writes meanwhile is not ahead of the cluster.
        let files = list_async(folder).await?;
        if replication.role() == Role::Leader {
            backups.note_newest(files.last().map(|newest| newest.summary(folder)));
        }
        let lineage = loop {
            match lineage(replication, started_at).await {
                Some(lineage) => break lineage,
                None => sleep(START_INTERVAL).await,
            }
        };
        let (folder, restore_from) = (folder.to_owned(), config.restore_from.clone());
        let classify = move || Retention::new(folder, &files, lineage, restore_from.as_deref());
        io::Result::Ok(spawn_blocking(classify).await?)
    };
    loop {
        match attempt().await {
            Ok(retention) => return retention,
            Err(error) if replication.role() == Role::Leader => note_failure(backups, folder, &text(error)),
            Err(_) => {}
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// `None` until the node has the cluster's data.
async fn lineage(replication: &Replication, started_at: Version) -> Option<Lineage> {
    if let Replication::Leader(leader) = replication {
        return leader.lineage();
    }
    replication.ready().ok()?;
    replication.catch_up(Instant::now() + RETRY_AFTER).await.ok()?;
    let ModeStatus::Member(member) = replication.status().mode else { return None };
    Some(Lineage::of_raft(member.cluster_id?, replication.version(), started_at))
}

/// Runs a blocking method of `retention` off the runtime.
async fn update(
    retention: &mut Retention,
    work: impl FnOnce(&mut Retention) -> io::Result<()> + Send + 'static,
) -> io::Result<()> {
    let mut updated = retention.clone();
    let (result, updated) = spawn_blocking(move || (work(&mut updated), updated)).await?;
    *retention = updated;
    result
}

struct Saved {
    path: PathBuf,
    version: u64,
    count: u64,
}

/// A backup in the folder.
struct BackupFile {
    name: String,
    head: BackupHead,
    modified: SystemTime,
}

impl BackupFile {
    fn summary(&self, folder: &Path) -> LastBackup {
        LastBackup { file: folder.join(&self.name), version: self.head.version, made_at: self.modified }
    }

    fn age(&self) -> Duration {
        // A clock that was set back: as if it were of now.
        self.modified.elapsed().unwrap_or_default()
    }
}

/// [`save`], which fails with `stale` if no quorum has confirmed this leader: one that was cut off may have been replaced.
async fn save_fresh(
    folder: &Path,
    room: &Room,
    replication: &Replication,
    backups: &Backups,
    node_id: &str,
    newest: Option<&BackupFile>,
    stale: Option<String>,
) -> Result<Option<Saved>, String> {
    let Some(stale) = stale else {
        return save(folder, room, replication, backups, node_id, newest).await;
    };
    // Without its followers, a leader in quorum mode may have the last copy of its writes.
    if !replication.is_raft()
        && newest.is_none_or(|newest| newest.head.version < replication.version())
        && let Some(Saved { path, version, .. }) =
            save(folder, room, replication, backups, node_id, newest).await?
    {
        tracing::warn!(file = %path.display(), version, "backup written without a quorum: it may be stale");
    }
    Err(stale)
}

/// Writes a backup, unless the newest one holds the same and is sound.
async fn save(
    folder: &Path,
    room: &Room,
    replication: &Replication,
    backups: &Backups,
    node_id: &str,
    newest: Option<&BackupFile>,
) -> Result<Option<Saved>, String> {
    let entered = backups.enter().map_err(|refused| refused.message)?;
    let viewed = replication.view("", backups.limits().preserved_bytes_max()).await;
    let viewed = viewed.map_err(|refused| refused.message)?;
    let is_same = |head: &BackupHead| {
        head.version == viewed.view.at()
            && (head.mode, &head.cluster_id, &head.epoch) == (viewed.mode, &viewed.cluster_id, &viewed.epoch)
    };
    // An empty backup must not become the newest file while somebody looks for the one to restore.
    let is_empty_after_loss = viewed.view.store().count() == 0 && !backups.folder_state().lost.is_empty();
    if is_empty_after_loss {
        return Ok(None);
    }
    let same = newest.filter(|newest| is_same(&newest.head)).map(|newest| folder.join(&newest.name));
    let footprint = viewed.view.store().footprint();
    let store_bytes = (footprint.data + footprint.idempotency) as u64;
    let backup = entered.begin(viewed, node_id);
    let (folder, room, replication) = (folder.to_owned(), room.clone(), replication.clone());
    let (done, written) = oneshot::channel();
    let work = move || {
        let saved = (!same.is_some_and(|same| is_sound(&same))).then(|| {
            fs::create_dir_all(&folder).map_err(text)?;
            room.check(&folder, &replication, store_bytes)?;
            write(&folder, backup)
        });
        // Nobody waits for it any more if the node stops.
        let _ = done.send(saved);
    };
    spawn_background_thread("backup", work).map_err(text)?;
    written.await.map_err(text)?.transpose()
}

/// Checks the backup that a cluster without writes would otherwise rely on for ever. Blocks.
fn is_sound(path: &Path) -> bool {
    verify(path)
        .inspect_err(|error| tracing::warn!("{} is replaced by a new backup: {error}", path.display()))
        .is_ok()
}

/// Blocks.
fn write(folder: &Path, backup: Backup) -> Result<Saved, String> {
    let version = backup.version();
    let name = format!("{PREFIX}{}-v{version}", timestamp(SystemTime::now()));
    let (part, path) = (folder.join(format!("{name}{PART_SUFFIX}")), folder.join(format!("{name}{SUFFIX}")));
    if path.exists() {
        // It may be of another history, which had the same version.
        return Err(format!("{} exists already", path.display()));
    }
    let written = write_part(&part, backup).and_then(|()| {
        let summary = verify(&part).map_err(text)?;
        fs::rename(&part, &path).map_err(text)?;
        File::open(folder).and_then(|folder| sync_directory(&folder)).map_err(text)?;
        Ok(Saved { path, version, count: summary.count })
    });
    if written.is_err() {
        // It may never have been made.
        let _ = fs::remove_file(&part);
    }
    written
}

fn write_part(part: &Path, backup: Backup) -> Result<(), String> {
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(part).map_err(text)?;
    // Nobody waits for it, so it always pauses.
    backup.read(|| true, |chunk| file.write_all(&chunk)).map_err(text)?;
    file.sync_all().map_err(text)
}

/// The backups in the directory whose first line can be read and agrees with their name, oldest first. Blocks.
fn list(folder: &Path) -> io::Result<Vec<BackupFile>> {
    let open = |name: String| {
        let file = File::open(folder.join(&name)).ok()?;
        let modified = file.metadata().ok()?.modified().ok()?;
        let head = read_head(file)?;
        // Only the tail has a checksum. With a changed version, a file would be kept in place of newer ones.
        name.ends_with(&format!("-v{}{SUFFIX}", head.version)).then_some(BackupFile { name, head, modified })
    };
    match names(folder, SUFFIX) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        names => Ok(names?.into_iter().filter_map(open).collect()),
    }
}

/// Blocks.
fn read_head(file: File) -> Option<BackupHead> {
    Some(BackupReader::open(BufReader::new(file)).ok()?.head().clone())
}

async fn list_async(folder: &Path) -> io::Result<Vec<BackupFile>> {
    let folder = folder.to_owned();
    spawn_blocking(move || list(&folder)).await?
}

/// Names of backups in the folder, oldest first: the name begins with the time.
fn names(folder: &Path, suffix: &str) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(folder)? {
        if let Ok(name) = entry?.file_name().into_string()
            && name.strip_suffix(suffix).is_some_and(is_ours)
        {
            names.push(name);
        }
    }
    names.sort();
    Ok(names)
}

/// Returns true if a name without its ending is one that [`write()`] gives: nothing else is ever removed.
fn is_ours(stem: &str) -> bool {
    let parts = stem.strip_prefix(PREFIX).and_then(|stem| stem.split_once("-v"));
    parts.is_some_and(|(time, version)| {
        let is_time = time.len() == 16
            && time.bytes().enumerate().all(|(at, byte)| match at {
                8 => byte == b'T',
                15 => byte == b'Z',
                _ => byte.is_ascii_digit(),
            });
        is_time && !version.is_empty() && version.bytes().all(|byte| byte.is_ascii_digit())
    })
}

/// UTC to the second: `20260131T235959Z`.
fn timestamp(at: SystemTime) -> String {
    let at = jiff::Timestamp::try_from(at.max(UNIX_EPOCH)).unwrap_or(jiff::Timestamp::MAX);
    at.strftime("%Y%m%dT%H%M%SZ").to_string()
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_utc() {
        for (seconds, expected) in [
            (0, "19700101T000000Z"),
            (951_782_400, "20000229T000000Z"),
            (1_709_251_199, "20240229T235959Z"),
            (1_709_251_200, "20240301T000000Z"),
            (4_102_444_799, "20991231T235959Z"),
        ] {
            assert_eq!(timestamp(UNIX_EPOCH + Duration::from_secs(seconds)), expected);
        }
        assert_eq!(timestamp(UNIX_EPOCH - Duration::from_secs(1)), "19700101T000000Z");
    }
}
