//! The checked edits of a source, in a temporary file, as batches that each fit into one request.

use std::collections::HashMap;
use std::io::Write;
use std::os::unix::fs::FileExt;

use super::edit::Edit;
use crate::cli::CliError;
use crate::cli::bulk::share_prefix;
use crate::cli::scratch::Scratch;

#[derive(Clone, Copy)]
pub(in crate::cli) struct BatchLimits {
    pub keys: usize,
    pub bytes: usize,
}

pub(in crate::cli) struct Spool {
    scratch: Scratch,
    /// Where each batch begins, and where the last one ends.
    offsets: Vec<u64>,
    /// A key that is in several batches counts in each.
    pub keys: u64,
    /// The deletes among them.
    pub deletes: u64,
    pub store_bytes: usize,
    /// What all keys begin with.
    pub prefix: Option<String>,
}

impl Spool {
    pub(in crate::cli) fn is_one_batch(&self) -> bool {
        self.offsets.len() <= 2
    }

    /// In the order of the input. No batch has a key twice.
    pub(in crate::cli) fn batches(&self) -> impl DoubleEndedIterator<Item = Result<Vec<Edit>, CliError>> {
        self.offsets.windows(2).map(|range| {
            let mut bytes = vec![0; (range[1] - range[0]) as usize];
            let read = self.scratch.file().read_exact_at(&mut bytes, range[0]);
            read.and_then(|()| Ok(serde_json::from_slice(&bytes)?))
                .map_err(|error| CliError::Failed(format!("cannot read the temporary file: {error}")))
        })
    }
}

pub(in crate::cli) struct SpoolWriter {
    spool: Spool,
    limits: BatchLimits,
    batch: Vec<Edit>,
    batch_bytes: usize,
    /// The index of each key in `batch`.
    indexes: HashMap<String, usize>,
}

impl SpoolWriter {
    pub(in crate::cli) fn new(limits: BatchLimits) -> Result<SpoolWriter, String> {
        let scratch = Scratch::new().map_err(|error| error.to_string())?;
        let spool = Spool { scratch, offsets: vec![0], keys: 0, deletes: 0, store_bytes: 0, prefix: None };
        Ok(SpoolWriter { spool, limits, batch: Vec::new(), batch_bytes: 0, indexes: HashMap::new() })
    }

    /// Adds an edit that takes `bytes` of a request. It replaces one of the same key in its batch: a transaction writes a key once.
    pub(in crate::cli) fn push(&mut self, edit: Edit, bytes: usize) -> Result<(), String> {
        if self.batch.len() >= self.limits.keys || self.batch_bytes + bytes > self.limits.bytes {
            self.end_batch()?;
        }
        self.batch_bytes += bytes;
        share_prefix(&mut self.spool.prefix, edit.key());
        let index = *self.indexes.entry(edit.key().to_owned()).or_insert(self.batch.len());
        match self.batch.get_mut(index) {
            Some(earlier) => *earlier = edit,
            None => self.batch.push(edit),
        }
        Ok(())
    }

    fn end_batch(&mut self) -> Result<(), String> {
        if self.batch.is_empty() {
            return Ok(());
        }
        let (spool, bytes) =
            (&mut self.spool, serde_json::to_vec(&self.batch).map_err(|error| error.to_string())?);
        spool.scratch.write_all(&bytes).map_err(|error| error.to_string())?;
        spool.offsets.push(spool.offsets.last().unwrap_or(&0) + bytes.len() as u64);
        spool.keys += self.batch.len() as u64;
        spool.deletes += self.batch.iter().filter(|edit| edit.is_delete()).count() as u64;
        spool.store_bytes += self.batch.drain(..).map(|edit| edit.store_bytes()).sum::<usize>();
        self.indexes.clear();
        self.batch_bytes = 0;
        Ok(())
    }

    pub(in crate::cli) fn finish(mut self) -> Result<Spool, String> {
        self.end_batch().map(|()| self.spool)
    }
}
