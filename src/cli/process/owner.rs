//! Keeps a command that runs as root from leaving files that the service's user cannot read.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use nix::unistd::{Gid, Uid, getegid, geteuid, setegid, seteuid};
use rustix::fs::{Access, AtFlags, CWD, accessat};
use tempfile::NamedTempFile;

/// If this is root, and the node of `directory` runs as another user, acts as that user from now on. Unlike a
/// `chown` afterwards, that also holds if the command is interrupted, and follows no link with root's rights.
pub(crate) fn act_as_user_of(directory: &Path) -> io::Result<()> {
    let Some((user, group)) = sole_owner(directory).filter(|_| geteuid().is_root()) else { return Ok(()) };
    let own_group = getegid();
    // A container may forbid the change, and a copy of the directory may lie where its owner cannot use it.
    // No node of that user can run there.
    let needed = Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK;
    if setegid(group).and_then(|()| seteuid(user)).is_err()
        || accessat(CWD, directory, needed, AtFlags::EACCESS).is_err()
    {
        seteuid(Uid::from_raw(0))?;
        setegid(own_group)?;
    }
    Ok(())
}

/// The owner of all files in the directory. That of the directory says less: it may be a volume.
fn sole_owner(directory: &Path) -> Option<(Uid, Gid)> {
    let mut files = fs::read_dir(directory).ok()?.flatten().flat_map(|entry| entry.metadata());
    // A file system has its `lost+found`, which is root's.
    let first = files.find(fs::Metadata::is_file)?;
    let is_sole = files.all(|file| !file.is_file() || file.uid() == first.uid());
    is_sole.then(|| (Uid::from_raw(first.uid()), Gid::from_raw(first.gid())))
}

/// Gives a new file to the owner of its directory. Only root can, and where it cannot, the file stays its own.
pub(crate) fn give_to_directory(file: &NamedTempFile) {
    if geteuid().is_root()
        && let Some(Ok(directory)) = file.path().parent().map(fs::metadata)
    {
        let _ = fchown(file, Some(directory.uid()), Some(directory.gid()));
    }
}
