//! The one pass over the input, which checks each key and spools the valid ones.

use std::io::{self, Read, Write};

use super::limits::Limits;
use super::prune::Leaves;
use super::spool::{Put, SpoolWriter};
use crate::cli::bulk::progress;
use crate::cli::formats::{self, Format, Record};
use crate::cli::output::printable;
use crate::store::Value;

pub(super) struct Check {
    pub name: String,
    pub format: Option<Format>,
    pub is_tree: bool,
    pub flattens: bool,
    pub prunes: bool,
    pub prefix: String,
    pub limits: Limits,
}

pub(super) struct Checked {
    pub format: Format,
    pub spool: SpoolWriter,
    /// With `--prune`, the keys wait here, and the spool is still empty.
    pub leaves: Leaves,
    pub invalid: u64,
    pub left_out: usize,
}

impl Check {
    /// Reads all of the input, and lists the invalid keys.
    pub(super) fn run(&self, input: impl Read) -> Result<Checked, String> {
        let bar = progress("checking", None);
        let mut invalid = 0;
        let mut reject = |problem: &String| {
            invalid += 1;
            // Remarks are dropped if there are too many.
            let _ = bar.suspend(|| writeln!(io::stderr(), "{}", printable(problem)));
        };

        let mut spool = SpoolWriter::new(self.limits.batch)?;
        let mut leaves = Leaves::new();
        let mut take = |Record { mut key, value, ttl }| {
            key.insert_str(0, &self.prefix);
            bar.inc(1);

            let put = Put { key, value: Some(Value::from_json_text(value.get())), ttl };
            let bytes = self.limits.check(&put).inspect_err(&mut reject).ok();
            if self.prunes {
                leaves.insert(put.key, bytes.and(put.value));
                return Ok(());
            }
            bytes.map_or(Ok(()), |bytes| spool.push(put, bytes))
        };
        let (format, notes) = if self.is_tree {
            formats::tree::read(input, self.format, self.flattens, &self.name, &mut take)
        } else {
            formats::read(input, self.format, &self.name, &mut take)
        }?;

        notes.invalid.iter().for_each(reject);
        drop(bar);
        notes.print();
        Ok(Checked { format, spool, leaves, invalid, left_out: notes.left_out })
    }
}
