//! A leader's start: it asks the followers what they hold, decides which answers are enough, and goes on from them.
//!
//! [`decide`] holds the rules, `cluster` tells foreign data apart, and `addition` finds what need not be sent; none does I/O. `run` sends the messages and starts
//! the links.

mod addition;
mod cluster;
pub(crate) mod decide;
mod run;

pub(super) use addition::{Addition, Additions};
pub(super) use decide::Wait;
pub(super) use run::recover;
