//! Checks a data directory, and founds a cluster on a backup or on a surviving member.
//!
//! `verify` checks at a start that the database and the snapshot belong together. `restore` makes the first member of a new cluster
//! from existing data, for `RESTORE_FROM` and `quorate recover`.

pub(crate) mod restore;
pub(crate) mod verify;
