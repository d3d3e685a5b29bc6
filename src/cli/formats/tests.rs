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
    let (format, notes) = read(input, format, &mut |Record { key, value, ttl }| {
        let ttl = ttl.map(|ttl| format!(" {}ms", ttl.duration().as_millis()));
        lines.push(format!("{key}={value}{}", ttl.unwrap_or_default()));
        Ok(())
    })?;
    Ok((
        format,
        lines,
        notes.0.into_iter().map(|(what, (count, first))| format!("{count} {first}: {what}")).collect(),
    ))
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
    let mut writer = ExportWriter::begin(&mut output).unwrap();
    read(EXPORT.as_bytes(), None, &mut |record| writer.write(&record).map_err(|error| error.to_string()))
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
    assert_eq!(notes, ["1 app/leased: left out, because a lease cannot be copied"]);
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
    assert_eq!(check(rows, Format::Jsonl, &["a=1", "b=2"]), ["1 a: the field \"by\" is ignored"]);
    let large = format!("\"{}\"", "x".repeat(HEAD_BYTES as usize));
    check(&format!(r#"{{"value":{large},"key":"a"}}"#), Format::Jsonl, &[&format!("a={large}")]);
    let listing = r#"{"status":"success","node_id":"n","role":"leader","version":1,"data":{"a":{"value":1.0,"version":1}},"count":1}"#;
    check(listing, Format::Data, &["a=1.0"]);
}

#[test]
fn the_values_of_an_env_file_stay_strings() {
    for (line, value) in [
        ("A=007", "007"),
        ("# note\n\n export  A = true # why", "true"),
        ("A=", ""),
        ("A= # none", ""),
        ("A=#fff", "#fff"),
        ("A=http://h/?a=b#c", "http://h/?a=b#c"),
        ("A=$HOME ${B} it's", "$HOME ${B} it's"),
        (r"A=C:\new", r"C:\new"),
        (r"A='a\n # b' # c", r"a\n # b"),
        (r#"A=" a\n\"b\"\\ \d ""#, " a\n\"b\"\\ \\d "),
        ("A=\"one\n\n# two\"", "one\n\n# two"),
        (r#"A={"a": 1}"#, r#"{"a": 1}"#),
        ("A=“é”", "“é”"),
    ] {
        check(line, Format::Env, &[&format!("A={}", serde_json::Value::from(value))]);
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
        (b"A=1\nB\n", "NAME=VALUE is expected at line 2"),
        (b"A=1\nB=\"x\nC=2\n", "closing \" is missing, in the value of B at line 2"),
        (b"A='x'y", "text follows"),
        (b"A=1\nB=caf\xe9", "line 2 is not UTF-8"),
        (b"A=1\rB=2\r", "CR without an LF"),
        (b"{\"a\":1,\n}", "trailing comma at line 2"),
        (b"{\"id\":1}\n{\"id\":2}", "--format json"),
        (br#"{"key":"a","value":1,"other":2}"#, "--format jsonl if it is one key"),
        (br#"[{"key":"a","value":"YQ=="}]"#, "--format consul"),
        (br#"[{"key":"a","flags":0,"value":"%"}]"#, "base64"),
        (b"{\"key\":\"a\",\"value\":1}\n{\"key\":\"b\"}\n", "key \"b\": it has no \"value\" at line 2"),
        (br#"{"key":"a","value":1,"ttl":30}"#, "with a unit"),
        (br#"{"key":"a","value":1,"ttl_ms":0}"#, "above 0"),
        (br#"{"key":"a","value_text":"{"}"#, "not JSON"),
        (br#"{"quorate_export":2}"#, "newer quorate"),
        (br#"{"header":{},"kvs":[{"key":"YQ=="}]}"#, "--keys-only"),
        (br#"{"header":{},"kvs":[{"key":"/w==","value":"YQ=="}]}"#, r#""\xff" is not UTF-8"#),
    ] {
        let error = parsed(input, None).unwrap_err();
        assert!(error.contains(cause), "{}: {error}", input.escape_ascii());
    }
}
