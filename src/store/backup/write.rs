//! Writing a backup: entries into lines, and a view into chunks of them. Pure.

use std::sync::Arc;

use data_encoding::HEXLOWER;
use serde::Serialize;
use sha2::{Digest, Sha256};

use super::{BackupHead, Tail, check_entry, is_plain};
use crate::store::{Change, Entry, PointInTimeView, ViewError};

/// Bytes of entries taken from the view at a time: writers wait for as long as that takes.
const PAGE_BYTES: usize = 8 << 10;

/// Why a backup ended before its tail.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StreamError {
    /// The view cannot be read any further.
    #[error(transparent)]
    View(#[from] ViewError),
    /// The view has an entry that must not be in a backup.
    #[error("the store cannot be saved: {0}")]
    Entry(String),
}

/// A backup being written, chunk by chunk.
pub(crate) struct Stream {
    view: Arc<PointInTimeView>,
    /// Of everything that was handed on.
    hasher: Sha256,
    count: u64,
    /// Whole lines, of which the first `taken` bytes were handed on.
    lines: Vec<u8>,
    taken: usize,
    /// The tail is among the lines.
    is_done: bool,
}

impl Stream {
    /// A backup of a view, which has no entry above the head's version.
    pub(crate) fn new(head: BackupHead, view: Arc<PointInTimeView>) -> Stream {
        let mut lines = Vec::new();
        push_line(&head, &mut lines);
        Stream { view, hasher: Sha256::new(), count: 0, lines, taken: 0, is_done: false }
    }

    /// Bytes that were overwritten since it began and are kept for it.
    pub(crate) fn preserved_bytes(&self) -> usize {
        self.view.preserved_bytes()
    }

    /// Appends the next bytes to `chunk` until it has `bytes_max`. Returns false once the tail is in it.
    ///
    /// A large value is handed on in parts, and hashed part by part, so that no call takes long.
    pub(crate) fn fill(&mut self, chunk: &mut Vec<u8>, bytes_max: usize) -> Result<bool, StreamError> {
        loop {
            let room = bytes_max.saturating_sub(chunk.len());
            let rest = &self.lines[self.taken..];
            let next = &rest[..rest.len().min(room)];
            self.hasher.update(next);
            chunk.extend_from_slice(next);
            self.taken += next.len();
            if self.taken < self.lines.len() {
                return Ok(true);
            }
            if self.is_done {
                return Ok(false);
            }
            self.write_lines()?;
        }
    }

    /// Writes the next lines, after all others were handed on.
    fn write_lines(&mut self) -> Result<(), StreamError> {
        self.lines.clear();
        self.taken = 0;
        let page = self.view.next_page(PAGE_BYTES)?;
        for entry in &page {
            self.entry(entry)?;
        }
        if page.is_empty() {
            let sha256 = HEXLOWER.encode(&self.hasher.finalize_reset());
            push_line(&Tail { count: self.count, sha256 }, &mut self.lines);
            self.is_done = true;
        }
        Ok(())
    }

    /// Writes the line of a key, unless it is deleted.
    fn entry(&mut self, entry: &Entry) -> Result<(), StreamError> {
        let Change::Put { value, ttl } = &entry.change else { return Ok(()) };
        check_entry(entry, self.view.at()).map_err(StreamError::Entry)?;
        let lines = &mut self.lines;
        lines.extend_from_slice(b"{\"key\":");
        push_json(&*entry.key, lines);
        lines.extend_from_slice(b",\"version\":");
        push_json(&entry.version, lines);
        // A value was checked when it came, so its text is copied and not parsed again.
        let text = value.as_str();
        if is_plain(text) {
            lines.extend_from_slice(b",\"value\":");
            lines.extend_from_slice(text.as_bytes());
        } else {
            lines.extend_from_slice(b",\"value_text\":");
            push_json(text, lines);
        }
        if let Some(ttl) = ttl {
            lines.extend_from_slice(b",\"ttl_ms\":");
            push_json(ttl, lines);
        }
        lines.extend_from_slice(b"}\n");
        self.count += 1;
        Ok(())
    }
}

fn push_line(record: &impl Serialize, bytes: &mut Vec<u8>) {
    push_json(record, bytes);
    bytes.push(b'\n');
}

fn push_json<T: Serialize + ?Sized>(value: &T, bytes: &mut Vec<u8>) {
    // Texts and numbers always serialize, and writing into a Vec does not fail.
    let _ = serde_json::to_writer(bytes, value);
}

/// The whole backup of a store with these entries.
#[cfg(test)]
pub(crate) fn written(head: BackupHead, entries: &[Entry]) -> Vec<u8> {
    let store = Arc::new(crate::store::Store::new());
    for entry in entries {
        assert!(store.apply(entry));
    }
    let view = store.open_view("", head.version, usize::MAX);
    let (mut stream, mut bytes) = (Stream::new(head, view), Vec::new());
    // In chunks of any size.
    loop {
        let end = bytes.len() + fastrand::usize(1..3000);
        if !stream.fill(&mut bytes, end).unwrap() {
            return bytes;
        }
    }
}
