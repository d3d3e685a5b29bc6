//! The builds of this node and its peers, and the features that they share.

pub(crate) mod protocol;
pub(crate) mod versions;
