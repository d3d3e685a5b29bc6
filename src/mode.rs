//! The mode of a cluster, and the durability of its writes.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The mode of replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// A fixed leader, a write quorum, injected delays.
    Quorum,
    /// An elected leader, log and votes on disk.
    Raft,
}

impl Mode {
    /// As settings, answers and backups name it.
    pub fn as_str(self) -> &'static str {
        match self {
            Mode::Quorum => "quorum",
            Mode::Raft => "raft",
        }
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Where the quorum must hold a write before it is acknowledged. Raft mode always waits for the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Durability {
    /// In memory. Followers that have a disk sync it a moment later. Stored records that name none mean this.
    #[default]
    Memory,
    /// Synced to disk, with every write that was acknowledged before it began.
    Disk,
}

impl Durability {
    /// As settings, parameters and responses name it.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Durability::Memory => "memory",
            Durability::Disk => "disk",
        }
    }
}

impl FromStr for Durability {
    type Err = String;

    fn from_str(text: &str) -> Result<Durability, String> {
        let is_named = |known: &Durability| text.eq_ignore_ascii_case(known.as_str());
        [Durability::Memory, Durability::Disk]
            .into_iter()
            .find(is_named)
            .ok_or_else(|| "must be memory or disk".into())
    }
}

impl fmt::Display for Durability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The followers whose data a starting leader needs in quorum mode: F − W + 1, which meet the holders of every
/// write. At W = F it is a majority: with a single one, the commit quorum would be all, and a dead follower could
/// never be replaced.
pub(crate) fn recovery_quorum(followers: usize, write_quorum: usize) -> usize {
    if write_quorum < followers { followers - write_quorum + 1 } else { followers / 2 + 1 }
}
