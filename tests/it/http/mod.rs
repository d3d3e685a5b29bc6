//! The HTTP contract, and the limits of the server.

pub(crate) mod api;
pub(crate) mod browsers;
mod bytes;
pub(crate) mod contract;
pub(crate) mod crowds;
pub(crate) mod heads;
pub(crate) mod kv;
pub(crate) mod large;
pub(crate) mod limits;
pub(crate) mod listings;
pub(crate) mod live;
pub(crate) mod malformed;
pub(crate) mod messages;
mod nginx;
pub(crate) mod openapi;
pub(crate) mod pipelining;
pub(crate) mod reasons;
mod relay;
