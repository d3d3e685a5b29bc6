//! The limit on one record of a file. Parsers hold a record whole, so it applies to what they read.

use std::cell::Cell;
use std::io::{self, Read};
use std::rc::Rc;

/// The allowance for what buffers read ahead, and for what is no record, such as a header.
const SLACK_BYTES: usize = 64 << 10;

/// The bytes that were read since the last record. Clones share the count.
#[derive(Clone)]
pub(super) struct RecordBound {
    read: Rc<Cell<usize>>,
    max: usize,
}

impl RecordBound {
    pub(super) fn new(max: usize) -> RecordBound {
        RecordBound { read: Rc::default(), max }
    }

    pub(super) fn end_record(&self) {
        self.read.set(0);
    }

    /// The same input, which fails once a record is too long.
    pub(super) fn apply<R: Read>(&self, input: R) -> Bounded<R> {
        Bounded { input, bound: self.clone() }
    }
}

pub(super) struct Bounded<R> {
    input: R,
    bound: RecordBound,
}

impl<R: Read> Read for Bounded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let RecordBound { read, max } = &self.bound;
        if read.get() > max.saturating_add(SLACK_BYTES) {
            return Err(io::Error::other(format!(
                "one record has more than {max} bytes, far more than the cluster takes: remove it, or raise \
                 MAX_BODY_BYTES"
            )));
        }
        self.input.read(buffer).inspect(|count| read.set(read.get() + count))
    }
}
