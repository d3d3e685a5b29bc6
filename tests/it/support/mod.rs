//! The harness: clusters, commands, proxies and load for the tests.
//!
//! | cluster | its nodes are |
//! |---|---|
//! | [`processes::Cluster`] | processes that a test configures, kills and freezes |
//! | [`members::Members`], [`durable::Durable`] | the same with data directories, in raft mode and in quorum mode |
//! | [`local::LocalCluster`] | the children of `quorate cluster` |
//! | [`in_process::InProcess`] | tasks of the test's own process |

pub(crate) mod command;
pub(crate) mod consul;
pub(crate) mod durable;
pub(crate) mod files;
pub(crate) mod forgetful_disk;
pub(crate) mod in_process;
pub(crate) mod load;
pub(crate) mod local;
pub(crate) mod members;
pub(crate) mod network;
pub(crate) mod processes;
pub(crate) mod proxy;
pub(crate) mod raw;
pub(crate) mod signals;
#[path = "../../size.rs"]
mod size;
pub(crate) mod slow_links;
pub(crate) mod terminal;
pub(crate) mod turns;
pub(crate) mod writers;

pub(crate) use size::size;
