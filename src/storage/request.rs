//! The requests to the database's thread.

use std::io;
use std::ops::Range;
#[cfg(test)]
use std::sync::mpsc::Sender;

use tokio::sync::oneshot;

use super::{FoundedOn, Founding, LogPosition, LogRow, VoteRecord};

/// Called with the result of a write, on the database thread, once it is on disk.
pub(crate) type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A request to the thread.
pub(super) enum Request {
    /// Entries that follow the last one.
    Append {
        rows: Vec<LogRow>,
        done: Done,
    },
    Vote {
        vote: VoteRecord,
        done: Done,
    },
    /// Take back the entries after this index.
    Truncate {
        after: Option<u64>,
    },
    /// Forget the entries up to here.
    Purge {
        through: LogPosition,
    },
    JoinCluster {
        cluster_id: String,
        done: Done,
    },
    /// A founding begins.
    BeginFounding {
        origin: FoundedOn,
        done: Done,
    },
    /// A founding has ended.
    Found {
        founding: Founding,
        done: Done,
    },
    /// Something about the node itself that is true from now on.
    Remember {
        what: &'static str,
        value: String,
        done: Done,
    },
    Read {
        indexes: Range<u64>,
        bytes_max: usize,
        reply: oneshot::Sender<io::Result<Vec<LogRow>>>,
    },
    #[cfg(test)]
    LimitPages {
        pages_max: u32,
        done: Sender<()>,
    },
    /// Write what could wait, then end the thread.
    Stop,
}

impl Request {
    /// Returns true if it needs a transaction.
    pub(super) fn is_write(&self) -> bool {
        match self {
            Request::Read { .. } | Request::Stop => false,
            #[cfg(test)]
            Request::LimitPages { .. } => false,
            _ => true,
        }
    }
}
