//! A set of versions: everything up to `through`, and ranges above it. PURE.
//!
//! Both ends of a link keep one: the follower for the versions it holds, the leader for those that were acknowledged.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::store::Version;

/// The versions in `1..=through`, and ranges above it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VersionSet {
    through: Version,
    /// First → last, both inclusive; disjoint, not touching each other, and all above `through + 1`.
    above: BTreeMap<Version, Version>,
}

impl VersionSet {
    /// Every version up to `through`, and nothing else.
    pub(crate) fn through_only(through: Version) -> VersionSet {
        VersionSet { through, above: BTreeMap::new() }
    }

    /// Every version up to `through`, and these ranges in any order.
    pub(crate) fn new(through: Version, ranges: &[(Version, Version)]) -> VersionSet {
        let mut versions = VersionSet::default();
        versions.extend(through, ranges);
        versions
    }

    /// Every version up to this one is in the set.
    pub(crate) fn through(&self) -> Version {
        self.through
    }

    /// The number of ranges above `through`, which the caller has to limit.
    pub(crate) fn ranges(&self) -> usize {
        self.above.len()
    }

    /// The first and last version of each range above `through`.
    pub(crate) fn above(&self) -> Vec<(Version, Version)> {
        self.above.iter().map(|(first, last)| (*first, *last)).collect()
    }

    /// Returns true if `version` is in the set.
    pub(crate) fn contains(&self, version: Version) -> bool {
        self.covers(version, version)
    }

    fn covers(&self, first: Version, last: Version) -> bool {
        last <= self.through || self.above.range(..=first).next_back().is_some_and(|(_, end)| last <= *end)
    }

    /// Returns true if `other` has every version of this set.
    pub(crate) fn is_subset(&self, other: &VersionSet) -> bool {
        self.through <= other.through && self.above.iter().all(|(first, last)| other.covers(*first, *last))
    }

    /// Adds every version up to `through`, and these ranges. Returns whether any was missing.
    pub(crate) fn extend(&mut self, through: Version, ranges: &[(Version, Version)]) -> bool {
        let mut is_new = self.insert_range(1, through);
        for (first, last) in ranges {
            is_new |= self.insert_range(*first, *last);
        }
        is_new
    }

    fn insert_range(&mut self, mut first: Version, mut last: Version) -> bool {
        if first > last || self.covers(first, last) {
            return false;
        }

        // It swallows the ranges that it overlaps or touches.
        while let Some((&begin, &end)) = self.above.range(..=last.saturating_add(1)).next_back()
            && end.saturating_add(1) >= first
        {
            self.above.remove(&begin);
            first = first.min(begin);
            last = last.max(end);
        }

        if first <= self.through + 1 {
            self.through = last;
        } else {
            self.above.insert(first, last);
        }
        true
    }

    /// Adds `version`. Returns whether it was missing.
    pub(crate) fn insert(&mut self, version: Version) -> bool {
        if self.contains(version) {
            return false;
        }
        // The common case: the next version, and no ranges above to join with.
        if version == self.through + 1 && self.above.is_empty() {
            self.through = version;
            return true;
        }
        let mut range = (version, version);
        if let Some((&first, &last)) = self.above.range(..version).next_back()
            && last + 1 == version
        {
            // The lower range is not removed: it begins above `through + 1`, so the insert below replaces it.
            range.0 = first;
        }
        if let Some(last) = self.above.remove(&(version + 1)) {
            range.1 = last;
        }
        assert!(
            range.0 > self.through && range.0 <= range.1,
            "Q15: the range {range:?} overlaps 1..={}",
            self.through
        );
        // Ranges do not touch each other, so no further range can follow directly on this one.
        if range.0 == self.through + 1 {
            self.through = range.1;
        } else {
            self.above.insert(range.0, range.1);
        }
        true
    }

    /// The versions in the set that lie in `from..=to`, in order.
    pub(crate) fn within(&self, from: Version, to: Version) -> impl Iterator<Item = Version> + '_ {
        let prefix = from..=to.min(self.through);
        // Not `from..=to`: a range that begins below `from` may reach into it.
        let ranges = self.above.range(..=to);
        prefix.chain(ranges.flat_map(move |(first, last)| from.max(*first)..=to.min(*last)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn any_set() -> impl Strategy<Value = (u64, Vec<(u64, u64)>)> {
        (0u64..10, proptest::collection::vec((1u64..30, 1u64..30), 0..4))
    }

    fn plain((through, ranges): &(u64, Vec<(u64, u64)>)) -> BTreeSet<u64> {
        (1..=*through).chain(ranges.iter().flat_map(|(first, last)| *first..=*last)).collect()
    }

    proptest! {
        #[test]
        fn a_union_agrees_with_plain_sets(one in any_set(), other in any_set()) {
            let mut union = VersionSet::new(one.0, &one.1);
            let is_subset = plain(&other).is_subset(&plain(&one));
            prop_assert_eq!(VersionSet::new(other.0, &other.1).is_subset(&union), is_subset);
            prop_assert_eq!(union.extend(other.0, &other.1), !is_subset);

            let mut expected = VersionSet::default();
            plain(&one).union(&plain(&other)).for_each(|version| _ = expected.insert(*version));
            prop_assert_eq!(&VersionSet::new(union.through(), &union.above()), &expected);
            prop_assert_eq!(union, expected);
        }

        #[test]
        fn agrees_with_a_plain_set(base in 0u64..5, inserts in proptest::collection::vec(1u64..40, 0..80)) {
            let mut versions = VersionSet::through_only(base);
            let mut model: BTreeSet<u64> = (1..=base).collect();
            for version in inserts {
                prop_assert_eq!(versions.insert(version), model.insert(version));
                let through = (1..).take_while(|v| model.contains(v)).last().unwrap_or(0);
                prop_assert_eq!(versions.through(), through);
                for v in 1..42 {
                    prop_assert_eq!(versions.contains(v), model.contains(&v), "{} in {:?}", v, versions);
                }
                let within: Vec<_> = versions.within(3, 30).collect();
                prop_assert_eq!(within, model.range(3..=30).copied().collect::<Vec<_>>());
                // Ranges never touch: their number is the number of gaps.
                let gaps = model.iter().filter(|v| **v > through && !model.contains(&(**v - 1))).count();
                prop_assert_eq!(versions.ranges(), gaps);
            }
        }
    }
}
