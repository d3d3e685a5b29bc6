//! The file that a command reads, which may be its standard input.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

/// Opens a file, or `-`. Standard input is never opened anew: under `sudo -u` this user may not open the pipe or
/// the file that it was given, and nobody can open a socket.
pub(super) fn open(path: &Path) -> io::Result<File> {
    match path.to_str() {
        Some("-" | "/dev/stdin" | "/dev/fd/0") => io::stdin().as_fd().try_clone_to_owned().map(File::from),
        _ => File::open(path),
    }
}
