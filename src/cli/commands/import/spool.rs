//! The checked records of an import, in a temporary file, as batches that each fit into one request.

use std::collections::HashMap;
use std::io::Write;
use std::os::unix::fs::FileExt;

use serde::{Deserialize, Serialize};

use crate::cli::CliError;
use crate::cli::scratch::Scratch;
use crate::store::{Change, Ttl, Value, data_bytes, present};

#[derive(Clone, Copy)]
pub(super) struct BatchLimits {
    pub keys: usize,
    pub bytes: usize,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Put {
    pub key: String,
    /// `None` deletes the key.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub value: Option<Value>,
    pub ttl: Option<Ttl>,
}

impl Put {
    pub(super) fn json(&self) -> Option<&str> {
        self.value.as_ref().map(Value::as_str)
    }

    pub(super) fn store_bytes(&self) -> usize {
        self.json().map_or(0, |json| store_bytes(&self.key, json, self.ttl))
    }
}

/// What a key adds to the size that `MAX_STORE_BYTES` limits.
pub(super) fn store_bytes(key: &str, json: &str, ttl: Option<Ttl>) -> usize {
    data_bytes(key, &Change::Put { value: Value::from_json_text(json), ttl })
}

pub(super) struct Spool {
    scratch: Scratch,
    /// Where each batch begins, and where the last one ends.
    offsets: Vec<u64>,
    /// A key that is in several batches counts in each.
    pub keys: u64,
    pub store_bytes: usize,
    /// What all keys begin with.
    pub prefix: Option<String>,
}

impl Spool {
    /// In the order of the input. No batch has a key twice.
    pub(super) fn batches(&self) -> impl DoubleEndedIterator<Item = Result<Vec<Put>, CliError>> {
        self.offsets.windows(2).map(|range| {
            let mut bytes = vec![0; (range[1] - range[0]) as usize];
            let read = self.scratch.file().read_exact_at(&mut bytes, range[0]);
            read.and_then(|()| Ok(serde_json::from_slice(&bytes)?))
                .map_err(|error| CliError::Failed(format!("cannot read the temporary file: {error}")))
        })
    }
}

pub(super) struct SpoolWriter {
    spool: Spool,
    limits: BatchLimits,
    batch: Vec<Put>,
    batch_bytes: usize,
    /// The index of each key in `batch`.
    indexes: HashMap<String, usize>,
}

impl SpoolWriter {
    pub(super) fn new(limits: BatchLimits) -> Result<SpoolWriter, String> {
        let scratch = Scratch::new().map_err(|error| error.to_string())?;
        let spool = Spool { scratch, offsets: vec![0], keys: 0, store_bytes: 0, prefix: None };
        Ok(SpoolWriter { spool, limits, batch: Vec::new(), batch_bytes: 0, indexes: HashMap::new() })
    }

    /// Adds a record that takes `bytes` of a request. It replaces one of the same key in its batch: a transaction writes a key once.
    pub(super) fn push(&mut self, put: Put, bytes: usize) -> Result<(), String> {
        if self.batch.len() >= self.limits.keys || self.batch_bytes + bytes > self.limits.bytes {
            self.end_batch()?;
        }
        self.batch_bytes += bytes;
        let prefix = self.spool.prefix.get_or_insert_with(|| put.key.clone());
        while !put.key.starts_with(prefix.as_str()) {
            prefix.pop();
        }
        let index = *self.indexes.entry(put.key.clone()).or_insert(self.batch.len());
        match self.batch.get_mut(index) {
            Some(earlier) => *earlier = put,
            None => self.batch.push(put),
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
        spool.store_bytes += self.batch.drain(..).map(|put| put.store_bytes()).sum::<usize>();
        self.indexes.clear();
        self.batch_bytes = 0;
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<Spool, String> {
        self.end_batch().map(|()| self.spool)
    }
}
