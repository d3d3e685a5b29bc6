//! What is measured: rows of work, and the systems that run each. Tables of data, and pure.
//!
//! Owns the lists [`QUORUM`], [`DISKS`] and [`RAFT`]. Refuses to know how anything is measured.

use std::time::Duration;

use quorate::bench::ideal::Uniform;

use crate::peers::Peer;
use crate::peers::Peer::{Etcd, EtcdGrpc, Quorate, Raft, Valkey};

/// The delays that are injected where there are any.
pub(super) const DELAY: Uniform = Uniform { min: Duration::from_micros(100), max: Duration::from_millis(1) };

/// What a client asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Write,
    /// The same with a new `Idempotency-Key` each time, as the client libraries send it. Other systems have no such
    /// thing, and get their usual write.
    IdempotentWrite,
    LinearizableRead,
}

/// What clients do, and to what kind of cluster.
#[derive(Clone, Debug)]
pub(super) struct Work {
    pub operation: Operation,
    /// Each with one request under way.
    pub clients: usize,
    /// Followers that a write waits for; none leaves it to the nodes.
    pub quorum: Option<usize>,
    pub followers: usize,
    pub keys: u64,
    pub value_bytes: usize,
    /// 0.1 to 1 ms before each message to a follower.
    pub has_delay: bool,
    /// Not of raft mode and etcd, which always sync.
    pub disks: Disks,
}

/// The use that followers make of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disks {
    /// `DATA_DIR=:memory:` and `DURABILITY=memory`, or no append-only file and `WAIT`.
    None,
    /// Writes are acknowledged from memory: `durability=memory`, or `appendfsync everysec` and `WAIT`.
    Background,
    /// Writes wait for the syncs of their quorum: `durability=disk`, or `appendfsync always` and `WAITAOF`.
    Synced,
}

/// What rows change one thing of.
pub(super) const BASE: Work = Work {
    operation: Operation::Write,
    clients: 64,
    quorum: Some(3),
    followers: 5,
    keys: 100,
    value_bytes: 64,
    has_delay: false,
    disks: Disks::None,
};

/// Raft mode and etcd: a majority of three nodes has a write on disk.
const DURABLE: Work = Work { followers: 2, quorum: None, ..BASE };

impl Work {
    /// Writes of 64 clients: to the leader of five followers, or of three nodes that keep them on disk.
    pub(super) fn usual(peer: Peer) -> Work {
        if peer.is_durable() { DURABLE } else { BASE }
    }
}

/// One line of work.
pub(super) struct Row<W = Work> {
    /// Unique within its table.
    pub title: &'static str,
    pub work: W,
    pub peers: &'static [Peer],
}

/// What measuring one row on one system gave.
#[derive(Clone, Debug, Default)]
pub(super) struct Figures {
    pub per_second: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub errors: u64,
    pub first_error: Option<String>,
    /// The CPU time of all nodes for one operation.
    pub nodes_cpu_us: f64,
    /// Processors that everybody else on the machine used meanwhile.
    pub foreign_cores: f64,
}

const IN_MEMORY: &[Peer] = &[Quorate, Valkey];
const ON_DISK: &[Peer] = &[Raft, Etcd, EtcdGrpc];

const fn row(title: &'static str, peers: &'static [Peer], work: Work) -> Row {
    Row { title, work, peers }
}

/// Quorum mode without disks, compared with Valkey.
pub(super) const QUORUM: &[Row] = &[
    row("1 writer", IN_MEMORY, Work { clients: 1, ..BASE }),
    row("64 writers", IN_MEMORY, BASE),
    row("64 writers, idempotent", IN_MEMORY, Work { operation: Operation::IdempotentWrite, ..BASE }),
];

/// Quorum mode with disks, the default write first. Idle Valkey replicas report an fsync only once a second.
/// So Valkey has no row for one writer, and the `disk` rates leave out each client's last request.
pub(super) const DISKS: &[Row] = &[
    row("64 writers, `disk`", IN_MEMORY, Work { disks: Disks::Synced, ..BASE }),
    row("1 writer, `disk`", &[Quorate], Work { clients: 1, disks: Disks::Synced, ..BASE }),
    row("64 writers, `memory`", IN_MEMORY, Work { disks: Disks::Background, ..BASE }),
];

/// Raft mode compared with etcd.
pub(super) const RAFT: &[Row] = &[
    row("1 writer", ON_DISK, Work { clients: 1, ..DURABLE }),
    row("64 writers", ON_DISK, DURABLE),
    row("64 writers, idempotent", ON_DISK, Work { operation: Operation::IdempotentWrite, ..DURABLE }),
    row("64 readers", ON_DISK, Work { operation: Operation::LinearizableRead, ..DURABLE }),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn rows_have_titles_of_their_own_and_work_that_can_be_done() {
        for rows in [QUORUM, DISKS, RAFT] {
            let mut titles = BTreeSet::new();
            for Row { title, work, .. } in rows {
                assert!(titles.insert(title), "{title}");
                assert!(work.quorum <= Some(work.followers) && work.value_bytes >= 16, "{title}");
            }
        }
    }
}
