//! Replaces a file that nodes read, so that they see the old or the new one and nothing between.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use crate::directory_sync::sync_directory;

/// The mode of a new file that only its owner may read.
pub(super) const PRIVATE: u32 = 0o600;
/// The mode of a new file that anybody may read.
pub(super) const PUBLIC: u32 = 0o644;

/// The file that `path` leads to, and its directory.
fn resolve(path: &Path) -> (PathBuf, PathBuf) {
    let path = path.canonicalize().unwrap_or_else(|_| Path::new(".").join(path));
    (path.parent().unwrap_or(&path).to_owned(), path)
}

/// Keeps other commands from changing files beside `path`, until the result is dropped.
pub(super) fn lock_beside(path: &Path) -> Result<File, String> {
    let (directory, _) = resolve(path);
    let locked = File::open(&directory).and_then(|opened| opened.lock().map(|()| opened));
    locked.map_err(|error| format!("cannot use {}: {error}", directory.display()))
}

/// A file that exists keeps its mode and owner, and a symlink to it stays one.
pub(super) fn replace(path: &Path, text: &str, new_mode: u32) -> Result<(), String> {
    let (directory, target) = resolve(path);
    let write = || -> io::Result<()> {
        let (mut file, old) = (tempfile::NamedTempFile::new_in(&directory)?, fs::metadata(&target).ok());
        file.write_all(text.as_bytes())?;
        if let Some(old) = &old {
            fchown(&file, Some(old.uid()), Some(old.gid()))?;
        }
        file.as_file().set_permissions(Permissions::from_mode(old.map_or(new_mode, |old| old.mode())))?;
        file.as_file().sync_all()?;
        file.persist(&target)?;
        sync_directory(&File::open(&directory)?)
    };
    write().map_err(|error| format!("cannot write {}: {error}", path.display()))
}
