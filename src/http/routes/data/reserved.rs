//! What clients may do below the reserved prefixes: read and delete the legacy keys there (see `store::reserved`), and nothing else.
//! Every key of a request passes here, so the caller's prefixes are checked here too, before anything is looked up.
//!
//! This node's own copy is enough to decide, however far it lags: legacy keys are never created, only deleted.

use tokio::time::Instant;

use crate::http::Api;
use crate::http::codec::error::{ApiError, Code};
use crate::replication::outcome::WriteFailure;
use crate::security::Role;
use crate::store::consul::{Item, named_holder};
use crate::store::{
    Change, Expected, LeaseId, RETRY_FLOOR, RetryKey, Store, Transaction, TransactionOp, Version, is_reserved,
};

/// Idempotency records and leases, which are the reserved keys that expire, cannot be read as keys.
pub(crate) fn check_read(api: &Api, key: &str) -> Result<(), ApiError> {
    api.caller().check(Role::Read, key)?;
    if is_reserved(key)
        && let Ok(store) = api.own_store()
        && store.get(key).is_some_and(|held| held.change.ttl().is_some())
    {
        return Err(rejection(key));
    }
    Ok(())
}

/// Checks the write or delete of one key.
pub(crate) fn check_change(
    api: &Api,
    key: &str,
    change: &Change,
    if_version: Option<Version>,
    retry: Option<&RetryKey>,
) -> Result<(), ApiError> {
    api.caller().check(Role::Write, key)?;
    check_put(key, change, || if_version.is_some_and(|version| keeps_holder(api, key, change, version)))?;
    if !change.is_delete() || !is_reserved(key) {
        return Ok(());
    }
    check_legacy(api, key, retry, |store| match store.get(key) {
        Some(held) if !held.change.is_delete() => rejection(key),
        _ => WriteFailure::KeyNotFound.into(),
    })
}

/// A transaction may compare, read and delete legacy keys, and so move them atomically.
pub(crate) fn check_transaction(api: &Api, transaction: &Transaction) -> Result<(), ApiError> {
    let caller = api.caller();
    caller.check_role(if transaction.only_reads() { Role::Read } else { Role::Write })?;
    transaction.keys().try_for_each(|key| caller.check(Role::Read, key))?;
    // The comparisons hold only in the first branch.
    for (branch, holding) in
        [(&transaction.then, Some(&transaction.comparisons)), (&transaction.otherwise, None)]
    {
        for operation in branch {
            let TransactionOp::Change { key, change } = operation else { continue };
            check_put(key, change, || {
                holding.into_iter().flatten().any(|comparison| match comparison.expected {
                    Expected::Version(version) => {
                        comparison.key == *key && keeps_holder(api, key, change, version)
                    }
                    _ => false,
                })
            })?;
        }
    }
    let mut reserved = transaction.keys().filter(|key| is_reserved(key));
    reserved.try_for_each(|key| check_legacy(api, key, transaction.retry.as_ref(), |_| rejection(key)))
}

/// To be awaited before a change that names a holder is checked: its client may have read the version at another node.
pub(crate) async fn catch_up(api: &Api) {
    // If that fails, the check goes by what this node has.
    let _ = Box::pin(api.replication.catch_up(Instant::now() + api.limits.read_timeout)).await;
}

/// Returns true if a compare-and-swap names the holder that its key has at `version`, or is certain to fail.
fn keeps_holder(api: &Api, key: &str, change: &Change, version: Version) -> bool {
    let is_applied = (1..=api.replication.version()).contains(&version);
    let (Some(holder), Ok(store)) = (named_holder(change), api.own_store()) else { return false };
    let replaced = store.get(key).filter(|held| held.version == version);
    is_applied && replaced.is_none_or(|held| Item::of(&held).is_some_and(|item| item.session == Some(holder)))
}

fn check_put(key: &str, change: &Change, keeps_holder: impl Fn() -> bool) -> Result<(), ApiError> {
    match change.value() {
        Some(_) if is_reserved(key) => Err(rejection(key)),
        // Dropping the field instead would release a lock that the writer means to keep.
        Some(value) if Item::names_holder(value.as_str()) && !keeps_holder() => {
            Err(ApiError::invalid(format!(
                "the value of {key:?} has the field $session, which only a lock of Consul's API sets: write through /v1/kv to keep the \
             lock, or leave the field out to release it; nothing was stored"
            )))
        }
        _ => Ok(()),
    }
}

fn check_legacy(
    api: &Api,
    key: &str,
    retry: Option<&RetryKey>,
    otherwise: impl FnOnce(&Store) -> ApiError,
) -> Result<(), ApiError> {
    let store = api.own_store().map_err(|unavailable| match retry {
        Some(_) => ApiError::from_write(WriteFailure::Undecided { message: unavailable.message }, true),
        None => unavailable.into(),
    })?;
    // The first attempt of an idempotent retry may have deleted the key.
    if store.holds_legacy(key) || retry.is_some_and(|retry| store.remembers(retry)) {
        return Ok(());
    }
    Err(otherwise(&store))
}

/// Rejects an idempotent request whose record, or the floor that will forget it, needs the name of a legacy key.
pub(crate) fn check_retry(api: &Api, retry: &RetryKey) -> Result<(), ApiError> {
    let Ok(store) = api.own_store() else { return Ok(()) };
    let record = retry.key();
    let Some(key) = [RETRY_FLOOR, &record].into_iter().find(|key| store.holds_legacy(key)) else {
        return Ok(());
    };
    let message = format!(
        "this idempotency-key needs the key {key:?}, which holds a client's value: copy that to another key and delete it; nothing was stored"
    );
    Err(ApiError::new(Code::IdempotencyKeyReused, message))
}

/// A legacy key with the name of a lease is no lease.
pub(crate) fn check_lease(api: &Api, lease: LeaseId) -> Result<(), ApiError> {
    api.caller().check_lease(lease)?;
    match api.own_store() {
        Ok(store) if store.holds_legacy(&lease.key()) => Err(ApiError::no_such_lease(lease)),
        _ => Ok(()),
    }
}

pub(crate) fn rejection(key: &str) -> ApiError {
    ApiError::invalid(format!("{key:?} is one of the keys that the store itself uses"))
}
