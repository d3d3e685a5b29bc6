//! The state that the routes share.

pub(crate) mod body_budget;
pub(crate) mod counters;
pub(crate) mod listing;
