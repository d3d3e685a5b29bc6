//! What the data of a cluster descends from. For both modes.
//!
//! A *history* is a raft cluster, or one epoch of a quorum-mode leader. It begins empty, or with the data that
//! another history had at some version. Versions order the writes of one history, but not those of two.

use serde::{Deserialize, Serialize};

use crate::store::backup::BackupHead;
use crate::store::{Checksum, Version};

/// The version after which a cluster continues that has lost an unknown number of writes: the time in
/// microseconds. No cluster has had more writes than that, so no watch position, entity tag or fencing token
/// of the lost history is given out again. It stays below 2^53, and so exact in every JSON parser, until 2255.
pub(crate) fn version_after_loss(unix_ms: u64) -> Version {
    unix_ms.saturating_mul(1_000)
}

/// The checksum of a [`Lineage::id`]. It has a fixed length, so a raft cluster's id can name its source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct History(u32);

impl History {
    /// The history with this id.
    pub(crate) fn of(id: &str) -> History {
        let mut checksum = Checksum::default();
        checksum.add_bytes(id.as_bytes());
        History(checksum.finish())
    }
}

/// The data of a history at one version. The default is an empty store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Point {
    /// The history that has given the version out.
    pub history: History,
    /// The data has every write up to this version.
    pub version: Version,
}

impl Point {
    /// The data of the history with this id.
    pub(crate) fn new(id: &str, version: Version) -> Point {
        Point { history: History::of(id), version }
    }

    /// The data in a backup.
    pub(crate) fn of(head: &BackupHead) -> Point {
        Point::new(head.history(), head.version)
    }
}

/// How a history has begun. The default is a start without data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Skip {
    /// The data that it has restored, recovered or taken over from the previous leader.
    pub from: Point,
    /// Its version until its first write.
    pub to: Version,
}

impl Skip {
    /// The id of a raft cluster that begins so. Every member stores the id before it takes any data.
    pub(crate) fn cluster_id(self, random: &str) -> String {
        let Skip { from: Point { history: History(source), version }, to } = self;
        format!("{random}-{source:08x}-{version}-{to}")
    }

    /// The inverse of [`Skip::cluster_id`].
    pub(crate) fn in_cluster_id(cluster_id: &str) -> Option<Skip> {
        let parts: Vec<&str> = cluster_id.split('-').collect();
        let [_, source, version, to] = parts[..] else { return None };

        let history = History(u32::from_str_radix(source, 16).ok()?);
        Some(Skip { from: Point { history, version: version.parse().ok()? }, to: to.parse().ok()? })
    }
}

/// Where the data of a cluster comes from, as far as a node that has just started knows.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lineage {
    /// What its backups are marked with: the cluster id in raft mode, the epoch in quorum mode.
    pub id: String,
    /// The cluster's version now.
    pub version: Version,
    /// How this history has begun. A raft cluster that a release before 0.12.0 has restored does not know.
    pub skip: Option<Skip>,
    /// Quorum mode: the epoch of which this one has every acknowledged write.
    pub parent: Option<String>,
    /// Quorum mode: the data came from followers, so what was lost before is still lost.
    pub is_restart: bool,
    /// This history or its parent, if it began without data, at some time before this node started.
    pub first: Option<String>,
}

impl Lineage {
    /// The lineage of a raft cluster that has reached `version`, for a member that had `started_at` on its disk.
    pub(crate) fn of_raft(id: String, version: Version, started_at: Version) -> Lineage {
        /// The year 2001: only a restore or a recovery leads to a higher version.
        const UNIX_MS_MIN: u64 = 1_000_000_000_000;

        let named = Skip::in_cluster_id(&id);
        let began_empty = named.is_none() && version < version_after_loss(UNIX_MS_MIN);
        let first = (began_empty && started_at > 0).then(|| id.clone());
        Lineage { id, version, skip: named.or(began_empty.then(Skip::default)), first, ..Lineage::default() }
    }
}
