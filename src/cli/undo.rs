//! The line in which a destructive command says how to undo it.

use std::time::Duration;

use quorate_client::raw::Attempts;
use tokio::time::timeout;

use super::key_history::{Page, may_be_cut};
use super::output::{is_stderr_in_use, list, shell_word};
use super::remote::{NodeRequest, QueryParams, Target};
use super::versions::Versions;

/// The time for the look at the key history. The line is worth printing without it.
pub(super) const LOOK_MAX: Duration = Duration::from_secs(1);

/// What a command has changed so far.
#[derive(Default)]
pub(super) struct Undo {
    pub versions: Versions,
    /// The history that they belong to, once that is known.
    pub history_id: Option<String>,
    /// The version before its first step. A revert needs the key history from there on.
    pub start: Option<u64>,
    target: Option<Target>,
    /// Why the key history cannot undo them.
    obstacle: Option<String>,
}

/// The command that undoes `versions`. On another cluster, or after a loss of data, those are other changes.
pub(super) fn command_line(versions: &Versions, history_id: Option<&str>, target: &Target) -> String {
    let history = history_id.map(|id| format!(" --history-id {}", shell_word(id))).unwrap_or_default();
    format!("quorate revert --change {versions}{history} {}", target.as_options())
}

/// Asks where the key history begins, without a word.
pub(super) async fn look(target: &Target) -> Option<Page> {
    let request =
        NodeRequest::Get { path: "/history", query: QueryParams::default().with("before", Some(1)) };
    let nodes = target.nodes().ok()?.quiet(true);
    let (_, response) =
        timeout(LOOK_MAX, nodes.send_to_leader(&request, &mut Attempts::default())).await.ok()?.ok()?;
    Page::of(&response).ok()
}

impl Undo {
    pub(super) fn new(target: &Target) -> Undo {
        Undo { target: Some(target.clone()), ..Undo::default() }
    }

    /// Adds an idempotent transaction that has changed `count` keys, the last one as version `last`.
    pub(super) fn add_idempotent(&mut self, last: u64, count: u64) {
        // With several changes, its idempotency record has the version before them. Left out, that would look
        // like another client's write between any two steps.
        self.add(last, count + u64::from(count > 1));
    }

    /// Adds the `count` versions that end with `last`.
    pub(super) fn add(&mut self, last: u64, count: u64) {
        if count > 0 {
            self.versions.add(last.saturating_sub(count - 1)..=last);
        }
    }

    /// The cluster, if anything has changed there.
    pub(super) fn changed_target(&self) -> Option<Target> {
        self.versions.span().and(self.target.clone())
    }

    /// Takes the result of a [`look`].
    pub(super) fn note(&mut self, page: &Page) {
        self.history_id = self.history_id.take().or_else(|| page.node.history_id.clone());
        let start = self.start.or(self.versions.span().map(|span| span.start().saturating_sub(1)));
        if start.is_some_and(|start| may_be_cut(start, page.history.first)) {
            self.obstacle = Some(page.beginning());
        }
    }

    /// The field `versions` of `--json`.
    pub(super) fn json(&self) -> serde_json::Value {
        self.versions.span().map(|_| self.versions.to_string()).into()
    }

    /// Prints the line, unless that would end the silence of a job that has succeeded.
    pub(super) fn print(&self, has_succeeded: bool, has_unconfirmed: bool) {
        let Some(target) = &self.target else { return };
        if has_succeeded && !has_unconfirmed && !is_stderr_in_use() {
            return;
        }

        let line = self.versions.span().map(|_| match &self.obstacle {
            None => format!("to undo: {}", command_line(&self.versions, self.history_id.as_deref(), target)),
            Some(obstacle) => format!("only a backup can undo this: {obstacle}"),
        });
        let unconfirmed = format!(
            "changes with an unknown outcome have no version here: look for them with `quorate history {}`",
            target.as_options()
        );
        list(line.into_iter().chain(has_unconfirmed.then_some(unconfirmed)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_joined_across_their_records_and_never_across_other_writes() {
        let mut undo = Undo::default();
        undo.add_idempotent(9, 0);
        assert!(undo.json().is_null());

        [(6, 2), (3, 2), (8, 1)].into_iter().for_each(|(last, count)| undo.add_idempotent(last, count));
        assert_eq!(undo.json(), "1-6,8");

        (1..=40).for_each(|step| undo.add(step * 10, 1));
        assert_eq!(undo.versions.to_string().split(',').count(), 42);
    }
}
