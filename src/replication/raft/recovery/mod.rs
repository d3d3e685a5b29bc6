//! Checks a data directory, and founds a cluster on a backup or on a surviving member.

pub(crate) mod restore;
pub(crate) mod verify;
