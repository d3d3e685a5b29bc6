//! Quorum mode: leaders and followers, four clients, and a hand that loses, delays, doubles and holds up messages, cuts
//! links, pauses nodes, takes memories away, kills leaders while they recover, starts a second leader beside the first,
//! and reads at one that was replaced and cut off ([`cluster`]). An oracle of acknowledged, refused and unknown writes
//! ([`oracle`]) judges every answer, and the end state. The test prints how often each fault occurred, and fails if one never did.

mod cluster;
mod directories;
mod oracle;

use cluster::Plan;
use quorate::mode::Durability;

use crate::intents::{self, Workload};
use crate::seeds::{self, Outcome};
use crate::size::size;

const MUST_HAPPEN: [&str; 47] = [
    "state hashes agreed",
    "clusters that begin with a backup",
    "long way",
    "loss",
    "reset",
    "delay",
    "duplicate",
    "late duplicate",
    "gateway's answer",
    "gateway's repetition",
    "partition",
    "W followers go on in a partial partition",
    "conditions on unacknowledged versions",
    "pause",
    "follower restart",
    "leader restart",
    "leader killed while recovering",
    "two leaders",
    "deposed",
    "reads of the past with min_acks",
    "reads of the past with quorum",
    "resyncs",
    "snapshots",
    "stores added to",
    "quorum raised",
    "quorum lowered",
    "epochs",
    "changes watched",
    "watches resumed",
    "watches that came too late",
    "writes acknowledged",
    "writes refused",
    "writes unknown",
    "transactions done",
    "transactions that only read",
    "transactions that did something else",
    "parts of transactions seen",
    "writes built on transactions seen",
    "transactions sent again",
    "transactions in order",
    "replaced values",
    "requests of two clients done once",
    "expiring keys seen",
    "expired keys seen",
    "leases seen",
    "ended leases seen",
    "deleted prefixes seen",
];

fn run_seed(seed: u64, verbose: bool) -> Outcome {
    seeds::run(seed, cluster::run(Plan { verbose, ..Plan::from_seed(seed) }))
}

/// Shows Q9, Q18, R16, G5, G14, G17, G21.
#[test]
fn a_thousand_seeds_keep_every_promise() {
    seeds::run_all("quorum", size(100, 1_000), &MUST_HAPPEN, run_seed);
}

/// Shows G4.
#[test]
fn two_runs_of_one_seed_are_the_same() {
    seeds::run_twice(&[3, 17, 4_242], |seed| run_seed(seed, false));
}

const MUST_HAPPEN_WITH_DISKS: [&str; 21] = [
    "power cuts",
    "power cuts during a change of followers",
    "power cuts with an acknowledged write above a gap",
    "writes that a disk write has saved",
    "power cuts during a commit",
    "power cuts during the fsync of a file",
    "unsynced writes lost",
    "unsynced writes torn",
    "unsynced names lost",
    "clean stops of all",
    "lost disks",
    "stale disks",
    "starts from a checkpoint",
    "memory writes lost and reported",
    "two leaders",
    "leader killed while recovering",
    "quorum raised",
    "quorum lowered",
    "transactions sent again",
    "deleted prefixes seen",
    "changes watched",
];

fn default_durability() -> Durability {
    let leader = [("ROLE", "leader"), ("FOLLOWERS", "a:1"), ("WRITE_QUORUM", "1")];
    quorate::config::Config::from_vars(&leader).expect("valid settings").durability
}

fn run_seed_with_disks(seed: u64, verbose: bool) -> Outcome {
    let disks = Some(if seed % 4 == 1 { Durability::Memory } else { default_durability() });
    seeds::run(seed, cluster::run(Plan { verbose, disks, ..Plan::from_seed(seed) }))
}

/// Shows Q21, Q22, Q23, Q24.
#[test]
fn followers_with_disks_keep_every_promise_through_power_cuts() {
    seeds::run_all("quorum with disks", size(40, 300), &MUST_HAPPEN_WITH_DISKS, run_seed_with_disks);
}

/// Shows G4.
#[test]
fn two_runs_of_one_seed_with_disks_are_the_same() {
    seeds::run_twice(&[2, 5], |seed| run_seed_with_disks(seed, false));
}

fn run_seed_with_intents(seed: u64, verbose: bool) -> Outcome {
    let (workload, disks) = (Workload::with_intents(seed), (seed % 5 < 2).then(default_durability));
    seeds::run(seed, cluster::run(Plan { verbose, workload, disks, ..Plan::from_seed(seed) }))
}

/// Shows G19, G21, G27, G28.
#[test]
fn intents_keep_every_promise() {
    let must_happen = [&intents::MUST_HAPPEN[..], &["leader restart", "two leaders", "power cuts"]].concat();
    seeds::run_all("quorum with intents", size(20, 200), &must_happen, run_seed_with_intents);
}

/// Shows G4.
#[test]
fn two_runs_of_one_seed_with_intents_are_the_same() {
    seeds::run_twice(&[0, 3], |seed| run_seed_with_intents(seed, false));
}

fn run_seed_with_directories(seed: u64, verbose: bool) -> Outcome {
    seeds::run(seed, directories::run(seed, verbose))
}

/// Shows Q25, Q26, Q27.
#[test]
fn no_directory_that_returns_takes_a_cluster_back_in_time() {
    let must_happen = &directories::MUST_HAPPEN;
    seeds::run_all("quorum with directories", size(12, 500), must_happen, run_seed_with_directories);
}

/// Shows G4.
#[test]
fn two_runs_of_one_seed_with_directories_are_the_same() {
    seeds::run_twice(&[1], |seed| run_seed_with_directories(seed, false));
}
