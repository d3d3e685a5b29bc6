//! A leader's start: it asks the followers what they hold, decides which answers are enough, and goes on from them.
//!
//! [`decide`] states the rule, `cluster` and `history` hold parts of it, and `addition` finds what need not be sent; none does I/O. `run`
//! sends the messages and starts the links.

mod addition;
mod cluster;
pub(crate) mod decide;
mod history;
mod run;

pub(super) use addition::{Addition, Additions};
pub(super) use decide::Wait;
pub(super) use history::is_skipped;
pub(super) use run::recover;
