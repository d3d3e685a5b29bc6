//! The requests that are remembered for clients who may send them again, in the order of their versions.
//!
//! There may be 65,536 of them, each is written once, and nearly none is ever asked for. So they are no keys of the store's map: they lie
//! in the order of their versions, are forgotten from the front, and are looked up by their keys only on nodes that carry requests out. In a
//! snapshot, a backup or a listing they appear as entries among the others.
//!
//! Requests of neighbouring versions share a [`Block`]. Adding one more writes behind the last one, and a block is forgotten as a whole.
//! Otherwise every node would search for memory that was last used 65,536 writes ago, for each write.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::ops::{Bound, Range};
use std::sync::atomic::Ordering;

use super::key::{FORGOTTEN_SHARE, forgotten_by};
use super::record::{Companion, RETRY_PREFIX};
use crate::store::footprint::text_bytes;
use crate::store::{Change, Entry, Key, RetryKey, Store, Ttl, Version, Versioned};

/// Requests that are put in the order of their keys at a time.
const SORTED_KEYS: usize = 8_192;

/// Versions of a block, whether a request was remembered with each of them or not.
const BLOCK_VERSIONS: Version = 128;

/// The memory of a record beside its key and its response: its slots in a block and in the index of keys, and its numbers.
const RECORD_BYTES: usize = 128;

/// The outcome of a request, as it is remembered. The record of one that has written one key, and done nothing else, is a text of `Text`;
/// any other is an entry in a box, because they are few.
enum Outcome<Text, Other = Box<(Key, Change)>> {
    Write(Companion<Text>),
    Other(Other),
}

type OutcomeRef<'a> = Outcome<&'a str, &'a (Key, Change)>;

impl<'a> OutcomeRef<'a> {
    fn key(&self) -> &'a str {
        match self {
            Outcome::Write(companion) => companion.into_key(),
            Outcome::Other(other) => &other.0,
        }
    }

    fn change(&self) -> Change {
        match self {
            Outcome::Write(companion) => companion.into_change(),
            Outcome::Other(other) => other.1.clone(),
        }
    }

    fn ttl(&self) -> Option<Ttl> {
        match self {
            Outcome::Write(companion) => Some(companion.ttl()),
            Outcome::Other(other) => other.1.ttl(),
        }
    }

    fn bytes(&self) -> usize {
        let response = match self {
            Outcome::Write(_) => None,
            Outcome::Other(other) => other.1.value(),
        };
        RECORD_BYTES + self.key().len() + response.map_or(0, |value| text_bytes(value.as_str()))
    }

    fn entry(&self, version: Version) -> Entry {
        Entry { key: self.key().into(), version, change: self.change() }
    }
}

/// The requests of [`BLOCK_VERSIONS`] versions.
#[derive(Default)]
struct Block {
    /// In the order of their versions.
    outcomes: Vec<(Version, Outcome<Range<u32>>)>,
    /// The texts of their companions, in the order in which they came.
    texts: String,
}

impl Block {
    /// Returns false if there is one of this version already.
    fn add(&mut self, version: Version, outcome: Outcome<Box<str>>) -> bool {
        let Err(place) = self.outcomes.binary_search_by_key(&version, |(version, _)| *version) else {
            return false;
        };
        let texts = &mut self.texts;
        let outcome = match outcome {
            Outcome::Write(companion) => Outcome::Write(companion.with_text(|text| {
                let start = texts.len() as u32;
                texts.push_str(text);
                start..texts.len() as u32
            })),
            Outcome::Other(other) => Outcome::Other(other),
        };
        self.outcomes.insert(place, (version, outcome));
        true
    }

    fn get(&self, version: Version) -> Option<OutcomeRef<'_>> {
        let place = self.outcomes.binary_search_by_key(&version, |(version, _)| *version).ok()?;
        Some(self.read(&self.outcomes[place].1))
    }

    fn iter(&self) -> impl DoubleEndedIterator<Item = (Version, OutcomeRef<'_>)> {
        self.outcomes.iter().map(|(version, outcome)| (*version, self.read(outcome)))
    }

    fn read<'a>(&'a self, outcome: &'a Outcome<Range<u32>>) -> OutcomeRef<'a> {
        let text = |place: &Range<u32>| &self.texts[place.start as usize..place.end as usize];
        match outcome {
            Outcome::Write(companion) => Outcome::Write(companion.with_text(text)),
            Outcome::Other(other) => Outcome::Other(other),
        }
    }
}

/// The requests.
#[derive(Default)]
pub(crate) struct Requests {
    /// By their versions, divided by [`BLOCK_VERSIONS`].
    blocks: BTreeMap<Version, Block>,
    count: usize,
    bytes: usize,
    /// Those up to this version are forgotten.
    floor: Version,
    /// The newest version of each, by the hash of its key. Made for the first question.
    by_key: Option<HashMap<u64, Version, ahash::RandomState>>,
    hasher: ahash::RandomState,
}

/// The position of a reader of the requests in the order of their keys, and the next ones, which were put in order already.
#[derive(Default)]
pub(crate) struct RequestCursor(std::vec::IntoIter<Version>);

impl Requests {
    /// Their number. Whoever reuses a name counts twice until the older request is forgotten.
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// The memory that they take.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// All of them, in the order of their versions.
    fn iter(&self) -> impl DoubleEndedIterator<Item = (Version, OutcomeRef<'_>)> {
        self.blocks.values().flat_map(Block::iter)
    }

    fn get(&self, version: Version) -> Option<OutcomeRef<'_>> {
        self.blocks.get(&(version / BLOCK_VERSIONS))?.get(version)
    }

    /// Returns whether it was not there yet.
    fn add(&mut self, version: Version, outcome: Outcome<Box<str>>) -> bool {
        if version <= self.floor {
            return false;
        }
        let hash = self.by_key.is_some().then(|| match &outcome {
            Outcome::Write(companion) => self.hasher.hash_one(companion.key()),
            Outcome::Other(other) => self.hasher.hash_one(&*other.0),
        });
        let block = self.blocks.entry(version / BLOCK_VERSIONS).or_default();
        if !block.add(version, outcome) {
            return false;
        }
        self.count += 1;
        self.bytes += block.get(version).map_or(0, |outcome| outcome.bytes());
        if let (Some(by_key), Some(hash)) = (&mut self.by_key, hash) {
            let newest = by_key.entry(hash).or_default();
            *newest = version.max(*newest);
        }
        true
    }

    fn forget(&mut self, through: Version) {
        self.floor = through;
        while let Some(mut oldest) = self.blocks.first_entry() {
            let block = oldest.get_mut();
            let count = block.outcomes.partition_point(|(version, _)| *version <= through);
            if let Some(by_key) = &mut self.by_key {
                for (version, outcome) in block.iter().take(count) {
                    let hash = self.hasher.hash_one(outcome.key());
                    // A later request of that name is still remembered.
                    if by_key.get(&hash) == Some(&version) {
                        by_key.remove(&hash);
                    }
                }
            }
            self.count -= count;
            self.bytes -= block.iter().take(count).map(|(_, outcome)| outcome.bytes()).sum::<usize>();
            if count < block.outcomes.len() {
                block.outcomes.drain(..count);
                break;
            }
            oldest.remove();
        }
    }

    fn index_keys(&mut self) {
        let hash =
            |(version, outcome): (Version, OutcomeRef<'_>)| (self.hasher.hash_one(outcome.key()), version);
        // The newest of a name comes last, and stays.
        self.by_key = Some(self.iter().map(hash).collect());
    }

    /// `None` if the keys are not indexed yet.
    fn find(&self, key: &str) -> Option<Option<Versioned>> {
        let by_key = self.by_key.as_ref()?;
        let Some(version) = by_key.get(&self.hasher.hash_one(key)) else { return Some(None) };
        let found = self.get(*version).map(|outcome| (*version, outcome));
        let is_it = |(_, outcome): &(Version, OutcomeRef<'_>)| outcome.key() == key;
        // Two keys may have one hash, however unlikely that is.
        let found = found.filter(is_it).or_else(|| self.iter().rev().find(is_it));
        Some(found.map(|(version, outcome)| Versioned { version, change: outcome.change() }))
    }

    /// The next request after `after` as an entry, in the order of their keys. The cursor stays at it, because a page may end before it.
    pub(crate) fn next(&self, cursor: &mut RequestCursor, after: Bound<&str>) -> Option<Entry> {
        loop {
            // One that was forgotten meanwhile is passed over.
            while let Some(&version) = cursor.0.as_slice().first() {
                match self.get(version).filter(|outcome| is_after(outcome.key(), after)) {
                    Some(outcome) => return Some(outcome.entry(version)),
                    None => cursor.0.next(),
                };
            }
            let requests = self.iter().map(|(version, outcome)| (outcome.key(), Reverse(version)));
            let mut next: Vec<(&str, Reverse<Version>)> =
                requests.filter(|(key, _)| is_after(key, after)).collect();
            if next.is_empty() {
                return None;
            }
            if next.len() > SORTED_KEYS {
                next.select_nth_unstable(SORTED_KEYS);
                next.truncate(SORTED_KEYS);
            }
            // The newest of each key comes first.
            next.sort_unstable();
            next.dedup_by_key(|(key, _)| *key);
            let versions: Vec<Version> = next.into_iter().map(|(_, Reverse(version))| version).collect();
            cursor.0 = versions.into_iter();
        }
    }

    /// Those with a version above this one as entries, newest first.
    pub(crate) fn newer(&self, above: Version) -> impl Iterator<Item = Entry> {
        let newer = self.iter().rev().take_while(move |(version, _)| *version > above);
        newer.map(|(version, outcome)| outcome.entry(version))
    }
}

fn is_after(key: &str, start: Bound<&str>) -> bool {
    match start {
        Bound::Included(start) => key >= start,
        Bound::Excluded(start) => key > start,
        Bound::Unbounded => true,
    }
}

impl Store {
    /// Stores what is remembered of the request that has written the entry of this version. Returns whether it is new.
    pub(crate) fn remember(&self, companion: Companion, version: Version) -> bool {
        if self.has_views() {
            self.tell_views(&OutcomeRef::Write(companion.borrowed()).entry(version));
        }
        self.index.write().requests.add(version, Outcome::Write(companion))
    }

    /// [`Store::apply`] for what is remembered of a request.
    pub(crate) fn apply_request(&self, entry: &Entry) -> bool {
        let Entry { key, version, change } = entry;
        let outcome = match change {
            // Nobody deletes one alone.
            Change::Delete { .. } => return false,
            Change::Put { value, ttl } => match (value.as_str().parse(), ttl) {
                // A companion that comes as an entry, from a snapshot or a backup.
                (Ok(fingerprint), Some(ttl)) => {
                    Outcome::Write(Companion::new(fingerprint, *ttl, &key[RETRY_PREFIX.len()..]))
                }
                _ => Outcome::Other(Box::new((key.clone(), change.clone()))),
            },
        };
        self.highest_version.fetch_max(*version, Ordering::Relaxed);
        let mut index = self.index.write();
        // A legacy key of this name was deleted before, but in a snapshot the record hides that tombstone.
        if index.keys.get(key).is_some_and(|held| !held.change.is_delete()) {
            index.keys.remove(key);
        }
        index.requests.add(*version, outcome)
    }

    /// Returns true if a request of this name is remembered.
    pub(crate) fn remembers(&self, retry: &RetryKey) -> bool {
        self.find_request(&retry.key()).is_some()
    }

    /// Returns true if this request has no record, but an attempt with a version above `late_since` may have had one.
    pub(crate) fn may_have_forgotten(&self, retry: &RetryKey, late_since: Version) -> bool {
        let forgotten_through = self.index.read().requests.floor;
        late_since < forgotten_through && !self.remembers(retry)
    }

    /// The record under this key.
    pub(crate) fn find_request(&self, key: &str) -> Option<Versioned> {
        if let Some(found) = self.index.read().requests.find(key) {
            return found;
        }
        let mut index = self.index.write();
        index.requests.index_keys();
        index.requests.find(key).flatten()
    }

    /// Forgets the requests up to the version that `floor` names.
    pub(crate) fn forget_requests(&self, floor: &Entry) {
        let through = forgotten_by(&floor.change);
        if self.has_views() {
            let forgotten: Vec<Key> = {
                let requests = &self.index.read().requests;
                let forgotten = requests.iter().take_while(|(version, _)| *version <= through);
                forgotten.map(|(_, outcome)| outcome.key().into()).collect()
            };
            // Not under the lock, which a reader of a view takes after that of the view.
            for key in forgotten {
                self.tell_views(&Entry { key, version: floor.version, change: Change::DELETE });
            }
        }
        self.index.write().requests.forget(through);
    }

    /// The version up to which requests have to be forgotten, so that one more can be remembered and they are `max` at most.
    pub(crate) fn surplus_requests(&self, max: usize) -> Option<Version> {
        self.surplus_after(max, &[], 0).map(|(_, through)| through)
    }

    /// The same once requests of the versions `added` are remembered too, and the oldest are `forgotten`. Also returns the new number of those.
    pub(in crate::store) fn surplus_after(
        &self,
        max: usize,
        added: &[Version],
        forgotten: usize,
    ) -> Option<(usize, Version)> {
        let requests = &self.index.read().requests;
        let count = (requests.len() + added.len()).saturating_sub(forgotten);
        let surplus = (count + 1).checked_sub(max).filter(|surplus| *surplus > 0)?;
        // More than needed, because each time costs an entry.
        let last = forgotten + (surplus + max / FORGOTTEN_SHARE).min(count).checked_sub(1)?;
        let mut versions = requests.iter().map(|(version, _)| version).chain(added.iter().copied());
        Some((last + 1, versions.nth(last)?))
    }

    /// The number of the newest requests that fit into `bytes_max` with some room to spare, at least 1. `None` if all of them fit.
    pub(crate) fn requests_within(&self, bytes_max: usize) -> Option<usize> {
        let requests = &self.index.read().requests;
        if requests.bytes <= bytes_max {
            return None;
        }
        let mut excess = requests.bytes - (bytes_max - bytes_max / FORGOTTEN_SHARE);
        let oldest = requests.iter().take_while(|(_, outcome)| {
            let is_needed = excess > 0;
            excess = excess.saturating_sub(outcome.bytes());
            is_needed
        });
        Some((requests.len() - oldest.count()).max(1))
    }

    /// The version of the newest request that is remembered, and the longest time for which any of them is.
    pub(crate) fn newest_request(&self) -> Option<(Version, Ttl)> {
        let requests = &self.index.read().requests;
        let longest = requests.iter().filter_map(|(_, outcome)| outcome.ttl()).max()?;
        Some((requests.iter().next_back()?.0, longest))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::store::idempotency::key::{RETRY_END, RETRY_FLOOR, RetryKey, floor, floor_at};

    fn companion(name: &str) -> Companion {
        Companion::new(7, Ttl::parse("10m").unwrap(), name)
    }

    /// Keeps out a node that has forgotten a request because an older one of its name was forgotten, or came late.
    #[test]
    fn the_newest_request_of_a_name_counts() {
        let find =
            |store: &Store, name: &str| store.get(&format!("{RETRY_PREFIX}{name}")).map(|held| held.version);
        for asked_first in [false, true] {
            let store = Store::new();
            assert!(!asked_first || find(&store, "a").is_none());
            for (name, version) in [("a", 5), ("b", 6), ("a", 2)] {
                assert!(store.remember(companion(name), version));
            }
            assert_eq!((find(&store, "a"), find(&store, "b"), find(&store, "c")), (Some(5), Some(6), None));
            assert!(!store.remember(companion("b"), 6), "it may arrive twice");
            store.apply(&floor_at(7, 4));
            assert_eq!(find(&store, "a"), Some(5));
            assert!(!store.remember(companion("late"), 4), "it is forgotten already");
            store.apply(&floor_at(8, 5));
            assert_eq!((find(&store, "a"), find(&store, "b"), store.count()), (None, Some(6), 2));
        }
    }

    proptest! {
        /// Requests that come in any order, and are forgotten meanwhile, are those that a plain map would hold.
        #[test]
        fn blocks_hold_what_a_map_would(
            steps in proptest::collection::vec((1..4 * BLOCK_VERSIONS, 0..9u8, 0..40u8), 1..400),
        ) {
            let (mut requests, mut model, mut floor) = (Requests::default(), BTreeMap::new(), 0);
            requests.index_keys();
            for (version, name, action) in steps {
                if action == 0 {
                    floor = version.max(floor);
                    requests.forget(floor);
                    model.retain(|version, _| *version > floor);
                    continue;
                }
                let companion = companion(&name.to_string());
                let is_new = version > floor && !model.contains_key(&version);
                prop_assert_eq!(requests.add(version, Outcome::Write(companion.clone())), is_new);
                if is_new {
                    model.insert(version, companion.key().to_owned());
                }
                let newest = model.iter().rev().find(|(_, key)| *key == companion.key());
                let found = requests.find(companion.key()).unwrap();
                prop_assert_eq!(found.map(|found| found.version), newest.map(|(version, _)| *version));
            }
            let held: Vec<_> = requests.iter().map(|(version, held)| (version, held.key().to_owned())).collect();
            prop_assert_eq!(requests.len(), held.len());
            prop_assert_eq!(held, model.into_iter().collect::<Vec<_>>());
        }
    }

    /// Keeps out a build that remembers fewer requests than `IDEMPOTENCY_MAX` when it has just forgotten some.
    #[test]
    fn as_many_requests_as_asked_for_are_remembered() {
        for min in [1, 2, 62, 63, 64, 127, 1_000] {
            let retry = RetryKey::new("r", &[], Ttl::parse("10m").unwrap(), min);
            let (store, mut most) = (Store::new(), 0);
            for nth in 1..=3 * min {
                let version = 2 * nth as Version;
                if let Some(through) = store.surplus_requests(retry.remembered_max()) {
                    assert!(store.apply(&floor_at(version - 1, through)));
                }
                assert!(store.remember(companion(&nth.to_string()), version));
                let remembered = store.index.read().requests.len();
                assert!(remembered >= min.min(nth), "{remembered} of {nth}, and not {min}");
                most = most.max(remembered);
            }
            assert_eq!(most, min + min / 63, "they are forgotten together, and not one by one");
        }
    }

    /// Keeps out snapshots that lack requests, or have them in another order than that of the keys.
    #[test]
    fn requests_are_listed_between_the_other_keys() {
        let store = Arc::new(Store::new());
        let others = ["A", "_quorate/retr", RETRY_FLOOR, RETRY_END, "_quorate/retry00", "z"];
        let count = 2 * SORTED_KEYS as u64 + 500;
        let mut expected = BTreeSet::new();
        for (version, key) in (1..).zip(others) {
            store.apply(&Entry { key: key.into(), version, change: floor(0) });
            expected.insert(Key::from(key));
        }
        for version in 10..count {
            // In no order.
            let companion = companion(&format!("{:x}", version.wrapping_mul(0x9e37_79b9_7f4a_7c15)));
            if version > 110 {
                expected.insert(companion.key().into());
            }
            assert!(store.remember(companion, version));
        }
        let view = store.open_view("", count - 1, usize::MAX);
        assert!(store.apply(&floor_at(count, 110)));
        assert!(store.remember(companion("later"), count + 1));
        expected.insert(format!("{RETRY_PREFIX}later").into());
        let keys = |page: Vec<Entry>| page.into_iter().map(|entry| entry.key).collect::<Vec<_>>();
        let expected: Vec<Key> = expected.into_iter().collect();
        assert_eq!(keys(store.snapshot_page(None, usize::MAX)), expected);
        assert_eq!(store.count(), expected.len());
        assert_eq!(keys(store.newer_page(0, None, usize::MAX)), expected);
        assert_eq!(store.newer_page(count - 10, None, usize::MAX).len(), 9 + 2);
        for start in [0, 1, 2, 3, 700, SORTED_KEYS, expected.len() - 5, expected.len() - 1] {
            let page = keys(store.page("", Some(&expected[start]), 900));
            assert_eq!(page, expected[start + 1..].iter().take(900).cloned().collect::<Vec<_>>(), "{start}");
        }
        assert_eq!(keys(store.page("z", None, 9)), ["z"]);
        let mut seen = 0;
        loop {
            let page = view.next_page(100_000).unwrap();
            if page.is_empty() {
                break;
            }
            seen += page.len();
        }
        assert_eq!(seen, expected.len() - 1 + 101, "a view shows those that are forgotten meanwhile");
    }
}
