//! The check of a write's precondition, and the versions that a refusal depends on. PURE.

use crate::replication::outcome::WriteFailure;
use crate::replication::quorum::dependency::Dependency;
use crate::store::{Operation, Version, Versioned};

/// A write that its precondition forbids.
pub(crate) struct FailedPrecondition {
    pub(crate) error: WriteFailure,
    pub(crate) dependency: Dependency,
}

pub(crate) fn precondition(
    write: &Operation,
    held: Option<Versioned>,
    forgotten: Version,
) -> Result<(), FailedPrecondition> {
    // Before tombstones are filtered out: a refusal for a deleted key depends on the delete.
    let dependency = Dependency::new(held.as_ref(), forgotten);
    let version = held.filter(|held| !held.change.is_delete()).map_or(0, |held| held.version);
    match write.if_version {
        Some(wanted) if wanted != version => {
            Err(FailedPrecondition { error: WriteFailure::VersionMismatch { version }, dependency })
        }
        _ if write.change.is_delete() && version == 0 => {
            Err(FailedPrecondition { error: WriteFailure::KeyNotFound, dependency })
        }
        // No dependency: once its own quorum holds the new version, the state that the write was checked against is
        // superseded.
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Change, Value};

    /// Shows Q8.
    #[test]
    fn a_tombstone_is_no_key_but_a_refusal_rests_on_it() {
        let write = |value: Option<&str>, if_version| Operation {
            if_version,
            key: "a".into(),
            change: Change::from(value.map(Value::from_json_text)),
        };
        let tombstone = Some(Versioned { version: 9, change: Change::DELETE });
        let failed = precondition(&write(None, None), tombstone.clone(), 12).err().unwrap();
        assert_eq!((failed.error, failed.dependency), (WriteFailure::KeyNotFound, Dependency::Version(9)));
        let failed = precondition(&write(Some("1"), Some(9)), tombstone.clone(), 12).err().unwrap();
        let expected = (WriteFailure::VersionMismatch { version: 0 }, Dependency::Version(9));
        assert_eq!((failed.error, failed.dependency), expected);
        assert!(precondition(&write(Some("1"), Some(0)), tombstone, 12).is_ok());
        let failed = precondition(&write(None, Some(0)), None, 12).err().unwrap();
        assert_eq!((failed.error, failed.dependency), (WriteFailure::KeyNotFound, Dependency::Absence(12)));
    }
}
