//! Raft mode: three or five members with real databases, four clients at any of them, and a hand that breaks things
//! ([`cluster`]). Every history is judged key by key ([`crate::linearizability`]), and versions, logs and end state as a
//! whole ([`oracle`]).
//!
//! Beyond the faults of the network, a run slows disks down, kills members (followers, the leader, all at once) together with the
//! writes that their disks have not synced, cuts a minority off and sends it requests that it must reject, wipes and removes members, and
//! transfers the leadership. Two clients also send one `Idempotency-Key` to two members at once. A run checks that
//!
//! - versions are 1, 2, 3, …, each given to one change;
//! - the logs on all disks are the same at the end, and no change was applied twice;
//! - the loss of a leader without other faults leaves no write at a surviving member unknown;
//! - a connected majority accepts a write during a partial partition;
//! - the cluster accepts a write within five seconds after the last fault.

mod cluster;
mod oracle;

use cluster::Plan;

use crate::intents::{self, Workload};
use crate::seeds::{self, Outcome};
use crate::size::size;

const MUST_HAPPEN: [&str; 74] = [
    "state hashes agreed",
    "clusters that begin with a backup",
    "long way",
    "large message on a slow link",
    "loss",
    "reset",
    "delay",
    "duplicate",
    "late duplicate",
    "gateway's answer",
    "gateway's repetition",
    "partition",
    "one-way cut",
    "leader cut off",
    "followers cut off",
    "minority asked",
    "majority goes on",
    "majority goes on in a partial partition",
    "conditions on unacknowledged versions",
    "pause",
    "slow disk",
    "power cuts during a commit",
    "power cuts during the fsync of a file",
    "unsynced writes lost",
    "unsynced writes torn",
    "unsynced names lost",
    "follower restart",
    "leader restart",
    "restart of all",
    "member wiped",
    "member removed",
    "lead handed over",
    "follower moved",
    "leader moved",
    "all moved",
    "addresses exchanged",
    "elections",
    "leader changes",
    "snapshots installed",
    "tails taken back",
    "whole logs compared",
    "leader killed in calm",
    "leader frozen in calm",
    "repeats in the log",
    "changes watched",
    "watches resumed",
    "watches that came too late",
    "writes acknowledged",
    "writes with a condition acknowledged",
    "writes at a follower acknowledged",
    "writes at more than a majority acknowledged",
    "writes at too few of more than a majority",
    "conditions refused",
    "writes refused",
    "writes unknown",
    "transactions done",
    "transactions that only read",
    "transactions that did something else",
    "parts of transactions seen",
    "transactions sent again",
    "transactions in order",
    "replaced values",
    "requests of two clients done once",
    "expiring keys seen",
    "expired keys seen",
    "deleted prefixes seen",
    "leases seen",
    "ended leases seen",
    "reads linearizable",
    "reads on the lease",
    "reads with min_version",
    "reads local",
    "reads of several",
    "reads refused",
];

fn run_seed(seed: u64, verbose: bool) -> Outcome {
    seeds::run(seed, cluster::run(Plan { verbose, ..Plan::from_seed(seed) }))
}

/// Shows Q20, R16, R17, R18, R19, R22, R29, G14, G17, G21.
#[test]
fn hundreds_of_raft_seeds_keep_every_promise() {
    seeds::run_all("raft", size(20, 300), &MUST_HAPPEN, run_seed);
}

/// Shows R21.
#[test]
fn two_runs_of_one_raft_seed_are_the_same() {
    seeds::run_twice(size(&[3], &[3, 17, 4_242]), |seed| run_seed(seed, false));
}

fn run_seed_with_intents(seed: u64, verbose: bool) -> Outcome {
    let (workload, has_replica) = (Workload::with_intents(seed), !seed.is_multiple_of(3));
    seeds::run(
        seed,
        cluster::run(Plan { verbose, workload, has_replica, operations: 160, ..Plan::from_seed(seed) }),
    )
}

/// Shows R57, G19, G21, G27, G28.
#[test]
fn intents_and_a_replica_keep_every_promise() {
    let here = [
        "intents at the leader",
        "intents at a follower",
        "intents at the replica",
        "reads linearizable at the replica",
        "snapshots installed",
        "restart of all",
    ];
    let must_happen = [&intents::MUST_HAPPEN[..], &here].concat();
    seeds::run_all("raft with intents", size(4, 100), &must_happen, run_seed_with_intents);
}

/// Shows R21.
#[test]
fn two_runs_of_one_raft_seed_with_intents_are_the_same() {
    seeds::run_twice(&[2], |seed| run_seed_with_intents(seed, false));
}
