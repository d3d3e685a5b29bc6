//! The ordered map and the queue that a store is built on.
//!
//! `btree` is the B+ tree that holds the keys, and `branch` its inner node. `queue` holds long sequences, such as the feed of changes.
//! Both grow in small steps, because writes wait while a collection reorganizes itself.

pub(crate) mod branch;
pub(crate) mod btree;
pub(crate) mod queue;
