//! The one pass over the input, which checks each key and spools the valid ones.

use std::collections::BTreeSet;
use std::io::Read;

use crate::cli::bulk::{keys, progress};
use crate::cli::formats::{self, Format, Record};
use crate::cli::output::list;
use crate::cli::reconcile::{Edit, Limits, Spool, SpoolWriter};
use crate::store::Value;

pub(super) struct Check {
    pub format: Option<Format>,
    pub is_tree: bool,
    pub flattens: bool,
    pub skips_invalid: bool,
    /// A file without a valid key is a mistake.
    pub needs_keys: bool,
    pub prefix: String,
    pub limits: Limits,
}

pub(super) struct Checked {
    pub format: Format,
    pub spool: Spool,
    /// The invalid keys of a tree, which fits into memory.
    pub skipped_leaves: BTreeSet<String>,
    pub invalid: u64,
    pub left_out: usize,
}

impl Check {
    /// Reads all of the input, and lists the invalid keys.
    pub(super) fn run(&self, input: impl Read, name: &str) -> Result<Checked, String> {
        let bar = progress("checking", None);
        let mut invalid = 0;
        let mut reject = |problem: &String| {
            invalid += 1;
            bar.suspend(|| list([problem.to_string()]));
        };

        let mut spool = SpoolWriter::new(self.limits.batch)?;
        let mut skipped_leaves = BTreeSet::new();
        let mut take = |Record { mut key, value, ttl }| {
            key.insert_str(0, &self.prefix);
            bar.inc(1);

            let edit = Edit::Write { key, value: Value::from_json_text(value.get()), ttl };
            match self.limits.check(&edit) {
                Ok(bytes) => return spool.push(edit, bytes),
                Err(problem) => reject(&problem),
            }
            skipped_leaves.extend(self.is_tree.then(|| edit.key().to_owned()));
            Ok(())
        };
        let (format, notes) = if self.is_tree {
            formats::tree::read(input, self.format, self.flattens, name, &mut take)
        } else {
            formats::read(input, self.format, name, self.limits.record_bytes(), &mut take)
        }?;

        notes.invalid.iter().for_each(reject);
        drop(bar);
        notes.print();
        if invalid > 0 && !self.skips_invalid {
            return Err(format!(
                "{} cannot be imported, and --skip-invalid imports the others",
                keys(invalid)
            ));
        }

        let spool = spool.finish()?;
        if self.needs_keys && spool.keys == 0 {
            return Err("it has no keys to import. To empty a directory, use quorate delete --prefix".into());
        }
        Ok(Checked { format, spool, skipped_leaves, invalid, left_out: notes.left_out })
    }
}
