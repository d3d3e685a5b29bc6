//! The changes of a tree as one transaction, so that no reader sees half of a configuration.

use std::ops::ControlFlow;

use super::limits::Limits;
use super::plan::{Planner, Step};
use super::send::{Sender, TRIES_MAX};
use super::spool::{Put, Spool};
use crate::cli::CliError;

/// Returns the plan of all keys, if their changes fit into one transaction.
pub(super) async fn plan(
    planner: &Planner<'_>,
    limits: &Limits,
    spool: &Spool,
) -> Result<Option<Vec<(Put, Step)>>, CliError> {
    let mut planned = Vec::new();
    let mut changes = 0;
    let mut bytes = 0;
    let surveyed = planner.survey(spool, |put, mut step| {
        if step.action.is_change() {
            changes += 1;
            bytes += limits.check(&put).unwrap_or(limits.batch.bytes);
        }
        step.held = None;
        planned.push((put, step));

        // A single change is atomic at any size.
        let fits = changes <= 1 || (changes <= limits.batch.keys && bytes <= limits.batch.bytes);
        if fits { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    if surveyed.await?.is_break() {
        return Ok(None);
    }

    planned.sort_by(|(a, _), (b, _)| a.key.cmp(&b.key));
    Ok(Some(planned))
}

/// Sends the transaction until its comparisons hold. From the last try that a single key would get, it forces
/// or gives up the keys that others have changed meanwhile. Each further failure adds to those keys.
pub(super) async fn write(sender: &Sender<'_>, mut planned: Vec<(Put, Step)>) -> Result<(), CliError> {
    for tries in 1..=TRIES_MAX + planned.len().min(sender.limits.batch.keys) as u32 {
        let is_last = tries >= TRIES_MAX;
        planned.retain(|(put, step)| {
            if !step.action.is_change() {
                sender.tally.borrow_mut().count(&put.key, step);
                return false;
            }

            let is_given_up = is_last && step.has_moved && !step.may_be_forced();
            if is_given_up {
                sender.tally.borrow_mut().give_up(put);
            }
            !is_given_up
        });

        if sender.try_write(&planned, is_last).await? {
            return Ok(());
        }
        sender.planner.revise(&mut planned).await?;
    }

    Err(CliError::Failed("other clients keep changing the keys".into()))
}
