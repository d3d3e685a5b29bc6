//! Disks that lose or tear what was not synced when their power is cut.
//!
//! Nodes write real files, and report each fsync. After a power cut, as the seed decides:
//!
//! - a name that was created, replaced or removed since the directory's last fsync is as it was then, or as it is now;
//! - a file that was written since its last fsync is as it was then, as it is now, or a mix of both;
//! - so is SQLite's write-ahead log, if a commit was in flight or `PRAGMA synchronous` is too weak.
//!
//! SQLite's own fsyncs are not seen, but trusted. `tests/it/support/forgetful_disk.rs` checks them under real processes.
//! A seed runs in one thread, which keeps its disks by the path of their directory.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use fastrand::Rng;
use quorate::storage::{DiskEvent, observe_disks};
use quorate::tasks::Tasks;
use tokio::time::timeout;

use crate::network::Counts;

/// Smaller than a sector, so that a slot of the high-water mark can be torn too.
const BLOCK_BYTES: usize = 64;
/// An aimed power cut hits one of this many next fsyncs, or comes after [`AIM_TIMEOUT`].
const AIM_FSYNCS: u32 = 8;
const AIM_TIMEOUT: Duration = Duration::from_millis(150);

type Inode = u64;
/// Contents by name.
type Files = BTreeMap<String, Vec<u8>>;

thread_local! {
    static DISKS: RefCell<BTreeMap<PathBuf, Disk>> = RefCell::default();
    static COUNTS: RefCell<Counts> = RefCell::default();
}

struct Disk {
    directory: PathBuf,
    rng: Rng,
    tasks: Tasks,
    /// The directory at its last fsync, without SQLite's files.
    names: BTreeMap<String, Inode>,
    /// Each file, which is kept open so that its inode is not reused, and its contents at its last fsync.
    files: BTreeMap<Inode, (File, Vec<u8>)>,
    /// SQLite's files before the first commit that is not synced.
    before_commits: Option<Files>,
    /// The power fails during the fsync that takes this to zero.
    countdown: Option<u32>,
    /// What the power cut has left.
    remains: Option<Files>,
}

/// To be called before a seed.
pub fn reset() {
    drop((DISKS.take(), COUNTS.take()));
    observe_disks(observe);
}

/// What has happened to the disks of this seed.
pub fn counts() -> Counts {
    COUNTS.with_borrow(Counts::clone)
}

/// To be called before a node starts, whose disk runs in `tasks`. The directory becomes what the last power cut has left of it.
pub fn power_on(directory: &Path, seed: u64, tasks: &Tasks) {
    let last = DISKS.with_borrow_mut(|disks| disks.remove(directory));
    // Not earlier, because a node closes its database when it is dropped.
    let remains = last.and_then(|last| last.remains).filter(|_| directory.exists());
    if let Some(remains) = remains {
        fs::remove_dir_all(directory).expect("nobody uses it");
        fs::create_dir(directory).expect("it was there");
        for (name, bytes) in remains {
            fs::write(directory.join(name), bytes).expect("there is room");
        }
    }
    let mut disk = Disk {
        directory: directory.to_owned(),
        rng: Rng::with_seed(seed),
        tasks: tasks.clone(),
        names: BTreeMap::new(),
        files: BTreeMap::new(),
        before_commits: None,
        countdown: None,
        remains: None,
    };
    disk.names = disk.list();
    disk.files.values_mut().for_each(|(file, synced)| *synced = contents(file));
    DISKS.with_borrow_mut(|disks| disks.insert(directory.to_owned(), disk));
}

/// Cuts the power of this disk, if it is on, and cancels its tasks.
pub fn cut_power(directory: &Path) {
    with(directory, Disk::cut_power);
}

/// The same in the middle of one of its next fsyncs. Work takes no simulated time, so [`cut_power`] never interrupts any.
pub async fn cut_power_during_fsync(directory: &Path) {
    let aim = |disk: &mut Disk| {
        disk.countdown = Some(disk.rng.u32(1..=AIM_FSYNCS));
        disk.tasks.clone()
    };
    let _ = timeout(AIM_TIMEOUT, with(directory, aim).expect("it is on").stopping()).await;
    cut_power(directory);
}

/// Only the process is about to end, so all that it has written stays.
pub fn keep_power(directory: &Path) {
    let disk = DISKS.with_borrow_mut(|disks| disks.remove(directory));
    disk.expect("it is on").tasks.cancel();
}

/// Returns true if the power of this disk is cut, or about to be.
pub fn is_failing(directory: &Path) -> bool {
    with(directory, |disk| disk.countdown.is_some() || disk.remains.is_some()).unwrap_or(false)
}

fn with<T>(directory: &Path, action: impl FnOnce(&mut Disk) -> T) -> Option<T> {
    DISKS.with_borrow_mut(|disks| disks.get_mut(directory).map(action))
}

fn count(what: &'static str) {
    COUNTS.with_borrow_mut(|counts| counts.add(what, 1));
}

fn observe(event: DiskEvent<'_>) -> io::Result<()> {
    let path = match event {
        DiskEvent::Fsync(file) => fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?,
        DiskEvent::Committing { database, .. } | DiskEvent::Committed(database) => database.to_owned(),
    };
    let observed = path.ancestors().find_map(|directory| with(directory, |disk| disk.observe(event, &path)));
    observed.unwrap_or(Ok(()))
}

impl Disk {
    fn observe(&mut self, event: DiskEvent<'_>, path: &Path) -> io::Result<()> {
        match event {
            DiskEvent::Committing { is_synced, .. } => {
                // The database is copied only when it is needed, because it has megabytes.
                if is_synced && self.countdown != Some(1) {
                    self.before_commits = None;
                } else if self.before_commits.is_none() {
                    self.before_commits = Some(self.database());
                }
            }
            DiskEvent::Committed(_) => self.count_down("power cuts during a commit")?,
            DiskEvent::Fsync(_) if path == self.directory => {
                self.count_down("power cuts during the fsync of a directory")?;
                self.names = self.list();
                self.files.retain(|inode, _| self.names.values().any(|named| named == inode));
            }
            DiskEvent::Fsync(file) => {
                self.count_down("power cuts during the fsync of a file")?;
                self.files.insert(file.metadata()?.ino(), (file.try_clone()?, contents(file)));
            }
        }
        Ok(())
    }

    /// Fails if the power is cut before this fsync ends.
    fn count_down(&mut self, what: &'static str) -> io::Result<()> {
        self.countdown = self.countdown.map(|left| left - 1);
        if self.countdown == Some(0) {
            count(what);
            self.cut_power();
        }
        if self.remains.is_some() { Err(io::Error::other("the power is cut")) } else { Ok(()) }
    }

    fn cut_power(&mut self) {
        self.countdown = None;
        if self.remains.is_none() {
            self.remains =
                Some(self.remains_of_files().into_iter().chain(self.remains_of_database()).collect());
            self.tasks.cancel();
        }
    }

    fn remains_of_files(&mut self) -> Files {
        let (names, mut remains) = (self.list(), Files::new());
        for name in BTreeSet::from_iter(names.keys().chain(self.names.keys())) {
            let inode = if self.rng.bool() { names.get(name) } else { self.names.get(name) };
            if inode != names.get(name) {
                count("unsynced names lost");
            }
            if let Some(inode) = inode {
                let (file, synced) = &self.files[inode];
                remains.insert(name.clone(), remains_of(synced, contents(file), self.rng.fork()));
            }
        }
        remains
    }

    fn remains_of_database(&mut self) -> Files {
        let now = self.database();
        // SQLite syncs its write-ahead log before it changes the main file.
        let has_same_main_file =
            |before: &Files| now.iter().all(|(name, bytes)| name.ends_with("-wal") || before[name] == *bytes);
        let Some(before) = self.before_commits.take().filter(has_same_main_file) else { return now };
        let remains = |(name, written)| {
            let bytes = remains_of(before.get(&name).map_or(&[], Vec::as_slice), written, self.rng.fork());
            (name, bytes)
        };
        now.into_iter().map(remains).collect()
    }

    /// Opens SQLite's files, or all others.
    fn open(&self, of_sqlite: bool) -> Vec<(String, File)> {
        let entries = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        entries
            .map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path()))
            .filter(|(name, _)| name.contains(".sqlite") == of_sqlite)
            .map(|(name, path)| (name, File::open(path).expect("it is listed")))
            .collect()
    }

    fn database(&self) -> Files {
        self.open(true).into_iter().map(|(name, file)| (name, contents(&file))).collect()
    }

    /// The directory as it is now. A file that was never synced is empty on the disk.
    fn list(&mut self) -> BTreeMap<String, Inode> {
        let mut names = BTreeMap::new();
        for (name, file) in self.open(false) {
            let inode = file.metadata().expect("it is open").ino();
            self.files.entry(inode).or_insert((file, Vec::new()));
            names.insert(name, inode);
        }
        names
    }
}

fn contents(file: &File) -> Vec<u8> {
    let mut bytes = vec![0; file.metadata().expect("it is open").len() as usize];
    file.read_exact_at(&mut bytes, 0).expect("it is readable");
    bytes
}

/// What a power cut leaves of a file.
fn remains_of(synced: &[u8], written: Vec<u8>, mut rng: Rng) -> Vec<u8> {
    match rng.u8(..3) {
        _ if synced == written => written,
        0 => written,
        1 => {
            count("unsynced writes lost");
            synced.to_vec()
        }
        _ => {
            count("unsynced writes torn");
            tear(synced.to_vec(), &written, rng)
        }
    }
}

/// Of the blocks that differ, the first is written, because SQLite syncs the header of its log separately. The last is not, so that
/// the fate of a commit does not depend on its bytes, some of which are random.
fn tear(mut synced: Vec<u8>, written: &[u8], mut rng: Rng) -> Vec<u8> {
    synced.resize(written.len(), 0);
    let blocks = synced.chunks_mut(BLOCK_BYTES).zip(written.chunks(BLOCK_BYTES));
    let mut changed: Vec<_> = blocks.filter(|(old, new)| old != new).collect();
    changed.pop();
    for (nth, (old, new)) in changed.into_iter().enumerate() {
        if nth == 0 || rng.bool() {
            old.copy_from_slice(new);
        }
    }
    synced
}
