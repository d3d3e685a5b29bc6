//! Entry points for fuzz targets: the readers of a member's files. A damaged file is refused with an error, never with a panic or
//! with memory for what it merely claims to hold.

use std::fs;

use tempfile::TempDir;

use super::snapshot::SnapshotStore;
use super::snapshot::record::{END, End, HEAD, Record, SnapshotHead};
use super::types::SnapshotMeta;
use crate::storage::frames::FrameWriter;
use crate::storage::{Directory, HighWaterMark};
use crate::store::Checksum;

/// Bytes as they are. And their lines as records of a file whose checksums are right, so that more than the first check is reached.
#[expect(clippy::unwrap_used, reason = "without a folder nothing is tested")]
pub fn snapshot(bytes: &[u8]) {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("snapshot");
    fs::write(&path, bytes).unwrap();
    load(&folder);

    let mut frames = FrameWriter::new(fs::File::create(&path).unwrap());
    let head = SnapshotHead::new(SnapshotMeta::default(), 100);
    frames.write(HEAD, serde_json::to_string(&head).unwrap()).unwrap();
    let (mut count, mut contents) = (0, Checksum::default());
    for line in String::from_utf8_lossy(bytes).lines() {
        let (kind, text) = line.split_once(' ').unwrap_or((line, ""));
        frames.write(kind, text).unwrap();
        if let Ok(record) = Record::parse(kind, text) {
            record.add_to(&mut contents);
            count += 1;
        }
    }
    let end = End { count, contents: contents.finish(), checksum: frames.checksum() };
    frames.write(END, serde_json::to_string(&end).unwrap()).unwrap();
    drop(frames.sync());
    load(&folder);
}

/// Loads the snapshot in a folder as a member does when it starts.
fn load(folder: &TempDir) {
    if let Ok(store) = Directory::open(folder.path()).and_then(|directory| SnapshotStore::open(&directory))
        && let Some((_, file)) = store.get()
    {
        // Either way, it has answered.
        let _ = file.load();
    }
}

/// The file that guards against a forgotten acknowledgement.
#[expect(clippy::unwrap_used, reason = "without a folder nothing is tested")]
pub fn high_water_mark(bytes: &[u8]) {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("mark");
    fs::write(&path, bytes).unwrap();
    if let Ok(Some(mut mark)) = HighWaterMark::open(&path) {
        let acknowledged = mark.acknowledged();
        mark.write(acknowledged).unwrap();
        assert_eq!(HighWaterMark::open(&path).unwrap().map(|mark| mark.acknowledged()), Some(acknowledged));
    }
}
