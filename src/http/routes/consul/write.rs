//! Checks operations against their caller's token, and submits them.
//!
//! Writes of one key do not conflict: the leader decides them in turn, and those that wait share a commit. A raft member repeats
//! a write whose response was lost, and it is applied once. If it is a transaction or has failed, it then gets 500, with a
//! message that says whether it is stored.

use super::call::{Call, Early};
use crate::http::codec::error::{ApiError, Code};
use crate::http::routes::data::reserved;
use crate::replication::outcome::{Committed, Request, WriteFailure};
use crate::security::Role as TokenRole;
use crate::store::consul::{Op, OpError, Report, SessionId, Verb};
use crate::store::{Action, Intent, is_internal_name};

impl Call {
    /// Checks that the caller may use this key, or all keys with this prefix.
    pub(super) fn check_key(&self, role: TokenRole, key: &str, is_prefix: bool) -> Result<(), ApiError> {
        self.api.caller().check(role, key)?;
        if !is_prefix && is_internal_name(key) {
            return Err(reserved::rejection(key));
        }
        match key.is_empty() {
            true => Ok(()),
            false => Ok(crate::http::check_key(key, self.api.limits.max_key_bytes)?),
        }
    }

    /// Carries out operations atomically. `None` if all have succeeded, but their report was lost.
    pub(super) async fn run(&self, ops: Vec<Op>) -> Result<Option<Report>, Early> {
        for Op { verb, key, session, .. } in &ops {
            self.check_key(
                if verb.writes() { TokenRole::Write } else { TokenRole::Read },
                key,
                verb.is_of_tree(),
            )?;
            if matches!(verb, Verb::Lock | Verb::Unlock)
                && let Ok(id) = SessionId::parse(session)
            {
                self.api.caller().check_owner(id.number, "sessions")?;
            }
        }
        let report = match self.submit(Intent::Consul(ops)).await? {
            Committed { report: Some(report), .. } => *report,
            Committed { written, .. }
                if written.transaction.as_ref().is_some_and(|outcome| outcome.succeeded) =>
            {
                return Ok(None);
            }
            _ => {
                let message = "the leader's response was lost: nothing was stored, try again";
                return Err(ApiError::new(Code::Internal, message).into());
            }
        };
        if let Some((_, OpError::TooLarge(problem))) = report.errors.first() {
            return Err(ApiError::new(Code::TooLarge, format!("{problem}; nothing was stored")).into());
        }
        Ok(Some(report))
    }

    pub(super) async fn submit(&self, action: impl Into<Action>) -> Result<Committed, Early> {
        self.or_relayed(self.api.submit(Request::new(action)).await).await
    }

    /// Ends the handler with the leader's response if only that can take the change.
    pub(super) async fn or_relayed<T>(&self, result: Result<T, WriteFailure>) -> Result<T, Early> {
        match result {
            Err(WriteFailure::NotLeader { .. }) => Err(Early::Relayed(self.relay().await?.into())),
            result => Ok(result?),
        }
    }
}
