//! The writes that a leader has recorded, in both modes: predictions are made from them.

use std::sync::Arc;

use crate::mode::Mode;
use crate::observe::rows::Row;

/// The newest settled rows.
#[derive(Clone, Debug)]
pub(crate) struct RecordedRows {
    /// Oldest first.
    pub rows: Vec<Arc<Row>>,
    /// For each row: the cycle of a client's connection.
    pub cycles_us: Vec<Option<u64>>,
    /// One write in that many is recorded now; 0: none.
    pub every: u64,
    /// The mode of the cluster.
    pub mode: Mode,
    /// Followers that must hold a write before it is acknowledged.
    pub write_quorum: usize,
    /// Followers there are.
    pub followers: usize,
}

/// Only a leader has rows, and this node does not lead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NotLeading {
    /// The leader's URL, if one is known.
    pub leader: Option<String>,
}
