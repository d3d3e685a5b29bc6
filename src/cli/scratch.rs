//! Room for data that a command reads twice: a file without a name, so that it is gone however the command ends.

use std::fs::File;
use std::io::{self, Write};
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::fs::{MemfdFlags, memfd_create};

use crate::config::{available_memory, format_size};

/// One part in this many of the memory may be used, as by a full store. In a node's container, more could get the node killed.
const MEMORY_PARTS: usize = 4;

/// Written to all files in memory together.
static MEMORY_BYTES: AtomicUsize = AtomicUsize::new(0);

/// A file in `TMPDIR` or, where that is not writable, in memory. Its errors say what to do.
pub(super) struct Scratch {
    file: File,
    is_in_memory: bool,
}

impl Scratch {
    pub(super) fn on_disk() -> io::Result<Scratch> {
        Ok(Scratch { file: tempfile::tempfile().map_err(advise)?, is_in_memory: false })
    }

    pub(super) fn new() -> io::Result<Scratch> {
        Scratch::on_disk().or_else(|error| {
            let file = memfd_create("quorate", MemfdFlags::CLOEXEC).map_err(|_| error)?;
            Ok(Scratch { file: file.into(), is_in_memory: true })
        })
    }

    /// For reading.
    pub(super) fn file(&self) -> &File {
        &self.file
    }
}

impl Write for Scratch {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_in_memory {
            let bytes_max = available_memory() / MEMORY_PARTS;
            if MEMORY_BYTES.fetch_add(bytes.len(), Ordering::Relaxed) + bytes.len() > bytes_max {
                let limit = format_size(bytes_max >> 20 << 20);
                return Err(advise(io::Error::other(format!("nor more than {limit} of memory instead"))));
            }
        }
        self.file.write(bytes).map_err(advise)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn advise(error: io::Error) -> io::Error {
    io::Error::other(format!(
        "cannot use a temporary file ({error}): set TMPDIR to a writable directory with room for the data"
    ))
}
