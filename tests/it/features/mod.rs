//! One module for each feature, in both modes where it has both.

pub(crate) mod addresses;
pub(crate) mod alerts;
pub(crate) mod backup;
mod backup_in_containers;
pub(crate) mod backup_retention;
mod client_urls;
mod cluster_name;
mod consul;
mod consul_quirks;
mod consul_relay;
pub(crate) mod durability;
pub(crate) mod expiry;
pub(crate) mod full_store;
mod input;
pub(crate) mod leases;
pub(crate) mod listing_consistency;
mod peers_name;
pub(crate) mod prefix_delete;
pub(crate) mod raft;
pub(crate) mod removals;
pub(crate) mod replicas;
pub(crate) mod retries;
mod setup;
pub(crate) mod state_hash;
pub(crate) mod transactions;
mod verdict;
pub(crate) mod watch;
