//! What follows from the entries of a node, whichever mode replicates them.

pub(crate) mod expiry;
pub(crate) mod hash_check;
pub mod key_history;
pub mod watch;
