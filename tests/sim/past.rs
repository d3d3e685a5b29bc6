//! Clusters that begin with a backup: what their clients were told before it was made, and the file.

use std::collections::BTreeMap;
use std::fmt::Write;

use data_encoding::HEXLOWER;
use quorate::replication::backup::Restore;
use quorate::store::Version;
use sha2::{Digest, Sha256};

use crate::folder::Folder;
use crate::json_text;

const CHANGES: u64 = 12;

/// The changes that the first cluster acknowledged, in order, each one version after the other, and the newest of them that are left.
pub struct Past {
    version: Version,
    /// Per key: its version, and the number that its value carries.
    data: BTreeMap<usize, (Version, u64)>,
}

impl Past {
    /// Draws changes of versions above `version`. `acknowledge` records what a client was told: the key, whether the change is a
    /// delete, and its version. It returns the number that the value carries.
    pub fn draw(
        rng: &mut fastrand::Rng,
        keys: usize,
        version: Version,
        mut acknowledge: impl FnMut(usize, bool, Version) -> u64,
    ) -> Past {
        let mut past = Past { version, data: BTreeMap::new() };
        for _ in 0..CHANGES {
            past.version += 1;
            let key = rng.usize(..keys);
            let is_delete = past.data.contains_key(&key) && rng.u8(..4) == 0;
            let number = acknowledge(key, is_delete, past.version);
            past.data.remove(&key);
            if !is_delete {
                past.data.insert(key, (past.version, number));
            }
        }
        past
    }

    /// Writes the backup, in the format that `src/store/backup` documents.
    pub fn save(&self, folder: &Folder) -> Restore {
        let mut entries: Vec<(String, Version, String)> = self
            .data
            .iter()
            .map(|(key, (version, number))| (key_name(*key), *version, json_text::carrying(*number)))
            .collect();
        entries.sort();
        let version = self.version;
        let mut text = format!(
            "{{\"backup\":1,\"mode\":\"quorum\",\"version\":{version},\"node_id\":\"n\",\"created_unix_ms\":0,\"program\":\"0\"}}\n"
        );
        for (key, version, value) in &entries {
            let key = serde_json::json!(key);
            let is_plain = value.trim() == value && !value.contains(['\n', '\r']);
            let value = match is_plain {
                true => format!("\"value\":{value}"),
                false => format!("\"value_text\":{}", serde_json::json!(value)),
            };
            writeln!(text, "{{\"key\":{key},\"version\":{version},{value}}}").expect("a String takes it");
        }
        let sha256 = HEXLOWER.encode(&Sha256::digest(&text));
        writeln!(text, "{{\"count\":{},\"sha256\":\"{sha256}\"}}", entries.len()).expect("a String takes it");
        let path = folder.path().join("backup");
        std::fs::write(&path, text).expect("a file for the backup");
        Restore::open(&path, 1_000, 100_000).expect("a whole backup")
    }
}

/// The name of the key of this number.
pub fn key_name(key: usize) -> String {
    format!("k{}", json_text::key_of(key))
}
