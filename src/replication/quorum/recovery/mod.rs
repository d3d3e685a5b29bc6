//! A leader's start: it asks the followers what they hold, decides which answers are enough, and goes on from them.
//!
//! [`decide`] states the rule. `cluster` says whose data it is, `members` who counts, `record` what the new epoch records, and `addition`
//! what need not be sent; none does I/O. `run` sends the messages and starts the links. The test `search` checks the rule exhaustively.

mod addition;
mod claim;
mod cluster;
pub(crate) mod decide;
mod lineage;
mod members;
mod mismatch;
mod record;
mod run;
#[cfg(test)]
mod search;
#[cfg(test)]
pub(super) mod tests;

pub(super) use addition::{Addition, Additions};
pub(super) use claim::Wait;
pub(super) use lineage::is_overlooked;
pub(super) use members::Predecessors;
pub(crate) use members::recovery_quorum;
pub(super) use record::QuorumRequirement;
pub(super) use run::recover;
