//! What the user must know about some keys, grouped so that a large file makes few lines.

use std::collections::BTreeMap;

use super::Extent;
use crate::cli::output;

/// Keys that a line lists, unless it is uncut.
pub(super) const LISTED_MAX: usize = 20;

#[derive(Debug, Default)]
pub(in crate::cli) struct Notes {
    /// What happened, to how many keys, and the first of them.
    pub(super) of_keys: BTreeMap<String, (usize, Vec<String>)>,
    pub(super) of_file: Vec<String>,
    /// A line for each key that no record can carry.
    pub invalid: Vec<String>,
    /// Keys of the file that are not copied.
    pub left_out: usize,
    /// Their names, as far as they have any.
    pub left_out_keys: Vec<String>,
    /// The time of a backup.
    pub taken_unix_ms: Option<u64>,
    /// The header of each export in the file.
    pub extents: Vec<Extent>,
}

impl Notes {
    pub(in crate::cli) fn add(&mut self, what: &str, key: &str) {
        self.list(what, key, LISTED_MAX);
    }

    /// The same where the user needs every key.
    pub(in crate::cli) fn add_uncut(&mut self, what: &str, key: &str) {
        self.list(what, key, usize::MAX);
    }

    pub(in crate::cli) fn leave_out(&mut self, reason: &str, key: &str) {
        self.left_out += 1;
        self.left_out_keys.push(key.to_owned());
        self.add_uncut(&format!("left out, because {reason}"), key);
    }

    fn list(&mut self, what: &str, key: &str, listed_max: usize) {
        let (count, listed) = self.of_keys.entry(what.to_owned()).or_default();
        *count += 1;
        if listed.len() < listed_max {
            listed.push(format!("{key:?}"));
        }
    }

    pub(super) fn lines(&self) -> impl Iterator<Item = String> {
        let of_keys = self.of_keys.iter().map(|(what, (count, listed))| match (*count, listed.join(", ")) {
            (1, key) => format!("the key {key}: {what}"),
            (_, keys) if *count == listed.len() => format!("the keys {keys}: {what}"),
            (_, keys) => format!("the keys {keys} and {} more: {what}", count - LISTED_MAX),
        });
        of_keys.chain(self.of_file.iter().cloned())
    }

    pub(in crate::cli) fn print(&self) {
        output::list(self.lines());
    }
}
