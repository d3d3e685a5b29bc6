//! Opens or creates a data folder: the lock, the checks, and the refusals.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use rusqlite::config::DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE;
use rusqlite::{Connection, MAIN_DB, TransactionBehavior};

use super::directory::{Directory, private_file};
use super::disk::{Disk, sync_folder};
use super::error::{Fault, OpenError, OtherMode};
use super::layout::{LAYOUT, check_tables, create_tables};
use super::node_state::NodeState;
use super::writer::Writer;
use super::{Database, Facts, HighWaterMark, Identity, STARTS, WRITE_START, database_file, fsync};
use crate::config::Synchronous;
use crate::mode::Mode;
use crate::store::NewerFormat;

const MARK_FILE: &str = "mark";
const LOCK_FILE: &str = "lock";

/// What a directory is for.
#[derive(Clone, Copy)]
pub(crate) struct Contents {
    /// The mode of its node.
    pub mode: Mode,
    /// Fails if the mode's own files cannot be read or have a newer format. Called before anything is changed.
    pub check_formats: fn(&Path) -> io::Result<()>,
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

/// Returns true if this folder contains the data of a node in this mode.
pub(crate) fn exists(folder: &Path, mode: Mode) -> bool {
    // If that cannot be told, opening it says why.
    folder.join(database_file(mode)).try_exists().unwrap_or(true)
}

/// Opens the folder, or makes it with the id `storage_id` if there is none or it is empty. Checks every row, and migrates an older
/// layout. Blocks.
pub(crate) fn open(
    folder: &Path,
    contents: Contents,
    storage_id: u64,
    synchronous: Synchronous,
    disk: &Disk,
) -> Result<Opened, OpenError> {
    let (mut writer, identity, facts, start) = load(folder, contents, storage_id, synchronous, disk)?;
    let migrates = writer.state.is_layout_1;
    // On disk before another node learns of this start: otherwise the next one could have the same numbers.
    let is_start_counted = match writer.save_state() {
        Ok(()) => synchronous == Synchronous::Full,
        // A full disk is no reason not to start.
        Err(Fault::Failed(error)) if !migrates => {
            tracing::warn!("the number of this start cannot be written to {}: {error}", folder.display());
            false
        }
        Err(fault) => return Err(fault.in_folder(folder, contents.mode)),
    };
    if migrates {
        tracing::info!(folder = %folder.display(), "{} was migrated to layout {LAYOUT}", database_file(contents.mode));
    }
    let database = start_thread(folder, writer, disk)?;
    Ok(Opened { database, identity, facts, start, is_start_counted })
}

/// The same, but the database stays as it is until the first write, so the release that wrote it can still open it. Blocks.
pub(crate) fn open_unchanged(
    folder: &Path,
    contents: Contents,
    storage_id: u64,
    disk: &Disk,
) -> Result<Opened, OpenError> {
    let (writer, identity, facts, start) = load(folder, contents, storage_id, Synchronous::Full, disk)?;
    let database = start_thread(folder, writer, disk)?;
    Ok(Opened { database, identity, facts, start, is_start_counted: false })
}

fn start_thread(folder: &Path, writer: Writer, disk: &Disk) -> Result<Database, OpenError> {
    Database::start(writer, disk).map_err(|error| OpenError::Folder { folder: folder.to_owned(), error })
}

/// Locks and checks the folder. The numbers of this start, of which [`Opened::start`] is returned, wait for the first transaction.
fn load(
    folder: &Path,
    Contents { mode, check_formats }: Contents,
    storage_id: u64,
    synchronous: Synchronous,
    disk: &Disk,
) -> Result<(Writer, Identity, Facts, u64), OpenError> {
    let system = |error| OpenError::Folder { folder: folder.to_owned(), error };
    let damaged = |what: String| OpenError::Damaged { folder: folder.to_owned(), what };
    let failed = |fault: Fault| fault.in_folder(folder, mode);
    let name = database_file(mode);
    create_folder(folder).map_err(system)?;
    let permissions = fs::metadata(folder).map_err(system)?.permissions();
    if permissions.readonly() {
        return Err(OpenError::ReadOnly { folder: folder.to_owned() });
    }
    let directory = Directory::open(folder).map_err(system)?;
    // SQLite locks only its own file. This lock covers the mark and the snapshots too.
    let lock = lock(folder, LOCK_FILE)?;
    let (database, mark) = (folder.join(name), folder.join(MARK_FILE));
    let other = database_file(if mode == Mode::Raft { Mode::Quorum } else { Mode::Raft });
    if folder.join(other).exists() {
        return Err(system(io::Error::other(OtherMode(other))));
    }
    check_access(folder, name).map_err(system)?;
    check_formats(folder).map_err(system)?;
    let has_mark = mark.exists();
    if has_mark {
        HighWaterMark::check_format(&mark).map_err(system)?;
    }
    // Checked before SQLite opens the file, because that would create an empty one.
    if has_mark && !database.exists() {
        return Err(damaged(format!("{name} is missing")));
    }
    if !database.exists() {
        // SQLite would let everybody read it. The write-ahead log gets the same mode.
        private_file().create(true).truncate(false).open(&database).map_err(system)?;
    }
    let mut connection = connect(folder, name).map_err(failed)?;
    // A database without a number is new or damaged, which `prepare` finds out.
    if let Some(found) = NodeState::foreign_layout(&connection) {
        NewerFormat::check(name, found, LAYOUT).map_err(|newer| system(newer.into()))?;
    }
    let state = prepare(&mut connection, storage_id, has_mark, synchronous).map_err(failed)?;
    let mut writer = Writer::new(connection, state, directory.clone(), mode, lock);
    let (identity, facts) = writer.load().map_err(failed)?;
    let there = writer.acknowledged();
    // The mark is created after the database, and before anything is acknowledged.
    let mark = match has_mark {
        true => HighWaterMark::open(&mark)
            .map_err(system)?
            .ok_or_else(|| damaged(format!("{MARK_FILE} is unreadable")))?,
        false if there.last.is_none() && there.vote.is_none() => {
            HighWaterMark::create(folder, MARK_FILE).map_err(system)?
        }
        false => return Err(damaged(format!("{MARK_FILE} is missing next to {name}"))),
    };
    if !mark.acknowledged().is_held_by(&there) {
        let what = format!("it acknowledged {}, and holds {there}", mark.acknowledged());
        return Err(OpenError::Behind { folder: folder.to_owned(), what });
    }
    if identity.is_reverted {
        return Err(OpenError::Reverted { folder: folder.to_owned() });
    }
    directory.pin(&[name, &format!("{name}-wal"), MARK_FILE]);
    // The files were opened by name, and checking a long log takes time.
    directory.check().map_err(system)?;
    warn_if_public(folder, &database);
    warn_if_borrowed(folder, &database);
    writer.set_mark(mark, synchronous);
    let start = next_start(writer.state.number(WRITE_START).unwrap_or_default(), disk);
    writer.state.put(WRITE_START, start);
    writer.stored_by.load(&mut writer.state, identity.start);
    writer.state.put(STARTS, identity.start);
    Ok((writer, identity, facts, start))
}

/// For a test: a database that may not grow beyond that many pages.
#[cfg(test)]
pub(super) fn open_with_pages(folder: &Path, pages_max: u32) -> Result<Opened, OpenError> {
    let opened = open(
        folder,
        Contents { mode: Mode::Raft, check_formats: |_| Ok(()) },
        0,
        Synchronous::Full,
        &Disk::Threads,
    )?;
    let (done, set) = std::sync::mpsc::channel();
    opened.database.send(super::Request::LimitPages { pages_max, done });
    let _ = set.recv();
    Ok(opened)
}

/// Locks the file of this name, for as long as the result is kept.
pub(crate) fn lock(folder: &Path, name: &str) -> Result<File, OpenError> {
    let system = |error| OpenError::Folder { folder: folder.to_owned(), error };
    let lock = private_file().create(true).truncate(false).open(folder.join(name)).map_err(system)?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(OpenError::InUse { folder: folder.to_owned() }),
        Err(TryLockError::Error(error)) => Err(system(error)),
    }
}

/// Creates a node's directory, for its owner alone, if it is missing.
pub(crate) fn create_folder(folder: &Path) -> io::Result<()> {
    create_ignored_folder(folder, 0o700)
}

/// Creates a directory that git ignores, if it is missing: a commit would publish its secrets, and a stash would
/// take back acknowledged writes. Those above it get the usual mode and no `.gitignore`, because others may share
/// them.
pub(crate) fn create_ignored_folder(folder: &Path, mode: u32) -> io::Result<()> {
    let missing: Vec<&Path> = folder.ancestors().take_while(|folder| !folder.exists()).collect();
    folder.parent().map_or(Ok(()), fs::create_dir_all)?;
    let is_new = !folder.exists();
    DirBuilder::new().recursive(true).mode(mode).create(folder)?;

    if is_new {
        let mut gitignore = private_file().create(true).truncate(true).open(folder.join(".gitignore"))?;
        gitignore.write_all(b"*\n")?;
        fsync::all(&gitignore)?;
    }

    // The name of a new folder is durable only once the folder above it is synced.
    for above in missing.into_iter().filter_map(Path::parent) {
        sync_folder(if above.as_os_str().is_empty() { Path::new(".") } else { above })?;
    }
    Ok(())
}

/// The modes of what exists are the operator's, and are not changed.
fn warn_if_public(folder: &Path, database: &Path) {
    let allows = |path: &Path, bit: u32| fs::metadata(path).is_ok_and(|file| file.mode() & bit != 0);
    let is_reachable =
        folder.canonicalize().is_ok_and(|path| path.ancestors().all(|above| allows(above, 0o001)));
    if is_reachable && allows(database, 0o004) {
        tracing::warn!("every local user can read the data in {0}: run chmod -R go= {0}", folder.display());
    }
}

/// A node that root starts by hand on a service's directory writes its snapshots as root.
fn warn_if_borrowed(folder: &Path, database: &Path) {
    let owner = fs::metadata(database).map_or(0, |file| file.uid());
    if owner != 0 && rustix::process::geteuid().is_root() {
        tracing::warn!(
            "this node runs as root on the data of user {owner}, who cannot read the files that it creates: before \
             that user starts it again, run chown -R {owner} {}",
            folder.display()
        );
    }
}

/// Fails with the system's reason if a file cannot be read and written. SQLite gives none, or silently opens the file read-only.
fn check_access(folder: &Path, database: &str) -> io::Result<()> {
    for name in [database, &format!("{database}-wal"), MARK_FILE] {
        if let Err(error) = File::options().read(true).write(true).open(folder.join(name))
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(io::Error::new(error.kind(), format!("{name}: {error}")));
        }
    }
    Ok(())
}

/// Opens the database in such a way that reading and closing it changes no file.
fn connect(folder: &Path, database: &str) -> Result<Connection, Fault> {
    let has_wal = folder.join(format!("{database}-wal")).exists();
    let connection = Connection::open(folder.join(database))?;
    // Closing moves the write-ahead log into the database and removes it. That is wanted only for the empty one that a read creates.
    connection.set_db_config(SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, has_wal)?;
    // Set before WAL mode, so that SQLite keeps the index of the write-ahead log in memory and not in a shared file.
    connection.pragma_update(None, "locking_mode", "EXCLUSIVE")?;
    Ok(connection)
}

/// Checks the database and makes it ready for writes. A new one gets its tables.
fn prepare(
    connection: &mut Connection,
    storage_id: u64,
    has_mark: bool,
    synchronous: Synchronous,
) -> Result<NodeState, Fault> {
    connection.pragma_update(None, "journal_mode", "WAL")?;
    connection.pragma_update(None, "synchronous", synchronous.as_str())?;
    let tables: u32 = connection.query_row("SELECT count(*) FROM sqlite_schema", [], |row| row.get(0))?;
    // An empty database beside a mark has lost what it held: it gets no new tables, and is refused below.
    if tables == 0 && !has_mark {
        let transaction = connection.transaction_with_behavior(TransactionBehavior::Exclusive)?;
        create_tables(&transaction)?;
        let mut state = NodeState::default();
        state.note("storage_id", storage_id);
        state.save(&transaction)?;
        transaction.commit()?;
    }
    let soundness: String = connection.query_row("PRAGMA quick_check(1)", [], |row| row.get(0))?;
    if soundness != "ok" {
        return Err(Fault::Damaged(soundness));
    }
    // The file itself can be written: `check_access` has tried.
    if connection.is_readonly(MAIN_DB)? {
        return Err(Fault::Damaged("its header forbids writing".into()));
    }
    let state = NodeState::load(connection)?;
    check_tables(connection, state.is_layout_1)?;
    Ok(state)
}

/// The number of this start in the identities of writes. The clock keeps it above those that a folder put back from a copy has
/// forgotten, or a full disk did not take; a mere count would be below them.
fn next_start(last: u64, disk: &Disk) -> u64 {
    let now = match disk {
        Disk::Threads => SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis()),
        // Snapshots hold this number, and their size decides when the next is due: a seed would not repeat.
        Disk::Simulated(_) => 1 << 40,
    };
    u64::try_from(now).unwrap_or(u64::MAX).max(last + 1)
}
