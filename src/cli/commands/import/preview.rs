//! The list of a dry run: the first keys that an import would add or change.

use std::collections::BTreeMap;
use std::io::{self, Write};

use super::plan::{Action, Step};
use super::spool::Put;
use crate::cli::output::{shown_json, shown_key};

const LISTED_MAX: usize = 50;
/// The width of a value, and the most that a key is padded to.
const COLUMN_CHARS_MAX: usize = 60;

#[derive(Default)]
pub(super) struct Preview {
    /// The sign and the shortened value of the lowest keys.
    rows: BTreeMap<String, (char, String)>,
    more: u64,
}

impl Preview {
    /// The first call for a key counts, because a survey begins with the last batch.
    pub(super) fn add(&mut self, put: &Put, step: &Step) {
        if step.action != Action::Write {
            return;
        }

        let sign = if step.version == 0 { '+' } else { '~' };
        self.rows.entry(put.key.clone()).or_insert_with(|| (sign, shortened(put.value.get())));
        if self.rows.len() > LISTED_MAX {
            self.rows.pop_last();
            self.more += 1;
        }
    }

    pub(super) fn print(&self) {
        let widths = self.rows.keys().map(|key| shown_key(key).chars().count());
        let width = widths.max().unwrap_or(0).min(COLUMN_CHARS_MAX);
        for (key, (sign, value)) in &self.rows {
            let _ = writeln!(io::stderr(), "{sign} {:width$}  {value}", shown_key(key));
        }
        if self.more > 0 {
            let _ = writeln!(io::stderr(), "and {} more", self.more);
        }
    }
}

fn shortened(json: &str) -> String {
    match json.char_indices().nth(COLUMN_CHARS_MAX) {
        Some((end, _)) => shown_json(&json[..end]) + "…",
        None => shown_json(json),
    }
}
