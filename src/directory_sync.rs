//! The fsync of a directory, which makes the names of its files durable.

use std::fs::File;
use std::io;

use rustix::io::Errno;

/// Fsyncs an open directory. Some file systems, such as the shared folders of a virtual machine, cannot. That
/// counts as done, as in PostgreSQL, because there is nothing else to try.
pub(crate) fn sync_directory(directory: &File) -> io::Result<()> {
    match directory.sync_all() {
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::INVAL | Errno::NOTSUP)) => Ok(()),
        synced => synced,
    }
}
