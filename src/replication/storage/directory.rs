//! The data directory that a node has locked, and the check that its path still leads there.
//!
//! A volume may be mounted over the path, a link may be changed, and the directory may be moved or deleted. Open files accept writes
//! all the same, but the next start would not find them, and a file that is written by name would replace one of another directory.
//! So the path is checked right before each such change, and at intervals by the database's thread. Once it has led elsewhere, the
//! directory is *lost* for good. The node then leaves replication but keeps running, because its memory may hold the only copy.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

/// An open data directory. Cheap to clone. Methods that return an [`io::Result`] block.
#[derive(Clone, Debug)]
pub(crate) struct Directory {
    path: Arc<Path>,
    /// Kept open, so that no other directory gets its inode, and so that a sync needs no free descriptor.
    handle: Arc<File>,
    pinned: Arc<Mutex<Vec<(String, FileId)>>>,
    lost: Arc<OnceLock<String>>,
}

/// Device and inode.
type FileId = (u64, u64);

fn id_of(file: &Metadata) -> FileId {
    (file.dev(), file.ino())
}

/// Options to read and write a file that, if they create it, only its owner can read.
pub(crate) fn private_file() -> OpenOptions {
    File::options().read(true).write(true).mode(0o600).clone()
}

impl Directory {
    /// The directory that `path` leads to now.
    pub(crate) fn open(path: &Path) -> io::Result<Directory> {
        let handle = Arc::new(File::open(path)?);
        Ok(Directory { path: path.into(), handle, pinned: Arc::default(), lost: Arc::default() })
    }

    /// For messages and statistics. Files are named through [`Directory::file`].
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The directory itself, whatever its path leads to.
    pub(crate) fn handle(&self) -> &Arc<File> {
        &self.handle
    }

    /// From now on the directory is also lost if one of these files is deleted or replaced. The caller keeps them open.
    pub(super) fn pin(&self, names: &[&str]) {
        let pin = |name: &&str| Some(((*name).to_owned(), id_of(&fs::metadata(self.path.join(name)).ok()?)));
        let pinned = names.iter().filter_map(pin).collect();
        *self.pinned.lock() = pinned;
    }

    /// What has happened and what to do, if a check has found the directory lost.
    pub(crate) fn lost(&self) -> Option<&str> {
        self.lost.get().map(String::as_str)
    }

    /// Fails if the directory is lost, or cannot be examined.
    pub(crate) fn check(&self) -> io::Result<()> {
        if self.lost().is_none()
            && let Some(change) = self.change()?
        {
            self.lost.get_or_init(|| {
                let lost = format!(
                    "the data directory {} {change} while the node was running, so the node stores nothing more. Unless other nodes have \
                     the data, save it with `quorate backup --allow-stale` first; then correct DATA_DIR or its mount, and restart the node",
                    self.path.display()
                );
                tracing::error!("{lost}");
                lost
            });
        }
        self.lost().map_or(Ok(()), |lost| Err(io::Error::other(lost)))
    }

    fn change(&self) -> io::Result<Option<String>> {
        let leads_to = |path: &Path, id| match fs::metadata(path) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(false),
            found => found.map(|found| id_of(&found) == id),
        };
        if !leads_to(&self.path, id_of(&self.handle.metadata()?))? {
            return Ok(Some("was deleted, moved or mounted over".to_owned()));
        }
        let pinned = self.pinned.lock().clone();
        for (name, id) in pinned {
            if !leads_to(&self.path.join(&name), id)? {
                return Ok(Some(format!("has lost its file {name}")));
            }
        }
        Ok(None)
    }

    /// The checked path of a file, to be used at once.
    pub(crate) fn file(&self, name: &str) -> io::Result<PathBuf> {
        self.check().map(|()| self.path.join(name))
    }

    /// Creates a private file, or empties it.
    pub(crate) fn create(&self, name: &str) -> io::Result<File> {
        private_file().create(true).truncate(true).open(self.file(name)?)
    }

    /// Replaces `to` atomically. That is durable after [`Directory::sync`].
    pub(crate) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path.join(from), self.file(to)?)
    }

    /// Removes a file. That is durable after [`Directory::sync`].
    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.file(name)?)
    }

    /// Makes the names of its files durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.handle.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::replication::storage::testing::Folder;

    /// Keeps out a snapshot that was begun before a volume was mounted, and then replaced the volume's.
    /// Shows G24.
    #[test]
    fn no_file_of_another_directory_is_changed() {
        let (own, other, links) = (Folder::new(), Folder::new(), Folder::new());
        let link = links.path().join("data");
        let point_to = |target: &Folder| {
            symlink(target.path(), links.path().join("new")).unwrap();
            fs::rename(links.path().join("new"), &link).unwrap();
        };
        let names = ["snapshot", "snapshot.new"];
        names.iter().for_each(|name| fs::write(other.path().join(name), name).unwrap());
        point_to(&own);
        let directory = Directory::open(&link).unwrap();
        directory.create("snapshot.new").unwrap();

        point_to(&other);
        assert!(directory.rename("snapshot.new", "snapshot").is_err());
        assert!(directory.create("snapshot.new").is_err() && directory.remove("snapshot").is_err());
        for name in names {
            assert_eq!(fs::read_to_string(other.path().join(name)).unwrap(), name);
        }
        point_to(&own);
        assert!(directory.check().is_err(), "the node has left replication, and does not come back");
    }
}
