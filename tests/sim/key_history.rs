//! The key histories that nodes have had during a run, and whether they agree with the committed changes.

use std::collections::BTreeMap;

use quorate::machine::key_history::HistoryView;
use quorate::store::{KeyState, Version};

use crate::json_text;
use crate::watching::{Change, WatchLog};

/// A change, and the number of the value that it has replaced.
type Kept = (Change, Option<u64>);

/// What any node has shown, and the ranges of versions for which one has claimed to have all changes.
#[derive(Default)]
pub struct Histories {
    changes: BTreeMap<Version, Kept>,
    complete: Vec<(Version, Version, Vec<Version>)>,
}

impl Histories {
    /// Reads all of a node's history. Nodes must agree on each version, whenever they are asked.
    pub fn read(&mut self, view: &HistoryView) {
        let number = |state: &KeyState| {
            state.value().map(|value| json_text::number_in(value.as_str()).expect("values carry numbers"))
        };
        let mut versions = Vec::new();
        let mut below = Version::MAX;
        loop {
            let slice = view.scan(below, |key| key.starts_with('k'));
            for change in &slice.changes {
                let key = json_text::key_number(&change.key).expect("keys have a number");
                let kept = ((key, number(&change.after)), number(&change.before));
                assert_eq!(*self.changes.entry(change.version).or_insert(kept), kept, "{change:?}");
                versions.insert(0, change.version);
            }

            let Some(next) = slice.next else {
                return self.complete.push((slice.first, view.through, versions));
            };
            below = next;
        }
    }

    /// `known` has committed changes, and all of them within the stretches that were `watched`. Returns the
    /// number of replaced values that could be checked.
    ///
    /// Shows G30.
    pub fn judge(&self, known: &BTreeMap<Version, Change>, watched: &[WatchLog]) -> usize {
        for (first, through, versions) in &self.complete {
            for version in known.keys().filter(|version| (first..=through).contains(version)) {
                assert!(
                    versions.binary_search(version).is_ok(),
                    "{first}..={through} lacks version {version}"
                );
            }
        }

        let is_watched = |first: Version, last: Version| {
            watched
                .iter()
                .flat_map(WatchLog::stretches)
                .any(|(after, through)| after < first && last <= through)
        };
        let mut checked = 0;
        for (&version, (change, replaced)) in &self.changes {
            if known.contains_key(&version) || is_watched(version, version) {
                assert_eq!(known.get(&version), Some(change), "version {version} in a key history");
            }

            let previous = known.range(..version).rfind(|(_, (key, _))| *key == change.0);
            if is_watched(previous.map_or(1, |(version, _)| *version), version) {
                let held = previous.and_then(|(_, (_, value))| *value);
                assert_eq!(*replaced, held, "the value that version {version} has replaced");
                checked += 1;
            }
        }
        checked
    }
}
