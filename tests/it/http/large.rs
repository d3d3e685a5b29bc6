//! Ordinary requests of unusual size, with the real binary.

use std::fmt::Write as _;

use data_encoding::HEXLOWER;
use serde_json::json;
use sha2::{Digest, Sha256};

use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, until};

/// A backup of raft mode with one lease that has this many keys, and the key `stays`.
fn backup_with_lease(lease: &str, ttl_ms: u64, keys: u64) -> tempfile::NamedTempFile {
    let head = json!({"backup": 1, "mode": "raft", "version": 2 * keys + 2, "node_id": "n0", "created_unix_ms": 1, "program": "0.1.0"});
    let name = format!("_quorate/lease/{lease}");
    let mut text =
        format!("{head}\n{}\n", json!({"key": name, "version": 1, "value": lease, "ttl_ms": ttl_ms}));
    for (prefix, first, value) in [(format!("{name}/"), 2, "null"), (String::new(), 3, "1")] {
        for nth in 0..keys {
            let version = first + 2 * nth;
            writeln!(text, r#"{{"key":"{prefix}k{nth:06}","version":{version},"value":{value}}}"#).unwrap();
        }
    }
    writeln!(text, "{}", json!({"key": "stays", "version": 2 * keys + 2, "value": 1})).unwrap();
    let sha256 = HEXLOWER.encode(&Sha256::digest(&text));
    writeln!(text, "{}", json!({"count": 2 * keys + 2, "sha256": sha256})).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();
    file
}

fn wait_until_one_key_is_left(node: &Process) {
    for (prefix, count) in [("_quorate/lease/", 0), ("", 1)] {
        until("the lease is gone with its keys", || {
            let body = node.get(&format!("/data?prefix={prefix}&count_only=true"))?.body;
            if body["count"] == count { Ok(()) } else { Err(body.to_string()) }
        });
    }
}

/// Its keys and ties are more than `MAX_TAIL` allows in one group.
#[test]
fn a_large_lease_from_a_backup_expires_in_both_modes() {
    let backup = backup_with_lease("1000-0000000000000007", 1_000, 33_000);
    let settings = [("RESTORE_FROM", backup.path().to_str().unwrap())];
    {
        let mut cluster = Cluster::start(2, 2, &[]);
        cluster.kill(&[0, 1, 2]);
        cluster.nodes[0].set(settings[0].0, settings[0].1);
        cluster.restart(&[0, 1, 2]);
        cluster.nodes.iter().for_each(wait_until_one_key_is_left);
    }
    wait_until_one_key_is_left(&Members::started(1, &settings).nodes[0]);
}

/// What a transaction reads is not limited by the size of its request.
#[test]
fn a_forwarded_transaction_may_read_more_than_a_message_holds() {
    let limits =
        [("MAX_BODY_BYTES", "32KiB"), ("BATCH_MAX_BYTES", "32KiB"), ("MAX_PEER_BODY_BYTES", "128KiB")];
    let members = Members::started(3, &limits);
    let (follower, value) = (&members.nodes[(members.leader() + 1) % 3], "x".repeat(30_000));
    assert_eq!(follower.post("/write", &json!({"key": "k", "value": value})).unwrap().status, 200);
    let reads = vec![json!({"op": "read", "key": "k"}); 30];
    let response = follower.post("/txn", &json!({"then": reads})).unwrap();
    assert_eq!((response.status, &response.body["results"][29]["value"]), (200, &json!(value)));
}
