//! Frames: each record of a snapshot file is preceded by its length, so its text may contain anything.
//!
//! ```text
//! entry 36                                     the record's kind and the length of its text in bytes
//! {"key":"a","version":3,"value":[1,\n2]}      the text: that many bytes, line breaks included
//! ```
//!
//! A line break ends the header and follows the text, so that people can read the file. No reader searches the text for
//! one. This module owns the framing and the running checksum, and does not know which kinds exist or what a text
//! means.

use std::fmt::NumBuffer;
use std::fs::File;
use std::io::{self, BufRead, BufWriter, Read, Write};

use super::fsync;
use crate::store::Checksum;

/// The longest header. Anything longer is damaged.
const HEADER_BYTES_MAX: u64 = 64;

/// Bytes that are written between two syncs. The log's syncs queue behind each of these, so one for the whole file would stop all writes.
const SYNC_EVERY_BYTES: usize = 1 << 20;

/// One record, as it is in the file.
#[derive(Debug)]
pub(crate) struct Frame<'a> {
    /// The record's kind.
    pub kind: &'a str,
    /// The record's text.
    pub text: &'a str,
}

/// Writes frames to a new file.
pub(crate) struct FrameWriter {
    file: BufWriter<File>,
    unsynced_bytes: usize,
    checksum: Checksum,
}

impl FrameWriter {
    /// Writes to `file` from its start.
    pub(crate) fn new(file: File) -> FrameWriter {
        FrameWriter {
            file: BufWriter::with_capacity(64 << 10, file),
            unsynced_bytes: 0,
            checksum: Checksum::default(),
        }
    }

    /// Appends a record.
    pub(crate) fn write(&mut self, kind: &str, text: impl AsRef<[u8]>) -> io::Result<()> {
        let (text, mut digits) = (text.as_ref(), NumBuffer::new());
        let length = text.len().format_into(&mut digits);
        self.unsynced_bytes += text.len();
        for part in [kind.as_bytes(), b" ", length.as_bytes(), b"\n", text, b"\n"] {
            self.file.write_all(part)?;
            self.checksum.add_bytes(part);
        }
        Ok(())
    }

    /// Syncs what is in the file so far, if [`SYNC_EVERY_BYTES`] were written since the last time. Blocks.
    pub(crate) fn sync_if_due(&mut self) -> io::Result<()> {
        if self.unsynced_bytes < SYNC_EVERY_BYTES {
            return Ok(());
        }
        self.unsynced_bytes = 0;
        fsync::data(self.file.get_ref())
    }

    /// The checksum of everything written so far.
    pub(crate) fn checksum(&self) -> u32 {
        self.checksum.finish()
    }

    /// Flushes everything to the file, syncs it, and returns it. Blocks.
    pub(crate) fn sync(self) -> io::Result<File> {
        let file = self.file.into_inner().map_err(io::IntoInnerError::into_error)?;
        fsync::all(&file)?;
        Ok(file)
    }
}

/// Reads frames one after the other.
pub(crate) struct FrameReader<R> {
    input: R,
    /// The frame that was read last, with its header.
    frame: Vec<u8>,
    checksum: Checksum,
    /// Bytes that are left of the file: no text is longer.
    left: u64,
}

impl<R: BufRead> FrameReader<R> {
    /// Reads a file of `length` bytes from its start.
    pub(crate) fn new(input: R, length: u64) -> FrameReader<R> {
        FrameReader { input, frame: Vec::new(), checksum: Checksum::default(), left: length }
    }

    /// The next frame; `None` at the end of the file. An error of kind `InvalidData` says what is wrong with the bytes.
    pub(crate) fn read(&mut self) -> io::Result<Option<Frame<'_>>> {
        self.checksum.add_bytes(&self.frame);
        self.frame.clear();
        let header_bytes = self.input.by_ref().take(HEADER_BYTES_MAX).read_until(b'\n', &mut self.frame)?;
        if header_bytes == 0 {
            return Ok(None);
        }
        let (kind_bytes, length) =
            parse_header(&self.frame).ok_or_else(|| invalid("a record has no header"))?;
        self.left = self.left.saturating_sub(header_bytes as u64);
        // Checked before memory is allocated: a damaged length must not allocate any amount.
        // An equal length is too long as well, because a line break follows the text.
        if length >= self.left {
            return Err(invalid("it is cut short"));
        }
        self.left -= length + 1;
        self.frame.resize(header_bytes + usize::try_from(length).map_err(io::Error::other)? + 1, 0);
        self.input.read_exact(&mut self.frame[header_bytes..])?;
        let frame = self
            .frame
            .strip_suffix(b"\n")
            .ok_or_else(|| invalid("a record is not as long as its header says"))?;
        let frame = simdutf8::basic::from_utf8(frame).map_err(|_| invalid("a record is not UTF-8"))?;
        Ok(Some(Frame { kind: &frame[..kind_bytes], text: &frame[header_bytes..] }))
    }

    /// The checksum of every byte of the file before the frame that was read last.
    pub(crate) fn checksum_before(&self) -> u32 {
        self.checksum.finish()
    }
}

/// Returns the lengths of the kind and of the text.
fn parse_header(header: &[u8]) -> Option<(usize, u64)> {
    let blank = header.iter().position(|byte| *byte == b' ')?;
    let length = str::from_utf8(header[blank + 1..].strip_suffix(b"\n")?).ok()?;
    Some((blank, length.parse().ok()?))
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
