//! `--prune`: the keys below the prefix that the file lacks. They follow the file's keys as deletes.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt, stream};

use super::check::Checked;
use crate::cli::CliError;
use crate::cli::bulk::Session;
use crate::cli::formats::{Notes, tree};
use crate::cli::reconcile::{Destination, Edit, IN_FLIGHT_MAX, Spool, read_alone};
use crate::store::Value;

/// The keys of the file. A skipped key has no value.
type Leaves = BTreeMap<String, Option<Value>>;

/// The edits that make a directory with the keys `stored` equal to a tree.
pub(super) async fn edits(
    destination: &Destination,
    mut stored: BTreeSet<String>,
    checked: &Checked,
    flattens: bool,
) -> Result<Spool, CliError> {
    let mut leaves = Leaves::from_iter(checked.skipped_leaves.iter().map(|key| (key.clone(), None)));
    for batch in checked.spool.batches() {
        for edit in batch? {
            if let Edit::Write { key, value, .. } = edit {
                leaves.insert(key, Some(value));
            }
        }
    }

    if !flattens {
        keep_maps(&destination.session, &stored, &mut leaves).await?;
    }

    stored.retain(|key| !leaves.contains_key(key));
    let writes =
        leaves.into_iter().filter_map(|(key, value)| Some(Edit::Write { key, value: value?, ttl: None }));
    destination.spool(writes.chain(stored.into_iter().map(|key| Edit::Delete { key })))
}

/// Joins the leaves of each map that one stored key holds already. An export shows such a key like a
/// directory, and an undo must not take it from its readers. If a leaf is stored too, the leaves win: no key
/// that the file has is ever deleted.
async fn keep_maps(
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
