//! The rules of a leader's start: which responses of its followers are enough, and what follows from them.
//!
//! [`decide`] states the rule. `cluster` says whose data it is, `members` who counts, `plan` what the new epoch
//! records, and `addition` what need not be sent. None does I/O: [`super::start`] sends the messages. The test
//! `search` checks the rules exhaustively.

mod addition;
mod claim;
mod cluster;
pub(crate) mod decide;
mod lineage;
mod members;
mod mismatch;
mod plan;
#[cfg(test)]
mod search;
#[cfg(test)]
pub(super) mod tests;

pub(super) use addition::{Addition, Additions};
pub(super) use claim::{Answers, PromiseResponse, Wait};
pub(super) use cluster::Cluster;
pub(super) use lineage::is_overlooked;
pub(super) use members::Predecessors;
pub(super) use mismatch::{Mismatch, explain};
pub(super) use plan::{Plan, QuorumRequirement};
