//! Replays `tests/fixtures/released`: programs written against the last release keep working, and the data of every release opens whole.

mod conversations;
mod difference;
mod edited;
mod invocations;
mod legacy_keys;
mod nodes;
mod raw_value;
mod stored;
mod surface;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde::de::DeserializeOwned;

use difference::Differences;
pub(crate) use stored::assert_data_directories_open_whole;

/// An entry of `excused.json`.
#[derive(Deserialize)]
struct Excuse {
    saw: String,
    why: String,
}

/// The recordings of one release.
struct Release {
    commit: String,
    directory: PathBuf,
}

impl Release {
    fn all() -> Vec<Release> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/released");
        let releases =
            names_in(&root).into_iter().map(|commit| Release { directory: root.join(&commit), commit });
        let releases: Vec<Release> = releases.filter(|release| release.directory.is_dir()).collect();
        assert!(!releases.is_empty());
        releases
    }

    /// The one whose interface is recorded too.
    fn last() -> Release {
        let mut recorded = Release::all();
        recorded.retain(|release| release.directory.join("conversations.json").exists());
        assert_eq!(recorded.len(), 1, "only the last release keeps the recording of its interface");
        recorded.remove(0)
    }

    /// Fails unless the differences found, by subject, are exactly those that `excused.json` lists as `<area>: <subject>`.
    fn assert_excused(&self, area: &str, found: impl IntoIterator<Item = (String, Differences)>) {
        let has_excuses = self.directory.join("excused.json").exists();
        let excuses: BTreeMap<String, Excuse> =
            if has_excuses { self.json("excused.json") } else { BTreeMap::new() };
        let (mut excused, mut seen) = (BTreeSet::new(), BTreeSet::new());
        for (name, Excuse { saw, why }) in
            excuses.iter().filter(|(name, _)| name.starts_with(&format!("{area}: ")))
        {
            assert!(!why.is_empty(), "{name} has no reason");
            excused.extend(saw.split("; ").map(|difference| format!("{name}: {difference}")));
        }
        let found = Vec::from_iter(found);
        assert!(!found.is_empty(), "{}: nothing was compared", self.commit);
        for (subject, differences) in found {
            seen.extend(differences.iter().map(|difference| format!("{area}: {subject}: {difference}")));
        }
        let (broken, unused) = (&seen - &excused, &excused - &seen);
        assert!(seen == excused, "{}: broken: {broken:#?}\nexcused and not seen: {unused:#?}", self.commit);
    }

    fn text(&self, file: &str) -> String {
        std::fs::read_to_string(self.directory.join(file))
            .unwrap_or_else(|error| panic!("{}/{file}: {error}", self.commit))
    }

    fn json<T: DeserializeOwned>(&self, file: &str) -> T {
        serde_json::from_str(&self.text(file))
            .unwrap_or_else(|error| panic!("{}/{file}: {error}", self.commit))
    }
}

fn names_in(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).unwrap();
    let mut names: Vec<String> =
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}
