//! Tells a node's own records from the keys of clients. PURE.
//!
//! Clients cannot write below the reserved prefixes, but release 3ea0dad let them, and its data holds such *legacy keys*. So a record is
//! recognised by its form, not by its prefix. That release had no TTLs, which settles it for idempotency records and leases. The floor
//! and the ties have no TTL either, and are recognised by their exact names and values. The form is all that counts, so every node judges
//! an entry alike, whether it comes from a log, a snapshot or a backup.

use std::collections::BTreeMap;

use super::consul::is_record_name;
use super::idempotency::key::forgotten_by;
use super::lease::{LEASE_PREFIX, split_tie};
use super::{Entry, Key, LeaseId, PROBE_PREFIX, RETRY_PREFIX, Store, Version, Versioned};

/// Returns true if clients cannot write the key: other keys may depend on what it holds.
pub(crate) fn is_reserved(key: &str) -> bool {
    key.starts_with(RETRY_PREFIX) || key.starts_with(LEASE_PREFIX)
}

/// Returns true if the nodes write keys of this name themselves, as records or as probes.
pub(crate) fn is_internal_name(key: &str) -> bool {
    is_reserved(key) || key.starts_with(PROBE_PREFIX)
}

/// Returns true if a listing or watch of `prefix` includes the entry. What a node itself wrote is only for those who ask for it by name.
pub(crate) fn is_shown(entry: &Entry, prefix: &str) -> bool {
    !is_internal(entry) || shows_records(prefix)
}

/// Returns true if a listing or watch of `prefix` includes what a node itself wrote.
pub(crate) fn shows_records(prefix: &str) -> bool {
    prefix.starts_with("_quorate")
}

fn is_internal(entry: &Entry) -> bool {
    entry.key.starts_with(PROBE_PREFIX) || record_of(entry).is_some()
}

/// The part of an entry's key that `MAX_KEY_BYTES` limits: the key that a client has named, if any.
pub(super) fn clients_key(entry: &Entry) -> &str {
    match record_of(entry) {
        Some(RecordKind::Tie) => entry.key[LEASE_PREFIX.len()..].split_once('/').map_or("", |(_, key)| key),
        _ if is_internal(entry) => "",
        _ => &entry.key,
    }
}

/// The kinds of entries that nodes keep below the reserved prefixes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordKind {
    /// The outcome of a request with an `Idempotency-Key`.
    Request,
    /// The version up to which those are forgotten.
    Floor,
    /// A lease, or its end.
    Lease,
    /// What ties a key to a lease, or its removal.
    Tie,
    /// A session or a lock delay of Consul's API, or its end.
    Consul,
}

/// `None` if the entry is a client's.
pub(super) fn record_of(Entry { key, version, change }: &Entry) -> Option<RecordKind> {
    if let Some(name) = key.strip_prefix(RETRY_PREFIX) {
        return match name {
            "" => (1..*version).contains(&forgotten_by(change)).then_some(RecordKind::Floor),
            _ => change.ttl().map(|_| RecordKind::Request),
        };
    }
    let name = key.strip_prefix(LEASE_PREFIX)?;
    if is_record_name(key) {
        return (change.is_delete() || change.ttl().is_some()).then_some(RecordKind::Consul);
    }
    let (lease, kind, has_its_form) = match name.split_once('/') {
        Some((lease, _)) => {
            (lease, RecordKind::Tie, change.value().is_none_or(|value| value.as_str() == "null"))
        }
        None => (name, RecordKind::Lease, change.is_delete() || change.ttl().is_some()),
    };
    (has_its_form && LeaseId::parse(lease).is_some()).then_some(kind)
}

/// The ties of one state by their versions, which tell the keys of that state that have a lease.
#[derive(Default)]
pub(crate) struct Ties(pub(super) BTreeMap<Version, Key>);

impl Ties {
    /// Adds the entry if it is a tie.
    pub(crate) fn note(&mut self, entry: &Entry) {
        if record_of(entry) == Some(RecordKind::Tie) {
            self.0.insert(entry.version, entry.key.clone());
        }
    }

    pub(crate) fn holds(&self, entry: &Entry) -> bool {
        let tie = entry.version.checked_sub(1).and_then(|version| self.0.get(&version));
        let tied = tie.and_then(|tie| split_tie(tie));
        tied.is_some_and(|(_, key)| key == entry.key)
    }
}

impl Store {
    /// Returns true if a reserved key holds a client's value.
    pub(crate) fn holds_legacy(&self, key: &str) -> bool {
        let Some(Versioned { version, change }) = self.index.read().keys.get(key).cloned() else {
            return false;
        };
        !change.is_delete() && record_of(&Entry { key: key.into(), version, change }).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Ttl, Value};
    use super::*;
    use crate::store::Change;
    use crate::store::idempotency::key::floor_at;

    fn put(name: &str, version: u64, ttl: Option<&str>) -> Entry {
        let change =
            Change::Put { value: Value::from_json_text("7"), ttl: ttl.map(|ttl| Ttl::parse(ttl).unwrap()) };
        Entry { key: format!("{RETRY_PREFIX}{name}").into(), version, change }
    }

    #[test]
    fn legacy_keys_are_listed_among_records_and_outlive_them() {
        let store = Store::new();
        let all = [
            put("a", 3, Some("1m")),
            put("b", 1, None),
            put("c", 4, Some("1m")),
            put("d", 2, None),
            put("e", 5, Some("1m")),
        ];
        all.iter().for_each(|entry| assert!(store.apply(entry)));
        assert_eq!(store.page("", None, 9), all);
        let store = std::sync::Arc::new(store);
        let view = store.open_view("", 5, usize::MAX);
        for entry in &all {
            assert_eq!(view.next_page(1).unwrap(), std::slice::from_ref(entry));
        }
        store.apply(&floor_at(6, 5));
        assert_eq!(store.page("", None, 9), [floor_at(6, 5), put("b", 1, None), put("d", 2, None)]);
    }

    /// A snapshot has one entry a key, so its receiver may get the record and never the delete before it.
    #[test]
    fn a_record_replaces_the_deleted_legacy_key_of_its_name() {
        let (legacy, record) = (put("a", 1, None), put("a", 3, Some("1m")));
        let delete = Entry { version: 2, change: Change::DELETE, ..legacy.clone() };
        for order in [
            &[&legacy, &delete, &record][..],
            &[&legacy, &record, &delete],
            &[&legacy, &record],
            &[&record, &legacy],
        ] {
            let store = Store::new();
            order.iter().for_each(|entry| _ = store.apply(entry));
            assert_eq!(store.snapshot_page(None, usize::MAX), std::slice::from_ref(&record));
            assert_eq!(store.newer_page(0, None, usize::MAX), std::slice::from_ref(&record));
            store.apply(&floor_at(4, 3));
            assert_eq!(store.page("", None, 9), [floor_at(4, 3)]);
        }
    }
}
