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
        let operation = self.operation.take().map(Proposal::into_action);
        operation.xor(self.intent.take().map(Action::Intent))
    }
}
