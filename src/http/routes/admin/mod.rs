//! Routes that change or save a cluster.

pub(crate) mod backup;
pub(crate) mod config;
pub(crate) mod faults;
pub(crate) mod members;
