//! Replays `tests/fixtures/released`: programs written against a release keep working, and the data that it stored opens whole.

mod difference;
mod nodes;
mod stored;

use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;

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
