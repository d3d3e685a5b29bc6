//! An ordered map from keys to their contents that wastes little memory and never reorganizes much of itself at once. PURE.
//!
//! It is a B+ tree whose inner nodes are a [`BTreeMap`], and whose leaves are sorted vectors:
//!
//! ```text
//!   BTreeMap      ""                  "f"                    "pe"           the lower bound of each leaf
//!                  │                   │                      │
//!   leaves    [apple, cherry]   [fig, lime, papaya]    [peach, plum]        at most LEAF_KEYS_MAX keys each
//! ```
//!
//! A `BTreeMap` alone leaves its nodes half empty when keys arrive in order, and a hash table is half empty after it has grown and needs
//! an ordered index beside it. Here a leaf is allocated only slightly larger than it has to be.
//!
//! A binary search in a leaf of a large map would miss the processor's cache at every step. So a leaf has one byte of each key's hash,
//! and a lookup compares only the keys whose byte matches (the *fingerprints* of Oukid et al., *FPTree*, SIGMOD 2016). Leaves are not
//! merged: they shrink, and are removed when they are empty (Johnson and Shasha, *Why Free-at-Empty Is Better Than Merge-at-Half*, 1993).

use std::collections::BTreeMap;
use std::ops::Bound;

use super::Key;

/// Keys in a leaf: its fingerprints are as large as one cache line.
const LEAF_KEYS_MAX: usize = 64;
/// Slots that a leaf adds when all of its own are in use.
const LEAF_GROWTH: usize = 4;

/// The map.
pub(super) struct OrderedMap<V> {
    /// Each holds the keys from its bound to the next one. The first has the bound `""`, and only it may be empty.
    leaves: BTreeMap<Key, Leaf<V>>,
    len: usize,
    hasher: ahash::RandomState,
}

struct Leaf<V> {
    /// In key order.
    slots: Vec<(Key, V)>,
    /// In the order of `slots`.
    fingerprints: [u8; LEAF_KEYS_MAX],
}

impl<V> Default for OrderedMap<V> {
    fn default() -> OrderedMap<V> {
        let first = Leaf { slots: Vec::new(), fingerprints: [0; LEAF_KEYS_MAX] };
        OrderedMap { leaves: [(Key::new(), first)].into(), len: 0, hasher: ahash::RandomState::default() }
    }
}

impl<V> OrderedMap<V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, key: &str) -> Option<&V> {
        let (_, leaf) = self.leaf(key);
        leaf.find(key, self.fingerprint(key)).map(|at| &leaf.slots[at].1)
    }

    /// Stores the value that `update` makes of the present one, if it makes one. Returns the value that was replaced.
    pub(super) fn update<E>(
        &mut self,
        key: &Key,
        update: impl FnOnce(Option<&V>) -> Result<V, E>,
    ) -> Result<Option<V>, E> {
        let fingerprint = self.fingerprint(key);
        let (_, leaf) = self.leaf_mut(key);
        if let Some(at) = leaf.find(key, fingerprint) {
            let held = &mut leaf.slots[at].1;
            let new = update(Some(held))?;
            return Ok(Some(std::mem::replace(held, new)));
        }
        leaf.insert(key.clone(), fingerprint, update(None)?);
        if leaf.slots.len() == LEAF_KEYS_MAX {
            let (bound, upper) = leaf.split();
            self.leaves.insert(bound, upper);
        }
        self.len += 1;
        Ok(None)
    }

    pub(super) fn remove(&mut self, key: &str) -> Option<V> {
        let fingerprint = self.fingerprint(key);
        let (bound, leaf) = self.leaf_mut(key);
        let removed = leaf.remove(leaf.find(key, fingerprint)?);
        if leaf.slots.is_empty() && !bound.is_empty() {
            let bound = bound.clone();
            self.leaves.remove(&bound);
        }
        self.len -= 1;
        Some(removed)
    }

    /// The keys from `start` on, in order, with their values.
    pub(super) fn iter_from(&self, start: Bound<&str>) -> impl Iterator<Item = &(Key, V)> + use<'_, V> {
        let (start, is_excluded) = match start {
            Bound::Included(start) => (start, false),
            Bound::Excluded(start) => (start, true),
            Bound::Unbounded => ("", false),
        };
        let (_, first) = self.leaf(start);
        let skipped = first.slots.partition_point(|(key, _)| &**key < start || is_excluded && key == start);
        let later = self.leaves.range::<str, _>((Bound::Excluded(start), Bound::Unbounded));
        first.slots[skipped..].iter().chain(later.flat_map(|(_, leaf)| &leaf.slots))
    }

    fn fingerprint(&self, key: &str) -> u8 {
        self.hasher.hash_one(key) as u8
    }

    /// The leaf that a key belongs to, and its bound.
    fn leaf(&self, key: &str) -> (&Key, &Leaf<V>) {
        // The last leaf is found without comparisons. Snapshots and ascending keys go there.
        let last = self.leaves.last_key_value().filter(|(bound, _)| bound.as_str() <= key);
        let found = last.or_else(|| self.leaves.range::<str, _>(up_to(key)).next_back());
        found.unwrap_or_else(|| unreachable!("no key is below the first bound"))
    }

    fn leaf_mut(&mut self, key: &str) -> (&Key, &mut Leaf<V>) {
        let found = match self.leaves.last_key_value() {
            Some((bound, _)) if bound.as_str() <= key => self.leaves.iter_mut().next_back(),
            _ => self.leaves.range_mut::<str, _>(up_to(key)).next_back(),
        };
        found.unwrap_or_else(|| unreachable!("no key is below the first bound"))
    }
}

fn up_to(key: &str) -> (Bound<&str>, Bound<&str>) {
    (Bound::Unbounded, Bound::Included(key))
}

impl<V> Leaf<V> {
    fn find(&self, key: &str, fingerprint: u8) -> Option<usize> {
        let fingerprints = &self.fingerprints[..self.slots.len()];
        memchr::memchr_iter(fingerprint, fingerprints).find(|at| self.slots[*at].0 == key)
    }

    /// Adds a key that is not there, to a leaf that is not full.
    fn insert(&mut self, key: Key, fingerprint: u8, value: V) {
        let len = self.slots.len();
        let at = match self.slots.last() {
            Some((last, _)) if *last > key => self.slots.partition_point(|(other, _)| *other < key),
            _ => len,
        };
        if len == self.slots.capacity() {
            self.slots.reserve_exact(LEAF_GROWTH);
        }
        self.slots.insert(at, (key, value));
        self.fingerprints.copy_within(at..len, at + 1);
        self.fingerprints[at] = fingerprint;
    }

    fn remove(&mut self, at: usize) -> V {
        self.fingerprints.copy_within(at + 1.., at);
        let (_, value) = self.slots.remove(at);
        if self.slots.len() + LEAF_GROWTH < self.slots.capacity() / 2 {
            self.slots.shrink_to_fit();
        }
        value
    }

    /// Splits off the upper half of a full leaf, and returns it with its bound.
    fn split(&mut self) -> (Key, Leaf<V>) {
        const HALF: usize = LEAF_KEYS_MAX / 2;
        let bound = separator(&self.slots[HALF - 1].0, &self.slots[HALF].0).into();
        let mut upper = Leaf { slots: self.slots.split_off(HALF), fingerprints: self.fingerprints };
        upper.fingerprints.rotate_left(HALF);
        // Not `shrink_to_fit`: the allocator keeps a block of which half is still in use.
        let mut lower = Vec::with_capacity(HALF);
        lower.append(&mut self.slots);
        self.slots = lower;
        (bound, upper)
    }
}

/// The shortest prefix of `upper` that is above `lower`. A short bound is stored inline, so comparing it follows no pointer.
fn separator<'a>(lower: &str, upper: &'a str) -> &'a str {
    let common = lower.bytes().zip(upper.bytes()).take_while(|(one, other)| one == other).count();
    &upper[..upper.ceil_char_boundary(common + 1)]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn insert(map: &mut OrderedMap<usize>, key: &Key, value: usize) -> Option<usize> {
        map.update(key, |_| Ok::<_, ()>(value)).unwrap()
    }

    /// Keys that are prefixes of one another, differ within a character, and may be too long to be inline.
    fn any_key(rng: &mut fastrand::Rng) -> Key {
        let parts = ["\0", "a", "b", "ä", "ö", "€", "a part that is long"];
        (0..rng.usize(..5)).map(|_| parts[rng.usize(..parts.len())]).collect::<String>().into()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn matches_a_btree_map(seed in any::<u64>()) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (mut map, mut model) = (OrderedMap::default(), BTreeMap::new());
            for step in 0..4_000 {
                let key = any_key(&mut rng);
                match rng.u16(..500) {
                    // A range of keys, so that whole leaves go.
                    0 => {
                        let range: Vec<Key> = model.range(key..).take(150).map(|(key, _)| key).cloned().collect();
                        for key in range {
                            prop_assert_eq!(map.remove(&key), model.remove(&key));
                        }
                    }
                    1..50 => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                    50..70 => prop_assert_eq!(map.update(&key, |held| Err(held.copied())), Err(model.get(&key).copied())),
                    _ => prop_assert_eq!(insert(&mut map, &key, step), model.insert(key, step)),
                }
                let key = any_key(&mut rng);
                prop_assert_eq!((map.get(&key), map.len()), (model.get(&key), model.len()));
                let start = [Bound::Included(&*key), Bound::Excluded(&*key), Bound::Unbounded][step % 3];
                let expected = model.range::<str, _>((start, Bound::Unbounded)).take(70);
                prop_assert!(map.iter_from(start).map(|(key, value)| (key, value)).take(70).eq(expected));
            }
            prop_assert!(map.leaves.len() > 1);
        }
    }

    #[test]
    fn few_slots_are_unused_in_any_order_of_keys() {
        let ascending: Vec<Key> = (0..10_000).map(|nth| format!("{nth:05}").into()).collect();
        let (descending, mut shuffled) = (ascending.iter().rev().cloned().collect(), ascending.clone());
        fastrand::Rng::with_seed(1).shuffle(&mut shuffled);
        let slots =
            |map: &OrderedMap<usize>| map.leaves.values().map(|leaf| leaf.slots.capacity()).sum::<usize>();
        for keys in [ascending, descending, shuffled] {
            let mut map = OrderedMap::default();
            assert!(keys.iter().all(|key| insert(&mut map, key, 0).is_none()));
            assert!(slots(&map) < 11_000, "{} slots", slots(&map));
            assert!(keys.iter().all(|key| map.remove(key).is_some()));
            assert!(map.leaves.len() == 1 && slots(&map) < LEAF_KEYS_MAX / 2);
        }
    }
}
