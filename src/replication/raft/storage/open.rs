//! Opens or creates a data folder: the lock, the checks, and the refusals.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use rusqlite::config::DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE;
use rusqlite::{Connection, ErrorCode, OptionalExtension, TransactionBehavior};

use super::super::disk::{Disk, sync_folder};
use super::super::snapshot;
use super::writer::Writer;
use super::{Database, DurableState, Facts, HighWaterMark, Identity};
use crate::config::Synchronous;
use crate::store::NewerFormat;

/// The database within the folder.
const DATABASE_FILE: &str = "raft.sqlite";
const WAL_FILE: &str = "raft.sqlite-wal";
const MARK_FILE: &str = "mark";
const LOCK_FILE: &str = "lock";
/// The layout of tables and files that this program reads and writes. Every layout keeps its number in `node_state`.
const LAYOUT: u32 = 1;

/// Why a folder of data cannot be used. Every message names the folder and what to do.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// It cannot be made, read or written, or a newer version wrote it. Its contents may be sound.
    #[error("the data folder {} cannot be used: {error}{}", .folder.display(), advice(.error))]
    Folder {
        /// The folder.
        folder: PathBuf,
        /// The system's error.
        error: io::Error,
    },
    /// Its permissions forbid writing.
    #[error("the data folder {} is read-only: a node has to write there; check DATA_DIR and its permissions", .folder.display())]
    ReadOnly {
        /// The folder.
        folder: PathBuf,
    },
    /// Another process has it.
    #[error("the data folder {} is in use by another process: give each node a DATA_DIR of its own", .folder.display())]
    InUse {
        /// The folder.
        folder: PathBuf,
    },
    /// Its contents cannot be understood.
    #[error(
        "the data folder {} is damaged: {what}; do not mend it by hand: remove this member from the cluster, and let \
         the node join again with an empty folder", .folder.display()
    )]
    Damaged {
        /// The folder.
        folder: PathBuf,
        /// The damage.
        what: String,
    },
    /// The database lacks state that the node has acknowledged.
    #[error(
        "the data folder {} has lost its newest entries: {what}; a node that went on would have forgotten what it \
         promised. Was {DATABASE_FILE} put back from a copy, or left without {DATABASE_FILE}-wal? Remove this member \
         from the cluster, and let the node join again with an empty folder", .folder.display()
    )]
    Behind {
        /// The folder.
        folder: PathBuf,
        /// The acknowledged state, and the state that was found.
        what: String,
    },
    /// Other members have found that the node holds less than it has acknowledged, or does not know of one of its own
    /// starts.
    #[error(
        "the data folder {} is an older copy: other members know more of this one than it does itself, so it has forgotten \
         what it promised, and must not vote again. Remove this member from the cluster, and let the node join again with an empty folder",
        .folder.display()
    )]
    Reverted {
        /// The folder.
        folder: PathBuf,
    },
}

fn advice(error: &io::Error) -> &'static str {
    match error.get_ref() {
        Some(cause) if cause.is::<NewerFormat>() => "",
        _ => {
            "; check DATA_DIR, its owner and its permissions, those of its files, and the free space and inodes of its disk"
        }
    }
}

/// A database that has been opened, and what it held.
pub struct Opened {
    /// The handle.
    pub database: Database,
    /// The identity of the node.
    pub identity: Identity,
    /// Vote and ends of the log.
    pub facts: Facts,
    /// The number of this start in the identities of writes: higher than that of every start before.
    pub start: u64,
    /// True if [`Identity::start`] is on disk. If not, the next start may get the same number.
    pub is_start_counted: bool,
}

/// Returns true if this folder contains a node's data.
pub fn exists(folder: &Path) -> bool {
    // If that cannot be told, opening it says why.
    folder.join(DATABASE_FILE).try_exists().unwrap_or(true)
}

/// Opens the folder, or makes it with the id `storage_id` if there is none or it is empty. Blocks.
pub fn open(
    folder: &Path,
    storage_id: u64,
    synchronous: Synchronous,
    disk: &Disk,
) -> Result<Opened, OpenError> {
    let system = |error| OpenError::Folder { folder: folder.to_owned(), error };
    let damaged = |what: String| OpenError::Damaged { folder: folder.to_owned(), what };
    let failed = |error| database_error(folder, &error);
    create_folder(folder).map_err(system)?;
    let permissions = fs::metadata(folder).map_err(system)?.permissions();
    if permissions.readonly() {
        return Err(OpenError::ReadOnly { folder: folder.to_owned() });
    }
    // SQLite locks only its own file. This lock covers the mark and the snapshots too.
    let lock = lock(folder)?;
    let (database, mark) = (folder.join(DATABASE_FILE), folder.join(MARK_FILE));
    check_access(folder).map_err(system)?;
    snapshot::check_format(folder).map_err(system)?;
    let has_mark = mark.exists();
    if has_mark {
        HighWaterMark::check_format(&mark).map_err(system)?;
    }
    // Checked before SQLite opens the file, because that would create an empty one.
    if has_mark && !database.exists() {
        return Err(damaged(format!("{DATABASE_FILE} is missing")));
    }
    let mut connection = connect(folder).map_err(failed)?;
    // A database without a number is new or damaged, which `prepare` finds out.
    if let Some(found) = layout(&connection).ok().and_then(|layout| layout.parse().ok()) {
        NewerFormat::check(DATABASE_FILE, found, LAYOUT).map_err(|newer| system(newer.into()))?;
    }
    prepare(&mut connection, storage_id, has_mark, synchronous).map_err(failed)?;
    let mut writer = Writer::new(connection, folder.to_owned(), lock);
    let (identity, facts) = writer.load().map_err(failed)?;
    let there = writer.acknowledged();
    // The mark is created after the database, and before anything is acknowledged.
    let mark = match has_mark {
        true => HighWaterMark::open(&mark)
            .map_err(system)?
            .ok_or_else(|| damaged(format!("{MARK_FILE} is unreadable")))?,
        false if there == DurableState::default() => {
            HighWaterMark::create(folder, MARK_FILE).map_err(system)?
        }
        false => return Err(damaged(format!("{MARK_FILE} is missing beside {DATABASE_FILE}"))),
    };
    if !mark.acknowledged().is_held_by(&there) {
        let what = format!("it acknowledged {}, and holds {there}", mark.acknowledged());
        return Err(OpenError::Behind { folder: folder.to_owned(), what });
    }
    if identity.is_reverted {
        return Err(OpenError::Reverted { folder: folder.to_owned() });
    }
    // Only now: a folder that is refused stays as it is.
    let start = next_start(&writer.connection).map_err(failed)?;
    writer.set_mark(mark, synchronous);
    let counted = writer.count_start(identity.start);
    if let Err(error) = &counted {
        // A full disk is no reason not to start.
        tracing::warn!("the number of this start cannot be written to {}: {error}", folder.display());
    }
    let database = Database::start(folder.to_owned(), writer, disk).map_err(system)?;
    let is_start_counted = counted.is_ok() && synchronous == Synchronous::Full;
    Ok(Opened { database, identity, facts, start, is_start_counted })
}

/// For a test: a database that may not grow beyond that many pages.
#[cfg(test)]
pub(super) fn open_with_pages(folder: &Path, pages_max: u32) -> Result<Opened, OpenError> {
    let opened = open(folder, 0, Synchronous::Full, &Disk::Threads)?;
    let (done, set) = std::sync::mpsc::channel();
    opened.database.send(super::Request::LimitPages { pages_max, done });
    let _ = set.recv();
    Ok(opened)
}

fn lock(folder: &Path) -> Result<File, OpenError> {
    let system = |error| OpenError::Folder { folder: folder.to_owned(), error };
    let options = File::options().read(true).write(true).create(true).truncate(false).clone();
    let lock = options.open(folder.join(LOCK_FILE)).map_err(system)?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(OpenError::InUse { folder: folder.to_owned() }),
        Err(TryLockError::Error(error)) => Err(system(error)),
    }
}

/// Makes the folder if it is missing, and those above it.
fn create_folder(folder: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = folder.ancestors().take_while(|folder| !folder.exists()).collect();
    fs::create_dir_all(folder)?;
    // The name of a new folder is durable only once the folder above it is synced.
    for above in missing.into_iter().filter_map(Path::parent) {
        sync_folder(if above.as_os_str().is_empty() { Path::new(".") } else { above })?;
    }
    Ok(())
}

/// Fails with the system's reason if a file cannot be read and written. SQLite gives none, or silently opens the file read-only.
fn check_access(folder: &Path) -> io::Result<()> {
    for name in [DATABASE_FILE, WAL_FILE, MARK_FILE] {
        if let Err(error) = File::options().read(true).write(true).open(folder.join(name))
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(io::Error::new(error.kind(), format!("{name}: {error}")));
        }
    }
    Ok(())
}

/// Opens the database in such a way that reading and closing it changes no file.
fn connect(folder: &Path) -> rusqlite::Result<Connection> {
    let has_wal = folder.join(WAL_FILE).exists();
    let connection = Connection::open(folder.join(DATABASE_FILE))?;
    // Closing moves the write-ahead log into the database and removes it. That is wanted only for the empty one that a read creates.
    connection.set_db_config(SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, has_wal)?;
    // Set before WAL mode, so that SQLite keeps the index of the write-ahead log in memory and not in a shared file.
    connection.pragma_update(None, "locking_mode", "EXCLUSIVE")?;
    Ok(connection)
}

fn layout(connection: &Connection) -> rusqlite::Result<String> {
    connection.query_row("SELECT value FROM node_state WHERE key = 'layout'", [], |row| row.get(0))
}

/// Checks the database and makes it ready for writes. A new one gets its tables.
fn prepare(
    connection: &mut Connection,
    storage_id: u64,
    has_mark: bool,
    synchronous: Synchronous,
) -> rusqlite::Result<()> {
    connection.pragma_update(None, "journal_mode", "WAL")?;
    connection.pragma_update(None, "synchronous", synchronous.as_str())?;
    let tables: u32 = connection.query_row("SELECT count(*) FROM sqlite_schema", [], |row| row.get(0))?;
    // An empty database beside a mark has lost what it held: it gets no new tables, and is refused below.
    if tables == 0 && !has_mark {
        let transaction = connection.transaction_with_behavior(TransactionBehavior::Exclusive)?;
        transaction.execute_batch(
            "CREATE TABLE logs (
                 index_ INTEGER PRIMARY KEY,
                 term INTEGER NOT NULL,
                 command TEXT NOT NULL,
                 timestamp REAL NOT NULL
             );
             CREATE TABLE node_state (key TEXT PRIMARY KEY, value TEXT NOT NULL) WITHOUT ROWID;",
        )?;
        let put = "INSERT INTO node_state (key, value) VALUES (?1, ?2)";
        transaction.execute(put, ["layout", &LAYOUT.to_string()])?;
        transaction.execute(put, ["storage_id", &storage_id.to_string()])?;
        transaction.commit()?;
    }
    let sound: String = connection.query_row("PRAGMA quick_check(1)", [], |row| row.get(0))?;
    let wrong = |what: String| {
        rusqlite::Error::SqliteFailure(rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_CORRUPT), Some(what))
    };
    match (sound.as_str(), layout(connection)?) {
        ("ok", layout) if layout.parse() == Ok(LAYOUT) => {
            connection.set_db_config(SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, false).map(drop)
        }
        ("ok", other) => Err(wrong(format!("{other:?} is not the number of a layout"))),
        (problem, _) => Err(wrong(problem.to_owned())),
    }
}

/// Takes the number of this start for the identities of writes, which is on disk before a write bears it. The clock keeps it
/// above those that a folder put back from a copy has forgotten; a mere count would be below them.
fn next_start(connection: &Connection) -> rusqlite::Result<u64> {
    let last: Option<String> = connection
        .query_row("SELECT value FROM node_state WHERE key = 'write_start'", [], |row| row.get(0))
        .optional()?;
    let last = last.and_then(|last| last.parse().ok()).unwrap_or(0u64);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis());
    let start = u64::try_from(now).unwrap_or(u64::MAX).max(last + 1);
    let put = "INSERT INTO node_state (key, value) VALUES ('write_start', ?1)
               ON CONFLICT (key) DO UPDATE SET value = excluded.value";
    // A full disk is no reason not to start: the clock will have gone on by the next one.
    if let Err(error) = connection.execute(put, [start.to_string()]) {
        tracing::warn!("the number of this start cannot be written: {error}");
    }
    Ok(start)
}

/// Only an error about the contents means damage. The advice for that, to start empty, would destroy a sound copy.
fn database_error(folder: &Path, error: &rusqlite::Error) -> OpenError {
    let (folder, what) = (folder.to_owned(), format!("{DATABASE_FILE}: {error}"));
    match error.sqlite_error_code() {
        Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked) => OpenError::InUse { folder },
        // `Unknown` is a missing table or column, `None` a missing row or a value of the wrong type.
        Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase | ErrorCode::Unknown) | None => {
            OpenError::Damaged { folder, what }
        }
        Some(_) => OpenError::Folder { folder, error: io::Error::other(what) },
    }
}
