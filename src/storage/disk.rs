//! The place where blocking disk work runs: on threads, or in a simulation on tokio's clock.
//!
//! A simulation needs the same database and the same files, but no threads, whose scheduling cannot be repeated, and no
//! disk with a single speed. Each piece of work is done at one moment, after a delay that the simulation draws, and a
//! crash cancels the work that was not done by then. It may also take what was done but not synced: see [`fsync`].

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::{Directory, DiskSpace, database_file, fsync};
use crate::mode::Mode;
use crate::tasks::Tasks;

/// The disk, as its users see it. Cheap to clone.
#[derive(Clone)]
pub enum Disk {
    /// On threads: one for the database, and tokio's blocking threads for other work.
    Threads,
    /// In tasks.
    Simulated(SimulatedDisk),
}

/// A disk under tokio's clock.
#[derive(Clone)]
pub struct SimulatedDisk {
    /// Draws how long the next piece of work takes: a transaction, a snapshot.
    pub latency: Arc<dyn Fn() -> Duration + Send + Sync>,
    /// The disk's own tasks. Cancelling them is a crash: work that is not done yet is never done.
    pub tasks: Tasks,
}

impl Disk {
    /// Does work that may wait for the disk.
    pub(crate) async fn work<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        match self {
            Disk::Threads => {
                // In a box, so that tokio's code is not compiled again for each closure.
                let work: Box<dyn FnOnce() -> io::Result<T> + Send> = Box::new(work);
                tokio::task::spawn_blocking(work).await.map_err(io::Error::other).flatten()
            }
            Disk::Simulated(disk) => {
                sleep((disk.latency)()).await;
                if disk.tasks.is_stopping() { Err(io::Error::other("crashed")) } else { work() }
            }
        }
    }

    /// Checks the files now, for a stop or a gate that cannot wait for the next periodic check.
    pub(crate) async fn check(&self, directory: &Directory) {
        let directory = directory.clone();
        // The directory logs and remembers what is found.
        let _ = self.work(move || directory.check_all()).await;
    }
}

/// Bytes of the files in a folder. One that is removed meanwhile does not count.
pub(crate) fn folder_bytes(folder: &Path) -> u64 {
    bytes_of(folder, "")
}

fn bytes_of(folder: &Path, prefix: &str) -> u64 {
    let files = fs::read_dir(folder).into_iter().flatten().flatten();
    let named = files.filter(|file| file.file_name().as_encoded_bytes().starts_with(prefix.as_bytes()));
    named.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
}

/// Bytes by which a data directory may still grow. The log reaches `log_bytes` and never shrinks, and each `image` of the store, a snapshot or a
/// checkpoint, is written beside the last one.
pub(crate) fn needed_bytes(folder: &Path, mode: Mode, image: &str, store_bytes: u64, log_bytes: u64) -> u64 {
    let last = fs::metadata(folder.join(image)).map_or(0, |file| file.len());
    let for_images = (last.max(store_bytes) + store_bytes).saturating_sub(bytes_of(folder, image));
    for_images.saturating_add(log_bytes.saturating_sub(bytes_of(folder, database_file(mode))))
}

/// The space of the disk that a folder is on, as `df` counts it.
pub(crate) fn disk_space(folder: &Path) -> Option<DiskSpace> {
    let disk = rustix::fs::statvfs(folder).ok()?;
    let used = disk.f_blocks.saturating_sub(disk.f_bfree);
    Some(DiskSpace { size: (used + disk.f_bavail) * disk.f_frsize, available: disk.f_bavail * disk.f_frsize })
}

/// A new file in a folder is durable only once the folder itself is synced.
pub(crate) fn sync_folder(folder: &Path) -> io::Result<()> {
    fsync::directory(&File::open(folder)?)
}
