//! `--prune`: the keys below the prefix that the file lacks. They follow the file's keys as deletes.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt, stream};
use serde::de::IgnoredAny;

use super::IN_FLIGHT_MAX;
use super::lifetimes::{PAGE_KEYS, listing};
use super::limits::Limits;
use super::plan::read_alone;
use super::spool::{Put, SpoolWriter};
use crate::cli::CliError;
use crate::cli::bulk::Session;
use crate::cli::formats::{Notes, tree};
use crate::cli::output::remark;
use crate::store::{Value, is_internal_name};
use crate::wire::DataPage;

/// The keys of the file. A skipped key has no value.
pub(super) type Leaves = BTreeMap<String, Option<Value>>;

pub(super) async fn stored_keys(
    session: &Session,
    limits: &Limits,
    prefix: &str,
) -> Result<BTreeSet<String>, CliError> {
    if !limits.token.covers(prefix) {
        remark(&format!("the token may prune only keys that begin with one of {:?}", limits.token.prefixes));
    }

    let mut stored = BTreeSet::new();
    let mut after = None;
    loop {
        let page: DataPage<IgnoredAny> =
            session.call(&listing(prefix, after, PAGE_KEYS, session.version)).await?;
        stored.extend(page.data.into_keys().filter(|key| !is_internal_name(key)));

        after = page.next;
        if after.is_none() {
            return Ok(stored);
        }
    }
}

/// Joins the leaves of each map that one stored key holds already. An export shows such a key like a
/// directory, and an undo must not take it from its readers. If a leaf is stored too, the leaves win: no key
/// that the file has is ever deleted.
pub(super) async fn keep_maps(
    session: &Session,
    stored: &BTreeSet<String>,
    leaves: &mut Leaves,
) -> Result<(), CliError> {
    // 0 is the character after the slash.
    let below = |key: &str| format!("{key}/")..format!("{key}0");
    let candidates = Vec::from_iter(stored.iter().filter(|key| {
        let mut of_map = leaves.range(below(key)).peekable();
        !leaves.contains_key(*key)
            && of_map.peek().is_some()
            && of_map.all(|(leaf, _)| !stored.contains(leaf))
    }));
    let mut values =
        stream::iter(candidates)
            .map(|key| async move {
                read_alone(session, key, session.version).await.map(|found| (key, found.value))
            })
            .buffered(IN_FLIGHT_MAX);

    let mut notes = Notes::default();
    while let Some((key, value)) = values.try_next().await? {
        let Some(split) = value.as_ref().and_then(|value| tree::split(value.as_str())) else { continue };
        let split = Leaves::from_iter(
            split.iter().map(|(path, json)| (format!("{key}/{path}"), Some(Value::from_json_text(json)))),
        );
        if leaves.range(below(key)).eq(&split) {
            split.keys().for_each(|leaf| _ = leaves.remove(leaf));
            leaves.insert(key.clone(), value);
            notes.add(
                "it has this map already, and stays one key. To split it, delete it and import again",
                key,
            );
        }
    }

    notes.print();
    Ok(())
}

pub(super) fn fill(
    spool: &mut SpoolWriter,
    limits: &Limits,
    stored: BTreeSet<String>,
    leaves: &Leaves,
) -> Result<(), CliError> {
    let writes = leaves.clone().into_iter().filter(|(_, value)| value.is_some());
    let deletes = stored.into_iter().filter(|key| !leaves.contains_key(key)).map(|key| (key, None));

    for (key, value) in writes.chain(deletes) {
        let put = Put { key, value, ttl: None };
        let bytes = limits.check(&put).map_err(CliError::Usage)?;
        spool.push(put, bytes).map_err(CliError::Failed)?;
    }
    Ok(())
}
