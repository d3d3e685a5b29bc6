//! The files that the next start needs, and that a running node can write again from memory: a checkpoint, a snapshot, a verdict.
//!
//! Nothing reads them while the node runs, so only the next start would miss one. A file that is no longer as the node has left it is
//! *damaged* until its owner has written a new one. Only metadata is compared: flipped bits are for the checksums to find.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::SystemTime;

use parking_lot::Mutex;

/// What changes when a file is replaced or written to, but not when it is renamed or gets another owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    inode: u64,
    bytes: u64,
    modified: SystemTime,
}

impl Stamp {
    /// Blocks.
    pub(super) fn of(path: &Path) -> io::Result<Stamp> {
        let file = fs::metadata(path)?;
        Ok(Stamp { inode: file.ino(), bytes: file.len(), modified: file.modified()? })
    }
}

/// The watched files of a directory, by name. The lock is never held while the disk is used.
#[derive(Debug, Default)]
pub(super) struct WatchedFiles(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    stamps: BTreeMap<String, Stamp>,
    /// A sentence for each damaged file.
    damaged: BTreeMap<String, String>,
}

impl WatchedFiles {
    /// Runs a `change` that the node itself makes to a file. It returns the new stamp, or `None` if the file is no longer needed.
    pub(super) fn update(
        &self,
        name: &str,
        change: impl FnOnce() -> io::Result<Option<Stamp>>,
    ) -> io::Result<()> {
        let before = self.0.lock().stamps.remove(name);
        let changed = change();
        let mut state = self.0.lock();
        if let Some(stamp) = *changed.as_ref().unwrap_or(&before) {
            state.stamps.insert(name.to_owned(), stamp);
        }
        let is_needed = changed?.is_some();
        if state.damaged.remove(name).is_some() && is_needed {
            tracing::info!("the file {name} was written again");
        }
        Ok(())
    }

    /// Compares the files with their stamps, and logs new damage. Blocks.
    pub(super) fn check(&self, directory: &Path) {
        let stamps = self.0.lock().stamps.clone();
        for (name, stamp) in stamps {
            let path = directory.join(&name);
            let what = match Stamp::of(&path) {
                Ok(found) if found == stamp => continue,
                Ok(_) => "was replaced or modified".to_owned(),
                Err(error) if error.kind() == ErrorKind::NotFound => "was deleted".to_owned(),
                Err(error) => format!("became unreadable ({error})"),
            };
            let mut state = self.0.lock();
            // The node itself may have begun to change it since the stamps were copied.
            if state.stamps.get(&name) == Some(&stamp) && !state.damaged.contains_key(&name) {
                let damage = format!(
                    "{} {what} while the node was running, and the next start needs it: keep the node running until it has written a new one",
                    path.display()
                );
                tracing::warn!("{damage}");
                state.damaged.insert(name, damage);
            }
        }
    }

    /// What has happened to this file, if it is damaged.
    pub(super) fn damage(&self, name: &str) -> Option<String> {
        self.0.lock().damaged.get(name).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::testing::Folder;

    /// Keeps out a false alarm at each checkpoint, and a file that is no longer watched after a failed one.
    #[test]
    fn only_changes_by_others_are_damage() {
        let (folder, files) = (Folder::new(), WatchedFiles::default());
        let path = folder.path().join("file");
        let is_damaged = || {
            files.check(folder.path());
            files.damage("file").is_some()
        };
        let write = |text: &str, was_damaged: bool| {
            let change = || {
                fs::write(&path, text)?;
                assert_eq!(is_damaged(), was_damaged);
                Stamp::of(&path).map(Some)
            };
            files.update("file", change).unwrap();
            assert!(!is_damaged());
        };
        write("first", false);
        write("second", false);
        files.update("file", || Err(ErrorKind::StorageFull.into())).unwrap_err();
        fs::remove_file(&path).unwrap();
        assert!(is_damaged());
        write("third", true);
        files.update("file", || fs::remove_file(&path).map(|()| None)).unwrap();
        assert!(!is_damaged());
    }
}
