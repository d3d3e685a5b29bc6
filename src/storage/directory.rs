//! The data directory that a node has locked, and the check that its path still leads there.
//!
//! A volume may be mounted over the path, a link may be changed, and the directory may be moved or deleted. Open files accept writes
//! all the same, but the next start would not find them, and a file that is written by name would replace one of another directory.
//! So the path is checked right before each such change, and at intervals by the database's thread. Once it has led elsewhere, the
//! directory is *lost* for good. The node then leaves replication but keeps running, because its memory may hold the only copy.
//!
//! Every file that the next start needs is checked too. Those of the database are *pinned*: the directory is lost with any of them.
//! The others are [*watched*](super::watched), and are written again.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use super::fsync;
use super::watched::{Stamp, WatchedFiles};

/// An open data directory. Cheap to clone. Methods that return an [`io::Result`] block.
#[derive(Clone, Debug)]
pub(crate) struct Directory {
    path: Arc<Path>,
    /// Kept open, so that no other directory gets its inode, and so that a sync needs no free descriptor.
    handle: Arc<File>,
    pinned: Arc<Mutex<Arc<[Pinned]>>>,
    watched: Arc<WatchedFiles>,
    lost: Arc<OnceLock<String>>,
}

/// An open file that never shrinks.
#[derive(Debug)]
struct Pinned {
    name: String,
    id: FileId,
    /// Its size at the last check.
    bytes: AtomicU64,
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
        Ok(Directory {
            path: path.into(),
            handle,
            pinned: Arc::default(),
            watched: Arc::default(),
            lost: Arc::default(),
        })
    }

    /// For messages and statistics. Files are named through [`Directory::file`].
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The directory itself, whatever its path leads to.
    pub(crate) fn handle(&self) -> &Arc<File> {
        &self.handle
    }

    /// From now on the directory is also lost if one of these files is deleted, replaced or truncated. The caller keeps them open.
    pub(super) fn pin(&self, names: &[&str]) {
        let pin = |name: &&str| {
            let file = fs::metadata(self.path.join(name)).ok()?;
            Some(Pinned { name: (*name).to_owned(), id: id_of(&file), bytes: file.len().into() })
        };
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

    /// The same, and looks for damage to the watched files.
    pub(crate) fn check_all(&self) -> io::Result<()> {
        self.check().map(|()| self.watched.check(&self.path))
    }

    /// What has happened to this watched file, if it must be written again. Nothing is written to a lost directory.
    pub(crate) fn damage(&self, name: &str) -> Option<String> {
        self.watched.damage(name).filter(|_| self.lost().is_none())
    }

    /// Watches a file as it is now, if it exists.
    pub(crate) fn watch(&self, name: &str) -> io::Result<()> {
        self.watched.update(name, || match Stamp::of(&self.file(name)?) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            stamp => stamp.map(Some),
        })
    }

    fn change(&self) -> io::Result<Option<String>> {
        let find = |path: &Path, id| match fs::metadata(path) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
            found => found.map(|found| (id_of(&found) == id).then_some(found)),
        };
        if find(&self.path, id_of(&self.handle.metadata()?))?.is_none() {
            return Ok(Some("was deleted, moved or mounted over".to_owned()));
        }
        let pinned = self.pinned.lock().clone();
        for Pinned { name, id, bytes } in pinned.iter() {
            // Read first, because another thread may record a later size.
            let bytes_min = bytes.load(Ordering::SeqCst);
            let Some(file) = find(&self.path.join(name), *id)? else {
                return Ok(Some(format!("has lost its file {name}")));
            };
            if file.len() < bytes_min {
                return Ok(Some(format!("has lost the end of its file {name}")));
            }
            bytes.fetch_max(file.len(), Ordering::SeqCst);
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

    /// Replaces `to` with a synced file of this directory, atomically and durably, and watches it.
    pub(crate) fn install(&self, from: &Path, to: &str) -> io::Result<()> {
        self.watched.update(to, || {
            let stamp = Stamp::of(from)?;
            fs::rename(from, self.file(to)?)?;
            // The log behind the file may be purged next. Without this sync, a power cut could bring back the old file.
            self.sync().map(|()| Some(stamp))
        })
    }

    /// Removes a watched file durably, if it exists.
    pub(crate) fn uninstall(&self, name: &str) -> io::Result<()> {
        self.watched.update(name, || match self.remove(name) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            // Synced even if there is no file: an interrupted attempt may have removed it without syncing the directory.
            _ => self.sync().map(|()| None),
        })
    }

    /// Removes a file. That is durable after [`Directory::sync`].
    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.file(name)?)
    }

    /// Makes the names of its files durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        fsync::directory(&self.handle)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::storage::testing::Folder;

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
        assert!(directory.install(&link.join("snapshot.new"), "snapshot").is_err());
        assert!(directory.create("snapshot.new").is_err() && directory.remove("snapshot").is_err());
        for name in names {
            assert_eq!(fs::read_to_string(other.path().join(name)).unwrap(), name);
        }
        point_to(&own);
        assert!(directory.check().is_err(), "the node has left replication, and does not come back");
    }
}
