//! The settings of the disks in quorum mode. Pure.

use std::path::PathBuf;

use super::errors::ConfigErrors;
use super::raw::names::*;
use super::raw::{RawConfig, Setting};
use super::values::Check;
use crate::mode::Durability;

/// `DURABILITY`, and what a follower needs for its disk.
pub(crate) struct DiskConfig {
    /// `DURABILITY`.
    pub durability: Durability,
    /// `DATA_DIR`, if `ROLE` is `follower`. A program that starts several followers in one process does not set that.
    pub data_dir: Option<PathBuf>,
    /// `SNAPSHOT_EVERY_BYTES`.
    pub checkpoint_every_bytes: u64,
}

impl DiskConfig {
    /// The settings that it is made of.
    pub(super) const SETTINGS: [Setting; 4] = [DURABILITY, ROLE, DATA_DIR, SNAPSHOT_EVERY_BYTES];

    /// A wrong value counts as not set.
    pub(super) fn of(raw: &RawConfig) -> DiskConfig {
        let mut check = Check { raw, errors: ConfigErrors::default() };
        let is_follower = check.given(&ROLE) == Some("follower");
        DiskConfig {
            durability: check.durability(),
            data_dir: check.given(&DATA_DIR).filter(|_| is_follower).map(PathBuf::from),
            checkpoint_every_bytes: check.snapshot_every_bytes(),
        }
    }

    /// The settings that ask for more than memory.
    pub(super) fn in_use(&self) -> impl Iterator<Item = Setting> + use<> {
        let durability = (self.durability != Durability::Memory).then_some(DURABILITY);
        durability.into_iter().chain(self.data_dir.as_ref().map(|_| DATA_DIR))
    }

    /// A warning about a `DATA_DIR` that nothing is written to.
    pub(super) fn warning(raw: &RawConfig) -> Option<String> {
        (ROLE.given(raw).map(str::trim) == Some("leader") && DATA_DIR.given(raw).is_some()).then(|| {
            "DATA_DIR is not used: a leader needs no disk, because it recovers the data from its followers; give each of them one".to_owned()
        })
    }
}

impl Check<'_> {
    pub(super) fn durability(&mut self) -> Durability {
        self.read(&DURABILITY, |text| text.parse().map_err(|problem| format!("it {problem}")), |_| Ok(()))
    }

    pub(super) fn snapshot_every_bytes(&mut self) -> u64 {
        self.size(&SNAPSHOT_EVERY_BYTES, 1 << 16..=1 << 40) as u64
    }
}
