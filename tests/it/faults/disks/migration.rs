//! The migration of `raft.sqlite` from layout 1, interrupted at each of its writes.

use std::fs;
use std::path::Path;

use rusqlite::Connection;

use super::damage::{assert_stops, change_balance};
use super::{current_data, is_ready};
use crate::json_text;
use crate::support::files::{files_in, put_files};
use crate::support::members::Members;
use crate::support::processes::say;

/// Turns the directory of a stopped node into what the releases called 0.1.0 wrote. Their own recordings are of three members at fixed
/// addresses, which is too slow for a start after each write.
fn to_layout_1(directory: &Path) {
    let downgrade = "ALTER TABLE logs DROP COLUMN checksum;
                     DELETE FROM node_state WHERE key IN ('checksum', 'revision', 'first_index');
                     UPDATE node_state SET value = '1' WHERE key = 'layout'";
    Connection::open(directory.join("raft.sqlite")).unwrap().execute_batch(downgrade).unwrap();
    let checksum = crc32fast::hash(br#"[1,{"last":null,"vote":null}]"#);
    let slot = format!(r#"{{"sequence":1,"last":null,"vote":null,"checksum":{checksum}}}"#);
    fs::write(directory.join("mark"), format!("{slot:511}\n").repeat(2)).unwrap();
}

/// Reads the number from a copy, because SQLite would move the write-ahead log into the database.
fn layout(directory: &Path) -> String {
    let copy = tempfile::tempdir().unwrap();
    put_files(copy.path(), &files_in(directory));
    let select = "SELECT value FROM node_state WHERE key = 'layout'";
    Connection::open(copy.path().join("raft.sqlite"))
        .unwrap()
        .query_row(select, [], |row| row.get(0))
        .unwrap()
}

/// Shows R61.
#[test]
fn a_crash_at_any_write_of_the_migration_loses_nothing() {
    let mut rng = fastrand::Rng::new();
    let timeouts = [("ELECTION_TIMEOUT_MIN", "300ms"), ("ELECTION_TIMEOUT_MAX", "400ms")];
    let mut members = Members::on_forgetful_disks(1, &timeouts).start();
    let directory = members.folder().join("n0");
    let node = &mut members.nodes[0];
    // Rows on several pages.
    for number in 951..=1000 {
        let body = json_text::write_body(&format!("k{number}"), number);
        assert_eq!(node.text("POST", "/write", Some(&body)).0, 200);
    }
    assert_eq!(node.text("PUT", "/kv/balance", Some("[1000]")).0, 200);
    let acknowledged = current_data(node).unwrap();
    node.stop();
    // Empties the disk's journal, which must not take back what this test writes.
    members.disks[0].cut_power(None);
    to_layout_1(&directory);
    let old = files_in(&directory);

    for cut_at in 1.. {
        let mut is_migrated = true;
        for is_power_cut in [false, true] {
            members.disks[0].cut_power(None);
            put_files(&directory, &old);
            members.nodes[0].set("DISK_CUT_AT", &cut_at.to_string());
            members.restart(&[0]);
            assert!(!is_ready(&mut members.nodes[0]), "it serves after {cut_at} writes without a migration");
            if is_power_cut {
                members.cut_power(&[0], &mut rng);
            }
            is_migrated &= layout(&directory) == "2";
            let node = &mut members.nodes[0];
            node.unset("DISK_CUT_AT");
            node.start();
            assert!(is_ready(node));
            assert_eq!(current_data(node).unwrap(), acknowledged, "cut at {cut_at}");
            node.stop();
        }
        if is_migrated {
            say(&format!("disks: the migration is on disk after {cut_at} changes and syncs"));
            assert!(cut_at > 5);
            break;
        }
    }
    // The old rows are checked from now on.
    change_balance(&directory.join("raft.sqlite"));
    members.restart(&[0]);
    assert_stops(&mut members.nodes[0], &["does not match its checksum"]);
}
