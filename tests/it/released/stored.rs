//! Recorded data directories, backups, exports, tokens and prediction rows hold all that `expected.json` says.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::difference::{Differences, differences};
use super::nodes::{Headers, MODES, Nodes, encoded, extract, mode_of, quorate};
use super::{Release, names_in};
use crate::support::files::files_in;
use crate::support::processes::Cluster;
use crate::support::raw::exchange;
use crate::support::size;

/// The TTL of the keys under `ttl`.
const TTL_MS: u64 = 30 * 24 * 3_600_000;
/// Covers the time from a key's write to the end of its recording, and that for which a test uses a cluster.
const TTL_TOLERANCE_MS: u64 = 180_000;

fn unix_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
}

/// A line of a backup or an export. The first and the last have no key.
#[derive(Deserialize)]
struct Line {
    key: Option<String>,
    ttl_ms: Option<u64>,
    created_unix_ms: Option<u64>,
}

fn lines_of(file: &Path) -> Vec<Line> {
    let text = std::fs::read_to_string(file).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// When the node with this data directory saved its ages, if its release records that.
fn saved_unix_ms(directory: &Path) -> Option<u64> {
    let text = std::fs::read_to_string(directory.join("ages")).ok()?;
    let ages: Value = serde_json::from_str(text.lines().next().unwrap()).unwrap();
    ages["saved_unix_ms"].as_u64()
}

/// What the clients of a release were told.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Expected {
    /// The exact text and the version of each key.
    pub(super) data: BTreeMap<String, (String, u64)>,
    pub(super) deleted: Vec<String>,
    pub(super) version: u64,
    ttl: Vec<String>,
    /// When the keys under `ttl` end, once a test has worked that out.
    #[serde(skip)]
    ttl_ends_unix_ms: Option<u64>,
    leases: BTreeMap<String, Vec<String>>,
    ended_leases: Vec<String>,
    requests: Vec<IdempotentRequest>,
    /// By the first segment of their keys.
    #[serde(default)]
    consul: BTreeMap<String, ConsulRecords>,
}

/// Keys as Consul's API has listed them, and the session that holds some of them.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct ConsulRecords {
    session: String,
    entries: Value,
}

#[derive(Clone, Deserialize)]
struct IdempotentRequest {
    target: String,
    body: String,
    headers: Headers,
    status: u16,
    answer: Value,
}

#[derive(Deserialize)]
struct Listing {
    version: u64,
    data: BTreeMap<String, Held>,
}

#[derive(Deserialize)]
struct Held {
    value: Box<RawValue>,
    version: u64,
    expires_in_ms: Option<u64>,
}

impl Held {
    fn text_and_version(&self) -> (String, u64) {
        (self.value.get().into(), self.version)
    }
}

impl Expected {
    /// Checks every node. Stores nothing.
    pub(super) fn check(&self, nodes: &Nodes) {
        // First, so that the listings show a retry that was applied again.
        self.check_retries(nodes);
        nodes.wait_in_sync();
        for node in 0..nodes.urls.len() {
            self.check_keys(nodes, node);
            self.check_leases(nodes, node);
            self.check_consul(nodes, node);
        }
    }

    /// Expects no key whose TTL has run out since this backup was made.
    fn drop_expired(&mut self, backup: &Path) {
        let lines = lines_of(backup);
        let age_ms = unix_ms() - lines[0].created_unix_ms.unwrap();

        for line in lines {
            if let Line { key: Some(key), ttl_ms: Some(ttl_ms), .. } = line
                && ttl_ms <= age_ms
                && self.ttl.contains(&key)
            {
                self.data.remove(&key);
                self.deleted.push(key);
            }
        }
    }

    /// Expects the keys under `ttl` to have what is left of a TTL that began then, or to be gone.
    fn count_ttl_from(&mut self, began_unix_ms: u64) {
        let ends_unix_ms = began_unix_ms + TTL_MS;
        if unix_ms() + 2 * TTL_TOLERANCE_MS < ends_unix_ms {
            self.ttl_ends_unix_ms = Some(ends_unix_ms);
            return;
        }

        // Keys that end during the test would be neither there nor gone.
        std::thread::sleep(Duration::from_millis(
            (ends_unix_ms + TTL_TOLERANCE_MS).saturating_sub(unix_ms()),
        ));
        self.data.retain(|key, _| !self.ttl.contains(key));
        self.deleted.append(&mut self.ttl);
    }

    fn check_retries(&self, nodes: &Nodes) {
        for IdempotentRequest { target, body, headers, status, answer } in &self.requests {
            let response = nodes.send(0, "POST", target, headers, Some(body));
            assert_eq!(response.status, *status, "{headers:?}: {response:?}");
            assert!(response.headers.contains_key("idempotency-replayed"), "{headers:?}: {response:?}");
            assert_eq!(differences(answer, &response.json(), &|_| false), Differences::new(), "{headers:?}");
        }
    }

    fn check_keys(&self, nodes: &Nodes, node: usize) {
        let listing: Listing = serde_json::from_str(&nodes.get(node, "/data").text).unwrap();
        assert_eq!(Vec::from_iter(listing.data.keys()), Vec::from_iter(self.data.keys()));
        assert!(listing.version >= self.version, "{} is below {}", listing.version, self.version);
        let read = |key: &str| nodes.get(node, &format!("/read?key={}", encoded(key)));
        for (key, expected) in &self.data {
            assert_eq!(listing.data[key].text_and_version(), *expected, "{key:?}");
            let response = read(key);
            assert_eq!(response.status, 200, "{key:?}: {response:?}");
            let held: Held = serde_json::from_str(&response.text).unwrap();
            assert_eq!(held.text_and_version(), *expected, "{key:?}");
            assert_eq!(held.expires_in_ms.is_some(), self.ttl.contains(key), "the TTL of {key:?}");
            if let (Some(left_ms), Some(ends_unix_ms)) = (held.expires_in_ms, self.ttl_ends_unix_ms) {
                let error_ms = (unix_ms() + left_ms).abs_diff(ends_unix_ms);
                assert!(error_ms < TTL_TOLERANCE_MS, "{key:?} has {left_ms} ms left, off by {error_ms} ms");
            }
        }
        for key in &self.deleted {
            assert_eq!(read(key).status, 404, "{key:?}");
        }
    }

    fn check_leases(&self, nodes: &Nodes, node: usize) {
        let describe = |lease: &str| nodes.get(node, &format!("/lease?lease={lease}"));
        for (lease, keys) in &self.leases {
            assert_eq!(describe(lease).json()["keys"], json!(keys), "{lease}");
        }
        for lease in &self.ended_leases {
            assert_eq!(describe(lease).status, 404, "{lease}");
        }
    }

    fn check_consul(&self, nodes: &Nodes, node: usize) {
        for (name, ConsulRecords { session, entries }) in &self.consul {
            assert_eq!(nodes.get(node, &format!("/v1/kv/{name}/consul/?recurse&stale")).json(), *entries);
            assert_eq!(
                nodes.get(node, &format!("/v1/session/info/{session}?stale")).json()[0]["Name"],
                **name
            );
        }
    }

    /// A session must release all its locks, also in format 2, whose record does not list them.
    fn destroy_sessions(self, nodes: &Nodes) {
        for ConsulRecords { session, entries } in self.consul.into_values() {
            let target = format!("/v1/session/destroy/{session}");
            assert_eq!(nodes.send(0, "PUT", &target, &Headers::new(), None).json(), true);
            let is_held = |entry: &&Value| entry["Session"] == session;
            let held = Vec::from_iter(entries.as_array().unwrap().iter().filter(is_held));
            assert!(!held.is_empty(), "{entries}");
            for entry in held {
                let key = entry["Key"].as_str().unwrap();
                let lock = &nodes.get(0, &format!("/v1/kv/{key}?consistent")).json()[0];
                assert!(lock["LockIndex"] == 1 && lock["Session"].is_null(), "{lock}");
            }
        }
    }

    /// Writes a key, which must get a version that was never given out.
    pub(super) fn write(&mut self, nodes: &Nodes, key: &str) {
        let response = nodes.post("/write", &json!({"key": key, "value": 1}));
        assert_eq!(response.status, 200, "{response:?}");
        let version = response.json()["version"].as_u64().unwrap();
        assert!(version > self.version, "{version} was given out before");
        self.version = version;
        self.data.insert(key.into(), ("1".into(), version));
    }

    fn revoke_leases(&mut self, nodes: &Nodes) {
        for (lease, keys) in std::mem::take(&mut self.leases) {
            assert_eq!(nodes.post("/lease/revoke", &json!({"lease": lease})).status, 200);
            self.data.retain(|key, _| !keys.contains(key));
            self.deleted.extend(keys);
            self.ended_leases.push(lease);
        }
    }
}

const SUFFIXES: [&str; 5] = [".tar.gz", ".backup", ".export", ".ndjson", ".auth"];
/// The two archives that hold no cluster of three. Each has its own test.
const BACKUP_DIRECTORY: &str = "backup-directory.tar.gz";
const DISPLACED_FOUNDER: &str = "displaced-founder.tar.gz";

/// The files of all releases whose names end with `suffix`, each with what is expected of it.
pub(super) fn recorded<T: DeserializeOwned>(suffix: &str) -> Vec<(PathBuf, T)> {
    let mut files = Vec::new();
    for release in Release::all() {
        let expected: BTreeMap<String, Value> = release.json("expected.json");
        let mut stored = names_in(&release.directory);
        stored.retain(|name| SUFFIXES.iter().any(|suffix| name.ends_with(suffix)));
        assert_eq!(stored, Vec::from_iter(expected.keys().cloned()), "{}/expected.json", release.commit);
        for (name, expected) in expected.into_iter().filter(|(name, _)| name.ends_with(suffix)) {
            files.push((release.directory.join(name), serde_json::from_value(expected).unwrap()));
        }
    }
    assert!(!files.is_empty(), "no file ends with {suffix}");
    files
}

/// The same at full size, and otherwise only the files of the last release. For tests that start a cluster on each.
fn sampled<T: DeserializeOwned>(suffix: &str) -> Vec<(PathBuf, T)> {
    let last = Release::last().directory;
    let mut files = recorded(suffix);
    files.retain(|(file, _)| size(file.starts_with(&last), true));
    assert!(!files.is_empty(), "the last release has no file that ends with {suffix}");
    files
}

fn assert_opens_whole(archive: &Path, mut expected: Expected) {
    println!("{}", archive.display());
    let mut nodes = Nodes::unpack(archive, &[]);
    // Without a wall time in the directory, the downtime does not count.
    let counted_from = saved_unix_ms(&nodes.directory.path().join("n2")).unwrap_or_else(unix_ms);
    expected.count_ttl_from(counted_from);
    nodes.run();
    expected.check(&nodes);
    expected.write(&nodes, "written-later");
    // Opening may have rewritten files.
    nodes.kill_and_restart();
    expected.check(&nodes);
    if !expected.leases.is_empty() {
        expected.revoke_leases(&nodes);
        expected.check(&nodes);
    }
    expected.destroy_sessions(&nodes);
}

pub(crate) fn assert_data_directories_open_whole() {
    for (archive, expected) in sampled::<Value>(".tar.gz") {
        if !archive.ends_with(BACKUP_DIRECTORY) && !archive.ends_with(DISPLACED_FOUNDER) {
            assert_opens_whole(&archive, serde_json::from_value(expected).unwrap());
        }
    }
}

/// Keeps out a founder that overlooks the row `displaced_by`, and so serves as a second cluster.
#[test]
fn a_recorded_displaced_founder_serves_its_data_only_with_bootstrap() {
    for (archive, expected) in recorded::<Value>(DISPLACED_FOUNDER) {
        let mut nodes = Nodes::unpack(&archive, &[("BOOTSTRAP", "0")]);
        nodes.cluster.restart(&[0]);
        nodes.wait_for_health("it serves nothing", |health| {
            health["message"].as_str().is_some_and(|message| message.contains("serves nothing"))
        });
        let rejected = nodes.get(0, "/data");
        assert_eq!((rejected.status, &rejected.json()["reason"]), (503, &json!("no_cluster")));

        nodes.cluster.kill(&[0]);
        nodes.cluster.nodes[0].set("BOOTSTRAP", "1");
        nodes.cluster.restart(&[0]);
        nodes.wait_node_in_sync(0);
        let listing: Listing = serde_json::from_str(&nodes.get(0, "/data").text).unwrap();
        let data = BTreeMap::from_iter(listing.data.iter().map(|(key, held)| (key, held.text_and_version())));
        assert_eq!(json!(data), expected["data"]);
    }
}

/// What `expected.json` says of a `BACKUP_DIR`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BackupDirectory {
    cluster_id: String,
    newest: String,
    lost: Vec<String>,
}

/// Keeps out a reader that overlooks `starts_2`. After another restore, only those show the lost write.
#[test]
fn a_recorded_backup_directory_shows_lost_writes_to_its_cluster_and_after_a_restore() {
    for (archive, BackupDirectory { cluster_id, newest, lost }) in recorded(BACKUP_DIRECTORY) {
        let cluster = archive.with_file_name("raft-restored-stopped.tar.gz");
        let (_, expected) =
            recorded::<Value>(".tar.gz").into_iter().find(|(file, _)| *file == cluster).unwrap();
        let expected: Expected = serde_json::from_value(expected).unwrap();

        for is_restored_again in [false, true] {
            let unpacked = tempfile::tempdir().unwrap();
            extract(&archive, unpacked.path());
            let backups = unpacked.path().join("backups");
            let settings = [("BACKUP_DIR", backups.to_str().unwrap())];
            let nodes = if is_restored_again {
                Nodes::start_with("raft", Some(&backups.join(&newest)), &settings)
            } else {
                Nodes::open(&cluster, &settings)
            };
            expected.check(&nodes);

            let lost = json!(Vec::from_iter(lost.iter().map(|name| backups.join(name))));
            let health = nodes.wait_for_health("it lists the backups with lost writes", |health| {
                health["backup"]["lost_writes_in"] == lost
            });
            assert_eq!(health["cluster_id"] == cluster_id, !is_restored_again, "{health}");

            for name in names_in(&backups).iter().filter(|name| name.ends_with(".backup")) {
                let verified = quorate().args(["backup", "verify"]).arg(backups.join(name)).output().unwrap();
                assert!(verified.status.success(), "{verified:?}");
            }
        }
    }
}

/// Keeps out a leader that overlooks its recorded file. With its followers' data, that would open whole too.
#[test]
fn a_recorded_leader_knows_its_cluster_and_waits_for_its_data() {
    let mut leaders = 0;
    for (archive, _) in sampled::<Expected>("quorum-disks-stopped.tar.gz") {
        let mut nodes = Nodes::unpack(&archive, &[("RECOVERY_WAIT", "200ms")]);
        let Ok(file) = std::fs::read(nodes.directory.path().join("n1/leader.json")) else { continue };
        let file: Value = serde_json::from_slice(&file).unwrap();
        let cluster_id = file["cluster"].as_str().unwrap();

        for follower in ["n2", "n3"] {
            std::fs::remove_dir_all(nodes.directory.path().join(follower)).unwrap();
        }
        nodes.cluster.restart(&[0, 1, 2]);

        nodes.wait_for_health("the leader names its file and its cluster", |health| {
            let message = health["recovery"]["message"].as_str().unwrap_or_default();
            message.contains("leader.json") && message.contains(cluster_id)
        });
        assert_eq!(nodes.get(0, "/ready").status, 503);
        leaders += 1;
    }
    assert!(leaders > 0, "no recording has a leader's directory");
}

/// Shows R61.
#[test]
fn data_directories_of_layout_2_open_whole() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/formats/sqlite-2");
    let expected = std::fs::read(fixture.with_extension("json")).unwrap();
    assert_opens_whole(&fixture.with_extension("tar.gz"), serde_json::from_slice(&expected).unwrap());
}

/// Keeps out a look at a directory after which its own release can no longer open it.
/// Shows R61.
#[test]
fn examining_a_data_directory_migrates_no_database() {
    let archives = recorded::<Value>(".tar.gz").into_iter().map(|(archive, _)| archive);
    for archive in
        archives.filter(|archive| mode_of(archive) == "raft" && !archive.ends_with(BACKUP_DIRECTORY))
    {
        let unpacked = tempfile::tempdir().unwrap();
        extract(&archive, unpacked.path());
        let directory = unpacked.path().join("n1");
        let database = || {
            let mut files = files_in(&directory);
            files.retain(|name, _| name.starts_with("raft.sqlite") || name == "mark");
            files
        };
        let before = database();
        for (accepted, code) in [(&[][..], 0), (&["--accept-loss", "another"], 2)] {
            let output =
                quorate().args(["recover", "--data-dir"]).arg(&directory).args(accepted).output().unwrap();
            assert_eq!(output.status.code(), Some(code), "{output:?}");
            assert!(database() == before, "{}: a file has changed", archive.display());
        }
    }
}

#[test]
fn backups_restore_whole_in_both_modes() {
    for (backup, expected) in sampled::<Expected>(".backup") {
        let verified = quorate().args(["backup", "verify"]).arg(&backup).output().unwrap();
        assert!(verified.status.success(), "{verified:?}");
        for mode in MODES {
            println!("{} in {mode} mode", backup.display());
            let mut expected = expected.clone();
            expected.drop_expired(&backup);
            let nodes = Nodes::start(mode, Some(&backup));
            expected.count_ttl_from(unix_ms());
            expected.check(&nodes);
            expected.write(&nodes, "written-later");
            expected.revoke_leases(&nodes);
            expected.check(&nodes);
            expected.destroy_sessions(&nodes);
        }
    }
}

#[test]
fn exports_import_whole_in_both_modes() {
    for mode in MODES {
        let nodes = Nodes::start(mode, None);
        for (export, expected) in recorded::<BTreeMap<String, String>>(".export") {
            let output =
                quorate().arg("import").arg(&export).env("QUORATE_URL", &nodes.urls[0]).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            nodes.wait_in_sync();
            let listing: Listing = serde_json::from_str(&nodes.get(2, "/data?expiry=true").text).unwrap();
            for (key, text) in &expected {
                let held = &listing.data[key];
                assert_eq!(
                    (held.value.get(), held.expires_in_ms.is_some()),
                    (&**text, key.ends_with("/ttl")),
                    "{key:?}"
                );
            }

            // `expected.json` leaves out the keys with Consul's flags, and `expires-in-the-outage`.
            let lines = lines_of(&export);
            assert_eq!(listing.data.len(), lines.len() - 2);
            for line in lines {
                if let Line { key: Some(key), ttl_ms: Some(ttl_ms), .. } = line {
                    let left_ms = listing.data[&key].expires_in_ms.unwrap();
                    assert!(left_ms.abs_diff(ttl_ms) < TTL_TOLERANCE_MS, "{key:?} has {left_ms} ms left");
                }
            }
            assert_eq!(nodes.post("/delete_prefix", &json!({"all": true})).status, 200);
        }
    }
}

#[test]
fn tokens_keep_their_roles_and_prefixes() {
    for (file, tokens) in recorded::<BTreeMap<String, String>>(".auth") {
        let cluster = Cluster::start(1, 1, &[("AUTH_FILE", file.to_str().unwrap())]);
        let statuses = |token: &str| {
            let headers = format!("content-type: application/json\r\nauthorization: Bearer {token}\r\n");
            [("PUT /kv/app/k", "1"), ("PUT /kv/k", "1"), ("GET /kv/k", ""), ("GET /backup", "")]
                .map(|(line, body)| exchange(cluster.nodes[0].addr(), line, &headers, body).status)
        };
        assert_eq!(statuses(&tokens["admin"]), [200; 4]);
        assert_eq!(statuses(&tokens["write"]), [200, 403, 403, 403]);
        assert_eq!(statuses(&tokens["read"]), [403, 403, 200, 403]);
        assert_eq!(statuses("qt_unknown"), [401; 4]);
    }
}

#[test]
fn rows_give_the_same_prediction() {
    for (rows, expected) in recorded::<Value>(".ndjson") {
        let output = quorate().args(["predict", "--json"]).arg(&rows).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let prediction = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(differences(&expected, &prediction, &|_| false), Differences::new(), "{}", rows.display());
    }
}
