//! An inner node of the [ordered map](super::btree): finds the child that a key belongs to. PURE.
//!
//! Comparing a key with the bounds themselves would miss the processor's cache at each step of the search. So the search runs over
//! their *heads*: the eight bytes behind the prefix that all of them share, as numbers in one array (*poor man's normalized keys*:
//! Graefe and Larson, *B-tree Indexes and CPU Caches*, ICDE 2001). Bounds are compared only where heads are equal.

use crate::store::Key;

/// One or more children in key order, and the bounds between them.
pub(crate) struct Branch<Child> {
    children: Vec<Child>,
    /// Keys from `bounds[n]` on belong to the children after `children[n]`.
    bounds: Vec<Key>,
    /// All bounds begin with it.
    prefix: Key,
    /// One for each bound.
    heads: Vec<u64>,
}

impl<Child> Branch<Child> {
    pub(crate) fn new(child: Child) -> Branch<Child> {
        Branch { children: vec![child], bounds: Vec::new(), prefix: Key::new(), heads: Vec::new() }
    }

    pub(crate) fn children(&self) -> &[Child] {
        &self.children
    }

    /// The child that a key belongs to, and those after it.
    pub(crate) fn find(&self, key: &str) -> (&Child, &[Child]) {
        let at = self.position(key);
        (&self.children[at], &self.children[at + 1..])
    }

    /// The child that a key belongs to, and its position.
    pub(crate) fn find_mut(&mut self, key: &str) -> (&mut Child, usize) {
        let at = self.position(key);
        (&mut self.children[at], at)
    }

    fn position(&self, key: &str) -> usize {
        if self.bounds.is_empty() {
            return 0;
        }
        let Some(rest) = key.strip_prefix(&*self.prefix) else {
            return if key < &*self.prefix { 0 } else { self.bounds.len() };
        };
        let head = head_of(rest);
        let below = self.heads.partition_point(|other| *other < head);
        if self.heads.get(below) != Some(&head) {
            return below;
        }
        let tied = self.heads[below..].partition_point(|other| *other == head);
        below + self.bounds[below..below + tied].partition_point(|bound| &**bound <= key)
    }

    /// Adds the upper part of the child at this position, which holds its keys from `bound` on.
    pub(crate) fn insert_after(&mut self, at: usize, (bound, child): (Key, Child)) {
        let head = bound.strip_prefix(&*self.prefix).map(head_of).filter(|_| !self.bounds.is_empty());
        self.children.insert(at + 1, child);
        self.bounds.insert(at, bound);
        match head {
            Some(head) => self.heads.insert(at, head),
            None => self.index_bounds(),
        }
    }

    /// Removes a child, whose range of keys goes to a neighbour. Returns false, and does nothing, if it is the only one.
    pub(crate) fn remove(&mut self, at: usize) -> bool {
        if self.bounds.is_empty() {
            return false;
        }
        self.children.remove(at);
        self.bounds.remove(at.saturating_sub(1));
        self.heads.remove(at.saturating_sub(1));
        true
    }

    /// Splits off the upper half of two or more children, and returns it with its bound.
    pub(crate) fn split(&mut self) -> (Key, Branch<Child>) {
        let half = self.children.len() / 2;
        let bound = self.bounds.remove(half - 1);
        let (children, bounds) =
            (split_exactly(&mut self.children, half), split_exactly(&mut self.bounds, half - 1));
        let mut upper = Branch { children, bounds, prefix: Key::new(), heads: Vec::new() };
        self.index_bounds();
        upper.index_bounds();
        (bound, upper)
    }

    fn index_bounds(&mut self) {
        let ends = self.bounds.first().zip(self.bounds.last());
        self.prefix = ends.map_or("", |(first, last)| common_prefix(first, last)).into();
        self.heads = self.bounds.iter().map(|bound| head_of(&bound[self.prefix.len()..])).collect();
    }
}

/// The first eight bytes, padded with zeros. Of two texts, the lower one never has the higher head.
fn head_of(text: &str) -> u64 {
    (0..8).rev().zip(text.bytes()).fold(0, |head, (place, byte)| head | u64::from(byte) << (8 * place))
}

pub(crate) fn common_prefix<'a>(one: &'a str, other: &str) -> &'a str {
    let bytes = one.bytes().zip(other.bytes()).take_while(|(one, other)| one == other).count();
    &one[..one.floor_char_boundary(bytes)]
}

/// As [`Vec::split_off`], and neither part keeps spare capacity.
pub(crate) fn split_exactly<T>(items: &mut Vec<T>, at: usize) -> Vec<T> {
    let upper = items.split_off(at);
    // Not `shrink_to_fit`: the allocator keeps a block of which half is still in use.
    let mut lower = Vec::with_capacity(at);
    lower.append(items);
    *items = lower;
    upper
}
