//! Tests of whole nodes over real sockets, and of the real binary.
#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails, its helpers included")]

mod addresses;
mod alerts;
mod api;
mod backup;
mod backup_retention;
mod browsers;
mod cli;
mod commands;
mod contract;
mod crowds;
mod disks;
mod expiry;
mod faults;
mod fencing;
mod forgetful_disk;
mod full_store;
mod harness;
mod heads;
mod histories;
#[path = "../json_text.rs"]
mod json_text;
mod kv;
mod large;
mod leases;
mod lesson;
mod limits;
#[expect(unreachable_pub, reason = "the simulation has it too")]
#[path = "../sim/linearizability.rs"]
mod linearizability;
mod listings;
mod live;
mod load;
mod lock;
mod logs;
mod malformed;
mod messages;
mod openapi;
mod operator;
mod partitions;
mod pipelining;
mod processes;
mod proxy;
mod raft;
mod reasons;
mod released;
mod removals;
mod repeats;
mod retries;
mod shutdown;
mod slow_links;
mod state_hash;
mod tour;
mod transactions;
mod upgrades;
mod versions;
mod watch;
mod watchers;
mod ways;
