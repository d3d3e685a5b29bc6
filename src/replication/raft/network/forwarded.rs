//! `POST /raft/write`: the actions that a member sends to its leader. Pure.
//!
//! The intents of native routes travel in their released form (`store/txn/released.rs`), and so work with older leaders.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::message::BatchOrigin;
use crate::replication::raft::types::proposal::Proposal;
use crate::store::{Action, Intent, Version};
use crate::wire::TraceContext;

/// A [`RaftWriteRequest`](super::message::RaftWriteRequest) that may have intents.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ForwardedBatch {
    pub writes: Vec<ForwardedAction>,
    #[serde(rename = "patience_ms")]
    pub time_limit_ms: u64,
    pub origin: BatchOrigin,
}

/// A [`ForwardedWrite`](super::message::ForwardedWrite) with either an operation or an intent.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ForwardedAction {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operation: Option<Proposal>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub intent: Option<Arc<Intent>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quorum: Option<u64>,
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
        let released =
            |intent: &Intent| intent.released().map(|transaction| Proposal::Transaction(transaction.into()));
        let (operation, intent) = match Proposal::of(action).or_else(|intent| released(intent).ok_or(intent))
        {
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
    use crate::store::consul::{SessionEnd, SessionId};

    #[test]
    fn the_intents_of_released_members_are_read_and_those_of_native_routes_are_sent_alike() {
        let end = SessionEnd { id: SessionId { random: 0, number: 1 }, expired: Some(7) };
        for (value, intent, is_sent_alike) in [
            (r#"{"delete_prefix":"a/"}"#, Intent::DeletePrefix { prefix: "a/".into(), retry: None }, true),
            (r#"{"require_leases":2}"#, Intent::RequireLeases(2, Transaction::default()), true),
            (
                r#"{"count_keys":[["a",3]]}"#,
                Intent::CountKeys(vec![("a".into(), 3)], Transaction::default()),
                false,
            ),
            (
                r#"{"end_session":{"id":"00000000-0000-0000-0000-000000000001","expired":7}}"#,
                Intent::EndSession(end),
                false,
            ),
        ] {
            let released =
                r#"{"operation":{"op":"txn","txn":{"if":[{"key":"","value":_}]}}}"#.replace('_', value);
            let action = Action::from(intent);
            let sent = serde_json::to_string(&ForwardedAction::new(&action)).unwrap();
            assert_eq!(sent == released, is_sent_alike, "{sent}");
            for json in [released, sent] {
                assert_eq!(
                    serde_json::from_str::<ForwardedAction>(&json).unwrap().take_action().unwrap(),
                    action
                );
            }
        }
    }
}
