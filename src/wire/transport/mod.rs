//! The ways in which a message travels besides a plain POST, the time that it gets, and the faults that are set for it.

pub(crate) mod faults;
pub(crate) mod pace;
pub(crate) mod parts;
pub(crate) mod stream;
