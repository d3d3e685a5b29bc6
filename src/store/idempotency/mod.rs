//! What a store remembers of requests with an `Idempotency-Key`.
//!
//! `key` has the names of requests, and the rules by which their outcomes are stored and forgotten. `record` is the idempotency record
//! that travels with a write of one key, and `table` holds the records in the order of their versions.

pub(crate) mod command;
pub(crate) mod key;
pub(crate) mod record;
pub(crate) mod table;
