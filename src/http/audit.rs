//! The audit log of changes: who has deleted a prefix, at `info`, and who has changed which keys, at `debug`.
//!
//! The node that got a request logs it, because only that one knows the token. No line has a value.

use tracing::Level;

use super::Api;
use super::middleware::caller::Caller;
use crate::observe::AUDIT;
use crate::replication::outcome::{Committed, Request, WriteFailure};
use crate::store::consul::Verb;
use crate::store::{Action, Intent, Key, Transaction, TransactionOp, Version};

impl Api {
    /// Carries out a client's change, and logs it.
    pub(super) async fn submit(&self, request: Request) -> Result<Committed, WriteFailure> {
        let is_logged = tracing::enabled!(target: AUDIT, Level::DEBUG)
            || deleted_prefixes(&request.action).next().is_some();
        let line = is_logged.then(|| {
            let outcome = Outcome::Unknown(None);
            Box::new(ChangeLine { caller: self.caller(), action: request.action.clone(), outcome })
        });

        let result = self.replication.submit(request).await;
        if let Some(mut line) = line {
            line.outcome = Outcome::of(&result);
        }
        result
    }
}

/// Logs a change when it is dropped, and so also if its client leaves before the response.
struct ChangeLine {
    caller: Caller,
    action: Action,
    outcome: Outcome,
}

#[derive(Clone, Copy)]
enum Outcome {
    Rejected,
    /// For a prefix, this mostly means too many keys. `delete --in-parts` then goes on with transactions, which name no prefix.
    Invalid,
    /// It may be stored, now or later. The leader may have given it this version.
    Unknown(Option<Version>),
    /// `succeeded` tells the branch of a transaction. A replay is the response to an idempotent retry.
    Done {
        version: Version,
        succeeded: bool,
        is_replayed: bool,
    },
}

impl Outcome {
    fn of(result: &Result<Committed, WriteFailure>) -> Outcome {
        match result {
            Ok(Committed { written, .. }) => {
                let transaction = written.transaction.as_deref();
                Outcome::Done {
                    version: transaction.map_or(written.version, |outcome| outcome.version),
                    succeeded: transaction.is_none_or(|outcome| outcome.succeeded),
                    is_replayed: transaction.is_some_and(|outcome| outcome.is_replayed),
                }
            }
            Err(WriteFailure::Unknown { version, .. } | WriteFailure::TooFew { version, .. }) => {
                Outcome::Unknown(Some(*version))
            }
            Err(WriteFailure::Undecided { .. }) => Outcome::Unknown(None),
            Err(WriteFailure::Invalid(_)) => Outcome::Invalid,
            Err(_) => Outcome::Rejected,
        }
    }
}

impl Drop for ChangeLine {
    fn drop(&mut self) {
        let (outcome, version, branches): (_, _, &[bool]) = match self.outcome {
            Outcome::Rejected => return,
            Outcome::Invalid => ("rejected", None, &[]),
            Outcome::Unknown(version) => ("unknown", version, &[true, false]),
            Outcome::Done { version, succeeded, is_replayed } => {
                (if is_replayed { "replayed" } else { "done" }, Some(version), &[succeeded])
            }
        };
        let token = self.caller.grant().map(|grant| &*grant.record.name);

        if branches != [false] {
            for prefix in deleted_prefixes(&self.action) {
                tracing::info!(target: AUDIT, token, prefix, version, outcome, "audit: delete of a prefix");
            }
        }

        let keys = Vec::from_iter(branches.iter().flat_map(|branch| changed_keys(&self.action, *branch)));
        if !keys.is_empty() {
            tracing::debug!(target: AUDIT, token, ?keys, version, outcome, "audit: change");
        }
    }
}

fn deleted_prefixes(action: &Action) -> impl Iterator<Item = &str> {
    let intent = if let Action::Intent(intent) = action { Some(&**intent) } else { None };
    let (prefix, ops) = match intent {
        Some(Intent::DeletePrefix { prefix, .. }) => (Some(prefix.as_str()), &[][..]),
        Some(Intent::Consul(ops)) => (None, ops.as_slice()),
        _ => (None, &[][..]),
    };
    prefix.into_iter().chain(ops.iter().filter(|op| op.verb == Verb::DeleteTree).map(|op| op.key.as_str()))
}

/// The single keys that an action changes, if its comparisons have `succeeded` or not.
fn changed_keys(action: &Action, succeeded: bool) -> Vec<Key> {
    match action {
        Action::Write(operation) => Vec::from_iter(succeeded.then(|| operation.key.clone())),
        Action::Transaction(transaction) => keys_of_transaction(transaction, succeeded),
        Action::Intent(intent) => keys_of_intent(intent, succeeded),
    }
}

fn keys_of_transaction(transaction: &Transaction, succeeded: bool) -> Vec<Key> {
    transaction.branch(succeeded).iter().filter_map(TransactionOp::changed_key).cloned().collect()
}

fn keys_of_intent(intent: &Intent, succeeded: bool) -> Vec<Key> {
    match intent {
        Intent::RequireLeases(_, transaction) => keys_of_transaction(transaction, succeeded),
        Intent::CompareBytes(_, intent) | Intent::KeepTtl(_, intent) => keys_of_intent(intent, succeeded),
        Intent::Consul(ops) if succeeded => {
            let changes = ops.iter().filter(|op| op.verb.writes() && !op.verb.is_of_tree());
            changes.map(|op| op.key.clone()).collect()
        }
        Intent::Increment(increment) if succeeded => vec![increment.key.clone()],
        Intent::RenewSession(id) if succeeded => vec![id.key()],
        Intent::EndSession(end) if succeeded => vec![end.id.key()],
        _ => Vec::new(),
    }
}
