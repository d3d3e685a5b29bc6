//! The state of the data directory of a node, for `/metrics`.

use crate::observe::BucketCounts;

/// The data directory of a raft member, or of a follower in quorum mode.
#[derive(Clone, Debug)]
pub(crate) struct StorageStatus {
    /// Times of transactions until they were on disk, their syncs included.
    pub transactions: BucketCounts,
    /// Snapshots that this node has written since it started.
    pub snapshots: u64,
    /// Bytes of its files.
    pub bytes: u64,
    /// Bytes by which they may grow while the store keeps its size.
    pub needed: u64,
    /// The disk that it is on, if the system tells.
    pub disk: Option<DiskSpace>,
}

/// The space of a disk, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DiskSpace {
    /// All of it, without what is reserved for the system.
    pub size: u64,
    /// The bytes that this program may still use.
    pub available: u64,
}
