//! Reads requests and writes responses.

pub(crate) mod body;
pub(crate) mod error;
pub(crate) mod json;
pub(crate) mod media_type;
pub(crate) mod query;
pub(crate) mod relay;
pub(crate) mod response;
