//! Whole clusters in one process, under paused time, with every fault the protocols claim to survive.
//!
//! Each seed is one cluster: real nodes on a simulated network ([`network`]) and simulated disks ([`disk`]), clients,
//! at least 200 operations, and a hand that breaks things; [`quorum`] and [`raft`] say which.
//! What clients were told is judged as they were told it, and the end state. Two runs of a seed take the same way.
//!
//! `SIM_SEED=n cargo test --test sim raft` runs one seed of raft mode and prints its history; `SIM_SEEDS=n` runs that
//! many.

#![expect(unreachable_pub, reason = "a test binary exports nothing")]

mod disk;
mod expiry;
mod folder;
mod gate;
mod hashes;
mod intents;
#[path = "../json_text.rs"]
mod json_text;
mod key_history;
mod linearizability;
mod network;
mod node;
#[path = "../operator.rs"]
mod operator;
mod partition;
mod past;
mod quorum;
mod raft;
mod seeds;
mod serializability;
#[path = "../size.rs"]
mod size;
mod transactions;
mod watching;
