//! The list of a dry run: the first keys that would be added or changed, and all that would be deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal};

use super::edit::Edit;
use super::plan::{Action, Step};
use crate::cli::difference::{excerpt, excerpts};
use crate::cli::output::{COLUMN_CHARS_MAX, list, shown_key};

/// The writes that are listed.
const LISTED_MAX: usize = 50;

#[derive(Default)]
pub(super) struct Preview {
    /// The sign and the shortened values of the lowest keys that are written.
    writes: BTreeMap<String, (char, String)>,
    more: u64,
}

impl Preview {
    /// The first call for a key counts, because a survey begins with the last batch.
    pub(super) fn add(&mut self, edit: &Edit, step: &Step) {
        let (Edit::Write { key, value, .. }, Action::Write) = (edit, step.action) else { return };

        self.writes.entry(key.clone()).or_insert_with(|| match &step.held {
            None => ('+', excerpt(value.as_str())),
            Some(old) => ('~', excerpts(old.as_str(), value.as_str()).join(" -> ")),
        });
        if self.writes.len() > LISTED_MAX {
            self.writes.pop_last();
            self.more += 1;
        }
    }

    /// Lists the writes and the `deletes` on standard error, in key order.
    pub(super) fn print(self, deletes: &BTreeSet<String>) {
        let widths = self.writes.keys().map(|key| shown_key(key).chars().count());
        let width = widths.max().unwrap_or(0).min(COLUMN_CHARS_MAX);
        let mut rows = self.writes;
        rows.extend(deletes.iter().map(|key| (key.clone(), ('-', String::new()))));

        // Values may be secrets, which must not end up in the log of a job. Some CI systems give theirs a terminal.
        let shows_values = io::stderr().is_terminal() && std::env::var_os("CI").is_none();
        list(rows.into_iter().map(|(key, (sign, values))| {
            if shows_values && !values.is_empty() {
                format!("{sign} {:width$}  {values}", shown_key(&key))
            } else {
                format!("{sign} {}", shown_key(&key))
            }
        }));
        list((self.more > 0).then(|| format!("and {} more", self.more)));
    }
}

pub(super) fn list_deletes(deletes: &BTreeSet<String>) {
    Preview::default().print(deletes);
}
