//! The builds of this node and its peers, and which of them work together.

pub(crate) mod protocol;
pub(crate) mod versions;
