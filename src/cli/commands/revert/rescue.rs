//! A copy of the values that a revert in several steps is to write.
//!
//! Its own writes may push those out of the key history. If it then stopped midway, the rest would be lost.

use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::path::PathBuf;

use serde_json::value::RawValue;
use tempfile::Builder;

use crate::cli::formats::{ExportWriter, Extent, Record};
use crate::cli::output::{remark, shell_word};
use crate::cli::reconcile::{Edit, Spool};
use crate::cli::remote::Target;

/// An export in `TMPDIR`, which only its owner can read. It stays unless it is discarded, however the command ends.
pub(super) struct Rescue(PathBuf);

impl Rescue {
    /// A failure is only reported, because the revert is urgent, and a container may have no writable directory.
    pub(super) fn save(spool: &Spool) -> Option<Rescue> {
        let saved = Builder::new().prefix("quorate-revert-").suffix(".jsonl").tempfile().and_then(|file| {
            write(file.as_file(), spool)?;
            Ok(file.keep()?.1)
        });

        remark(&match &saved {
            Ok(path) => {
                let file = shell_word(&path.to_string_lossy());
                format!(
                    "if this revert stops midway, `quorate import {file}` at the same --url writes its values"
                )
            }
            Err(error) => {
                format!("do not interrupt this revert: its values cannot be saved in TMPDIR ({error})")
            }
        });
        saved.ok().map(Rescue)
    }

    /// What to do after an early end. The revert itself may no longer find its values in the history.
    pub(super) fn advice(&self, target: &Target) -> String {
        let file = shell_word(&self.0.to_string_lossy());
        format!(
            "This writes all of its values, also over later changes, but deletes no key:\n\
             quorate import {file} {}",
            target.as_options()
        )
    }

    pub(super) fn discard(self) {
        let _ = fs::remove_file(self.0);
    }
}

fn write(file: &File, spool: &Spool) -> io::Result<()> {
    // It lacks the keys that the mistake has not touched, and `--backup` must not delete those.
    let extent = Extent { partial: true, ..Extent::default() };
    let mut export = ExportWriter::begin(BufWriter::new(file), &extent)?;
    for batch in spool.batches() {
        for edit in batch.map_err(|error| io::Error::other(error.message()))? {
            if let Edit::Write { key, value, ttl } = edit {
                export.write(&Record {
                    key,
                    value: RawValue::from_string(value.as_str().to_owned())?,
                    ttl,
                })?;
            }
        }
    }
    export.finish().map(drop)
}
