//! One module for each command, or for a few that belong together.

pub(crate) mod backup;
#[cfg(feature = "bench")]
pub(crate) mod bench;
pub(crate) mod certs;
pub(crate) mod cluster;
pub(crate) mod doctor;
pub(crate) mod elect;
pub(crate) mod export;
pub(crate) mod generate;
pub(crate) mod health;
pub(crate) mod import;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod log;
pub(crate) mod members;
pub(crate) mod predict;
pub(crate) mod promote;
pub(crate) mod recover;
pub(crate) mod serve;
pub(crate) mod status;
pub(crate) mod token;
pub(crate) mod top;
pub(crate) mod txn;
pub(crate) mod watch;
