//! The file `outvoted` in a data directory: a majority has contradicted the data beside it.
//!
//! A checkpoint or a snapshot that was written from faulty memory has valid checksums. Without this file a restart would make it look
//! sound, and it could spread until it is the majority's.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use crate::storage::disk::Disk;
use crate::storage::{Directory, fsync};
use crate::store::{NewerFormat, Version};
use crate::wire::encode;

const FILE: &str = "outvoted";
const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Contents {
    format: u32,
    version: Version,
}

/// The version at which the data in this directory was outvoted, if it was. Fails on a newer format. Blocks.
pub(crate) fn outvoted_at(directory: &Path) -> io::Result<Option<Version>> {
    let json = match fs::read(directory.join(FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|error| io::Error::new(error.kind(), format!("{FILE}: {error}")))?,
    };
    NewerFormat::check_json("the file `outvoted`", &json, FORMAT)?;
    // That the file exists is the verdict, so a torn or damaged one counts too.
    Ok(Some(serde_json::from_slice(&json).map_or(0, |Contents { version, .. }| version)))
}

/// The file of a running node.
pub(super) struct StoredVerdict {
    directory: Directory,
    disk: Disk,
    /// Whether the file exists on disk; `None` after a failure. Held while that changes.
    exists: Mutex<Option<bool>>,
}

impl StoredVerdict {
    pub(super) fn new(directory: Directory, disk: Disk, exists: bool) -> io::Result<StoredVerdict> {
        directory.watch(FILE)?;
        Ok(StoredVerdict { directory, disk, exists: Mutex::new(Some(exists)) })
    }

    /// Creates or removes the file, durably. `outvoted_at` is asked in turn, so that an older verdict never overwrites a newer one.
    pub(super) async fn save(&self, outvoted_at: impl FnOnce() -> Option<Version>) -> io::Result<()> {
        let mut exists = self.exists.lock().await;
        let (outvoted_at, directory) = (outvoted_at(), self.directory.clone());
        if *exists == Some(outvoted_at.is_some()) && directory.damage(FILE).is_none() {
            return Ok(());
        }
        *exists = None;
        self.disk.work(move || write(&directory, outvoted_at)).await.map_err(|error| {
            let path = self.directory.path().join(FILE);
            io::Error::new(error.kind(), format!("{} cannot be updated: {error}", path.display()))
        })?;
        *exists = Some(outvoted_at.is_some());
        Ok(())
    }
}

fn write(directory: &Directory, outvoted_at: Option<Version>) -> io::Result<()> {
    let Some(version) = outvoted_at else { return directory.uninstall(FILE) };
    // In place, so that a full disk still gets an empty file.
    let mut file = directory.create(FILE)?;
    file.write_all(&encode(&Contents { format: FORMAT, version }))?;
    fsync::all(&file)?;
    directory.sync()?;
    directory.watch(FILE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::testing::Folder;

    /// Shows G26.
    #[tokio::test]
    async fn a_deleted_verdict_is_written_again() {
        let folder = Folder::new();
        let directory = folder.directory();
        let stored = StoredVerdict::new(directory.clone(), Disk::Threads, false).unwrap();
        stored.save(|| Some(7)).await.unwrap();
        for verdict in [Some(7), None] {
            fs::remove_file(folder.path().join(FILE)).unwrap();
            directory.check_all().unwrap();
            stored.save(|| verdict).await.unwrap();
            assert_eq!((outvoted_at(folder.path()).unwrap(), directory.damage(FILE)), (verdict, None));
        }
    }

    /// Shows V2.
    #[test]
    fn a_torn_file_is_a_verdict_and_a_newer_one_is_called_newer() {
        let folder = Folder::new();
        let read = |text: &str| {
            fs::write(folder.path().join(FILE), text).unwrap();
            outvoted_at(folder.path()).map_err(|error| error.to_string())
        };
        assert_eq!(outvoted_at(folder.path()).unwrap(), None);
        assert_eq!(read(include_str!("../../../tests/fixtures/formats/outvoted-1")), Ok(Some(812)));
        assert_eq!(read(""), Ok(Some(0)));
        assert!(read(r#"{"format":2}"#).unwrap_err().contains("has format 2, which is newer"));
    }
}
