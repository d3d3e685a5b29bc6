//! Routes that report on a cluster.

pub(crate) mod build;
mod durability;
pub(crate) mod events;
pub(crate) mod health;
pub(crate) mod load;
pub(crate) mod metrics;
pub(crate) mod predict;
pub(crate) mod probe;
pub(crate) mod security;
mod setup;
pub(crate) mod state_hash;
pub(crate) mod status;
pub(crate) mod status_diff;
pub(crate) mod writes;
