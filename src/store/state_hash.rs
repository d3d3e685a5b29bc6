//! The hash of a store's state at one version, computed while writes continue.
//!
//! The hash is the sum of the hashes of all live entries, so they can be added in any order. A scan adds those that the store still
//! holds, and a write adds the one that it replaces before the scan has reached it. Unlike a [view](super::PointInTimeView), this
//! preserves no values.
//!
//! Replicas must use one version, and none can go back to a version that it has passed. So each first *records* the hashes of what
//! is replaced, and learns the version afterwards. It goes on recording until it holds every entry up to there, because these may
//! arrive in any order.
//!
//! ```text
//!   begin_hash           fix_hash           all up to `at` is held           last key
//!  ───────────▶ Recording ───────▶ Recording ─────────────────────▶ Scanning ─────────▶ Done
//!                (no `at`)           (`at`)
//! ```
//!
//! Left out is what sound replicas do not hold alike: tombstones, everything below [`RETRY_PREFIX`], and the ties of leases.

use std::cmp::Reverse;
use std::ops::Bound;

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::reserved::{RecordKind, is_reserved, record_of};
use super::{Change, Entry, Index, Key, RETRY_PREFIX, Store, Version};

/// Replaced entries that are recorded, 4 MiB of them. With more, the hash is given up.
const REPLACED_MAX: usize = 1 << 17;
/// Keys in one step of the scan. Writes wait meanwhile.
const PAGE_KEYS: usize = 512;
/// Bytes of values that end a step early.
const PAGE_BYTES: usize = 128 << 10;

/// How far the hash at some version is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum HashProgress {
    /// Entries up to that version are missing.
    Waiting,
    /// The keys are being read.
    Scanning,
    /// The hash.
    Done(u64),
    /// It was not begun in time, or was given up.
    Unavailable,
}

/// The one hash that a store computes at a time. It is a part of the index, so that the scan and a write never both add an entry.
#[derive(Default)]
pub(super) enum Hashing {
    #[default]
    Idle,
    Recording {
        /// No version below this one can be hashed.
        since: Version,
        at: Option<Version>,
        replaced: Vec<Replaced>,
    },
    Scanning {
        at: Version,
        read_through: Option<Key>,
        sum: u64,
    },
    Done {
        at: Version,
        hash: u64,
    },
}

/// An entry that the store does not hold, because its key has had a newer one.
pub(super) struct Replaced {
    key_hash: u64,
    version: Version,
    by: Version,
    hash: u64,
}

/// An entry's share of the sum. Nodes of different releases compare it, so another definition needs another message.
fn entry_hash(key: &Key, version: Version, change: &Change) -> u64 {
    let Change::Put { value, ttl } = change else { return 0 };
    let is_tie =
        || record_of(&Entry { key: key.clone(), version, change: change.clone() }) == Some(RecordKind::Tie);
    if is_reserved(key) && (key.starts_with(RETRY_PREFIX) || is_tie()) {
        return 0;
    }
    let ttl_ms = ttl.map_or(0, |ttl| ttl.duration().as_millis() as u64);
    let parts = [XxHash3_64::oneshot(key.as_bytes()), version, ttl_ms, XxHash3_64::oneshot(value.as_ref())];
    XxHash3_64::oneshot(parts.map(u64::to_le_bytes).as_flattened())
}

/// The sum over the keys that were written after `at`, of what each held at that version.
fn sum_replaced(mut replaced: Vec<Replaced>, at: Version) -> u64 {
    replaced.retain(|old| (old.version..old.by).contains(&at));
    replaced.sort_unstable_by_key(|old| (old.key_hash, Reverse(old.version)));
    replaced.dedup_by_key(|old| old.key_hash);
    replaced.iter().fold(0, |sum, old| sum.wrapping_add(old.hash))
}

impl Hashing {
    fn progress(&self, version: Version) -> HashProgress {
        match *self {
            Hashing::Recording { at, .. } if at == Some(version) => HashProgress::Waiting,
            Hashing::Scanning { at, .. } if at == version => HashProgress::Scanning,
            Hashing::Done { at, hash } if at == version => HashProgress::Done(hash),
            _ => HashProgress::Unavailable,
        }
    }
}

impl Index {
    /// Called before `entry` is applied, whether it is newer than what its key holds or not.
    pub(super) fn hash_replaced(&mut self, entry: &Entry) {
        let hashing = self.hashing.get_mut();
        if matches!(hashing, Hashing::Idle | Hashing::Done { .. }) {
            return;
        }
        let Some(held) = self.keys.get(&entry.key) else { return };
        let (version, change, by) = match held.version < entry.version {
            true => (held.version, &held.change, entry.version),
            false => (entry.version, &entry.change, held.version),
        };
        let spans = |at: &Version| (version..by).contains(at);
        let hash = || entry_hash(&entry.key, version, change);
        match hashing {
            Hashing::Recording { replaced, .. } if replaced.len() == REPLACED_MAX => *hashing = Hashing::Idle,
            Hashing::Recording { at, replaced, .. } if at.as_ref().is_none_or(spans) => {
                let key_hash = XxHash3_64::oneshot(entry.key.as_bytes());
                replaced.push(Replaced { key_hash, version, by, hash: hash() });
            }
            // An entry up to `at` that arrives now is a duplicate, and replaces nothing.
            Hashing::Scanning { at, read_through, sum }
                if by == entry.version
                    && spans(at)
                    && read_through.as_ref().is_none_or(|read| entry.key > *read) =>
            {
                *sum = sum.wrapping_add(hash());
            }
            _ => {}
        }
    }
}

impl Store {
    /// Gives up any earlier hash, and begins to record. The store holds every version up to `through`. Returns the lowest version that can
    /// be hashed.
    pub(crate) fn begin_hash(&self, through: Version) -> Version {
        let index = self.index.read();
        let since = self.highest_version().max(through);
        *index.hashing.lock() = Hashing::Recording { since, at: None, replaced: Vec::new() };
        since
    }

    /// Makes `version` the one to hash, unless one was chosen already.
    pub(crate) fn fix_hash(&self, version: Version) -> HashProgress {
        let index = self.index.read();
        let hashing = &mut *index.hashing.lock();
        if let Hashing::Recording { since, at: at @ None, .. } = hashing
            && *since <= version
        {
            *at = Some(version);
        }
        hashing.progress(version)
    }

    /// How far the hash at `version` is.
    pub(crate) fn hash_progress(&self, version: Version) -> HashProgress {
        self.index.read().hashing.lock().progress(version)
    }

    /// Gives up the hash.
    pub(crate) fn cancel_hash(&self) {
        *self.index.read().hashing.lock() = Hashing::Idle;
    }

    /// Does one short step of the work. The store holds every version up to `through`.
    pub(crate) fn advance_hash(&self, through: Version) -> HashProgress {
        let index = self.index.read();
        let hashing = &mut *index.hashing.lock();
        if let Hashing::Recording { at: Some(at), replaced, .. } = hashing {
            if through < *at {
                return HashProgress::Waiting;
            }
            let (at, sum) = (*at, sum_replaced(std::mem::take(replaced), *at));
            *hashing = Hashing::Scanning { at, read_through: None, sum };
        }
        let Hashing::Scanning { at, read_through, sum } = hashing else { return HashProgress::Unavailable };
        let keys = index.keys.iter_from(read_through.as_deref().map_or(Bound::Unbounded, Bound::Excluded));
        let mut bytes = 0;
        for (count, (key, held)) in (1..).zip(keys) {
            if held.version <= *at {
                *sum = sum.wrapping_add(entry_hash(key, held.version, &held.change));
                bytes += key.len() + held.change.value().map_or(0, |value| value.as_str().len());
            }
            if count == PAGE_KEYS || bytes >= PAGE_BYTES {
                *read_through = Some(key.clone());
                return HashProgress::Scanning;
            }
        }
        let (at, hash) = (*at, *sum);
        *hashing = Hashing::Done { at, hash };
        HashProgress::Done(hash)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::super::{Companion, LeaseId, Ttl, Value};
    use super::*;

    fn put(key: &str, version: Version, value: &str, ttl: Option<&str>) -> Entry {
        let ttl = ttl.map(|ttl| Ttl::parse(ttl).unwrap());
        Entry { key: key.into(), version, change: Change::Put { value: Value::from_json_text(value), ttl } }
    }

    fn store_of(entries: &[Entry]) -> Store {
        let store = Store::new();
        entries.iter().for_each(|entry| _ = store.apply(entry));
        store
    }

    fn finish(store: &Store, at: Version) -> HashProgress {
        while store.advance_hash(at) == HashProgress::Scanning {}
        store.hash_progress(at)
    }

    /// The hash of a store that nobody writes to.
    fn hash_of(store: &Store) -> u64 {
        let at = store.begin_hash(0);
        store.fix_hash(at);
        let HashProgress::Done(hash) = finish(store, at) else { panic!("no hash") };
        hash
    }

    #[test]
    fn every_part_of_an_entry_changes_the_hash() {
        let other = put("other", 1, "1", None);
        let with = |entry: Entry| hash_of(&store_of(&[other.clone(), entry]));
        let hashes = [
            hash_of(&store_of(std::slice::from_ref(&other))),
            with(put("balance", 2, "1000", None)),
            with(put("balance", 2, "9000", None)),
            with(put("balance", 3, "1000", None)),
            with(put("balance", 2, "1000", Some("1m"))),
            with(put("balance", 2, "1000", Some("2m"))),
            with(put("balance1", 2, "000", None)),
            with(put(&LeaseId::new(Ttl::parse("1m").unwrap(), 7).key(), 2, "1", Some("1m"))),
            hash_of(&store_of(&[put("other", 1, "1000", None), put("balance", 2, "1", None)])),
        ];
        assert_eq!(BTreeSet::from(hashes).len(), hashes.len(), "{hashes:?}");
    }

    #[test]
    fn what_replicas_forget_at_different_times_is_not_hashed() {
        let store = store_of(&[put("a", 1, "1", None)]);
        let (plain, ttl) = (hash_of(&store), Ttl::parse("1m").unwrap());
        store.apply(&Entry { key: "gone".into(), version: 2, change: Change::DELETE });
        store.apply(&put(&LeaseId::new(ttl, 7).tie("a"), 3, "null", None));
        store.apply(&put("_quorate/retry/legacy", 4, "1", None));
        store.remember(Companion::new(7, ttl, "request"), 5);
        assert_eq!(hash_of(&store), plain);
    }

    /// Keeps out a release that reports a mismatch with every node of the one before.
    #[test]
    fn the_hash_is_the_same_in_every_build() {
        let store = store_of(&[put("a", 1, "[1]", None), put("b", 2, "null", Some("1m"))]);
        assert_eq!(hash_of(&store), 2_776_101_323_688_359_013);
    }

    #[test]
    fn a_version_that_was_passed_or_too_many_writes_give_no_hash() {
        let store = store_of(&[put("a", 5, "1", None)]);
        assert_eq!(store.fix_hash(5), HashProgress::Unavailable, "nothing was recorded");
        assert_eq!((store.begin_hash(0), store.fix_hash(4)), (5, HashProgress::Unavailable));
        assert_eq!((store.begin_hash(7), store.fix_hash(6)), (7, HashProgress::Unavailable));
        (8..9 + REPLACED_MAX as u64).for_each(|version| _ = store.apply(&put("a", version, "1", None)));
        assert_eq!(store.fix_hash(9), HashProgress::Unavailable);
    }

    proptest! {
        /// Entries arrive in any order, as at a quorum follower, before and after the version is chosen and between the pages of the scan.
        /// Shows G20.
        #[test]
        fn the_hash_is_that_of_its_version_whatever_is_written_meanwhile(seed in any::<u64>()) {
            let mut rng = fastrand::Rng::with_seed(seed);
            // Three of these values fill a page.
            let values = [0, PAGE_BYTES / 3].map(|bytes| Value::from_json_text(&"1".repeat(bytes + 1)));
            let mut write = |version| {
                let value = values.get(rng.usize(..3)).cloned();
                Entry { key: format!("k{}", rng.u8(..24)).into(), version, change: value.into() }
            };
            let history: Vec<Entry> = (1..=120).map(&mut write).collect();
            let mut arrivals = history.clone();
            for nth in 0..arrivals.len() {
                arrivals.swap(nth, rng.usize(nth.saturating_sub(8)..=nth));
            }
            let begun = rng.usize(..80);
            let fixed = begun + rng.usize(..30);
            let (store, mut held, mut through, mut at) = (Store::new(), BTreeSet::new(), 0, 0);
            for (nth, arrival) in arrivals.iter().enumerate() {
                if nth == begun {
                    at = (store.begin_hash(through) + rng.u64(..10)).min(120);
                }
                if nth == fixed {
                    prop_assert_eq!(store.fix_hash(at), HashProgress::Waiting);
                }
                store.apply(arrival);
                held.insert(arrival.version);
                while held.contains(&(through + 1)) {
                    through += 1;
                }
                if rng.bool() {
                    store.drop_tombstones(through);
                }
                if rng.u8(..4) == 0 {
                    store.advance_hash(through);
                }
            }
            let expected = hash_of(&store_of(&history[..at as usize]));
            prop_assert_eq!(finish(&store, at), HashProgress::Done(expected));
        }
    }
}
