//! The handlers.

pub(crate) mod admin;
pub(crate) mod consul;
pub(crate) mod dashboard;
pub(crate) mod data;
pub(crate) mod nodes;
pub(crate) mod observe;
pub(crate) mod peer;
mod stopping;
