//! All changes as one transaction, so that no reader sees half of a configuration.

use std::ops::ControlFlow;

use super::contention::TRIES_MAX;
use super::edit::Edit;
use super::limits::Limits;
use super::plan::{Action, Planner, Step};
use super::send::Sender;
use super::spool::Spool;
use crate::cli::CliError;

/// Returns the plan of all keys, if their changes fit into one transaction.
pub(super) async fn plan(
    planner: &Planner<'_>,
    limits: &Limits,
    spool: &Spool,
) -> Result<Option<Vec<(Edit, Step)>>, CliError> {
    let mut planned = Vec::new();
    let mut changes = 0;
    let mut bytes = 0;
    let surveyed = planner.survey(spool, |edit, mut step| {
        if step.action.is_change() {
            changes += 1;
            bytes += limits.check(&edit).unwrap_or(limits.batch.bytes);
        }
        step.held = None;
        planned.push((edit, step));

        // A single change is atomic at any size.
        let fits = changes <= 1 || (changes <= limits.batch.keys && bytes <= limits.batch.bytes);
        if fits { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    if surveyed.await?.is_break() {
        return Ok(None);
    }

    planned.sort_by(|(a, _), (b, _)| a.key().cmp(b.key()));
    Ok(Some(planned))
}

/// Sends the transaction until its comparisons hold. Each failure after the last try that a single key would
/// get shows one more key that others change, which is then no longer compared.
pub(super) async fn write(sender: &Sender<'_>, mut planned: Vec<(Edit, Step)>) -> Result<(), CliError> {
    for tries in 1..=TRIES_MAX + planned.len().min(sender.limits.batch.keys) as u32 {
        // Without one of its keys, the transaction would not be what the source has asked for.
        if planned.iter().any(|(_, step)| step.action == Action::Outdated) {
            let others = planned.iter().filter(|(_, step)| !step.action.is_change());
            others.for_each(|(edit, step)| sender.tally.borrow_mut().count(edit.key(), step));
            return Ok(());
        }

        if sender.try_write(&mut planned, tries).await? {
            return Ok(());
        }
        sender.planner.revise(&mut planned).await?;
    }

    Err(CliError::Failed("other clients keep changing the keys".into()))
}
