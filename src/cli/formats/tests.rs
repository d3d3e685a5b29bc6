use std::io::Write;

use flate2::write::GzEncoder;

use super::*;

const EXPORT: &str = include_str!("../../../tests/fixtures/formats/export-1.jsonl");
const CONSUL: &str = include_str!("../../../tests/fixtures/import/consul.json");
const ETCD: &str = include_str!("../../../tests/fixtures/import/etcd.json");
const BACKUP: &str = include_str!("../../../tests/fixtures/released/238556a/raft.backup");

/// The format, a line for each record, and the notes.
fn parsed(input: &[u8], format: Option<Format>) -> Result<(Format, Vec<String>, Vec<String>), String> {
    let mut lines = Vec::new();
    let (format, notes) = read(input, format, "", usize::MAX, &mut |Record { key, value, ttl }| {
        let ttl = ttl.map(|ttl| format!(" {}ms", ttl.duration().as_millis()));
        lines.push(format!("{key}={value}{}", ttl.unwrap_or_default()));
        Ok(())
    })?;
    Ok((format, lines, notes.lines().chain(notes.invalid.clone()).collect()))
}

fn listing(rows: &str) -> String {
    format!(r#"{{"status":"success","node_id":"n","role":"leader","data":{{{rows}}}}}"#)
}

#[track_caller]
fn check(input: &str, format: Format, records: &[&str]) -> Vec<String> {
    let (detected, lines, notes) = parsed(input.as_bytes(), None).unwrap();
    assert_eq!(detected, format, "{input}");
    assert_eq!(lines, records, "{input}");
    notes
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn an_export_of_format_1_is_read_and_written_as_it_is() {
    let records = [
        r#"a b={"n": 1.0,"big":12345678901234567890123}"#,
        r#"bytes={"$base64" :"MIIA/w=="}"#,
        r#"flagged={"$text" :"x","$flags":"42"}"#,
        "lines=[\n1]",
        r#"lookalike={"$base64":"AAEC"}"#,
        "null=null",
        r#"session="Zoë" 599500ms"#,
    ];
    check(EXPORT, Format::Export, &records);
    check(&EXPORT.repeat(2), Format::Export, &records.repeat(2));
    let mut output = Vec::new();
    let mut writer = ExportWriter::begin(&mut output, &Extent::default()).unwrap();
    read(EXPORT.as_bytes(), None, "", usize::MAX, &mut |record| {
        writer.write(&record).map_err(|error| error.to_string())
    })
    .unwrap();
    writer.finish().unwrap();
    assert_eq!(String::from_utf8(output).unwrap(), EXPORT);
}

#[test]
fn a_file_that_is_cut_off_anywhere_is_rejected() {
    for whole in [EXPORT, CONSUL, ETCD, r#"{"a":1,"b":"2"}"#].map(|text| text.trim_end().as_bytes()) {
        for whole in [whole, &gzip(whole)] {
            for length in 0..whole.len() {
                assert!(parsed(&whole[..length], None).is_err(), "{}", whole[..length].escape_ascii());
            }
        }
    }
    let without_a_line = EXPORT.replace("{\"key\":\"null\",\"value\":null}\n", "");
    assert!(parsed(without_a_line.as_bytes(), None).unwrap_err().contains("its trailer counts 7"));
    assert_eq!(parsed(without_a_line.as_bytes(), Some(Format::Jsonl)).unwrap().1.len(), 6);
    let (without_trailer, _) = BACKUP.rsplit_once("{\"count\"").unwrap();
    assert!(parsed(without_trailer.as_bytes(), None).unwrap_err().contains("cut off"));
}

#[test]
fn every_format_is_read_gzipped_and_as_windows_saves_it() {
    let others = [
        "A=ä\nB=\"1\n2\"\n",
        "{\n\"a\": \"ä\"\n}",
        "{\"key\":\"a\",\"value\":1}\n{\"key\":\"ä\",\"value\":2}\n",
    ];
    for text in [EXPORT, CONSUL, ETCD, BACKUP].into_iter().chain(others) {
        let (expected, marked) =
            (parsed(text.as_bytes(), None).unwrap(), format!("\u{feff}{}", text.replace('\n', "\r\n")));
        let utf16 = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes));
        for bytes in [gzip(&utf16), utf16, marked.into_bytes()] {
            assert_eq!(parsed(&bytes, None).unwrap(), expected);
        }
    }
}

#[test]
fn consul_and_etcd_give_strings_and_bytes() {
    let (der, json) = (r#"app/der={"$base64" :"MIIA/w=="}"#, r#"app/json="{\"a\": 1.0}""#);
    let (empty, name, port) = (r#"app/empty="""#, r#"app/name="Zoë""#, r#"app/port="8080""#);
    let notes = check(
        CONSUL,
        Format::Consul,
        &[der, r#"app/dir/="""#, empty, r#"app/flagged={"$text" :"x","$flags":"42"}"#, json, name, port],
    );
    assert_eq!(notes, [""; 0]);
    let notes = check(ETCD, Format::Etcd, &[der, empty, json, name, port]);
    assert_eq!(notes, ["the key \"app/leased\": left out, because a lease cannot be copied"]);
    check(r#"[{"LockIndex":0,"Key":"a","Flags":0,"Value":null}]"#, Format::Consul, &[r#"a="""#]);
    check(r#"{"header":{"cluster_id":1,"member_id":2,"revision":1}}"#, Format::Etcd, &[]);
}

#[test]
fn json_keeps_its_spelling_whatever_the_keys_are_called() {
    check(
        r#"{"a": 1.10, "b": 1e3, "c": {"d": [-0]}}"#,
        Format::Json,
        &["a=1.10", "b=1e3", r#"c={"d": [-0]}"#],
    );
    check(r#"{"backup":1,"header":{},"key":"k"}"#, Format::Json, &["backup=1", "header={}", r#"key="k""#]);
    check("{}", Format::Json, &[]);
    check("[]", Format::Jsonl, &[]);
    check(r#"{"value":null,"key":"a","ttl":"1m"}"#, Format::Jsonl, &["a=null 60000ms"]);
    check(r#"[{"Key":7,"Value":1.0,"ttl_ms":5}]"#, Format::Jsonl, &["7=1.0 1000ms"]);
    let rows = "{\"key\":\"a\",\"value\":1,\"by\":\"me\"}\n\n{\"key\":\"b\",\n\"value\":2}";
    assert_eq!(check(rows, Format::Jsonl, &["a=1", "b=2"]), ["the key \"a\": the field \"by\" is ignored"]);
    let large = format!("\"{}\"", "x".repeat(HEAD_BYTES as usize));
    check(&format!(r#"{{"value":{large},"key":"a"}}"#), Format::Jsonl, &[&format!("a={large}")]);
    let cert = format!(r#"{{"value":{large}}}"#);
    check(&format!(r#"{{"cert":{cert},"b":1}}"#), Format::Json, &[&format!("cert={cert}"), "b=1"]);
    let data = format!(r#"{{"cert":{cert}}}"#);
    check(&format!(r#"{{"data":{data},"b":1}}"#), Format::Json, &[&format!("data={data}"), "b=1"]);
    check(&listing(r#""a":{"value":1.0,"version":1}"#), Format::Data, &["a=1.0"]);
}

#[test]
fn the_values_of_an_env_file_stay_strings_with_a_note_where_parsers_differ() {
    for (line, value, note) in [
        ("A=007", "007", ""),
        ("# note\n\n export  A = true # why", "true", ""),
        ("A=", "", ""),
        ("A= # none", "", ""),
        ("A=5$", "5$", ""),
        (r"A=C:\new", r"C:\new", ""),
        (r"A='a\n # $b' # c", r"a\n # $b", ""),
        ("A=\"one\\n\n# two\"", "one\n\n# two", ""),
        (r#"A={"a": 1}"#, r#"{"a": 1}"#, ""),
        ("A=“é”", "“é”", ""),
        (r#"A="\é""#, r"\é", ""),
        (r"A=jdbc\:postgresql\://db", r"jdbc\:postgresql\://db", "backslash is kept"),
        (r"A=caf\u00e9", r"caf\u00e9", "backslash is kept"),
        (r"A=C:\users", r"C:\users", ""),
        ("A=a'b c'", "a'b c'", "quotes within"),
        ("A=#fff", "#fff", "a # without"),
        ("A=http://h/?a=b#c", "http://h/?a=b#c", "a # without"),
        ("A=$HOME it's", "$HOME it's", "$ is kept"),
        ("A=\"${B}\"", "${B}", "$ is kept"),
        ("A='${B}'", "${B}", "$ is kept"),
        ("A=`room #4` # c", "room #4", "read as quotes"),
        ("A=`x", "`x", "backtick is kept"),
        (r#"A=" a\t\"b\"\\ \d \$B""#, " a\t\"b\"\\ \\d $B", "is read as an escape"),
        (r"A='it\'s on'", "it's on", "is read as an escape"),
        (r"A='\'a\' #1'", "'a' #1", "is read as an escape"),
        (r"A='C:\dir\' # it's there", r"C:\dir\", "backslash is kept"),
        (r"A='a\\'", r"a\\", "backslash is kept"),
        ("B\nexport C # c\nA=1", "1", "left out: 1, 2"),
        ("A='say \\'hi\\'\nsecond'", "say 'hi'\nsecond", "is read as an escape"),
        ("A='\\'hi\\'\n\nb=c'", "'hi'\n\nb=c", "is read as an escape"),
        ("A='5\\'\ntall'", "5'\ntall", "is read as an escape"),
        (r"A='C:\dir\' # it's 'x'", r"C:\dir\", "backslash is kept"),
    ] {
        let notes = check(line, Format::Env, &[&format!("A={}", serde_json::Value::from(value))]);
        assert!(
            notes.len() == usize::from(!note.is_empty()) && notes.concat().contains(note),
            "{line}: {notes:?}"
        );
    }
    check("A='C:\\'\nB=1\nC='#f'", Format::Env, &[r#"A="C:\\""#, r#"B="1""#, "C=\"#f\""]);
    check("A=-----BEGIN\nB=1", Format::Env, &[r#"A="-----BEGIN""#, r#"B="1""#]);
    let notes = check("A=-----BEGIN\nB=", Format::Env, &[r#"A="-----BEGIN""#, r#"B="""#]);
    assert!(notes.concat().contains("several lines need quotes"), "{notes:?}");
    check("A='C:\\'\nB=\"x\n5'\n\"", Format::Env, &[r#"A="C:\\""#, r#"B="x\n5'\n""#]);
    for (name, warnings) in [("a.properties", 1), ("a.TOML.gz", 1), ("a.yaml", 1), ("a.toml/.env", 0)] {
        let (_, notes) = read(&b"a = 1"[..], None, name, usize::MAX, &mut |_| Ok(())).unwrap();
        assert_eq!(notes.of_file.len(), warnings, "{name}");
    }
    assert!(parsed(b"Unauthorized\n", Some(Format::Env)).unwrap_err().contains("no line has"));
    let notes = check("A: x=y # c\nB: 'b'\nC=c", Format::Env, &[r#"A="x=y""#, r#"B="b""#, r#"C="c""#]);
    assert!(notes[0].contains(r#""A", "B": NAME: VALUE"#), "{notes:?}");
    assert_eq!(read(&b"A: 1"[..], None, "app/.env", usize::MAX, &mut |_| Ok(())).unwrap().0, Format::Env);
}

#[test]
fn the_rows_of_a_dump_are_read_like_the_whole() {
    let json = |text| serde_json::from_str::<serde_json::Value>(text).unwrap();
    let rows = |array: &serde_json::Value| {
        array.as_array().unwrap().iter().map(|row| format!("{row:#}\n")).collect()
    };
    let kvs = &json(ETCD)["kvs"];
    for (whole, part) in [
        (CONSUL, rows(&json(CONSUL))),
        (ETCD, rows(kvs)),
        (ETCD, format!("{kvs:#}")),
        (ETCD, format!(r#"{{"kvs":{kvs},"count":6}}"#)),
    ] {
        let (format, records, mut notes) = parsed(part.as_bytes(), None).unwrap();
        assert!(notes.pop().unwrap().contains("base64 is decoded"), "{part}");
        assert_eq!(Ok((format, records, notes)), parsed(whole.as_bytes(), None), "{part}");
    }
    let row = br#"[{"key":"a","mod_revision":1,"value":"YQ=="}]"#;
    let (_, records, notes) = parsed(row, Some(Format::Consul)).unwrap();
    assert!(records == [r#"a="a""#] && notes[0].contains("--format etcd"), "{records:?} {notes:?}");
    check(r#"{"key":"a","flags":0,"value":"ODA4MA=="}"#, Format::Consul, &[r#"a="8080""#]);
    let notes = check(r#"{"key":"a","value":"ODA4MA=="}"#, Format::Jsonl, &[r#"a="ODA4MA==""#]);
    assert!(notes[0].contains("look like base64"), "{notes:?}");
    assert_eq!(check(r#"{"key":"a","value":"test"}"#, Format::Jsonl, &[r#"a="test""#]), [""; 0]);
    let notes = check(r#"{"kvs":[{"key":"/w==","mod_revision":1,"value":"YQ=="}]}"#, Format::Etcd, &[]);
    assert_eq!(notes[1], r#"key "\xff": it is not UTF-8"#);
}

#[test]
fn the_row_of_a_listing_keeps_its_bytes_and_its_ttl_in_any_spelling() {
    let (bytes, flagged) = (r#"a={"$base64" :"/w=="}"#, r#"a={"$text" :"x","$flags":"42","$created":7}"#);
    for (row, record) in [
        (r#""value": { "$base64": "/w==" }, "binary": true"#, bytes),
        (r#""value_base64":"/w==","binary":true"#, bytes),
        (r#""value":null,"value_base64":"/w==""#, bytes),
        (r#""value":{"$created":7,"$flags":"42","$text":"x"},"value_base64":"eA==""#, flagged),
        (r#""value":{"$base64":"/w=="}"#, r#"a={"$base64":"/w=="}"#),
        (r#""value":null,"expires_in_ms":5000"#, "a=null 5000ms"),
    ] {
        check(&listing(&format!(r#""a":{{{row},"version":9}}"#)), Format::Data, &[record]);
        check(&format!(r#"{{"key":"a",{row}}}"#), Format::Jsonl, &[record]);
    }
    // `jq -S` moves the fields that mark a listing out of the head.
    let rows = vec![r#""a":{"value":1,"version":1}"#; 3_000].join(",");
    let sorted = format!(r#"{{"count":3000,"data":{{{rows}}},"status":"success"}}"#);
    assert!(parsed(sorted.as_bytes(), None).unwrap().2[0].contains("--format data"));
    assert_eq!(parsed(sorted.as_bytes(), Some(Format::Data)).unwrap().1.len(), 3_000);
}

/// Keeps out an import that takes for plain data what a node reads as a lock.
#[test]
fn an_escaped_field_name_names_a_session_too() {
    assert!(has_session(r#"{"$text" :"x","\u0024session":"adf4238a-882b-9ddc-4a9d-5b6758e4159e"}"#));
    assert!(!has_session(r#"{"$text" :"$session"}"#));
}

#[test]
fn a_lock_is_left_out_but_other_data_with_a_holder_is_not() {
    let lock = r#"{"holder":"h","id":"0123456789abcdef"}"#;
    let session = r#"{"$text":"x","$session":"adf4238a-882b-9ddc-4a9d-5b6758e4159e"}"#;
    let export =
        |rest| format!("{{\"quorate_export\":1}}\n{{\"key\":\"a\",\"value\":{lock}{rest}}}\n{{\"count\":1}}");
    for (input, format) in [
        (export(",\"ttl_ms\":9000"), Format::Export),
        (listing(&format!(r#""a":{{"value":{lock},"expires_in_ms":5}}"#)), Format::Data),
        (listing(&format!(r#""a":{{"value":{lock},"version":1}}"#)), Format::Data),
        (
            r#"[{"key":"a","flags":0,"value":"eyJob2xkZXIiOiJoIiwiaWQiOiIwMTIzNDU2Nzg5YWJjZGVmIn0="}]"#
                .into(),
            Format::Consul,
        ),
        (format!(r#"{{"a":{session}}}"#), Format::Json),
        (format!(r#"{{"key":"a","value":{session},"binary":true}}"#), Format::Jsonl),
        (r#"{"key":"a","value":1,"version":1,"leased":true}"#.into(), Format::Jsonl),
    ] {
        assert!(check(&input, format, &[])[0].contains("cannot be copied"), "{input}");
    }
    let rows = format!(r#""a":{{"value":{lock}}},"b":{{"value":{lock},"expires_in_ms":5}}"#);
    for (input, format) in [
        (export(""), Format::Export),
        (listing(&rows), Format::Data),
        (format!(r#"{{"a":{lock}}}"#), Format::Json),
        (format!(r#"{{"key":"a","value":{lock}}}"#), Format::Jsonl),
    ] {
        check(&input, format, &[&format!("a={lock}")]);
    }
    check(
        &listing(r#""a":{"value":{"holder":"h","id":"7"}}"#),
        Format::Data,
        &[r#"a={"holder":"h","id":"7"}"#],
    );
    let leased = r#"{"key":"a","value":1,"version":1,"leased":true}"#.repeat(30);
    let (_, notes) = read(leased.as_bytes(), None, "", usize::MAX, &mut |_| Ok(())).unwrap();
    assert_eq!((notes.left_out, String::from_iter(notes.lines()).matches("\"a\"").count()), (30, 30));
}

/// Keeps out ordinary data that is rejected or left out for what it resembles.
#[test]
fn a_guess_only_warns() {
    let warns = |input: &str, count: usize, first: &str, warning: &str| {
        let (_, records, notes) = parsed(input.as_bytes(), None).expect(input);
        assert_eq!((records.len(), records[0].as_str()), (count, first), "{input}");
        assert!(notes.concat().contains(warning), "{input}: {notes:?}");
    };
    warns(r#"{"api":{"version":2}}"#, 1, r#"api={"version":2}"#, "of a listing");
    warns(r#"{"data":{"a":{"version":2}}}"#, 1, r#"data={"a":{"version":2}}"#, "--format data");
    warns(r#"{"kvs":["a"],"count":1}"#, 2, r#"kvs=["a"]"#, "dump of etcd");
    warns(r#"{"code":1,"error":"red","message":"blue"}"#, 3, "code=1", "error response");
    warns(r#"{"node_id":1,"status":"on","role":"db","version":2}"#, 4, "node_id=1", "node's response");
    warns(r#"[{"key":"a","value":"YQ=="}]"#, 1, r#"a="YQ==""#, "look like base64");
    warns(r#"[{"key":"name","value":"prod","mod_revision":1}]"#, 1, r#"name="prod""#, "is ignored");
    for (first, record) in [
        (r#"{"key":"a","flags":0,"value":null}"#, "a=null"),
        (r#"{"key":"a","flags":0,"value":"YQ=="}"#, r#"a="YQ==""#),
        (r#"{"key":"YQ==","mod_revision":1,"value":""}"#, r#"YQ==="""#),
    ] {
        warns(&format!(r#"{first} {{"key":"b","value":2}}"#), 2, record, "is ignored");
    }
    for (rest, record, warning) in [
        (r#"1,"leased":true"#, "a=1", "without a lease"),
        (r#"1,"expires_in_ms":-1"#, "a=1", "no valid TTL"),
        (r#"1,"expires_in_ms":5000"#, "a=1 5000ms", "read as its TTL"),
        (r#"{"$base64":"/w=="},"binary":true"#, r#"a={"$base64" :"/w=="}"#, "read as bytes"),
        (r#"{"holder":"h","id":"7"},"ttl":"5s""#, r#"a={"holder":"h","id":"7"} 5000ms"#, "may be a lock"),
    ] {
        warns(&format!(r#"{{"key":"a","value":{rest}}}"#), 1, record, warning);
    }
    warns(&listing(r#""a":{"value":1,"ttl":30}"#), 1, "a=1", "no valid TTL");
}

#[test]
fn remarks_around_an_export_are_ignored_but_no_data_is() {
    let shown = format!("http://a:1 is not the leader\n{EXPORT}2 keys, the first \"a\": left out\n")
        .replace('\n', "\r\n");
    let (_, records, notes) = parsed(shown.as_bytes(), None).unwrap();
    assert_eq!(records, parsed(EXPORT.as_bytes(), None).unwrap().1);
    assert_eq!(notes, ["lines of text before or after the export are ignored: 2"]);
    for damaged in
        [format!("{EXPORT}A=1\n"), format!("{EXPORT}{{\"a\":1}}"), EXPORT.replacen('\n', "\ntext\n", 1)]
    {
        assert!(parsed(damaged.as_bytes(), None).is_err(), "{damaged}");
    }
}

#[test]
fn what_cannot_be_read_is_named() {
    for (input, cause) in [
        (&b" \n"[..], "it is empty"),
        (b"# config\nname: value\n", "line 2 begins neither"),
        (b"[section]\na=1", "format is unknown"),
        (b"```json\n{}\n```", "Markdown fence"),
        (b"PK\x03\x04", "zip"),
        (b"\x01\x02\0\0\xed\xda", "not text"),
        (b"A=1\nB C\n", "NAME=VALUE is expected at line 2"),
        (b"A=1\nB:\n  C: 2\n", "NAME=VALUE is expected at line 3"),
        (b"A=1\nhttp://host\n", "NAME=VALUE is expected at line 2"),
        (b"null\n", "format is unknown"),
        (b"ERROR: denied\n", "format is unknown"),
        (br#"{"status":"error","error":"forbidden","message":"no","node_id":"n"}"#, "error response: \"no\""),
        (br#"{"error":"no","code":3,"message":"no"}"#, "error response"),
        (br#"{"status":"success","node_id":"n","role":"leader","version":1,"count":1}"#, "no listing"),
        (br#"{"status":"healthy","node_id":"n","version":1,"role":"leader"}"#, "no listing"),
        (br#"{"key":"a","flags":1,"value":"test"}"#, "--format consul"),
        (b"KEY=-----BEGIN\nMIIBabc\nQUJD==", "need quotes, in the value of KEY at line 1"),
        (b"A='C:\\'\nB C\nD=1", "expected at line 2"),
        (br#"{"key":"a","value":"b","value_base64":"YQ=="}"#, "more than one value"),
        (b"A=1\nB=\"x\nC=2\n", "closing \" is missing, in the value of B at line 2"),
        (b"A='x'y", "text follows"),
        (br"A='it'\''s'", r#"as in "it's \"on\"")"#),
        (b"A=1\nB=caf\xe9", "line 2 is not UTF-8"),
        (b"A=1\rB=2\r", "CR without an LF"),
        (b"{\"a\":1,\n}", "trailing comma at line 2"),
        (b"{\"id\":1}\n{\"id\":2}", "--format json"),
        (br#"{"key":"a","value":1,"other":2}"#, "--format jsonl if it is one key"),
        (br#"[{"key":"a","flags":0,"value":"%"}]"#, "base64"),
        (b"{\"key\":\"a\",\"value\":1}\n{\"key\":\"b\"}\n", "key \"b\": it has no \"value\" at line 2"),
        (br#"{"key":"a","value":1,"ttl":30}"#, "with a unit"),
        (br#"{"key":"a","value":1,"ttl_ms":0}"#, "above 0"),
        (br#"{"key":"a","value_text":"{"}"#, "not JSON"),
        (br#"{"quorate_export":2}"#, "newer quorate"),
        (br#"{"header":{},"kvs":[{"key":"YQ=="}]}"#, "--keys-only"),
    ] {
        let error = parsed(input, None).unwrap_err();
        assert!(error.contains(cause), "{}: {error}", input.escape_ascii());
    }
}

/// Keeps out an export or a backup of 0.10.0 that cannot be read, also if a value has line breaks.
#[test]
fn old_values_are_migrated() {
    use sha2::{Digest, Sha256};

    let records = r#"{"key":"a","version":1,"value":{"$serde_json::private::RawValue":1}}
{"key":"b","version":2,"value_text":"{\n\"$serde_json::private::RawValue\":2}"}"#;
    let migrated =
        [r#"a={"_serde_json::private::RawValue":1}"#, "b={\n\"_serde_json::private::RawValue\":2}"];
    check(&format!("{{\"quorate_export\":1}}\n{records}\n{{\"count\":2}}\n"), Format::Export, &migrated);

    let backup = format!("{}\n{records}\n", BACKUP.lines().next().unwrap());
    let sha256 = data_encoding::HEXLOWER.encode(&Sha256::digest(&backup));
    check(&format!("{backup}{{\"count\":2,\"sha256\":\"{sha256}\"}}\n"), Format::Backup, &migrated);
}
