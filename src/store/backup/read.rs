//! Reading a backup, and checking it to the last byte.

use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;

use data_encoding::HEXLOWER;
use serde::Deserialize;
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};

use super::{BackupError, BackupHead, FORMAT, LINE_BYTES_MAX, Summary, Tail, check_entry, is_plain};
use crate::input::{self, Decoder};
use crate::migration::{migrate_record, migrate_value};
use crate::store::reserved::clients_key;
use crate::store::{Change, Entry, Key, Store, Ttl, Value, Version, release_order};

/// Reads a backup entry by entry.
pub(crate) struct BackupReader<R> {
    input: BufReader<Decoder<R>>,
    head: BackupHead,
    /// Of the lines with LF as their end, whatever a copy has made of that.
    hasher: Sha256,
    /// Of the lines as they are, once one has ended with CRLF: another program may have written and sealed them so.
    verbatim: Option<Sha256>,
    line: Vec<u8>,
    /// The number of the line that was read last.
    number: u64,
    count: u64,
    last_key: Option<Key>,
    longest_key_bytes: usize,
    longest_value_bytes: usize,
    sha256: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReadRecord {
    key: Key,
    version: Version,
    #[serde(default, deserialize_with = "crate::store::present")]
    value: Option<Value>,
    #[serde(default)]
    value_text: Option<String>,
    #[serde(default)]
    ttl_ms: Option<Ttl>,
}

impl<R: BufRead> BackupReader<R> {
    /// Reads the head.
    pub(crate) fn open(input: R) -> Result<BackupReader<R>, BackupError> {
        #[derive(Deserialize)]
        struct Format {
            backup: u32,
        }
        let (mut input, mut line) = (input::reader(input)?, Vec::new());
        // No head is as long as this: what has no line breaks must not be read whole.
        input.by_ref().take(64 << 10).read_until(b'\n', &mut line)?;
        let Ok(Format { backup }) = serde_json::from_slice(&line) else {
            return Err(input::packing(&line).map_or(BackupError::NotABackup, BackupError::Packed));
        };
        if backup > FORMAT {
            return Err(BackupError::Newer(format!("its format is {backup}, this program knows {FORMAT}")));
        }
        let damaged = |what: String| BackupError::Damaged { line: 1, what };
        let head: BackupHead = serde_json::from_slice(&line).map_err(|error| damaged(error.to_string()))?;
        if backup != FORMAT || !line.ends_with(b"\n") {
            return Err(damaged("the header is incomplete".into()));
        }
        let mut reader = BackupReader {
            input,
            head,
            hasher: Sha256::new(),
            verbatim: None,
            line,
            number: 1,
            count: 0,
            last_key: None,
            longest_key_bytes: 0,
            longest_value_bytes: 0,
            sha256: None,
        };
        reader.hash_line();
        Ok(reader)
    }

    /// No value loses a CR here: those with line breaks are written with escapes.
    fn hash_line(&mut self) {
        let without_crlf = self.line.strip_suffix(b"\r\n");
        if without_crlf.is_some() && self.verbatim.is_none() {
            self.verbatim = Some(self.hasher.clone());
        }
        if let Some(verbatim) = &mut self.verbatim {
            verbatim.update(&self.line);
        }
        match without_crlf {
            Some(content) => {
                self.hasher.update(content);
                self.hasher.update(b"\n");
            }
            None => self.hasher.update(&self.line),
        }
    }

    /// The head.
    pub(crate) fn head(&self) -> &BackupHead {
        &self.head
    }

    /// The next key; `None` once the tail was read, and agrees with all that came before it.
    pub(crate) fn next_entry(&mut self) -> Result<Option<Entry>, BackupError> {
        if self.sha256.is_some() {
            return Ok(None);
        }
        self.line.clear();
        self.number += 1;
        let read = self.input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut self.line)?;
        if read == 0 {
            return Err(self.damaged("it ends without its tail: it was cut off"));
        }
        let is_tail = self.line.starts_with(b"{\"count\":");
        // Editors and `$(…)` drop the last line break.
        if !(self.line.ends_with(b"\n") || (is_tail && self.line.ends_with(b"}"))) {
            return Err(self.damaged("the line is cut off"));
        }
        if is_tail {
            return self.finish().map(|()| None);
        }
        if !self.line.starts_with(b"{\"key\":") {
            return Err(self.unknown_kind());
        }
        self.hash_line();
        let record: ReadRecord = serde_json::from_slice(&migrate_record(&self.line))
            .map_err(|error| self.damaged(&error.to_string()))?;
        let value = match (record.value, record.value_text) {
            (Some(value), None) => value,
            (None, Some(text)) if !is_plain(&text) => {
                let text = migrate_value(&record.key, &text);
                if let Err(error) = serde_json::from_str::<&RawValue>(&text) {
                    return Err(self.damaged(&format!("value_text is not JSON: {error}")));
                }
                Value::from_json_text(&text)
            }
            _ => return Err(self.damaged("a key has either a value or, with line breaks, a value_text")),
        };
        let value_bytes = value.as_str().len();
        let change = Change::Put { value, ttl: record.ttl_ms };
        let entry = Entry { key: record.key, version: record.version, change };
        check_entry(&entry, self.head.version).map_err(|what| self.damaged(&what))?;
        if self.last_key.as_ref().is_some_and(|last| *last >= entry.key) {
            return Err(self.damaged("the keys are not in order, or one is there twice"));
        }
        self.longest_key_bytes = self.longest_key_bytes.max(clients_key(&entry).len());
        self.longest_value_bytes = self.longest_value_bytes.max(value_bytes);
        self.last_key = Some(entry.key.clone());
        self.count += 1;
        Ok(Some(entry))
    }

    /// The description of the backup; `None` before its end.
    pub(crate) fn summary(&self) -> Option<Summary> {
        let sha256 = self.sha256.clone()?;
        Some(Summary {
            head: self.head.clone(),
            count: self.count,
            sha256,
            longest_key_bytes: self.longest_key_bytes,
            longest_value_bytes: self.longest_value_bytes,
        })
    }

    fn finish(&mut self) -> Result<(), BackupError> {
        let tail: Tail =
            serde_json::from_slice(&self.line).map_err(|error| self.damaged(&error.to_string()))?;
        if tail.count != self.count {
            let what = format!("the tail counts {} keys, there are {}", tail.count, self.count);
            return Err(self.damaged(&what));
        }
        let sha256 = HEXLOWER.encode(&std::mem::take(&mut self.hasher).finalize());
        let verbatim = self.verbatim.take().map(|hasher| HEXLOWER.encode(&hasher.finalize()));
        if tail.sha256 != sha256 && verbatim.as_ref() != Some(&tail.sha256) {
            return Err(self.damaged(&format!("the checksum is {sha256}, the tail says {}", tail.sha256)));
        }
        let mut rest = self.input.by_ref().bytes();
        if rest.find(|byte| !matches!(byte, Ok(b'\r' | b'\n'))).transpose()?.is_some() {
            self.number += 1;
            return Err(self.damaged("there is something after the tail"));
        }
        self.sha256 = Some(tail.sha256);
        Ok(())
    }

    fn unknown_kind(&self) -> BackupError {
        let name = serde_json::from_slice::<serde_json::Map<String, serde_json::Value>>(&self.line)
            .ok()
            .and_then(|record| record.keys().next().cloned());
        match name {
            Some(name) if release_order(&self.head.program) > release_order(env!("CARGO_PKG_VERSION")) => {
                BackupError::Newer(format!(
                    "line {} is a record of a kind that this program does not know ({name:?}); program {} wrote it",
                    self.number, self.head.program
                ))
            }
            Some(name) if name == "key" || name == "count" => self
                .damaged("its spaces or the order of its fields were changed, and the checksum covers both"),
            Some(name) => self.damaged(&format!("no record begins with {name:?}")),
            None => self.damaged("it is not a record"),
        }
    }

    fn damaged(&self, what: &str) -> BackupError {
        BackupError::Damaged { line: self.number, what: what.to_owned() }
    }
}

/// All of a backup.
pub(crate) struct BackupContents {
    /// Its description.
    pub summary: Summary,
    /// Its keys.
    pub store: Store,
}

fn open<R: Read>(input: R) -> Result<BackupReader<BufReader<R>>, BackupError> {
    BackupReader::open(BufReader::with_capacity(256 << 10, input))
}

/// Reads a file to its end and keeps nothing of it but the summary. Blocks.
pub(crate) fn verify(path: &Path) -> Result<Summary, BackupError> {
    Ok(verify_stream(File::open(path)?)?.summary)
}

/// A backup that is intact.
pub(crate) struct Verified {
    pub summary: Summary,
    /// The keys that a listing shows. The summary also counts the store's own records.
    pub listed_keys: u64,
}

/// The same for any input.
pub(crate) fn verify_stream(input: impl Read) -> Result<Verified, BackupError> {
    let mut reader = open(input)?;
    let mut listed_keys = 0;
    while let Some(entry) = reader.next_entry()? {
        listed_keys += u64::from(crate::store::is_shown(&entry, ""));
    }
    Ok(Verified { summary: reader.summary().ok_or(BackupError::NotABackup)?, listed_keys })
}

/// Reads the entries that it `keeps` into a store of its own, which counts only because all of the file was
/// checked. Blocks.
pub(crate) fn load(
    path: &Path,
    mut keeps: impl FnMut(&Entry) -> bool,
) -> Result<BackupContents, BackupError> {
    let (mut reader, store) = (open(File::open(path)?)?, Store::new());
    while let Some(entry) = reader.next_entry()? {
        if keeps(&entry) {
            store.apply(&entry);
        }
    }
    let summary = reader.summary().ok_or(BackupError::NotABackup)?;
    Ok(BackupContents { summary, store })
}
