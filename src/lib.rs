//! `quorate`: a replicated key-value store that speaks plain HTTP and JSON.
//!
//! # The map
//!
//! Imports go down the layers, never up, and a replication mode knows nothing of another. Within a layer,
//! only `main`, `store` and `security` import their neighbours.
//!
//! ```text
//! 7  main · cli            serve · cluster · bench · commands for people
//!    internals             for fuzz targets; a cargo feature, off by default
//! 6  bench                 measures a cluster as its clients see it; a cargo feature
//!    node                  composition root: builds store, replication and router; owns every task; the load and the probes
//! 5  http          [axum]  routes <-> calls; the only place that knows status codes
//! 4  replication           Replication { Leader, Follower, Raft }: what a mode promises, and the outcomes that both return
//!      quorum              a fixed leader, W acknowledgements; followers may keep a journal on disk
//!      raft    [openraft]  an elected leader; log and votes on disk
//! 3  machine               what follows from the entries: watches, deadlines, the key history, the hash check
//! 2  storage   [rusqlite]  a data directory: the log, its fsyncs, and the frames of snapshots
//! 1  wire [reqwest] · observe [hdrhistogram] · tasks [tokio-util] · timer · config [envy]    independent of each other
//! 0  store                 the versioned map, in the order of its keys; no clock, no task, no log
//!    address     [url]         where a node is
//!    net                       the listener, and the resolver of host names
//!    security    [rustls]      TLS and tokens, and the reloading of their files
//!    reason                    why a node is unavailable
//!    mode                      quorum or raft
//!    input                     encodings, booleans and quorums as people write them
//!    migration                 stored values that serde_json no longer reads
//!    directory_sync            the fsync of a directory
//!    units                     durations and sizes as text
//! ```
//!
//! `tests/architecture/layers.rs` holds the code to this drawing, and lists those imports in `NEIGHBOURS`.
//!
//! This crate is the program, and no library. An item is `pub` only if tests or tools need it, so that the compiler
//! sees what is dead.

pub mod address;
#[cfg(feature = "bench")]
pub mod bench;
pub mod cli;
pub mod config;
mod directory_sync;
pub(crate) mod http;
mod input;
#[cfg(feature = "internals")]
pub mod internals;
pub mod machine;
mod migration;
pub mod mode;
mod net;
pub mod node;
pub mod observe;
pub mod reason;
pub mod replication;
mod security;
#[cfg(test)]
#[path = "../tests/size.rs"]
mod size;
pub mod storage;
pub mod store;
pub mod tasks;
pub mod timer;
mod units;
pub mod wire;
