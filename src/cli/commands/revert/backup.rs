//! `revert --backup`: the selected keys of a backup or an export, and a delete for each key that it lacks.

use std::collections::{BTreeMap, HashSet};
use std::io::Read;
use std::path::Path;

use super::WAS_HELD;
use crate::cli::CliError;
use crate::cli::bulk::{keys, share_prefix};
use crate::cli::formats::{self, Extent, Format, Notes, Record};
use crate::cli::key_history::Selection;
use crate::cli::output::remark;
use crate::cli::reconcile::{Destination, Edit};
use crate::cli::source::Input;
use crate::store::backup::has_run_out;
use crate::store::{Value, is_internal_name};
use crate::timer::unix_ms;

/// What a file has of the selected keys.
struct Selected {
    records: BTreeMap<String, Record>,
    notes: Notes,
    /// Of an export that does not say which prefix it has: the directory that all of its keys share.
    shared_directory: Option<String>,
}

/// Returns the edits, deletes last, and adds the keys that get none to `notes`.
pub(super) async fn read(
    destination: &mut Destination,
    selection: &Selection,
    path: &Path,
    notes: &mut Notes,
) -> Result<Vec<Edit>, CliError> {
    let token = destination.limits.token.clone();
    let deletes_below =
        if let Selection::Prefix(prefix) = selection { token.parts_of(prefix) } else { Vec::new() };
    let own = selection.clone();
    let record_bytes = destination.limits.record_bytes();
    let selects = move |key: &str| own.has(key) && token.covers(key);
    let Selected { records, notes: of_file, shared_directory } = Input::open(path)?
        .read(move |input, name| select(input, name, record_bytes, selects, &deletes_below))
        .await?;

    for key in &of_file.left_out_keys {
        notes.leave_out(WAS_HELD, key);
    }

    let mut created = Vec::new();
    if let Selection::Prefix(prefix) = selection {
        let held = HashSet::<&String>::from_iter(&of_file.left_out_keys);
        created.extend(destination.keys_below(prefix).await?);
        created.retain(|key| !records.contains_key(key) && !held.contains(key));
    }
    if let Some(directory) = shared_directory {
        warn_of_deletes_outside(&directory, &created);
    }

    let now_unix_ms = unix_ms();
    let mut edits = Vec::new();
    for Record { key, value, ttl } in records.into_values() {
        if of_file.taken_unix_ms.is_some_and(|taken| has_run_out(ttl, taken, now_unix_ms)) {
            notes.leave_out("its TTL has run out since the backup", &key);
        } else {
            edits.push(Edit::Write { key, value: Value::from_json_text(value.get()), ttl });
        }
    }

    edits.extend(created.into_iter().map(|key| Edit::Delete { key }));
    Ok(edits)
}

/// Reads the whole file, and returns the records that it `selects`.
fn select(
    input: impl Read,
    name: &str,
    record_bytes: usize,
    selects: impl Fn(&str) -> bool,
    deletes_below: &[String],
) -> Result<Selected, String> {
    let mut records = BTreeMap::new();
    let mut shared = None;
    let mut take = |record: Record| {
        share_prefix(&mut shared, &record.key);
        records.extend(selects(&record.key).then(|| (record.key.clone(), record)));
        Ok(())
    };
    let (format, mut notes) = formats::read(input, None, name, record_bytes, &mut take)?;

    if !matches!(format, Format::Backup | Format::Export) {
        return Err("it is neither a backup nor an export. A tree needs quorate import --tree --prune".into());
    }
    if let Some(problem) = notes.invalid.first() {
        return Err(problem.clone());
    }
    if records.is_empty() {
        return Err("it has none of these keys".into());
    }

    let mut shared_directory = None;
    if format == Format::Export {
        match complete_prefixes(&notes.extents, &records) {
            Some(complete) => check_complete(&complete, deletes_below)?,
            None => shared_directory = shared.and_then(|keys| Some(format!("{}/", keys.rsplit_once('/')?.0))),
        }
    }

    notes.left_out_keys.retain(|key| selects(key) && !is_internal_name(key));
    Ok(Selected { records, notes, shared_directory })
}

/// The prefixes below which the exports of a file lack no key, unless a header does not say, or no longer fits
/// because somebody has renamed the keys.
fn complete_prefixes(extents: &[Extent], records: &BTreeMap<String, Record>) -> Option<Vec<String>> {
    let complete = extents.iter().map(Extent::complete_prefixes).collect::<Option<Vec<_>>>()?.concat();
    let fits = |key: &String| complete.iter().any(|prefix| key.starts_with(prefix));
    (complete.is_empty() || records.keys().any(fits)).then_some(complete)
}

/// Fails unless an export that is `complete` below some prefixes shows which keys did not exist below the others.
fn check_complete(complete: &[String], deletes_below: &[String]) -> Result<(), String> {
    if deletes_below.iter().all(|prefix| complete.iter().any(|complete| prefix.starts_with(complete))) {
        return Ok(());
    }

    let (extent, advice) = match complete {
        [] => ("is partial".to_owned(), "`quorate import` writes"),
        _ => (
            format!("has only the keys below {complete:?}"),
            "Narrow --prefix, or let `quorate import` write",
        ),
    };
    Err(format!("the export {extent}, so the revert would delete keys that it never had. {advice} its keys"))
}

fn warn_of_deletes_outside(directory: &str, deletes: &[String]) {
    let outside = deletes.iter().filter(|key| !key.starts_with(directory)).count() as u64;
    if outside > 0 {
        remark(&format!(
            "warning: this export does not say which prefix it covers, and all of its keys are below \
             {directory:?}. The revert deletes {} outside of that directory",
            keys(outside)
        ));
    }
}
