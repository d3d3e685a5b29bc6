//! Every fsync in a data directory goes through here, so that a simulation knows what a power cut may take.
//!
//! A simulated cluster runs in one thread, and so does its observer. To the observer, a file that is synced in another way is not synced.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::path::Path;

use rusqlite::Connection;

use crate::directory_sync::sync_directory;

/// The value of `PRAGMA synchronous` from which on SQLite syncs its write-ahead log at each commit.
const SYNCHRONOUS_FULL: u8 = 2;

/// A step towards durability.
#[derive(Clone, Copy)]
pub enum DiskEvent<'a> {
    /// This file or directory is about to be synced.
    Fsync(&'a File),
    /// SQLite is about to commit a transaction.
    Committing {
        /// The database's file.
        database: &'a Path,
        /// SQLite will sync it.
        is_synced: bool,
    },
    /// SQLite has committed a transaction to this database.
    Committed(&'a Path),
}

/// An error fails the step.
type Observer = fn(DiskEvent<'_>) -> io::Result<()>;

thread_local! {
    static OBSERVER: Cell<Option<Observer>> = const { Cell::new(None) };
}

/// Reports the events of this thread to `observer` from now on.
pub fn observe_disks(observer: Observer) {
    OBSERVER.set(Some(observer));
}

fn report(file: &File) -> io::Result<()> {
    OBSERVER.get().map_or(Ok(()), |observer| observer(DiskEvent::Fsync(file)))
}

/// [`File::sync_all`].
pub(crate) fn all(file: &File) -> io::Result<()> {
    report(file).and_then(|()| file.sync_all())
}

/// [`sync_directory`].
pub(super) fn directory(directory: &File) -> io::Result<()> {
    report(directory).and_then(|()| sync_directory(directory))
}

/// [`File::sync_data`].
pub(super) fn data(file: &File) -> io::Result<()> {
    report(file).and_then(|()| file.sync_data())
}

/// Runs a `commit`, which SQLite syncs by itself.
pub(super) fn commit<E: From<io::Error> + From<rusqlite::Error>>(
    connection: &Connection,
    commit: impl FnOnce() -> Result<(), E>,
) -> Result<(), E> {
    let Some(observer) = OBSERVER.get() else { return commit() };
    let database = Path::new(connection.path().unwrap_or_default());
    let synchronous: u8 = connection.pragma_query_value(None, "synchronous", |row| row.get(0))?;
    observer(DiskEvent::Committing { database, is_synced: synchronous >= SYNCHRONOUS_FULL })?;
    commit()?;
    Ok(observer(DiskEvent::Committed(database))?)
}
