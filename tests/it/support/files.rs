//! Temporary directories, and the files in them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

/// A container's `/dev/shm` has only 64 MiB by default, which is too little for the tests that run at a time.
const TMPFS_FREE_MIN: u64 = 2 << 30;

/// A temporary directory. It is on a tmpfs if there is a large one, so that tests do not wait for each other's syncs.
pub(crate) struct Folder(TempDir);

impl Folder {
    pub(crate) fn new() -> Folder {
        let has_room =
            rustix::fs::statvfs("/dev/shm").is_ok_and(|fs| fs.f_bavail * fs.f_frsize >= TMPFS_FREE_MIN);
        let in_memory = has_room.then(|| TempDir::with_prefix_in("quorate-test-", "/dev/shm").ok()).flatten();
        Folder(in_memory.unwrap_or_else(|| TempDir::with_prefix("quorate-test-").unwrap()))
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.path().join(name)
    }

    /// Writes a file, and returns its path as a command's argument.
    pub(crate) fn put(&self, name: &str, content: &[u8]) -> String {
        std::fs::write(self.file(name), content).unwrap();
        self.file(name).to_string_lossy().into_owned()
    }
}

/// The contents of files, by name.
pub(crate) type Files = BTreeMap<String, Vec<u8>>;

pub(crate) fn files_in(directory: &Path) -> Files {
    let entries = std::fs::read_dir(directory).unwrap().map(Result::unwrap);
    entries
        .map(|file| (file.file_name().into_string().unwrap(), std::fs::read(file.path()).unwrap()))
        .collect()
}

/// Replaces all files in a directory.
pub(crate) fn put_files(directory: &Path, files: &Files) {
    std::fs::read_dir(directory)
        .unwrap()
        .for_each(|file| std::fs::remove_file(file.unwrap().path()).unwrap());
    files.iter().for_each(|(name, bytes)| std::fs::write(directory.join(name), bytes).unwrap());
}
