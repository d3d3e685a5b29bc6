//! An ordered map from keys to their contents that wastes little memory and never reorganizes much of itself at once. PURE.
//!
//! It is a B+ tree of three levels:
//!
//! ```text
//!   root                        ┌───────────── "p" ─────────────┐            one child for 2,000 to 8,000 keys
//!   branches          ┌─────── "f" ─────┐              ┌────── "q" ───┐      fewer than BRANCH_LEAVES_MAX leaves each
//!   leaves     [apple, cherry]     [fig, lime]    [peach, plum]    [quince]  fewer than LEAF_KEYS_MAX keys each
//! ```
//!
//! The root never splits. With 100 million keys, adding a branch to it moves a few megabytes, once in thousands of writes.
//!
//! A `BTreeMap` leaves its nodes half empty when keys arrive in order, and a hash table is half empty after it has grown and needs
//! an ordered index beside it. Here a leaf is allocated only slightly larger than it has to be.
//! The price is one lock for all keys: a read waits while an entry is applied, and a write while a page is read.
//!
//! A binary search in a leaf of a large map would miss the processor's cache at every step. So a leaf has one byte of each key's hash,
//! and a lookup compares only the keys whose byte matches (the *fingerprints* of Oukid et al., *FPTree*, SIGMOD 2016). Leaves are not
//! merged: they shrink, and are removed when they are empty (Johnson and Shasha, *Why Free-at-Empty Is Better Than Merge-at-Half*, 1993).

use std::ops::Bound;

use super::branch::{Branch, common_prefix, split_exactly};
use crate::store::Key;

/// Leaves at which a branch splits. Few in tests, so that their keys fill several branches.
const BRANCH_LEAVES_MAX: usize = if cfg!(test) { 6 } else { 128 };
/// Keys at which a leaf splits: its fingerprints fit into a cache line. Not 64: the allocator adds a few bytes for alignment, so half of
/// such a leaf would just miss a size class and take a fifth more.
const LEAF_KEYS_MAX: usize = 62;
/// Slots that a leaf adds when all of its own are in use.
const LEAF_GROWTH: usize = 4;

/// A value that listings may leave out. A leaf counts the others, so that a listing skips long runs of these without looking at them.
pub(crate) trait Listed {
    fn is_listed(&self, key: &Key) -> bool;
}

/// The map.
pub(crate) struct OrderedMap<V> {
    /// No leaf is empty, unless the map is.
    root: Branch<Branch<Leaf<V>>>,
    len: usize,
    hasher: ahash::RandomState,
}

struct Leaf<V> {
    /// In key order.
    slots: Vec<(Key, V)>,
    /// In the order of `slots`.
    fingerprints: [u8; LEAF_KEYS_MAX],
    /// The number of slots that are [`Listed`].
    listed: u8,
}

impl<V> Default for OrderedMap<V> {
    fn default() -> OrderedMap<V> {
        let first = Leaf { slots: Vec::new(), fingerprints: [0; LEAF_KEYS_MAX], listed: 0 };
        OrderedMap { root: Branch::new(Branch::new(first)), len: 0, hasher: ahash::RandomState::default() }
    }
}

impl<V: Listed> OrderedMap<V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The number of values that are [`Listed`]. Looks at every leaf, and at no value.
    pub(crate) fn listed_len(&self) -> usize {
        let leaves = self.root.children().iter().flat_map(Branch::children);
        leaves.map(|leaf| usize::from(leaf.listed)).sum()
    }

    pub(crate) fn get(&self, key: &str) -> Option<&V> {
        let (branch, _) = self.root.find(key);
        let (leaf, _) = branch.find(key);
        leaf.find(key, self.fingerprint(key)).map(|at| &leaf.slots[at].1)
    }

    /// Stores the value that `update` makes of the present one, if it makes one. Returns the value that was replaced.
    pub(crate) fn update<E>(
        &mut self,
        key: &Key,
        update: impl FnOnce(Option<&V>) -> Result<V, E>,
    ) -> Result<Option<V>, E> {
        let fingerprint = self.fingerprint(key);
        let (branch, branch_at) = self.root.find_mut(key);
        let (leaf, leaf_at) = branch.find_mut(key);
        if let Some(at) = leaf.find(key, fingerprint) {
            let held = &mut leaf.slots[at].1;
            let new = update(Some(held))?;
            leaf.listed = leaf.listed + u8::from(new.is_listed(key)) - u8::from(held.is_listed(key));
            return Ok(Some(std::mem::replace(held, new)));
        }
        leaf.insert(key.clone(), fingerprint, update(None)?);
        if leaf.slots.len() == LEAF_KEYS_MAX {
            let upper = leaf.split();
            branch.insert_after(leaf_at, upper);
        }
        if branch.children().len() == BRANCH_LEAVES_MAX {
            let upper = branch.split();
            self.root.insert_after(branch_at, upper);
        }
        self.len += 1;
        Ok(None)
    }

    pub(crate) fn remove(&mut self, key: &str) -> Option<V> {
        let fingerprint = self.fingerprint(key);
        let (branch, branch_at) = self.root.find_mut(key);
        let (leaf, leaf_at) = branch.find_mut(key);
        let removed = leaf.remove(leaf.find(key, fingerprint)?);
        if leaf.slots.is_empty() && !branch.remove(leaf_at) {
            self.root.remove(branch_at);
        }
        self.len -= 1;
        Some(removed)
    }

    /// The keys from `start` on, in order, with their values.
    pub(crate) fn iter_from(&self, start: Bound<&str>) -> impl Iterator<Item = &(Key, V)> + use<'_, V> {
        self.scan_from(start, false)
    }

    /// The same. With `only_listed` it may skip values that are not [`Listed`].
    pub(crate) fn scan_from(
        &self,
        start: Bound<&str>,
        only_listed: bool,
    ) -> impl Iterator<Item = &(Key, V)> + use<'_, V> {
        let (start, is_excluded) = match start {
            Bound::Included(start) => (start, false),
            Bound::Excluded(start) => (start, true),
            Bound::Unbounded => ("", false),
        };
        let (branch, later_branches) = self.root.find(start);
        let (first, later) = branch.find(start);
        let skipped = first.slots.partition_point(|(key, _)| &**key < start || is_excluded && key == start);
        let later = later.iter().chain(later_branches.iter().flat_map(Branch::children));
        let later = later.filter(move |leaf| !only_listed || leaf.listed > 0);
        first.slots[skipped..].iter().chain(later.flat_map(|leaf| &leaf.slots))
    }

    fn fingerprint(&self, key: &str) -> u8 {
        self.hasher.hash_one(key) as u8
    }
}

impl<V: Listed> Leaf<V> {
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
        self.listed += u8::from(value.is_listed(&key));
        self.slots.insert(at, (key, value));
        self.fingerprints.copy_within(at..len, at + 1);
        self.fingerprints[at] = fingerprint;
    }

    fn remove(&mut self, at: usize) -> V {
        self.fingerprints.copy_within(at + 1.., at);
        let (key, value) = self.slots.remove(at);
        self.listed -= u8::from(value.is_listed(&key));
        if self.slots.len() + LEAF_GROWTH < self.slots.capacity() / 2 {
            self.slots.shrink_to_fit();
        }
        value
    }

    /// Splits off the upper half of a full leaf, and returns it with its bound.
    fn split(&mut self) -> (Key, Leaf<V>) {
        const HALF: usize = LEAF_KEYS_MAX / 2;
        let bound = separator(&self.slots[HALF - 1].0, &self.slots[HALF].0).into();
        let slots = split_exactly(&mut self.slots, HALF);
        let listed = slots.iter().map(|(key, value)| u8::from(value.is_listed(key))).sum();
        self.listed -= listed;
        let mut upper = Leaf { slots, fingerprints: self.fingerprints, listed };
        upper.fingerprints.rotate_left(HALF);
        (bound, upper)
    }
}

/// The shortest prefix of `upper` that is above `lower`. A short bound is stored inline.
fn separator<'a>(lower: &str, upper: &'a str) -> &'a str {
    &upper[..upper.ceil_char_boundary(common_prefix(lower, upper).len() + 1)]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::size::size;

    impl Listed for usize {
        fn is_listed(&self, _: &Key) -> bool {
            self % 50 == 1
        }
    }

    /// Keeps out a first page that takes as long as there are tombstones before it.
    #[test]
    fn a_listing_does_not_look_at_long_runs_of_what_it_leaves_out() {
        let mut map = OrderedMap::default();
        let keys: Vec<Key> = (0..10_000).map(|nth| format!("{nth:05}").into()).collect();
        keys.iter().for_each(|key| _ = insert(&mut map, key, 1));
        keys[..9_999].iter().for_each(|key| _ = insert(&mut map, key, 0));
        let seen: Vec<_> = map.scan_from(Bound::Unbounded, true).collect();
        assert!(seen.len() < 2 * LEAF_KEYS_MAX, "{}", seen.len());
        assert_eq!(seen.last(), Some(&&(keys[9_999].clone(), 1)));
    }

    fn insert(map: &mut OrderedMap<usize>, key: &Key, value: usize) -> Option<usize> {
        map.update(key, |_| Ok::<_, ()>(value)).unwrap()
    }

    /// Keys that are prefixes of one another, differ within a character, and may be too long to be inline.
    fn any_key(rng: &mut fastrand::Rng) -> Key {
        let parts = ["\0", "a", "b", "ä", "ö", "€", "a part that is long"];
        (0..rng.usize(..7)).map(|_| parts[rng.usize(..parts.len())]).collect::<String>().into()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(size(8, 48)))]

        #[test]
        fn matches_a_btree_map(seed in any::<u64>()) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (mut map, mut model) = (OrderedMap::default(), BTreeMap::new());
            for step in 0..4_000 {
                let key = any_key(&mut rng);
                match rng.u16(..1_000) {
                    // A range of keys, so that whole leaves and branches go.
                    0 => {
                        let range: Vec<Key> = model.range(key..).take(300).map(|(key, _)| key).cloned().collect();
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
            let is_listed = |(key, value): &(Key, usize)| value.is_listed(key);
            let listed = map.scan_from(Bound::Unbounded, true).filter(|slot| is_listed(slot)).cloned();
            prop_assert_eq!(map.listed_len(), model.clone().into_iter().filter(is_listed).count());
            prop_assert!(listed.eq(model.clone().into_iter().filter(is_listed)));
            prop_assert!(map.iter_from(Bound::Unbounded).cloned().eq(model));
        }
    }

    #[test]
    fn few_slots_are_unused_in_any_order_of_keys() {
        let ascending: Vec<Key> = (0..10_000).map(|nth| format!("{nth:05}").into()).collect();
        let (descending, mut shuffled) = (ascending.iter().rev().cloned().collect(), ascending.clone());
        fastrand::Rng::with_seed(1).shuffle(&mut shuffled);
        let slots = |map: &OrderedMap<usize>| {
            map.root
                .children()
                .iter()
                .flat_map(Branch::children)
                .map(|leaf| leaf.slots.capacity())
                .sum::<usize>()
        };
        for keys in [ascending, descending, shuffled] {
            let mut map = OrderedMap::default();
            assert!(keys.iter().all(|key| insert(&mut map, key, 0).is_none()));
            assert!(slots(&map) < 11_000, "{} slots", slots(&map));
            assert!(keys.iter().all(|key| map.remove(key).is_some()));
            assert!(map.root.children().len() == 1 && slots(&map) < LEAF_KEYS_MAX / 2);
        }
    }
}
