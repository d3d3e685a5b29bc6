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

    /// Every version up to this one is in the set.
    pub(crate) fn through(&self) -> Version {
        self.through
    }

    /// The number of ranges above `through`, which the caller has to limit.
    pub(crate) fn ranges(&self) -> usize {
        self.above.len()
    }

    /// Returns true if `version` is in the set.
    pub(crate) fn contains(&self, version: Version) -> bool {
        version <= self.through
            || self.above.range(..=version).next_back().is_some_and(|(_, last)| version <= *last)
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

    proptest! {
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
