//! What becomes of a key that other clients keep changing between its plan and its write.
//!
//! A compare-and-swap that fails is planned again, so a lock that was acquired meanwhile is safe. After
//! [`TRIES_MAX`], a key that others keep filling with data is overwritten. Any other is given up: a delete would
//! remove a value that nobody has seen, and a key that is missing may be a free lock.

use super::plan::{Action, Step};

/// The try from which a key that has changed is no longer compared.
pub(super) const TRIES_MAX: u32 = 50;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Attempt {
    CompareAndSwap,
    Overwrite,
    GiveUp,
}

impl Attempt {
    /// How to make a change at this try, of which the first is 1.
    pub(super) fn of(step: &Step, tries: u32) -> Attempt {
        if tries < TRIES_MAX || !step.has_moved {
            Attempt::CompareAndSwap
        } else if step.action == Action::Write && step.version > 0 {
            Attempt::Overwrite
        } else {
            Attempt::GiveUp
        }
    }
}
