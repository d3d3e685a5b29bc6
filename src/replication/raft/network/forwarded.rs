//! `POST /raft/write`: the actions that a member sends to its leader. Pure.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::message::BatchOrigin;
use crate::replication::raft::types::proposal::Proposal;
use crate::store::{Action, Intent, Version};
use crate::wire::TraceContext;

/// Writes that another node received, for the leader to carry out. They are independent of one another.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ForwardedBatch {
    pub writes: Vec<ForwardedAction>,
    /// Milliseconds that the sender will wait.
    #[serde(rename = "patience_ms")]
    pub time_limit_ms: u64,
    pub origin: BatchOrigin,
}

/// A write of the batch, with either an operation or an intent.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ForwardedAction {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operation: Option<Proposal>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub intent: Option<Arc<Intent>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quorum: Option<u64>,
    /// If absent, one more than that of the previous write.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sequence: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub traceparent: Option<TraceContext>,
    /// See `write/arrival.rs`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub late_since: Option<Version>,
}

impl ForwardedAction {
    pub(crate) fn new(action: &Action) -> ForwardedAction {
        let (operation, intent) = match Proposal::of(action) {
            Ok(proposal) => (Some(proposal), None),
            Err(intent) => (None, Some(intent.clone())),
        };
        ForwardedAction { operation, intent, ..ForwardedAction::default() }
    }

    /// `None` unless it has exactly one.
    pub(crate) fn take_action(&mut self) -> Option<Action> {
        let operation = self.operation.take().map(|proposal| proposal.into_action().decoded());
        operation.xor(self.intent.take().map(Action::Intent))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Transaction;

    #[test]
    fn intents_are_read_as_this_build_and_as_the_last_release_sends_them() {
        for (value, intent) in [
            (r#"{"delete_prefix":"a/"}"#, Intent::DeletePrefix { prefix: "a/".into(), retry: None }),
            (r#"{"require_leases":2}"#, Intent::RequireLeases(2, Transaction::default())),
        ] {
            let disguised =
                r#"{"operation":{"op":"txn","txn":{"if":[{"key":"","value":_}]}}}"#.replace('_', value);
            let action = Action::from(intent);
            let sent = serde_json::to_string(&ForwardedAction::new(&action)).unwrap();
            for json in [disguised, sent] {
                assert_eq!(
                    serde_json::from_str::<ForwardedAction>(&json).unwrap().take_action().unwrap(),
                    action
                );
            }
        }
    }
}
