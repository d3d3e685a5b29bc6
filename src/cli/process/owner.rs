//! Keeps a command that runs as root from leaving files that the service's user cannot read.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use nix::unistd::{Gid, Uid, getegid, geteuid, setegid, seteuid};
use rustix::fs::{Access, AtFlags, CWD, accessat};
use tempfile::NamedTempFile;

use crate::cli::output::remark;
use crate::mode::Mode;
use crate::storage::database_file;

/// If this is root, acts as the owner of the database in `directory` from now on. Unlike a `chown` afterwards, that
/// also holds if the command is interrupted, and follows no link with root's rights.
pub(crate) fn act_as_user_of(directory: &Path) -> io::Result<()> {
    // The owner of the directory says less: it may be a volume.
    let Ok(database) = directory.join(database_file(Mode::Raft)).canonicalize() else { return Ok(()) };
    let (owner, own_group) = (fs::metadata(&database)?, getegid());
    if !geteuid().is_root() || owner.uid() == 0 {
        return Ok(());
    }
    let directory = directory.canonicalize()?;
    let files = fs::read_dir(&directory)?.flatten().map(|entry| entry.path());
    let mut needed = Vec::from_iter(files.filter(|path| path.is_file()).map(|file| (file, Access::READ_OK)));
    needed.extend([(database, Access::WRITE_OK), (directory.clone(), Access::READ_OK | Access::WRITE_OK)]);
    // A container may forbid the change, and a copy may lie where its owner cannot use it.
    if setegid(Gid::from_raw(owner.gid())).and_then(|()| seteuid(Uid::from_raw(owner.uid()))).is_err()
        || needed.iter().any(|(path, access)| accessat(CWD, path, *access, AtFlags::EACCESS).is_err())
    {
        seteuid(Uid::from_raw(0))?;
        setegid(own_group)?;
        let (user, directory) = (owner.uid(), directory.display());
        remark(&format!(
            "user {user} cannot use {directory}, so new files are root's: before a node starts on it, run \
             chown -R {user}:{} on it",
            owner.gid()
        ));
    }
    Ok(())
}

/// Gives a new file to the owner of its directory. Only root can, and where it cannot, the file stays its own.
pub(crate) fn give_to_directory(file: &NamedTempFile) {
    if geteuid().is_root()
        && let Some(Ok(directory)) = file.path().parent().map(fs::metadata)
        // A sticky directory is shared, like /tmp.
        && directory.mode() & 0o1000 == 0
    {
        let _ = fchown(file, Some(directory.uid()), Some(directory.gid()));
    }
}
