//! A snapshot on disk: the state after one entry of the log, in a file that is either complete or absent.
//!
//! The file is a sequence of typed records ([`record`]), each framed by its length ([`FrameWriter`]). A value keeps the text
//! that a client sent, which may contain line breaks, so no reader searches for the end of a line.
//!
//! A snapshot is written beside the one in use (`snapshot.new`), synced, *read back and compared with what was to be
//! written*, and renamed; then the folder is synced. Only then is the log behind it purged, so `snapshot` is always a
//! file that was complete and readable when it got its name. A snapshot from the network is checked in the same way.
//! This module owns the files; `background::compaction` decides when a snapshot is made, `applier` writes and loads it, and
//! `network` transfers it. [`Throttle`] paces the writing, and `layout1` reads the older format.

mod layout1;
pub(crate) mod record;

use std::borrow::Cow;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::format::unknown::{explain, names_unknown, parse_strictly};
use super::types::SnapshotMeta;
use super::types::dedup::Dedup;
use crate::migration::migrate_record;
use crate::storage::directory::{Directory, private_file};
use crate::storage::frames::{Frame, FrameReader, FrameWriter};
use crate::storage::fsync;
pub(crate) use crate::storage::throttle::Throttle;
use crate::store::{Checksum, NewerFormat, Store, Version};
use record::{END, End, HEAD, Record, SnapshotHead};

/// The file layout that this program writes.
const LAYOUT: u32 = 4;
/// The oldest layout that is read like it. Layout 3 lacks read replicas, and 2 also the list of removed nodes.
/// [`layout1`] has a reader of its own.
const LAYOUT_MIN: u32 = 2;
/// The snapshot in use.
pub(super) const FILE: &str = "snapshot";
/// The one being written.
const NEW_FILE: &str = "snapshot.new";
/// Files of snapshots that are being received: this name and a number.
const STAGED_FILE: &str = "snapshot.staged-";

/// A whole snapshot, open for reading. It stays readable when another one takes its place.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotFile {
    path: PathBuf,
    file: Arc<File>,
    /// Held while it is no more than staged.
    _stage: Option<Arc<StagedFile>>,
}

/// The snapshot in use: the file of that name, and only the newest. Cheap to clone.
///
/// Several snapshots may be written or received at the same time. One that covers less than the one in place must not
/// replace it, because the log up to there may be purged.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotStore {
    directory: Directory,
    /// Held while one snapshot replaces another, by threads that may wait for the disk.
    turn: Arc<Mutex<()>>,
    held: Arc<Mutex<Option<(SnapshotHead, SnapshotFile)>>>,
    /// The number of failed attempts since the last success, and the last error.
    failed: Arc<Mutex<Option<(u64, String)>>>,
    /// Snapshots that were written since it was opened.
    written: Arc<AtomicU64>,
}

impl SnapshotStore {
    /// Opens the snapshot in `directory`, if there is one. Removes incomplete files. Rewrites a snapshot of layout 1,
    /// or with a value to migrate, because other members get the file as it is. Blocks.
    pub(crate) fn open(directory: &Directory) -> io::Result<SnapshotStore> {
        for entry in fs::read_dir(directory.path())? {
            let name = entry?.file_name().into_string().unwrap_or_default();
            if name == NEW_FILE || name.starts_with(STAGED_FILE) {
                directory.remove(&name)?;
            }
        }
        let in_use = SnapshotStore {
            directory: directory.clone(),
            turn: Arc::default(),
            held: Arc::default(),
            failed: Arc::default(),
            written: Arc::default(),
        };
        directory.watch(FILE)?;
        let file = match SnapshotFile::open(directory.file(FILE)?) {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(in_use),
            Err(error) => return Err(error),
        };
        if layout1::is_layout_1(file.reader().fill_buf()?) {
            let SnapshotContents { head, store, .. } =
                layout1::load(file.reader()).map_err(|error| file.damaged(&error))?;
            let mut pages = vec![store.snapshot_page(None, usize::MAX)].into_iter();
            let next_page = || pages.next().unwrap_or_default().into_iter().map(Record::Entry).collect();
            in_use.write(head.meta, head.version, Throttle::Off, next_page)?;
        } else {
            let head = file.head()?;
            // The head decides which entries of the log are dropped, before openraft loads the file. The checksum alone is quick.
            let mut needs_migration = false;
            let is_intact = file.is_intact(|text| {
                needs_migration |= matches!(migrate_record(text.as_bytes()), Cow::Owned(_));
            });
            if !is_intact.unwrap_or(false) {
                file.verify()?;
            }

            if needs_migration {
                let mut records: Vec<Record> = file.migrated_records()?;
                in_use.write(head.meta, head.version, Throttle::Off, || std::mem::take(&mut records))?;
            } else {
                *in_use.held.lock() = Some((head, file));
            }
        }
        Ok(in_use)
    }

    /// The current snapshot: the part of the log that it covers, and its file.
    pub(crate) fn get(&self) -> Option<(SnapshotMeta, SnapshotFile)> {
        self.held.lock().as_ref().map(|(head, file)| (head.meta.clone(), file.clone()))
    }

    /// The first record of the one in use.
    pub(crate) fn head(&self) -> Option<SnapshotHead> {
        self.held.lock().as_ref().map(|(head, _)| head.clone())
    }

    /// The number of snapshots that were written since it was opened.
    pub(crate) fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// The number of failed attempts since the last success.
    pub(crate) fn failures(&self) -> u64 {
        self.failed.lock().as_ref().map_or(0, |(attempts, _)| *attempts)
    }

    /// Returns true if the file in use was deleted or modified, and must be written again.
    pub(crate) fn is_damaged(&self) -> bool {
        self.directory.damage(FILE).is_some()
    }

    /// What has happened to the file in use, and why no other can be written at present.
    pub(crate) fn problem(&self) -> Option<String> {
        let damage = self.directory.damage(FILE);
        damage.into_iter().chain(self.failure()).reduce(|damage, failure| format!("{damage}; {failure}"))
    }

    fn failure(&self) -> Option<String> {
        let (attempts, error) = self.failed.lock().clone()?;
        let folder = self.directory.path().display();
        Some(format!(
            "no snapshot can be written in {folder} ({attempts} attempts failed, the last: {error}): the log is kept and grows; \
             it will be retried"
        ))
    }

    /// Records that a snapshot could not be written, for a reason that may pass, such as a full disk. The first failure
    /// is logged. Returns the replacement for openraft: a snapshot that covers nothing, so that openraft keeps the one
    /// it has, and the log behind it.
    pub(crate) fn write_failed(&self, error: &io::Error) -> SnapshotFile {
        let attempts = {
            let mut failed = self.failed.lock();
            let attempts = failed.take().map_or(0, |(attempts, _)| attempts) + 1;
            *failed = Some((attempts, error.to_string()));
            attempts
        };
        if attempts == 1 {
            let folder = self.directory.path().display();
            tracing::warn!(
                "a snapshot could not be written in {folder}: {error}; the log is kept, and it will be retried"
            );
        }
        SnapshotFile {
            path: self.directory.path().to_owned(),
            file: self.directory.handle().clone(),
            _stage: None,
        }
    }

    fn write_succeeded(&self) {
        self.written.fetch_add(1, Ordering::Relaxed);
        if let Some((attempts, _)) = self.failed.lock().take() {
            tracing::info!("a snapshot was written after {attempts} failed attempts");
        }
    }

    /// An error of this folder, with its name. It stops the node.
    pub(crate) fn named(&self, error: &io::Error) -> io::Error {
        let folder = self.directory.path().display();
        io::Error::new(error.kind(), format!("no snapshot can be kept in {folder}: {error}"))
    }

    /// Writes a snapshot of the pages that `next_page` returns, verifies it, and puts it in place, unless a newer one
    /// arrived meanwhile. One at a time. Blocks.
    pub(crate) fn write(
        &self,
        meta: SnapshotMeta,
        version: Version,
        throttle: Throttle,
        next_page: impl FnMut() -> Vec<Record>,
    ) -> io::Result<SnapshotFile> {
        let path = self.directory.file(NEW_FILE)?;
        let throttle = if self.is_damaged() { Throttle::Off } else { throttle };
        let written = write(&path, meta.clone(), version, throttle, next_page).and_then(|file| {
            if !self.put(meta, &file)? {
                // Only the name goes. Whoever asked for this snapshot can still read it through the open file.
                self.directory.remove(NEW_FILE)?;
            }
            Ok(file)
        });
        match &written {
            Ok(_) => self.write_succeeded(),
            // The incomplete file takes space that the log may need. If it cannot be removed now, the next start
            // removes it.
            Err(_) => drop(self.directory.remove(NEW_FILE)),
        }
        written
    }

    /// Puts a verified snapshot in place, unless a newer one is there. Returns whether it did. Blocks.
    /// A newer one may have been received while this one was written, and the log purged up to it.
    pub(crate) fn put(&self, meta: SnapshotMeta, file: &SnapshotFile) -> io::Result<bool> {
        // This lock is held over the rename and the sync. `held` is not, because async tasks lock it.
        let _turn = self.turn.lock();
        let is_newer = |held: &SnapshotMeta| held.last_log_id > meta.last_log_id;
        if self.held.lock().as_ref().is_some_and(|(held, _)| is_newer(&held.meta)) {
            return Ok(false);
        }
        let head = file.head()?;
        let (path, opened) = if file.path.parent() == Some(self.directory.path()) {
            (file.path.clone(), file.file.clone())
        } else {
            // From elsewhere.
            let path = self.directory.file(&format!("{STAGED_FILE}copy"))?;
            let mut copy = create(&path)?;
            io::copy(&mut file.reader(), &mut copy)?;
            fsync::all(&copy)?;
            (path, Arc::new(copy))
        };
        let place = self.directory.file(FILE)?;
        // When it starts, openraft installs the snapshot that is in place already, so there is nothing to rename.
        if path != place {
            self.directory.install(&path, FILE)?;
        }
        let replaced =
            self.held.lock().replace((head, SnapshotFile { path: place, file: opened, _stage: None }));
        let is_older = replaced.is_none_or(|(held, _)| held.meta.last_log_id <= meta.last_log_id);
        assert!(is_older, "R32: a snapshot has replaced a newer one");
        Ok(true)
    }
}

/// Removes a staged file when dropped, unless it was renamed into place.
#[derive(Debug)]
struct StagedFile(PathBuf);

impl Drop for StagedFile {
    fn drop(&mut self) {
        // Should it stay behind, the next start removes it.
        let _ = fs::remove_file(&self.0);
    }
}

/// The contents of a snapshot.
pub(crate) struct SnapshotContents {
    /// The part of the log that it covers, and the last version that was given.
    pub head: SnapshotHead,
    /// The entries.
    pub store: Store,
    /// The writes that are remembered, so that none is applied twice.
    pub dedup: Dedup,
}

/// Writes a snapshot of the pages that `next_page` returns to a file of its own, and reads it back. Returns it only if
/// it holds what was to be written. Blocks.
pub(crate) fn write(
    path: &Path,
    meta: SnapshotMeta,
    version: Version,
    mut throttle: Throttle,
    mut next_page: impl FnMut() -> Vec<Record>,
) -> io::Result<SnapshotFile> {
    let mut frames = FrameWriter::new(create(path)?);
    let head = SnapshotHead::new(meta, version);
    frames.write(HEAD, &serde_json::to_string(&head)?)?;
    let (mut count, mut contents) = (0, Checksum::default());
    loop {
        let page = next_page();
        if page.is_empty() {
            break;
        }
        for record in page {
            frames.write(record.kind(), record.to_json())?;
            record.add_to(&mut contents);
            count += 1;
            throttle.count_record();
        }
        frames.sync_if_due()?;
    }
    let end = End { count, contents: contents.finish(), checksum: frames.checksum() };
    frames.write(END, &serde_json::to_string(&end)?)?;
    let file = SnapshotFile { file: Arc::new(frames.sync()?), path: path.to_owned(), _stage: None };
    // Checked while the log can still produce another snapshot: it is purged once this one is in place.
    let read_back = file.read(|_| {
        throttle.count_record();
        Ok(())
    });
    if read_back? != (head, end) {
        return Err(file.damaged(&"it does not read as it was written"));
    }
    Ok(file)
}

/// Makes a file that is read again through the same descriptor.
fn create(path: &Path) -> io::Result<File> {
    private_file().create(true).truncate(true).open(path)
}

/// Removes the snapshot in `directory`, if there is one: on disk when it returns. Blocks.
pub(crate) fn remove(directory: &Directory) -> io::Result<()> {
    directory.uninstall(FILE)
}

/// Fails if the snapshot in `folder` cannot be opened, or has a newer layout. Changes nothing. Blocks.
pub(crate) fn check_format(folder: &Path) -> io::Result<()> {
    match SnapshotFile::open(folder.join(FILE)) {
        Ok(file) => file.check_format(),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(io::Error::new(error.kind(), format!("{FILE}: {error}"))),
    }
}

/// Bytes of the snapshot in use in `folder`; none without one.
pub(crate) fn size(folder: &Path) -> u64 {
    fs::metadata(folder.join(FILE)).map_or(0, |file| file.len())
}

impl SnapshotFile {
    fn open(path: PathBuf) -> io::Result<SnapshotFile> {
        Ok(SnapshotFile { file: Arc::new(File::open(&path)?), path, _stage: None })
    }

    fn reader(&self) -> BufReader<FileReader> {
        BufReader::with_capacity(64 << 10, FileReader { file: self.file.clone(), at: 0 })
    }

    /// Its records from the first one, independently of other readers.
    pub(crate) fn frames(&self) -> io::Result<Frames> {
        let frames = FrameReader::new(self.reader(), self.file.metadata()?.len());
        Ok(Frames { file: self.clone(), frames })
    }

    /// Reads the first record. Blocks.
    pub(crate) fn head(&self) -> io::Result<SnapshotHead> {
        self.read_head(&mut self.frames()?)
    }

    /// Fails if the layout is newer. However a layout frames its records, it names its number in the first 64 bytes.
    fn check_format(&self) -> io::Result<()> {
        let mut reader = self.reader();
        let start = reader.fill_buf()?;
        let start = String::from_utf8_lossy(&start[..start.len().min(64)]);
        let number = start
            .split_once(r#"{"snapshot":"#)
            .and_then(|(_, rest)| rest.split([',', '}']).next()?.parse().ok());
        Ok(NewerFormat::check("the snapshot", number.unwrap_or(0), LAYOUT)?)
    }

    fn read_head(&self, frames: &mut Frames) -> io::Result<SnapshotHead> {
        self.check_format()?;
        let first = frames.read()?;
        let first =
            first.filter(|frame| frame.kind == HEAD).ok_or_else(|| self.damaged(&"it has no header"))?;
        let head: SnapshotHead = parse_strictly(first.text).map_err(|error| self.unparsable(error))?;
        match head.snapshot {
            LAYOUT_MIN..=LAYOUT => Ok(head),
            other => Err(self.damaged(&format!("its layout is {other}"))),
        }
    }

    /// Reads and checks all of it. Blocks.
    pub(crate) fn load(&self) -> io::Result<SnapshotContents> {
        let (store, mut dedup) = (Store::new(), Dedup::default());
        let (head, _) = self.read(|record| match record {
            Record::Entry(entry) => {
                store.apply(&entry);
                Ok(())
            }
            Record::Writes(writes) => dedup.restore(writes),
        })?;
        Ok(SnapshotContents { head, store, dedup })
    }

    /// Checks all of it, and keeps nothing. Blocks.
    pub(crate) fn verify(&self) -> io::Result<()> {
        self.read(|_| Ok(())).map(drop)
    }

    /// Reads and checks the whole file, and passes on the records between head and end.
    fn read(&self, mut take: impl FnMut(Record) -> Result<(), String>) -> io::Result<(SnapshotHead, End)> {
        let mut frames = self.frames()?;
        let head = self.read_head(&mut frames)?;
        let (mut count, mut contents) = (0, Checksum::default());
        while let Some(Frame { kind, text }) = frames.read()? {
            if kind != END {
                let record = Record::parse(kind, text).map_err(|error| self.unparsable(error))?;
                record.add_to(&mut contents);
                take(record).map_err(|error| self.damaged(&error))?;
                count += 1;
                continue;
            }
            let end: End = parse_strictly(text).map_err(|error| self.unparsable(error))?;
            let checksum_before = frames.frames.checksum_before();
            if end != (End { count, contents: contents.finish(), checksum: checksum_before }) {
                return Err(self.damaged(&"count and checksums do not agree with what is in it"));
            }
            if !matches!(frames.read(), Ok(None)) {
                return Err(self.damaged(&"something follows its end"));
            }
            return Ok((head, end));
        }
        Err(self.damaged(&"it has no end"))
    }

    /// The error for a record that cannot be parsed. A flipped bit makes an unknown field as well, so the checksum decides.
    fn unparsable(&self, error: String) -> io::Error {
        if names_unknown(&error) && self.is_intact(|_| ()).unwrap_or(false) {
            return invalid(format!(
                "the snapshot {} cannot be read: {}",
                self.path.display(),
                explain(error)
            ));
        }
        self.damaged(&error)
    }

    /// The migrated records of a file that [is intact](Self::is_intact). The checksum of their contents no longer
    /// applies. Blocks.
    fn migrated_records(&self) -> io::Result<Vec<Record>> {
        let mut frames = self.frames()?;
        self.read_head(&mut frames)?;

        let mut records: Vec<Record> = Vec::new();
        while let Some(Frame { kind, text }) = frames.read()?
            && kind != END
        {
            let json = migrate_record(text.as_bytes());
            let record = Record::parse(kind, &String::from_utf8_lossy(&json));
            records.push(record.map_err(|error| self.unparsable(error))?);
        }
        Ok(records)
    }

    /// Returns true if the bytes are those that were written, whatever they mean. Passes the text of each record
    /// to `inspect`. Blocks.
    fn is_intact(&self, mut inspect: impl FnMut(&str)) -> io::Result<bool> {
        let mut frames = self.frames()?;
        while let Some(Frame { kind, text }) = frames.read()? {
            inspect(text);
            if kind == END {
                let end: End = serde_json::from_str(text)?;
                return Ok(end.checksum == frames.frames.checksum_before());
            }
        }
        Ok(false)
    }

    fn damaged(&self, what: &dyn Display) -> io::Error {
        let advice = match self.path.ends_with(FILE) {
            true => {
                "; if the node does not start, remove this member from the cluster, and let the node join again with an empty \
                 directory. If no other member has the data, restore a backup"
            }
            false => "",
        };
        invalid(format!("the snapshot {} is damaged: {what}{advice}", self.path.display()))
    }
}

fn invalid(what: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, what.into())
}

/// The records of a file, one after the other.
pub(crate) struct Frames {
    file: SnapshotFile,
    frames: FrameReader<BufReader<FileReader>>,
}

impl Frames {
    /// The next record; `None` after the last.
    pub(crate) fn read(&mut self) -> io::Result<Option<Frame<'_>>> {
        let is_damage =
            |error: &io::Error| matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof);
        let name = |error| if is_damage(&error) { self.file.damaged(&error) } else { error };
        self.frames.read().map_err(name)
    }
}

/// Reads a shared file with a position of its own.
pub(crate) struct FileReader {
    file: Arc<File>,
    at: u64,
}

impl io::Read for FileReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = std::os::unix::fs::FileExt::read_at(&*self.file, buffer, self.at)?;
        self.at += read as u64;
        Ok(read)
    }
}

/// A snapshot that is being received, record by record.
pub(crate) struct IncomingSnapshot {
    file: StagedFile,
    frames: FrameWriter,
}

impl IncomingSnapshot {
    /// Begins to receive one. `number` distinguishes it from others that may still be in progress.
    pub(crate) fn begin(directory: &Directory, number: u64) -> io::Result<IncomingSnapshot> {
        let path = directory.file(&format!("{STAGED_FILE}{number}"))?;
        Ok(IncomingSnapshot { frames: FrameWriter::new(create(&path)?), file: StagedFile(path) })
    }

    /// Takes the next record in, of any kind.
    pub(crate) fn record(&mut self, kind: &str, text: &str) -> io::Result<()> {
        self.frames.write(kind, text)
    }

    /// Syncs the received records. Loading the file shows whether it is complete. Blocks.
    pub(crate) fn finish(self) -> io::Result<SnapshotFile> {
        let (file, path) = (Arc::new(self.frames.sync()?), self.file.0.clone());
        Ok(SnapshotFile { file, path, _stage: Some(Arc::new(self.file)) })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::replication::raft::format::values::Encoded;
    use crate::replication::raft::types::LogId;
    use crate::storage::testing::Folder;
    use crate::store::{Change, Entry, Value, json_text};
    use crate::wire::WireEntry;

    #[test]
    fn layout_3_is_read_with_its_removals() {
        let folder = Folder::new();
        fs::write(folder.path().join(FILE), include_bytes!("../../../../tests/fixtures/formats/snapshot-3"))
            .unwrap();
        let (_, file) = SnapshotStore::open(&folder.directory()).unwrap().get().unwrap();
        let SnapshotContents { head, store, .. } = file.load().unwrap();
        let removed: Vec<_> =
            head.meta.last_membership.nodes().map(|(_, member)| member.removed.clone()).collect();
        assert_eq!(removed, [[264_681_571_058_671]]);
        assert_eq!(store.get("k").unwrap().change, Change::put(Value::from_json_text("\"kept\"")));
        assert_eq!(head.snapshot, 3);
    }

    #[test]
    fn layout_4_is_read_with_its_replicas() {
        let folder = Folder::new();
        fs::write(folder.path().join(FILE), include_bytes!("../../../../tests/fixtures/formats/snapshot-4"))
            .unwrap();
        let (_, file) = SnapshotStore::open(&folder.directory()).unwrap().get().unwrap();
        let SnapshotContents { head, store, .. } = file.load().unwrap();
        let members = head.meta.last_membership.nodes().map(|(_, member)| member);
        let replicas: Vec<_> =
            members.filter(|member| member.replica).map(|member| &member.node_id).collect();
        assert_eq!(replicas, ["r1"]);
        assert_eq!(store.get("k").unwrap().change, Change::put(Value::from_json_text("\"kept\"")));
        assert_eq!(SnapshotHead::new(head.meta.clone(), head.version), head);
    }

    fn entries(count: u64) -> Vec<Entry> {
        let value = |n: u64| Some(Value::from_json_text(&json_text::carrying(n)));
        (1..=count)
            .map(|n| Entry { key: format!("k\n{n:04}").into(), version: n, change: Change::from(value(n)) })
            .collect()
    }

    fn records(count: u64) -> Vec<Record> {
        entries(count).into_iter().map(Record::Entry).collect()
    }

    /// Its last log index is the number of its entries.
    fn meta(count: u64) -> SnapshotMeta {
        SnapshotMeta { last_log_id: Some(LogId::new_term_index(1, count)), ..SnapshotMeta::default() }
    }

    fn write_some(folder: &Path, count: u64) -> SnapshotFile {
        let mut pages = vec![records(count)].into_iter();
        let next_page = || pages.next().unwrap_or_default();
        SnapshotStore::open(&Directory::open(folder).unwrap())
            .unwrap()
            .write(meta(count), count + 7, Throttle::Off, next_page)
            .unwrap()
    }

    fn in_use(folder: &Folder) -> Option<SnapshotContents> {
        SnapshotStore::open(&folder.directory()).unwrap().get().map(|(_, file)| file.load().unwrap())
    }

    #[test]
    fn what_was_written_is_read_back() {
        for count in [0, 1, 300] {
            let folder = Folder::new();
            assert!(in_use(&folder).is_none());
            write_some(folder.path(), count);
            let contents = in_use(&folder).unwrap();
            assert_eq!(contents.head.version, count + 7);
            assert_eq!(contents.store.snapshot_page(None, usize::MAX), entries(count));
        }
    }

    /// Shows R5.
    #[test]
    fn a_snapshot_with_any_byte_changed_or_missing_is_refused() {
        let folder = Folder::new();
        write_some(folder.path(), 3);
        let path = folder.path().join(FILE);
        let good = fs::read(&path).unwrap();
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            fs::write(&path, &bad).unwrap();
            let loaded = SnapshotFile::open(path.clone()).unwrap().load();
            assert!(loaded.is_err(), "byte {at} of {}", String::from_utf8_lossy(&bad));
            fs::write(&path, &good[..at]).unwrap();
            assert!(SnapshotFile::open(path.clone()).unwrap().load().is_err(), "cut at {at}");
        }
    }

    #[test]
    fn an_open_one_stays_whole_when_another_takes_its_place() {
        let folder = Folder::new();
        let old = write_some(folder.path(), 5);
        write_some(folder.path(), 9);
        assert_eq!(old.load().unwrap().store.count(), 5);
        assert_eq!(in_use(&folder).unwrap().store.count(), 9);
    }

    #[test]
    fn one_from_elsewhere_is_staged_and_then_put_in_place() {
        let (from, to) = (Folder::new(), Folder::new());
        write_some(to.path(), 1);
        let sent = write_some(from.path(), 40);
        let mut stage = IncomingSnapshot::begin(&to.directory(), 1).unwrap();
        let mut frames = sent.frames().unwrap();
        while let Some(frame) = frames.read().unwrap() {
            stage.record(frame.kind, frame.text).unwrap();
        }
        let staged = stage.finish().unwrap();
        assert_eq!(staged.load().unwrap().store.count(), 40);
        assert_eq!(SnapshotFile::open(to.path().join(FILE)).unwrap().load().unwrap().store.count(), 1);
        SnapshotStore::open(&to.directory()).unwrap().put(meta(40), &sent).unwrap();
        assert_eq!(in_use(&to).unwrap().store.count(), 40);
        // Half of one that was left behind is removed, and harms nobody.
        drop(IncomingSnapshot::begin(&to.directory(), 2).unwrap());
        fs::write(to.path().join("snapshot.staged-3"), b"{").unwrap();
        assert_eq!(in_use(&to).unwrap().store.count(), 40);
        drop(staged);
        assert_eq!(fs::read_dir(to.path()).unwrap().count(), 1);
    }

    /// Shows R32.
    #[test]
    fn what_is_staged_and_not_put_in_place_leaves_nothing_behind() {
        let folder = Folder::new();
        let in_use = SnapshotStore::open(&folder.directory()).unwrap();
        let head = serde_json::to_string(&SnapshotHead::new(meta(3), 3)).unwrap();
        let stage = |number| {
            let mut stage = IncomingSnapshot::begin(&folder.directory(), number).unwrap();
            stage.record(HEAD, &head).unwrap();
            stage.finish().unwrap()
        };
        let (refused, installed) = (stage(1), stage(2));
        drop(refused.clone());
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2);
        drop(refused);
        in_use.put(meta(3), &installed).unwrap();
        drop(installed);
        let files: Vec<_> =
            fs::read_dir(folder.path()).unwrap().map(|file| file.unwrap().file_name()).collect();
        assert_eq!(files, [FILE]);
    }

    /// Keeps one that was written for a while from taking the place of a newer one that was installed meanwhile: the log
    /// up to the newer one is purged by then, and the node would not start again.
    /// Shows R32.
    #[test]
    fn an_older_one_does_not_take_the_place_of_a_newer_one() {
        let (folder, elsewhere) = (Folder::new(), Folder::new());
        let newer = write_some(elsewhere.path(), 9);
        let in_use = SnapshotStore::open(&folder.directory()).unwrap();
        let mut pages = vec![records(5)].into_iter();
        let older = in_use
            .write(meta(5), 12, Throttle::Off, || {
                // While it is written.
                in_use.put(meta(9), &newer).unwrap();
                pages.next().unwrap_or_default()
            })
            .unwrap();
        assert_eq!(older.load().unwrap().store.count(), 5, "whoever asked for it may still send it");
        for in_use in [in_use, SnapshotStore::open(&folder.directory()).unwrap()] {
            let (held, file) = in_use.get().unwrap();
            assert_eq!((held, file.load().unwrap().store.count()), (meta(9), 9));
        }
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Keeps out snapshots that take a line break in a value for the end of a record.
        /// Shows R35.
        #[test]
        fn any_json_text_is_read_back(seed in any::<u64>(), count in 0usize..40) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut store = std::collections::BTreeMap::new();
            for version in 1..=count as u64 {
                let key: crate::store::Key = json_text::key(&mut rng).into();
                let value = Some(Value::from_json_text(&json_text::value(&mut rng)));
                store.insert(key.clone(), Entry { key, version, change: value.into() });
            }
            let expected: Vec<Entry> = store.into_values().collect();
            let folder = Folder::new();
            let mut pages = expected.chunks(7).map(|page| page.iter().cloned().map(Record::Entry).collect());
            SnapshotStore::open(&folder.directory()).unwrap().write(meta(9), 99, Throttle::Off, || pages.next().unwrap_or_default()).unwrap();
            let contents = in_use(&folder).unwrap();
            prop_assert_eq!(contents.store.snapshot_page(None, usize::MAX), expected);
        }
    }

    /// Shows R35.
    #[test]
    fn a_snapshot_that_fails_its_check_replaces_nothing() {
        let folder = Folder::new();
        write_some(folder.path(), 3);
        // No JSON: stands for any text that would not come back.
        let value = Some(Value::from_json_text("[1,"));
        let bad = Record::Entry(Entry {
            key: "k".into(),
            version: 0,
            change: Change::put(Value::from_json_text("1")),
        });
        for record in [bad, Record::Entry(Entry { key: "k".into(), version: 9, change: value.into() })] {
            let mut pages = vec![vec![record]].into_iter();
            let written =
                SnapshotStore::open(&folder.directory())
                    .unwrap()
                    .write(meta(4), 9, Throttle::Off, || pages.next().unwrap_or_default());
            assert!(written.is_err());
            assert_eq!(in_use(&folder).unwrap().store.count(), 3);
        }
    }

    /// As versions before layout 2 wrote it.
    fn write_layout_1(folder: &Path, count: u64) {
        let (mut file, mut checksum) = (Vec::new(), Checksum::default());
        let mut line = |line: &str| {
            file.extend_from_slice(line.as_bytes());
            file.push(b'\n');
            checksum.add_bytes(line.as_bytes());
            checksum.add_bytes(b"\n");
            checksum.finish()
        };
        let meta = serde_json::to_string(&meta(count).encode()).unwrap();
        let mut sum = line(&format!(r#"{{"snapshot":1,"meta":{meta},"version":{}}}"#, count + 7));
        for entry in entries(count) {
            sum = line(&serde_json::to_string(&WireEntry::from(entry)).unwrap());
        }
        line(&format!(r#"{{"count":{count},"checksum":{sum}}}"#));
        fs::write(folder.join(FILE), file).unwrap();
    }

    /// Keeps out a node that does not start again with a snapshot of an earlier version, line breaks or not.
    /// Shows R36.
    #[test]
    fn a_snapshot_of_layout_1_is_read_and_rewritten() {
        for count in [0, 1, 2, 300] {
            let folder = Folder::new();
            write_layout_1(folder.path(), count);
            for _ in 0..2 {
                let contents = in_use(&folder).unwrap();
                assert_eq!((contents.head.version, contents.head.snapshot), (count + 7, LAYOUT));
                assert_eq!(contents.head.meta, meta(count));
                assert_eq!(contents.store.snapshot_page(None, usize::MAX), entries(count));
            }
            assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
        }
    }

    /// Keeps out a value that only the readers of later layouts migrate.
    #[test]
    fn a_value_in_layout_1_is_migrated() {
        let folder = Folder::new();
        let meta = serde_json::to_string(&meta(1).encode()).unwrap();
        let entry = r#"{"key":"k","version":1,"value":{"$serde_json::private::RawValue":1}}"#;
        let records = format!("{{\"snapshot\":1,\"meta\":{meta},\"version\":1}}\n{entry}\n");
        let end = format!("{{\"count\":1,\"checksum\":{}}}\n", crc32fast::hash(records.as_bytes()));
        fs::write(folder.path().join(FILE), records + &end).unwrap();

        let migrated = Value::from_json_text(r#"{"_serde_json::private::RawValue":1}"#);
        assert_eq!(in_use(&folder).unwrap().store.get("k").unwrap().change, Change::put(migrated));
    }

    #[test]
    fn a_damaged_snapshot_of_layout_1_is_refused_and_left_alone() {
        let folder = Folder::new();
        write_layout_1(folder.path(), 5);
        let path = folder.path().join(FILE);
        let good = fs::read(&path).unwrap();
        for at in 0..good.len() - 1 {
            let mut flipped = good.clone();
            flipped[at] ^= 1;
            for bad in [flipped, good[..at].to_vec()] {
                fs::write(&path, &bad).unwrap();
                let error = SnapshotStore::open(&folder.directory()).err();
                let error = error.unwrap_or_else(|| panic!("byte {at} of {}", String::from_utf8_lossy(&bad)));
                assert!(error.to_string().contains("is damaged"), "{error}");
                assert_eq!(fs::read(&path).unwrap(), bad);
            }
        }
    }
}
