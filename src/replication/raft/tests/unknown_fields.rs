//! What a newer version may send or store: an unknown field in each object of an entry, a forwarded write and a snapshot.

use std::fs::{self, File};
use std::io;

use serde_json::value::to_raw_value;
use serde_json::{Value, json};

use super::super::format::row::parse_command;
use super::super::format::rpc::VoteResponse;
use super::super::snapshot::SnapshotStore;
use super::super::snapshot::record::Record;
use super::played::*;
use crate::replication::raft::network::message::SnapshotPartReply;
use crate::storage::frames::FrameWriter;
use crate::storage::testing::Folder;
use crate::store::Checksum;
use crate::wire::{PeerPath, RefusalReason, encode};

/// Copies of `json`, each with a field `novel` in one of its objects, or with one operation renamed to that.
fn novelties(json: &Value) -> Vec<Value> {
    let mut copies: Vec<Value> = Vec::new();
    let mut add = |at: &dyn serde_json::value::Index, part: Value| {
        let mut copy = json.clone();
        copy[at] = part;
        copies.push(copy);
    };
    match json {
        Value::Array(items) => {
            for (at, item) in items.iter().enumerate() {
                novelties(item).into_iter().for_each(|part| add(&at, part));
            }
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                novelties(field).into_iter().for_each(|part| add(name, part));
            }
            // Objects of one field are enums and maps here, which have no fields to add to.
            if fields.len() > 1 {
                add(&"novel", json!(1));
            }
            if fields.contains_key("op") && fields.contains_key("key") {
                add(&"op", json!("novel"));
            }
        }
        _ => {}
    }
    copies
}

#[track_caller]
fn assert_blames_newer_version(error: &str) {
    assert!(
        error.contains("a newer version") && error.contains("novel") && !error.contains("damaged"),
        "{error}"
    );
}

fn proposals() -> Vec<Value> {
    let retry = json!({"name": "r", "fingerprint": 1, "ttl": 60_000, "remembered_max": 10});
    let txn = json!({"if": [{"key": "k", "version": 1}], "then": [{"op": "delete", "key": "k"}]});
    vec![
        json!({"op": "write", "key": "k", "value": 1}),
        json!({"op": "delete", "key": "k", "if_version": 9, "expired": true}),
        json!({"op": "write_once", "key": "once", "value": 1, "ttl_ms": 60_000, "retry": retry}),
        json!({"op": "txn", "txn": txn}),
    ]
}

fn membership() -> Value {
    json!({"configs": [[2]], "nodes": members([2])})
}

fn leader() -> Value {
    json!({"leader_id": {"term": 1, "voted_for": 2}, "committed": true})
}

fn log_id(index: u64) -> Value {
    json!({"leader_id": 1, "index": index})
}

/// Checks that each of these bodies is rejected, and changes nothing.
async fn assert_rejected(play: &Play, path: PeerPath, bodies: impl IntoIterator<Item = Value>) {
    let before = play.state().await;
    for body in bodies {
        let refusal = play.tell::<_, Value>(2, path, &body).await.expect_err(&body.to_string());
        assert_eq!(refusal.reason, RefusalReason::InvalidRequest);
        assert_blames_newer_version(&refusal.message);
    }
    assert_eq!(play.state().await, before);
}

#[tokio::test(start_paused = true)]
async fn an_entry_with_an_unknown_field_is_not_appended() {
    let play = Play::start().await;
    let entries = json!([
        {"log_id": log_id(2), "payload": {"Normal": proposals()}},
        {"log_id": log_id(3), "payload": {"Membership": membership()}},
    ]);
    let append = |entries: Value| json!({"vote": leader(), "prev_log_id": log_id(1), "entries": entries});
    let novel_kind = json!([{"log_id": log_id(2), "payload": {"novel": 1}}]);
    assert_rejected(
        &play,
        PeerPath::RaftAppend,
        novelties(&entries).into_iter().chain([novel_kind]).map(append),
    )
    .await;
    assert_eq!(play.tell::<_, Value>(2, PeerPath::RaftAppend, append(entries)).await.unwrap(), "Success");
}

#[tokio::test(start_paused = true)]
async fn a_forwarded_write_with_an_unknown_field_is_not_applied() {
    let play = Play::leading().await;
    let write = |(sequence, operation): (u64, Value)| json!({"operation": operation, "sequence": sequence});
    let request = json!({
        "writes": (1..).zip(proposals()).map(write).collect::<Value>(),
        "patience_ms": 500,
        "origin": {"storage_id": 2, "start": 1, "settled": 0, "attempt": 1, "term": play.term()},
    });
    assert_rejected(&play, PeerPath::RaftWrite, novelties(&request)).await;
    play.tell::<_, Value>(2, PeerPath::RaftWrite, request).await.unwrap();
    assert_eq!(play.value("once").as_deref(), Some("1"));
}

#[test]
fn a_stored_entry_with_an_unknown_field_is_not_read() {
    let parse = |row: &Value| parse_command(to_raw_value(row).unwrap().into());
    for row in [json!(proposals()), json!([{"op": "membership", "membership": membership()}])] {
        parse(&row).unwrap();
        for row in novelties(&row) {
            assert_blames_newer_version(&parse(&row).expect_err(&row.to_string()));
        }
    }
}

#[test]
fn a_field_of_another_operation_is_unknown() {
    for proposal in [
        json!({"op": "txn", "txn": {}, "key": "k"}),
        json!({"op": "txn", "txn": {}, "if_version": 1}),
        json!({"op": "txn", "txn": {}, "retry": ["r", 1, 1000, 1]}),
        json!({"op": "delete", "key": "k", "ttl_ms": 1000}),
        json!({"op": "write", "key": "k", "value": 1, "expired": true}),
    ] {
        let error = parse_command(to_raw_value(&[&proposal]).unwrap().into()).unwrap_err();
        assert!(error.contains("a newer version"), "{proposal}: {error}");
    }
}

#[tokio::test(start_paused = true)]
async fn envelopes_may_have_unknown_fields() {
    let play = Play::start().await;
    let message = json!({
        "header": {"cluster_id": CLUSTER, "from": 2, "to": ME},
        "sender": {"url": url(2), "start": START},
        "body": {"vote": leader(), "entries": []},
    });
    for path in [PeerPath::RaftAppend, PeerPath::RaftHeartbeat] {
        for message in novelties(&message) {
            assert_eq!(play.raft.handle(path, encode(&message)).await.unwrap(), r#""Success""#);
        }
    }
    // The leader's lease runs, so only a transfer gets the vote. A later release may name the leader that asked for it.
    let request = json!({
        "vote": {"leader_id": {"term": 2, "voted_for": 3}, "committed": false},
        "last_log_id": log_id(1),
        "leadership_transfer": true,
        "leadership_transfer_from": leader(),
    });
    assert!(play.tell::<_, VoteResponse>(3, PeerPath::RaftVote, request).await.unwrap().vote_granted);
}

/// The records of a snapshot as `[kind, JSON]`, with an end that [`write_snapshot`] fills in.
fn records() -> Value {
    let meta = json!({"last_log_id": log_id(9), "last_membership": {"log_id": log_id(3), "membership": membership()}});
    let outcome = json!({"succeeded": true, "version": 1, "results": [{"version": 1, "value": 1}]});
    json!([
        ["head", {"snapshot": 2, "cluster_id": CLUSTER, "meta": meta, "version": 1}],
        ["writes", {"origin": 2, "start": 1, "settled": 0, "outcomes": [{"transaction": outcome}]}],
        ["entry", {"key": "k", "version": 1, "value": 1}],
        ["end", {"count": 2, "contents": 0, "checksum": 0}],
    ])
}

fn write_snapshot(folder: &Folder, records: &mut Value) {
    let mut frames = FrameWriter::new(File::create(folder.path().join("snapshot")).unwrap());
    let mut contents = Checksum::default();
    for record in records.as_array_mut().unwrap() {
        if record[0] == "end" {
            record[1]["contents"] = contents.finish().into();
            record[1]["checksum"] = frames.checksum().into();
        }
        let (kind, text) = (record[0].as_str().unwrap(), record[1].to_string());
        if let Ok(record) = Record::parse(kind, &text) {
            record.add_to(&mut contents);
        }
        frames.write(kind, text).unwrap();
    }
    frames.sync().unwrap();
}

fn count_keys(folder: &Folder) -> io::Result<usize> {
    let (_, file) = SnapshotStore::open(&folder.directory())?.get().unwrap();
    Ok(file.load()?.store.snapshot_page(None, usize::MAX).len())
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_with_an_unknown_field_is_neither_loaded_nor_installed() {
    let (play, folder) = (Play::start().await, Folder::new());
    let before = play.state().await;
    let (mut novel_kind, mut novel_outcome) = (records(), records());
    novel_kind[2][0] = json!("novel");
    novel_outcome[1][1]["outcomes"][0] = json!({"novel": 1});
    for (sending, mut records) in
        novelties(&records()).into_iter().chain([novel_kind, novel_outcome]).enumerate()
    {
        write_snapshot(&folder, &mut records);
        assert_blames_newer_version(&count_keys(&folder).expect_err(&records.to_string()).to_string());
        let part =
            json!({"vote": leader(), "sending": sending, "number": 0, "records": records, "is_last": true});
        let reply = play.tell::<_, SnapshotPartReply>(2, PeerPath::RaftSnapshot, part).await;
        assert_blames_newer_version(&reply.err().unwrap().message);
    }
    assert_eq!(play.state().await, before);
}

/// A flipped bit makes an unknown field, too.
#[test]
fn a_damaged_snapshot_is_not_taken_for_a_newer_one() {
    let folder = Folder::new();
    write_snapshot(&folder, &mut records());
    assert_eq!(count_keys(&folder).unwrap(), 1);
    let path = folder.path().join("snapshot");
    let intact = fs::read(&path).unwrap();
    for at in 0..intact.len() {
        let mut damaged = intact.clone();
        damaged[at] ^= 1;
        fs::write(&path, damaged).unwrap();
        let error = count_keys(&folder).unwrap_err().to_string();
        assert!(error.contains("is damaged") && !error.contains("newer"), "byte {at}: {error}");
    }
}
