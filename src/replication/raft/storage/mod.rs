//! The data directory of a member: the database of [`crate::storage`], which `log` adapts to openraft.

pub(crate) mod log;

use std::path::Path;

use super::{Disk, snapshot};
use crate::config::Synchronous;
use crate::machine::hash_check::outvoted_at;
use crate::mode::Mode;
use crate::storage::{self, Contents};
pub use crate::storage::{Database, OpenError, Opened};

/// What a member keeps in its directory.
const CONTENTS: Contents = Contents {
    mode: Mode::Raft,
    check_formats: |folder| outvoted_at(folder).and_then(|_| snapshot::check_format(folder)),
};

/// Returns true if this folder contains a node's data.
pub fn exists(folder: &Path) -> bool {
    storage::exists(folder, Mode::Raft)
}

/// Opens the folder, or makes it with the id `storage_id` if there is none or it is empty. Checks every row, and migrates an older
/// layout. Blocks.
pub fn open(
    folder: &Path,
    storage_id: u64,
    synchronous: Synchronous,
    disk: &Disk,
) -> Result<Opened, OpenError> {
    storage::open(folder, CONTENTS, storage_id, synchronous, disk)
}

/// The same, but the database stays as it is until the first write, so the release that wrote it can still open it. Blocks.
pub(crate) fn open_unchanged(folder: &Path, storage_id: u64, disk: &Disk) -> Result<Opened, OpenError> {
    storage::open_unchanged(folder, CONTENTS, storage_id, disk)
}
