//! What the user must know about some keys, grouped so that a large file makes few lines.

use std::collections::BTreeMap;

use crate::cli::output::remark;

/// Keys that a line lists.
const LISTED_MAX: usize = 20;

#[derive(Debug, Default)]
pub(in crate::cli) struct Notes {
    /// What happened, to how many keys, and the first of them.
    pub(super) of_keys: BTreeMap<String, (usize, Vec<String>)>,
    pub(super) of_file: Vec<String>,
    /// A line for each key that no record can carry.
    pub invalid: Vec<String>,
}

impl Notes {
    pub(in crate::cli) fn add(&mut self, what: &str, key: &str) {
        let (count, listed) = self.of_keys.entry(what.to_owned()).or_default();
        *count += 1;
        if listed.len() < LISTED_MAX {
            listed.push(format!("{key:?}"));
        }
    }

    pub(super) fn lines(&self) -> impl Iterator<Item = String> {
        let of_keys = self.of_keys.iter().map(|(what, (count, listed))| match (*count, listed.join(", ")) {
            (1, key) => format!("the key {key}: {what}"),
            (..=LISTED_MAX, keys) => format!("the keys {keys}: {what}"),
            (_, keys) => format!("the keys {keys} and {} more: {what}", count - LISTED_MAX),
        });
        of_keys.chain(self.of_file.iter().cloned())
    }

    pub(in crate::cli) fn print(&self) {
        self.lines().for_each(|line| remark(&line));
    }
}
