//! What is measured: rows of work, and the systems that run each. Tables of data, and pure. Pure.
//!
//! Owns the lists [`compare`], [`growth`] and [`raft`]. Refuses to know how anything is measured.

use std::time::Duration;

use quorate::bench::ideal::Uniform;
use quorate::bench::report::numbers::thousands;
use serde::{Deserialize, Serialize};

use crate::peers::Peer;
use crate::peers::Peer::{Bare, Etcd, EtcdGrpc, Plain, Quorate, Raft, Redis, Valkey};

/// The delays that are injected where there are any.
pub(super) const DELAY: Uniform = Uniform { min: Duration::from_micros(100), max: Duration::from_millis(1) };

/// Writes of a transaction.
pub(super) const TRANSACTION_WRITES: usize = 10;

/// What a client asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Write,
    /// The same with a new `Idempotency-Key` each time, as the client libraries send it. Other systems have no such
    /// thing, and get their usual write.
    IdempotentWrite,
    /// `PUT /kv/{key}` with a header that says nothing to the node: what [`Operation::RetryablePut`] is compared with.
    Put,
    /// The same with an `Idempotency-Key` of its own.
    RetryablePut,
    /// [`TRANSACTION_WRITES`] writes in one step.
    Transaction,
    /// Of a node's own copy.
    Read,
    LinearizableRead,
}

/// Which nodes the clients talk to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Leader,
    /// One that does not lead.
    Follower,
    /// All of them, in turn.
    All,
}

/// What clients do, and to what kind of cluster.
#[derive(Clone, Debug)]
pub(super) struct Work {
    pub operation: Operation,
    pub target: Target,
    /// Each with one request under way.
    pub clients: usize,
    /// Followers that a write waits for; none leaves it to the nodes.
    pub quorum: Option<usize>,
    pub followers: usize,
    pub keys: u64,
    pub value_bytes: usize,
    /// 0.1 to 1 ms before each message to a follower.
    pub has_delay: bool,
    pub last_follower: LastFollower,
    /// Not of raft mode and etcd, which always sync.
    pub disks: Disks,
}

/// The use that followers make of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disks {
    None,
    /// Writes are acknowledged from memory: `durability=memory`, or `appendfsync everysec` and `WAIT`.
    Background,
    /// Writes wait for the syncs of their quorum: `durability=disk`, or `appendfsync always` and `WAITAOF`.
    Synced,
}

/// The condition of one of the followers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LastFollower {
    Fast,
    /// Behind a slow link.
    Slow,
    /// Killed before the load begins.
    Dead,
}

/// What rows change one thing of.
pub(super) const BASE: Work = Work {
    operation: Operation::Write,
    target: Target::Leader,
    clients: 64,
    quorum: Some(3),
    followers: 5,
    keys: 100,
    value_bytes: 64,
    has_delay: false,
    last_follower: LastFollower::Fast,
    disks: Disks::None,
};

impl Work {
    /// Writes of 64 clients: to the leader of five followers, or of three nodes that keep them on disk.
    pub(super) fn usual(peer: Peer) -> Work {
        if peer.is_durable() { durable(3) } else { BASE }
    }
}

/// One line of work.
pub(super) struct Row {
    /// For `--rows`, as is its [`Row::group`].
    pub name: String,
    pub title: String,
    /// Its label on the axis of a picture, if its group has one.
    pub tick: String,
    pub work: Work,
    pub peers: &'static [Peer],
}

/// What measuring one row on one system gave.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Figures {
    pub operations: u64,
    pub per_second: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub errors: u64,
    pub first_error: Option<String>,
    /// Processor time for one operation: of all nodes, of the leader alone, of the load.
    pub nodes_cpu_us: f64,
    pub leader_cpu_us: f64,
    pub load_cpu_us: f64,
    /// Processors that everybody else on the machine used meanwhile.
    pub foreign_cores: f64,
}

fn row(name: impl Into<String>, title: impl Into<String>, peers: &'static [Peer], work: Work) -> Row {
    Row { name: name.into(), title: title.into(), tick: String::new(), work, peers }
}

impl Row {
    /// What stands before the first `-` of its name.
    pub(super) fn group(&self) -> &str {
        self.name.split('-').next().unwrap_or_default()
    }
}

fn titled(count: usize, what: &str) -> String {
    format!("{count} {what}{}", if count == 1 { "" } else { "s" })
}

/// What an `Idempotency-Key` costs: the same writes without and with one, in rows of these names.
fn retries(names: [&'static str; 2], who: &str, peers: &'static [Peer], work: Work) -> [Row; 2] {
    let puts = |name: &str, with: &str, operation| {
        row(name, format!("{who}, `PUT /kv/{{key}}`{with}"), peers, Work { operation, ..work })
    };
    [
        puts(names[0], "", Operation::Put),
        puts(names[1], " with an `Idempotency-Key`", Operation::RetryablePut),
    ]
}

/// Quorum mode compared with other systems.
pub(super) fn compare() -> Vec<Row> {
    let delayed = |quorum| {
        let work = Work { clients: 1, quorum: Some(quorum), has_delay: true, ..BASE };
        let title = format!("1 client, 0.1–1 ms delays, quorum {quorum}");
        row(format!("delay-k{quorum}"), title, &[Quorate, Plain], work)
    };
    let large = |kib: usize| {
        let work = Work { clients: 16, value_bytes: kib << 10, ..BASE };
        row(format!("large-{kib}"), format!("16 clients, {kib} KiB values"), &[Quorate, Valkey, Redis], work)
    };
    let writes = |clients: usize| {
        let title = format!("{}, no delay", titled(clients, "client"));
        let work = Work { clients, ..BASE };
        row(format!("write-{clients}"), title, &[Quorate, Valkey, Redis, Bare, Plain], work)
    };
    let on_disk = |name: &str, clients: usize, disks| {
        let title = format!("{}, followers with disks, `{name}`", titled(clients, "client"));
        // A lone `WAITAOF` waits about a second for the replicas' report.
        let peers: &[Peer] = if clients == 1 { &[Quorate] } else { &[Quorate, Valkey] };
        row(format!("{name}-{clients}"), title, peers, Work { clients, disks, ..BASE })
    };
    let [put, retry] = retries(["put-64", "retry-64"], "64 clients", &[Quorate], BASE);
    vec![
        delayed(1),
        delayed(3),
        delayed(5),
        writes(64),
        row("delay-64", "64 clients, 0.1–1 ms delays", &[Quorate, Plain], Work { has_delay: true, ..BASE }),
        writes(16),
        writes(256),
        writes(1),
        on_disk("memory", 64, Disks::Background),
        on_disk("disk", 64, Disks::Synced),
        on_disk("disk", 1, Disks::Synced),
        large(4),
        large(64),
        large(512),
        row(
            "read-64",
            "64 clients, `GET /read` on one node",
            &[Quorate, Bare],
            Work { operation: Operation::Read, ..BASE },
        ),
        row(
            "idempotent-64",
            "64 clients, `POST /write` with an `Idempotency-Key`",
            &[Quorate, Valkey, Redis],
            Work { operation: Operation::IdempotentWrite, ..BASE },
        ),
        put,
        retry,
        row(
            "txn-64",
            "64 clients, 10 writes in a transaction",
            &[Quorate],
            Work { operation: Operation::Transaction, ..BASE },
        ),
    ]
}

/// How this project's cost grows with one thing at a time.
pub(super) fn growth() -> Vec<Row> {
    let one = |group: &str, value: usize, title: String, work: Work| Row {
        tick: thousands(value as f64),
        ..row(format!("{group}-{value}"), title, &[Quorate, Valkey, Redis], work)
    };
    let clients = [1, 4, 16, 64, 256, 1024]
        .map(|clients| one("clients", clients, titled(clients, "client"), Work { clients, ..BASE }));
    let values = [16, 256, 4096, 65_536, 524_288].map(|value_bytes| {
        let title = match value_bytes / 1024 {
            0 => format!("{value_bytes} B values"),
            kib => format!("{kib} KiB values"),
        };
        one("values", value_bytes, title, Work { value_bytes, ..BASE })
    });
    let keys = [100, 1000, 10_000, 100_000, 1_000_000].map(|keys| {
        one("keys", keys, format!("{} keys", thousands(keys as f64)), Work { keys: keys as u64, ..BASE })
    });
    let followers = [1, 3, 5, 9, 15].map(|followers| {
        let quorum = followers / 2 + 1;
        let title = format!("{}, quorum {quorum}", titled(followers, "follower"));
        one("followers", followers, title, Work { followers, quorum: Some(quorum), ..BASE })
    });
    let slow = |name: &str, title: &str, quorum, last_follower| {
        let work = Work { quorum: Some(quorum), last_follower, ..BASE };
        let tick = format!("{last_follower:?}, {quorum}").to_lowercase();
        Row { tick, ..row(format!("slow-{name}"), title, &[Quorate], work) }
    };
    let slow = [
        slow("none", "five fast followers, quorum 3", 3, LastFollower::Fast),
        slow("dead", "one dead, quorum 3", 3, LastFollower::Dead),
        slow("one", "one 20 ms away, quorum 3", 3, LastFollower::Slow),
        slow("all", "one 20 ms away, quorum 5", 5, LastFollower::Slow),
    ];
    clients.into_iter().chain(values).chain(keys).chain(followers).chain(slow).collect()
}

/// Raft mode: a majority of `nodes` has it on disk.
fn durable(nodes: usize) -> Work {
    Work { followers: nodes - 1, quorum: None, ..BASE }
}

/// Raft mode compared with etcd, and how it grows with the nodes.
pub(super) fn raft() -> Vec<Row> {
    const ALL: &[Peer] = &[Raft, Etcd, EtcdGrpc];
    let writes = |clients: usize, nodes: usize| {
        let title = format!("{nodes} nodes, {}", titled(clients, "client"));
        row(format!("write-{clients}-{nodes}"), title, ALL, Work { clients, ..durable(nodes) })
    };
    let [put, retry] = retries(["put-64-3", "retry-64-3"], "3 nodes, 64 clients", &[Raft], durable(3));
    let reads = |name: &str, whom: &str, target| {
        let title = format!("3 nodes, 64 clients, linearizable reads {whom}");
        row(name, title, ALL, Work { operation: Operation::LinearizableRead, target, ..durable(3) })
    };
    let local = [1, 3, 5].map(|nodes| {
        let title = format!("{}, 64 clients, each node's own copy", titled(nodes, "node"));
        let work = Work { operation: Operation::Read, target: Target::All, ..durable(nodes) };
        row(format!("local-{nodes}"), title, &[Raft], work)
    });
    let rows = [
        writes(64, 3),
        writes(256, 3),
        writes(1, 3),
        writes(16, 3),
        writes(64, 5),
        writes(64, 7),
        row(
            "forward-64",
            "3 nodes, 64 clients, writes at a follower",
            ALL,
            Work { target: Target::Follower, ..durable(3) },
        ),
        row(
            "txn-64-3",
            "3 nodes, 64 clients, 10 writes in a transaction",
            &[Raft, Etcd],
            Work { operation: Operation::Transaction, ..durable(3) },
        ),
        row(
            "idempotent-64-3",
            "3 nodes, 64 clients, `POST /write` with an `Idempotency-Key`",
            ALL,
            Work { operation: Operation::IdempotentWrite, ..durable(3) },
        ),
        put,
        retry,
        reads("linear-leader", "at the leader", Target::Leader),
        reads("linear-follower", "at a follower", Target::Follower),
    ];
    rows.into_iter().chain(local).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn rows_have_names_of_their_own_and_work_that_can_be_done() {
        for rows in [compare(), growth(), raft()] {
            let mut names = BTreeSet::new();
            for Row { name, work, .. } in &rows {
                assert!(names.insert(name), "{name}");
                assert!(work.quorum <= Some(work.followers) && work.value_bytes >= 16, "{name}");
            }
        }
    }
}
