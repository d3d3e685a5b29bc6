//! Values with the field name that 0.10.0 stored and serde_json rejects, in every file that holds values.

use std::fs;
use std::path::Path;

use rusqlite::Connection;
use serde_json::{Value, json};

use super::nodes::{Headers, MODES, Nodes, send};
use crate::support::command::run;
use crate::support::durable::Durable;
use crate::support::files::Folder;
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, TOKEN, until};

const STORED: &str = "$serde_json::private::RawValue";
const MIGRATED: &str = "_serde_json::private::RawValue";
const WARNING: &str = r#"key "odd": the field $serde_json::private::RawValue"#;

fn recording() -> Nodes {
    let formats = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/formats");
    Nodes::unpack(&formats.join("raw-value-b6cdce68.tar.gz"), &[])
}

/// Waits until the node's own copy has this text.
fn assert_value_at(url: &str, key: &str, expected: &str) {
    let headers = Headers::from([("authorization".into(), format!("Bearer {TOKEN}"))]);
    let target = format!("{url}/kv/{key}?consistency=local");
    until("the value is there", || match send("GET", &target, &headers, None) {
        Ok(response) if response.text == expected => Ok(()),
        other => Err(format!("{target}: {other:?}")),
    });
}

fn assert_odd_at(url: &str) {
    assert_value_at(url, "odd", &json!({MIGRATED: "x"}).to_string());
}

fn assert_recording_at(url: &str) {
    assert_value_at(url, "before", "1");
    assert_odd_at(url);
    assert_value_at(url, "nested", &format!(r#"[{{"{MIGRATED}":"[1]","b":2}}]"#));
    assert_value_at(url, "after", "2");
}

/// Keeps out a directory that is called damaged, and an entry that no other member can take.
#[test]
fn a_raft_log_is_migrated_and_passed_on() {
    let mut recording = recording();
    let nodes = &mut recording.cluster.nodes;
    nodes[0].set("DATA_DIR", recording.directory.file("raft").to_str().unwrap());
    nodes[1].set("PEERS", &recording.urls[0]);
    nodes[..2].iter_mut().for_each(Process::start);

    nodes[0].wait_for_log(WARNING);
    for url in &recording.urls[..2] {
        assert_recording_at(url);
    }
}

#[test]
fn a_journal_is_migrated_and_passed_on() {
    let mut recording = recording();
    recording.use_quorum_mode();
    let nodes = &mut recording.cluster.nodes;
    nodes[0].set("FOLLOWERS", &recording.urls[1]);
    nodes[0].set("WRITE_QUORUM", "1");
    nodes[1].set("DATA_DIR", recording.directory.file("follower").to_str().unwrap());
    nodes[..2].iter_mut().for_each(Process::start);

    nodes[1].wait_for_log(WARNING);
    for url in &recording.urls[..2] {
        assert_recording_at(url);
    }
}

#[test]
fn a_backup_is_migrated_by_a_restore_and_by_the_commands() {
    let folder = Folder::new();
    let backup = folder.put("backup", &fs::read(recording().directory.file("raft.backup")).unwrap());
    let (code, _, said) = run(&["backup", "verify", &backup], &[]);
    assert!(code == 0 && said.contains(WARNING), "{said}");

    for mode in MODES {
        let nodes = Nodes::start(mode, Some(Path::new(&backup)));
        nodes.cluster.nodes[0].wait_for_log(WARNING);
        nodes.urls.iter().for_each(|url| assert_recording_at(url));
    }

    for command in [&["import", &backup][..], &["revert", "--all", "--backup", &backup]] {
        let cluster = Cluster::start(1, 1, &[]);
        let url = cluster.nodes[0].url();
        let (code, _, said) = run(command, &[("QUORATE_URL", &url), ("CLUSTER_TOKEN", TOKEN)]);
        assert!(code == 0 && said.matches(WARNING).count() == 1, "{command:?}: {said}");
        assert_recording_at(&url);
    }

    // The checksum is that of the stored bytes.
    let edited = fs::read_to_string(&backup).unwrap().replace(STORED, MIGRATED);
    let (code, _, said) = run(&["backup", "verify", &folder.put("edited", edited.as_bytes())], &[]);
    assert!(code == 1 && said.contains("the checksum is"), "{said}");
}

/// Keeps out the journal's checksum of a leader's snapshot, which a migrated value does not match.
#[test]
fn a_snapshot_in_a_journal_is_migrated() {
    let mut durable = Durable::started(1, 1, &[]);
    durable.leader().write("", "odd", json!({MIGRATED: "x"}));
    durable.cluster.nodes[1].stop();
    fs::remove_dir_all(durable.directory(1)).unwrap();
    durable.cluster.nodes[1].start();
    durable.cluster.wait_whole(0);
    durable.stop_all();

    let database = Connection::open(durable.directory(1).join("quorum.sqlite")).unwrap();
    let mut select = database.prepare("SELECT index_, command FROM logs").unwrap();
    let rows = select.query_map([], |row| Ok((row.get(0)?, row.get(1)?))).unwrap();
    let rows: Vec<(i64, String)> = rows.map(Result::unwrap).collect();
    assert!(rows.iter().any(|(_, row)| row.contains(r#""page":"#) && row.contains(MIGRATED)));
    for (index, row) in rows {
        let mut records: Vec<Value> = serde_json::from_str(&row).unwrap();
        for checksum in records.iter_mut().filter_map(|it| it.pointer_mut("/snapshot/part/end/checksum")) {
            *checksum = json!(0);
        }
        let row = json!(records).to_string().replace(MIGRATED, STORED);
        let checksum = crc32fast::hash(&[&index.to_le_bytes(), &[0; 8], row.as_bytes()].concat());
        let update = "UPDATE logs SET command = ?2, checksum = ?3 WHERE index_ = ?1";
        database.execute(update, (index, row, checksum)).unwrap();
    }
    drop(select);
    drop(database);

    durable.start_all();
    durable.cluster.nodes[1].wait_for_log(WARNING);
    durable.cluster.nodes.iter().for_each(|node| assert_odd_at(&node.url()));
}

/// Writes `odd`, and then other keys until the file has it.
fn write_until_saved(leader: &Process, file: &Path) {
    leader.write_eventually("odd", json!({MIGRATED: "x"}));
    until("the file has the value", || {
        leader.write_eventually("filler", "x".repeat(50_000));
        let text = fs::read_to_string(file).map_err(|error| error.to_string())?;
        text.contains(MIGRATED).then_some(()).ok_or_else(|| "it is older".to_owned())
    });
}

/// Gives a checkpoint or a snapshot the name that 0.10.0 stored. Only the checksum of its bytes then fits.
fn store_old_name(file: &Path) {
    let text = fs::read_to_string(file).unwrap().replace(MIGRATED, STORED);
    let (records, end) = text.split_at(text.rfind("\nend ").unwrap() + 1);
    let mut end: Value = serde_json::from_str(end.lines().nth(1).unwrap()).unwrap();
    end["checksum"] = crc32fast::hash(records.as_bytes()).into();
    if let Some(contents) = end.get_mut("contents") {
        *contents = json!(0);
    }
    let end = end.to_string();
    fs::write(file, format!("{records}end {}\n{end}\n", end.len())).unwrap();
}

#[test]
fn a_checkpoint_is_migrated() {
    let mut durable = Durable::started(1, 1, &[("SNAPSHOT_EVERY_BYTES", "64KiB")]);
    let checkpoint = durable.directory(1).join("checkpoint");
    write_until_saved(durable.leader(), &checkpoint);
    durable.stop_all();
    store_old_name(&checkpoint);

    durable.start_all();
    durable.cluster.nodes[1].wait_for_log(WARNING);
    durable.cluster.nodes.iter().for_each(|node| assert_odd_at(&node.url()));
}

/// Keeps out a snapshot that its member loads, but cannot send.
#[test]
fn a_raft_snapshot_is_rewritten_and_passed_on() {
    let mut members = Members::new(2, &[("SNAPSHOT_EVERY_BYTES", "64KiB")]);
    let snapshot = members.folder().join("n0/snapshot");
    members.nodes[0].start();
    members.nodes[0].wait_ready();
    write_until_saved(&members.nodes[0], &snapshot);
    members.nodes[0].stop();
    store_old_name(&snapshot);

    members.nodes.iter_mut().for_each(Process::start);
    members.nodes[0].wait_for_log(WARNING);
    members.nodes.iter().for_each(|node| assert_odd_at(&node.url()));
    assert!(!fs::read_to_string(&snapshot).unwrap().contains(STORED));
}
