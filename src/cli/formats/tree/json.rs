//! The leaves of JSON text, and the pieces from which the other formats build such text.

use std::collections::{BTreeMap, HashSet};

use serde::ser::Error;
use serde::{Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;

use super::{TREE_BYTES_MAX, TREE_DEPTH_MAX, TreeError};
use crate::cli::formats::Notes;
use crate::cli::formats::stream::Entries;
use crate::cli::formats::values::is_nested;

/// Returns the key and the JSON of each leaf. With `flattens`, a list is a map whose names are 0, 1 and so on.
pub(super) fn leaves(
    json: &str,
    flattens: bool,
    notes: &mut Notes,
) -> Result<BTreeMap<String, String>, TreeError> {
    let top: &RawValue = serde_json::from_str(json).map_err(|error| explain(json, error))?;
    if !top.get().starts_with('{') {
        return Err(TreeError::NoMap);
    }
    check_depth(json)?;

    let mut walk = Walk { flattens, notes, leaves: BTreeMap::new(), bytes: 0 };
    walk.descend("", json, 1)?;
    Ok(walk.leaves)
}

/// Points out a trailing comma, for which the parser's own words mislead.
fn explain(json: &str, error: serde_json::Error) -> TreeError {
    let lines_before: usize =
        json.split_inclusive('\n').take(error.line().saturating_sub(1)).map(str::len).sum();
    let through_fault = json.as_bytes().get(..lines_before + error.column()).unwrap_or_default();
    match through_fault {
        [before @ .., b'}' | b']'] if before.trim_ascii_end().ends_with(b",") => {
            TreeError::TrailingComma.at_offset(before, before.trim_ascii_end().len())
        }
        _ => error.into(),
    }
}

/// Checks valid JSON in one pass, whereas the walk reads it again at each level. A list is a value, whose
/// depth the cluster limits.
fn check_depth(json: &str) -> Result<(), TreeError> {
    let mut maps = 0;
    let mut lists = 0;
    let mut is_in_string = false;
    let mut bytes = json.bytes();
    while let Some(byte) = bytes.next() {
        match (byte, is_in_string) {
            (b'\\', _) => _ = bytes.next(),
            (b'"', _) => is_in_string = !is_in_string,
            (b'{', false) => maps += 1,
            (b'}', false) => maps -= 1,
            (b'[', false) => lists += 1,
            (b']', false) => lists -= 1,
            (b':', false) if lists == 0 && maps > TREE_DEPTH_MAX => return Err(TreeError::TooDeep),
            _ => {}
        }
    }
    Ok(())
}

struct Walk<'a> {
    flattens: bool,
    notes: &'a mut Notes,
    leaves: BTreeMap<String, String>,
    /// A long name counts once for each leaf below it.
    bytes: usize,
}

impl Walk<'_> {
    /// Visits the fields of a map, or the items of a list.
    fn descend(&mut self, prefix: &str, json: &str, depth: usize) -> Result<(), TreeError> {
        if depth > TREE_DEPTH_MAX {
            return Err(TreeError::TooDeep);
        }
        if json.starts_with('[') {
            let mut items = serde_json::from_str::<Vec<&RawValue>>(json)?.into_iter().enumerate();
            if items.len() > 10 {
                self.notes.add(
                    "Traefik sorts the items of a list by name, so this one comes before item 2",
                    &format!("{prefix}10"),
                );
            }
            return items
                .try_for_each(|(index, item)| self.visit(format!("{prefix}{index}"), item.get(), depth));
        }

        let mut names = HashSet::new();
        for (name, json) in fields(json).map_err(|error| TreeError::Json(error).at_key(prefix))? {
            let key = format!("{prefix}{name}");
            if name.contains('/') {
                self.notes.add("its name has a slash, so export --tree returns a nested map", &key);
            }
            if !names.insert(name) {
                return Err(TreeError::Duplicate(key));
            }
            self.visit(key, json, depth)?;
        }
        Ok(())
    }

    fn visit(&mut self, key: String, json: &str, depth: usize) -> Result<(), TreeError> {
        let has_items = json.strip_prefix('[').is_some_and(|rest| rest.trim_ascii() != "]");
        if is_nested(json) || (self.flattens && has_items) {
            return self.descend(&(key + "/"), json, depth + 1);
        }

        self.bytes += key.len() + json.len();
        if self.bytes > TREE_BYTES_MAX {
            return Err(TreeError::TooLarge);
        }

        if self.flattens && json == "null" {
            let warning =
                "null is stored as an empty string. For a blank section, Traefik then rejects all keys";
            self.notes.add_uncut(warning, &key);
        }

        let is_empty = json == "null" || json.starts_with(['{', '[']);
        let value = if self.flattens && is_empty { string("") } else { on_one_line(json) };
        if self.leaves.insert(key.clone(), value).is_some() {
            return Err(TreeError::Duplicate(key));
        }
        Ok(())
    }
}

/// A file's indentation is no part of a list. No JSON string has a raw line break, so none is touched.
pub(super) fn on_one_line(json: &str) -> String {
    json.split(['\n', '\r']).map(str::trim_ascii).collect()
}

/// The names and values of an object, in order and with duplicates.
pub(super) fn fields(map: &str) -> serde_json::Result<Vec<(String, &str)>> {
    let mut fields: Vec<(String, &RawValue)> = Vec::new();
    serde_json::Deserializer::from_str(map).deserialize_map(Entries(&mut |name, value| {
        fields.push((name, value));
        Ok(())
    }))?;
    Ok(fields.into_iter().map(|(name, value)| (name, value.get())).collect())
}

/// JSON with a line for each field and item. Their order and the digits of numbers stay as they are.
pub(in crate::cli) fn pretty(json: &str) -> Option<String> {
    // This also limits the depth.
    serde_json::from_str::<serde_json::Value>(json).ok()?;
    serde_json::to_string_pretty(&Verbatim(json.trim())).ok()
}

struct Verbatim<'a>(&'a str);

impl Serialize for Verbatim<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if let Ok(fields) = fields(self.0) {
            return serializer.collect_map(fields.into_iter().map(|(name, json)| (name, Verbatim(json))));
        }
        if let Ok(items) = serde_json::from_str::<Vec<&RawValue>>(self.0) {
            return serializer.collect_seq(items.into_iter().map(|item| Verbatim(item.get())));
        }
        serde_json::from_str::<&RawValue>(self.0).map_err(S::Error::custom)?.serialize(serializer)
    }
}

pub(super) fn string(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

pub(super) fn object(fields: &[(String, String)]) -> String {
    let fields = Vec::from_iter(fields.iter().map(|(name, json)| format!("{}:{json}", string(name))));
    format!("{{{}}}", fields.join(","))
}
