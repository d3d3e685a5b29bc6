//! The ordered map and the queue that a store is built on.

pub(crate) mod branch;
pub(crate) mod btree;
pub(crate) mod queue;
