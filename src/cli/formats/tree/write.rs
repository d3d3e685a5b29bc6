//! The keys below a prefix as nested JSON, in which each value is verbatim.

use std::collections::BTreeMap;

use quorate_client::envelope;
use serde::Serialize;
use serde_json::value::RawValue;

use super::{TREE_BYTES_MAX, TREE_DEPTH_MAX, TreeError, json};
use crate::cli::formats::values::is_nested;
use crate::cli::formats::{Notes, Record};

#[derive(Serialize)]
#[serde(untagged)]
enum Node {
    Leaf(Box<RawValue>),
    Map(BTreeMap<String, Node>),
}

/// Returns the tree of `records`, and notes what an import of it would not bring back.
pub(in crate::cli) fn write(
    mut records: Vec<Record>,
    prefix: &str,
    notes: &mut Notes,
) -> Result<String, TreeError> {
    // So a key comes before those below it.
    records.sort_by(|a, b| a.key.cmp(&b.key));

    let mut top = BTreeMap::new();
    let mut bytes = 0;
    for Record { key, mut value, ttl } in records {
        if let Some(bytes) = envelope::unwrap(value.get()) {
            let text = String::from_utf8(bytes).map_err(|_| TreeError::Bytes.at_key(&key))?;
            value = serde_json::value::to_raw_value(&text)?;
            notes.add("a tree has no bytes, so a copy would be a string, without Consul's flags", &key);
        }
        if ttl.is_some() {
            notes.add("a tree has no TTL, so a copy would not expire", &key);
        }
        if is_nested(value.get()) {
            notes.add("the value is a map, which import --tree splits into keys", &key);
        } else if json::on_one_line(value.get()) != value.get() {
            notes.add("the JSON has several lines, which import --tree joins", &key);
        }

        let path = key.trim_prefix(prefix);
        bytes += path.len() + value.get().len();
        insert(&mut top, prefix, path, value).map_err(|error| error.at_key(&key))?;
    }

    let text = serde_json::to_string_pretty(&top)? + "\n";
    if bytes.max(text.len()) > TREE_BYTES_MAX {
        notes.of_file.push(format!("this tree cannot be imported: {}", TreeError::TooLarge));
    }
    Ok(text)
}

/// Whether an export and an import turn the `stored` value into this leaf.
pub(in crate::cli) fn is_leaf_of(leaf: &str, stored: &str) -> bool {
    match envelope::unwrap(stored) {
        Some(bytes) => serde_json::from_str::<String>(leaf).is_ok_and(|text| text.as_bytes() == bytes),
        None => json::on_one_line(stored) == leaf,
    }
}

/// The leaves into which an export and an import turn the `stored` value, if that is a map.
pub(in crate::cli) fn split(stored: &str) -> Option<BTreeMap<String, String>> {
    if !is_nested(stored) || envelope::is_envelope(stored) {
        return None;
    }
    json::leaves(stored, false, &mut Notes::default()).ok()
}

fn insert(
    mut map: &mut BTreeMap<String, Node>,
    prefix: &str,
    path: &str,
    value: Box<RawValue>,
) -> Result<(), TreeError> {
    if path.split('/').count() > TREE_DEPTH_MAX {
        return Err(TreeError::TooDeep);
    }

    let mut start = 0;
    for (end, _) in path.match_indices('/') {
        map = match map.entry(path[start..end].to_owned()).or_insert(Node::Map(BTreeMap::new())) {
            Node::Map(inner) => inner,
            Node::Leaf(_) => return Err(TreeError::NextTo(format!("{prefix}{}", &path[..end]))),
        };
        start = end + 1;
    }
    map.insert(path[start..].to_owned(), Node::Leaf(value));
    Ok(())
}
