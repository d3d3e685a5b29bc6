//! The errors of a data folder. They tell damaged contents from a disk that fails, because the advice for damage, to start empty,
//! would destroy a sound copy.

use std::io;
use std::path::{Path, PathBuf};

use rusqlite::ErrorCode;
use rustix::process::{getegid, geteuid};

use super::database_file;
use crate::mode::Mode;
use crate::store::NewerFormat;

/// Why a folder of data cannot be used. Every message names the folder and what to do.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// It cannot be made, read or written, or a newer version wrote it. Its contents may be sound.
    #[error("the data directory {} cannot be used: {error}{}", .folder.display(), advice(.error))]
    Folder {
        /// The folder.
        folder: PathBuf,
        /// The system's error.
        error: io::Error,
    },
    /// Its permissions forbid writing.
    #[error("the data directory {} is read-only: a node has to write there; check DATA_DIR and its permissions", .folder.display())]
    ReadOnly {
        /// The folder.
        folder: PathBuf,
    },
    /// Another process has it.
    #[error("the data directory {} is in use by another process: give each node a DATA_DIR of its own", .folder.display())]
    InUse {
        /// The folder.
        folder: PathBuf,
    },
    /// Its contents cannot be understood.
    #[error(
        "the data directory {} is damaged: {what}; do not repair it by hand: remove this member from the cluster, and let \
         the node join again with an empty directory. If no other member has the data, restore a backup", .folder.display()
    )]
    Damaged {
        /// The folder.
        folder: PathBuf,
        /// The damage.
        what: String,
    },
    /// The database lacks state that the node has acknowledged.
    #[error(
        "the data directory {} has lost its newest entries: {what}; a node that went on would have forgotten what it \
         promised. Was raft.sqlite put back from a copy, or is raft.sqlite-wal missing or damaged? Remove this member \
         from the cluster, and let the node join again with an empty directory", .folder.display()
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
        "the data directory {} is an older copy: other members know more of this one than it does itself, so it has forgotten \
         what it promised, and must not vote again. Remove this member from the cluster, and let the node join again with an empty directory",
        .folder.display()
    )]
    Reverted {
        /// The folder.
        folder: PathBuf,
    },
}

/// The directory holds the database of the other mode.
#[derive(Debug, thiserror::Error)]
#[error(
    "it holds the data of the other MODE ({0}); nothing was changed: check MODE and DATA_DIR, and move data between the modes with a backup"
)]
pub(super) struct OtherMode(pub &'static str);

fn advice(error: &io::Error) -> String {
    let (user, group) = (geteuid().as_raw(), getegid().as_raw());
    match error.get_ref() {
        Some(cause) if cause.is::<NewerFormat>() || cause.is::<OtherMode>() => String::new(),
        _ if error.kind() == io::ErrorKind::PermissionDenied => format!(
            "; the node runs as user {user}: check DATA_DIR, its owner and its permissions, and those of its files. To give \
             it to that user, run chown -R {user}:{group} on it"
        ),
        // SQLite does not say whether it lacked a permission.
        _ => format!(
            "; check DATA_DIR, its owner and its permissions, those of its files, and the free space and inodes of its \
             disk. The node runs as user {user}"
        ),
    }
}

/// Why the database cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    /// It does not hold what was written.
    #[error("{0}")]
    Damaged(String),
    #[error("another process has locked it")]
    Locked,
    /// The system has failed. The contents may be sound.
    #[error("{0}")]
    Failed(String),
}

impl Fault {
    /// The error that names the file and says what to do.
    pub(super) fn in_folder(self, folder: &Path, mode: Mode) -> OpenError {
        let (folder, what) = (folder.to_owned(), format!("{}: {self}", database_file(mode)));
        match self {
            Fault::Damaged(_) => OpenError::Damaged { folder, what },
            Fault::Locked => OpenError::InUse { folder },
            Fault::Failed(_) => OpenError::Folder { folder, error: io::Error::other(what) },
        }
    }
}

impl From<rusqlite::Error> for Fault {
    fn from(error: rusqlite::Error) -> Fault {
        match error.sqlite_error_code() {
            Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked) => Fault::Locked,
            // `Unknown` is a missing table or column, `None` a missing row or a value of the wrong type.
            Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase | ErrorCode::Unknown) | None => {
                Fault::Damaged(error.to_string())
            }
            Some(_) => Fault::Failed(error.to_string()),
        }
    }
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Fault {
        Fault::Failed(error.to_string())
    }
}
