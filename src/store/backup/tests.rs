//! The format: what is written comes back, and everything else is refused.

use std::io::Cursor;
use std::sync::Arc;

use data_encoding::HEXLOWER;
use proptest::prelude::*;

use super::*;
use crate::store::{Change, Store, Value};

fn head(version: Version) -> BackupHead {
    BackupHead {
        cluster_id: Some("c1".into()),
        ..BackupHead::new(Mode::Raft, version, "n1", 1_700_000_000_000)
    }
}

fn entry(key: &str, version: Version, text: &str) -> Entry {
    Entry { key: key.into(), version, change: Change::put(Value::from_json_text(text)) }
}

fn write(head: &BackupHead, entries: &[Entry]) -> Vec<u8> {
    written(head.clone(), entries)
}

fn read(bytes: &[u8]) -> Result<(Summary, Vec<Entry>), BackupError> {
    let mut reader = BackupReader::open(Cursor::new(bytes))?;
    let mut entries = Vec::new();
    while let Some(entry) = reader.next_entry()? {
        entries.push(entry);
    }
    Ok((reader.summary().unwrap(), entries))
}

/// With a checksum that is right for what is before the tail.
fn sealed(lines: &[&str], count: u64) -> Vec<u8> {
    use sha2::{Digest, Sha256};
    let mut bytes = lines.iter().flat_map(|line| [line.as_bytes(), b"\n"].concat()).collect::<Vec<u8>>();
    let sha256 = HEXLOWER.encode(&Sha256::digest(&bytes));
    bytes.extend_from_slice(format!("{{\"count\":{count},\"sha256\":\"{sha256}\"}}\n").as_bytes());
    bytes
}

/// Texts of JSON with white space of all kinds wherever it may be.
fn json_text() -> impl Strategy<Value = String> {
    let space = "[ \t\r\n]{0,3}";
    let leaf = prop_oneof![
        Just("null".to_owned()),
        "-?(0|[1-9][0-9]{0,40})(\\.[0-9]{1,9})?([eE][+-]?[0-9]{1,4})?",
        any::<String>().prop_map(|text| serde_json::to_string(&text).unwrap()),
        Just("\"\\ud83d\\ude00 \\u0000 \\u2028\"".to_owned()),
        Just("\"\u{2028}\u{85}\"".to_owned()),
    ];
    let value = leaf.prop_recursive(4, 24, 4, move |inner| {
        let pad = (space, inner, space).prop_map(|(before, inner, after)| format!("{before}{inner}{after}"));
        prop_oneof![
            proptest::collection::vec(pad.clone(), 0..4).prop_map(|items| format!("[{}]", items.join(","))),
            proptest::collection::vec((any::<String>(), pad), 0..4).prop_map(|members| {
                let members = members
                    .iter()
                    .map(|(name, value)| format!("{}:{value}", serde_json::to_string(name).unwrap()));
                format!("{{{}}}", members.collect::<Vec<_>>().join(","))
            }),
        ]
    });
    (space, value, space).prop_map(|(before, value, after)| format!("{before}{value}{after}"))
}

proptest! {
    /// Whatever JSON a value is, its text comes back byte for byte, and no line break gets into a line.
    #[test]
    fn values_come_back_byte_for_byte(texts in proptest::collection::btree_map(".{1,20}", json_text(), 0..12)) {
        let entries: Vec<Entry> =
            (1..).zip(&texts).map(|(version, (key, text))| entry(key, version, text)).collect();
        let bytes = write(&head(100), &entries);
        prop_assert_eq!(bytes.split(|byte| *byte == b'\n').count(), entries.len() + 3);
        let (summary, back) = read(&bytes).unwrap();
        prop_assert_eq!(back, entries);
        prop_assert_eq!((summary.count, summary.head), (texts.len() as u64, head(100)));
    }
}

/// Shows G6.
#[test]
fn every_damaged_byte_and_every_cut_is_refused() {
    let entries = [entry("a", 2, "{\"b\": [1.0, \"x\"]}"), entry("k", 7, "[\n1\r]"), entry("ü\n", 3, "null")];
    let good = write(&head(7), &entries);
    assert!(read(&good).is_ok());
    let mut refused = 0;
    for at in 0..good.len() {
        for flip in [0x01, 0x20, 0x80] {
            let mut bad = good.clone();
            bad[at] ^= flip;
            assert!(read(&bad).is_err(), "byte {at} in {:?}", String::from_utf8_lossy(&bad));
        }
        let is_needed = at + 1 < good.len();
        assert_eq!(read(&good[..at]).is_err(), is_needed, "cut at {at}");
        assert_eq!(read(&[&good[..at], &good[at + 1..]].concat()).is_err(), is_needed, "without byte {at}");
        refused += 5;
    }
    assert!(refused > 200);
}

/// Shows G6.
#[test]
fn moved_repeated_and_missing_lines_are_refused() {
    let entries: Vec<Entry> = (1..9).map(|n| entry(&format!("k{n}"), n, "1")).collect();
    let good = write(&head(9), &entries);
    let lines: Vec<&[u8]> = good.split_inclusive(|byte| *byte == b'\n').collect();
    for from in 0..lines.len() {
        let without = [&lines[..from], &lines[from + 1..]].concat();
        assert!(read(&without.concat()).is_err(), "without line {from}");
        for to in 0..=without.len() {
            let mut moved = without.clone();
            moved.insert(to, lines[from]);
            assert_eq!(read(&moved.concat()).is_ok(), from == to, "line {from} moved to {to}");
            let mut repeated = lines.clone();
            repeated.insert(to, lines[from]);
            assert!(read(&repeated.concat()).is_err(), "line {from} repeated at {to}");
        }
    }
    for garbage in [&b"\nx"[..], b" ", b"{}\n", b"{\"key\":\"z\",\"version\":1,\"value\":1}\n", &good, b"\0"]
    {
        assert!(read(&[&good, garbage].concat()).is_err(), "{garbage:?} after the tail");
    }
}

/// A right checksum is no excuse: whoever wrote these was wrong, or meant something that this program does not know.
#[test]
fn what_no_backup_holds_is_refused_in_spite_of_its_checksum() {
    let head = "{\"backup\":1,\"mode\":\"raft\",\"version\":5,\"node_id\":\"n\",\"created_unix_ms\":0,\"program\":\"9\"}";
    let (a, b) = ("{\"key\":\"a\",\"version\":1,\"value\":1}", "{\"key\":\"b\",\"version\":2,\"value\":2}");
    assert!(read(&sealed(&[head, a, b], 2)).is_ok());
    for (lines, count, why) in [
        (vec![head, a, b], 1, "count"),
        (vec![head, a, b], 3, "count"),
        (vec![head, b, a], 2, "order"),
        (vec![head, a, a], 2, "a key twice"),
        (vec![head, "{\"key\":\"\",\"version\":1,\"value\":1}"], 1, "an empty key"),
        (vec![head, "{\"key\":\"a\",\"version\":6,\"value\":1}"], 1, "above the version"),
        (vec![head, "{\"key\":\"a\",\"version\":0,\"value\":1}"], 1, "version 0"),
        (vec![head, "{\"key\":\"a\",\"version\":1}"], 1, "no value"),
        (vec![head, "{\"key\":\"a\",\"version\":1,\"value\":1,\"value_text\":\"[\\n]\"}"], 1, "two values"),
        (vec![head, "{\"key\":\"a\",\"version\":1,\"value_text\":\"1\"}"], 1, "text without need"),
        (vec![head, "{\"key\":\"a\",\"version\":1,\"value_text\":\"[\\n\"}"], 1, "text that is not JSON"),
        (vec![head, "{\"key\":\"a\",\"version\":1,\"value\":1,\"ttl\":9}"], 1, "an unknown member"),
        (vec![head, a, "{\"outcomes\":[]}"], 1, "an unknown kind"),
        (vec![head, ""], 0, "an empty line"),
        (vec![head, head], 0, "two heads"),
        (vec![a], 1, "no head"),
        (vec![], 0, "nothing"),
    ] {
        assert!(read(&sealed(&lines, count)).is_err(), "{why}");
    }
}

#[test]
fn a_newer_format_is_called_newer() {
    let newer = "{\"backup\":2,\"whatever\":1}\n{\"x\":1}\n";
    std::assert_matches!(read(newer.as_bytes()), Err(BackupError::Newer(_)));
    let head = "{\"backup\":1,\"mode\":\"raft\",\"version\":5,\"node_id\":\"n\",\"created_unix_ms\":0,\"program\":\"9.9\"}";
    let Err(error) = read(&sealed(&[head, "{\"lease\":7}"], 0)) else { panic!("refused") };
    assert!(error.to_string().contains("\"lease\"") && error.to_string().contains("9.9"), "{error}");
    let older = sealed(&[&head.replace("9.9", "0.1.0"), "{\"lease\":7}"], 0);
    std::assert_matches!(read(&older), Err(BackupError::Damaged { .. }));
    std::assert_matches!(read(b"{\"key\":1}\n"), Err(BackupError::NotABackup));
    std::assert_matches!(read(b"\x7fELF"), Err(BackupError::NotABackup));
}

/// Keeps out "no backup" for a sound one that was compressed.
#[test]
fn a_compressed_backup_is_called_so() {
    for (start, program) in
        [(&b"\x1f\x8b\x08\0"[..], "gzip"), (b"\x28\xb5\x2f\xfd", "zstd"), (b"\xfd7zXZ\0", "xz")]
    {
        let Err(error) = read(start) else { panic!("{program} was read") };
        assert_eq!(error.to_string(), format!("it is compressed with {program}: unpack it first"));
    }
}

#[test]
fn a_stream_writes_one_version_amid_writes() {
    let store = Arc::new(Store::new());
    for n in 1..=500 {
        store.apply(&entry(&format!("k{n:03}"), n, "\"before\""));
    }
    store.apply(&Entry { key: "k007".into(), version: 501, change: Change::DELETE });
    let mut stream = Stream::new(head(502), store.open_view("", 502, usize::MAX));
    let (mut bytes, mut chunk, mut version) = (Vec::new(), Vec::new(), 502);
    loop {
        let has_more = stream.fill(&mut chunk, 1000).unwrap();
        bytes.append(&mut chunk);
        for n in [1, 7, 250, 499] {
            version += 1;
            store.apply(&entry(&format!("k{n:03}"), version, "\"after\""));
        }
        if !has_more {
            break;
        }
    }
    let (summary, entries) = read(&bytes).unwrap();
    assert_eq!((summary.count, summary.head.version), (499, 502));
    assert!(entries.iter().all(|entry| entry.change.value().unwrap().as_str() == "\"before\""));
    assert!(!stream.fill(&mut chunk, 1000).unwrap() && chunk.is_empty(), "nothing after the tail");
}

#[test]
fn a_copy_with_other_line_ends_or_another_encoding_is_the_same_backup() {
    let entries = [entry("a\r", 2, "\"ü😀\""), entry("k", 7, "[\r\n1]")];
    let good = String::from_utf8(write(&head(7), &entries)).unwrap();
    let crlf = good.replace('\n', "\r\n");
    let marked = format!("\u{feff}{crlf}");
    let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let (mixed, longer) = (good.replacen('\n', "\r\n", 2), format!("{crlf}\r\n"));
    let copies = [&crlf, &marked, &mixed, &longer, good.trim_end()].map(str::as_bytes);
    for copy in copies.into_iter().chain([&*utf16]) {
        assert_eq!(read(copy).unwrap(), read(good.as_bytes()).unwrap());
    }
    let damaged = read(crlf.replace('ü', "u").as_bytes()).unwrap_err();
    assert!(damaged.to_string().contains("checksum"), "{damaged}");

    let reformatted = read(good.replace("{\"key\"", "{ \"key\"").as_bytes()).unwrap_err();
    assert!(reformatted.to_string().contains("its spaces"), "{reformatted}");

    let lines: Vec<&str> = crlf.split('\n').take(3).collect();
    assert_eq!(read(&sealed(&lines, 2)).unwrap().1, entries, "sealed with its CRs");
}
