//! What becomes of each edit, given what the cluster holds.

use std::collections::HashSet;
use std::ops::ControlFlow;

use ahash::RandomState;
use futures::{StreamExt, TryStreamExt, stream};
use quorate_client::api::Store;
use serde::Deserialize;

use super::edit::Edit;
use super::lifetimes::{Lifetime, Lifetimes};
use super::spool::Spool;
use super::{IN_FLIGHT_MAX, Options};
use crate::cli::CliError;
use crate::cli::bulk::{Session, progress};
use crate::cli::formats::may_be_lock;
use crate::cli::remote::{Effect, NodeRequest, QueryParams, Retry, parse};
use crate::config::format_size;
use crate::store::{Comparison, Expected, Transaction, TransactionOp, Value, present};

/// The note on a key that is written without a comparison, or against an outdated basis.
pub(super) const OVERWRITTEN: &str = "overwritten, although another client keeps changing it";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Write,
    Delete,
    /// Another client has deleted it.
    Gone,
    /// A write would change nothing, but wake the key's watchers.
    Unchanged,
    /// `--keep-existing`
    Keep,
    /// A write would take it from its lock's holder, its session or its lease.
    Held,
    /// It has changed since the [`Basis`](super::Basis) of its edit.
    Outdated,
}

impl Action {
    pub(super) fn is_change(self) -> bool {
        matches!(self, Action::Write | Action::Delete)
    }
}

pub(super) struct Step {
    pub action: Action,
    pub warning: Option<&'static str>,
    /// The action is right as long as the key is at this version; 0 if it does not exist.
    pub version: u64,
    /// The key's value at that version.
    pub held: Option<Value>,
    /// Another client has changed the key since an earlier plan.
    pub has_moved: bool,
}

/// The response of `/read`, or the result of a read in a transaction.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(in crate::cli) struct Found {
    #[serde(deserialize_with = "present")]
    pub value: Option<Value>,
    version: u64,
}

pub(in crate::cli) async fn read_alone(
    session: &Session,
    key: &str,
    min_version: u64,
) -> Result<Found, CliError> {
    let query = QueryParams::default().with("key", Some(key)).with("min_version", Some(min_version));
    let response = session.send(&NodeRequest::Get { path: "/read", query }).await?;
    if response.status == 404 { Ok(Found::default()) } else { parse(&response, Effect::Read) }
}

pub(super) struct Planner<'a> {
    pub session: &'a Session,
    pub lifetimes: &'a Lifetimes,
    pub options: &'a Options,
    /// Keys that were held when the deletes were counted. They stay if they are released meanwhile.
    pub spared: HashSet<String>,
}

impl Planner<'_> {
    pub(super) async fn plan(&self, batch: &[Edit]) -> Result<Vec<Step>, CliError> {
        let found = self.read(&Vec::from_iter(batch)).await?;
        let steps = batch.iter().zip(found).map(|(edit, found)| self.step(edit, found));
        stream::iter(steps).buffered(IN_FLIGHT_MAX).try_collect().await
    }

    /// Plans the keys again that have another version by now.
    pub(super) async fn revise(&self, planned: &mut [(Edit, Step)]) -> Result<(), CliError> {
        let current = self.read(&Vec::from_iter(planned.iter().map(|(edit, _)| edit))).await?;
        for ((edit, step), found) in planned.iter_mut().zip(current) {
            if found.version != step.version {
                *step = Step { has_moved: true, ..self.step(edit, found).await? };
            }
        }
        Ok(())
    }

    async fn step(&self, edit: &Edit, Found { value, version }: Found) -> Result<Step, CliError> {
        let change = if edit.is_delete() { Action::Delete } else { Action::Write };
        let mut warning = None;
        let mut action = match value.as_ref().map(Value::as_str) {
            None if edit.is_delete() => Action::Gone,
            None => Action::Write,
            Some(_) if self.options.keeps_existing && !edit.is_delete() => Action::Keep,
            Some(_) if self.spared.contains(edit.key()) => Action::Held,
            Some(json) => match (self.lifetimes.of(self.session, edit.key(), version).await?, edit) {
                (lifetime, _) if lifetime.holder(json).is_some() => Action::Held,
                (Lifetime::MayExpire, _) if may_be_lock(json) => {
                    warning = Some("its value in the cluster is taken for data, but may be a lock");
                    change
                }
                (Lifetime::Permanent, Edit::Write { value, ttl: None, .. }) if json == value.as_str() => {
                    Action::Unchanged
                }
                (Lifetime::Permanent, Edit::Write { value, ttl: None, .. })
                    if (self.options.is_equivalent)(json, value.as_str()) =>
                {
                    warning = Some("it has these bytes already, and keeps its JSON type");
                    Action::Unchanged
                }
                _ => change,
            },
        };

        // Also if it needs no write any more: the other keys of the transaction that has changed it may need one.
        if let Some(basis) = &self.options.basis
            && action != Action::Held
            && basis.is_outdated(edit.key(), version)
        {
            warning = (basis.overwrites && action.is_change()).then_some(OVERWRITTEN);
            action = if basis.overwrites { action } else { Action::Outdated };
        }
        Ok(Step { action, warning, version, held: value, has_moved: false })
    }

    /// Linearizable, and with the acks of a write, for which it stands if a value is unchanged.
    async fn read(&self, batch: &[&Edit]) -> Result<Vec<Found>, CliError> {
        #[derive(Deserialize)]
        struct Done {
            version: u64,
            results: Vec<Found>,
        }
        let transact = async |body: Transaction| {
            self.session
                .send(&NodeRequest::post("/txn", self.options.acks.clone(), &body)?.retried(Retry::ReadOnly))
                .await
        };
        let keys = || batch.iter().map(|edit| edit.key().into());
        let then = keys().map(|key| TransactionOp::Read { key }).collect();
        let response = transact(Transaction { then, ..Transaction::default() }).await?;
        if response.status != 400 {
            return Ok(parse::<Done>(&response, Effect::Read)?.results);
        }
        // The values are more than a transaction may read. Comparisons wait for the same writes.
        let comparisons = keys().map(|key| Comparison { key, expected: Expected::Exists(true) }).collect();
        let Done { version, .. } =
            parse(&transact(Transaction { comparisons, ..Transaction::default() }).await?, Effect::Read)?;
        let mut found = Vec::new();
        for edit in batch {
            found.push(read_alone(self.session, edit.key(), version).await?);
        }
        Ok(found)
    }

    /// Plans all keys, those of the last batch first, unless `take` has seen enough.
    pub(super) async fn survey(
        &self,
        spool: &Spool,
        mut take: impl FnMut(Edit, Step) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, CliError> {
        let bar = progress("comparing", Some(spool.keys));
        let look_up = async |batch: Result<Vec<Edit>, CliError>| {
            let batch = batch?;
            self.plan(&batch).await.map(|steps| (batch, steps))
        };
        let mut surveyed = stream::iter(spool.batches().rev()).map(look_up).buffered(IN_FLIGHT_MAX);
        while let Some((batch, steps)) = surveyed.try_next().await? {
            bar.inc(batch.len() as u64);
            if batch.into_iter().zip(steps).try_for_each(|(edit, step)| take(edit, step)).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Fails if the keys would take the store beyond its limit. Deletes make room only in the same transaction.
    pub(super) async fn check_room(
        &self,
        spool: &Spool,
        store: Option<Store>,
        is_atomic: bool,
    ) -> Result<(), CliError> {
        let Some(Store { bytes, max_bytes }) =
            store.filter(|store| store.bytes + spool.store_bytes > store.max_bytes)
        else {
            return Ok(());
        };
        let full = || {
            CliError::Unavailable(format!(
                "the keys do not fit: they take up to {} bytes, the store holds {bytes}, and MAX_STORE_BYTES is {}\n\
                 Nothing was written. Delete keys, or raise the limit on all nodes.",
                spool.store_bytes,
                format_size(max_bytes)
            ))
        };
        // They may still fit if some exist, as after an interrupted import, or are in the file twice. The set of their hashes cannot
        // outgrow the store, whose limit ends the survey.
        let (mut seen, hasher, mut added, mut freed) = (HashSet::new(), RandomState::new(), 0, 0);
        let limit = max_bytes.max(bytes);
        let surveyed = self.survey(spool, |edit, Step { action, held, .. }| {
            let counts = if is_atomic { action.is_change() } else { action == Action::Write };
            if seen.insert(hasher.hash_one(edit.key())) && counts {
                added += edit.store_bytes();
                freed += held.map_or(0, |held| edit.store_bytes_with(&held));
            }
            if added > limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        if surveyed.await?.is_break() || bytes + added > limit + freed { Err(full()) } else { Ok(()) }
    }
}
