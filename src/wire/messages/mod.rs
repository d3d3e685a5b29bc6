//! What travels between nodes: identities, marks and refusals, and the messages of quorum mode.

pub(crate) mod compact;
pub(crate) mod identity;
pub(crate) mod mark;
pub(crate) mod payload;
pub(crate) mod quorum;
pub(crate) mod refusal;
pub(crate) mod roster;
pub(crate) mod trace;
