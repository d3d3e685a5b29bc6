//! Where a simulated cluster has its files.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// A folder for the data of one cluster: in memory, where the system has such a place. Gone when it is dropped.
pub struct Folder(PathBuf);

impl Folder {
    pub fn new() -> Folder {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let (memory, nth) = (Path::new("/dev/shm"), NEXT.fetch_add(1, Ordering::Relaxed));
        let root = if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() };
        let folder = root.join(format!("quorate-sim-{}-{nth}", std::process::id()));
        std::fs::create_dir_all(&folder).expect("a folder for the seed's data");
        // The simulated disks compare it with the paths of open files.
        Folder(folder.canonicalize().expect("it exists"))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        // A folder that stays behind spoils no seed.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
