//! Input as people type and save it gives the same result as clean input, or an error that names the cause.

use serde_json::{Value, json};

use crate::support::command::{quorate, run};
use crate::support::local::LocalCluster;
use crate::support::members::Members;
use crate::support::processes::until;
use crate::support::raw::exchange;

const JSON: &str = "content-type: application/json\r\n";
const TEXT: &str = "content-type: text/plain\r\n";
const FORM: &str = "content-type: application/x-www-form-urlencoded\r\n";

/// `request` is the method and the target.
fn send(url: &str, request: &str, headers: &str, body: impl AsRef<[u8]>) -> (u16, Value) {
    let addr = url.trim_start_matches("http://").parse().unwrap();
    let response = exchange(addr, request, &format!("host: x\r\n{headers}"), body);
    (response.status, response.json())
}

#[track_caller]
fn ok((status, body): (u16, Value)) -> Value {
    assert_eq!(status, 200, "{body}");
    body
}

#[track_caller]
fn assert_rejected((status, body): (u16, Value), expected: u16, cause: &str) {
    assert!(status == expected && body["message"].as_str().unwrap().contains(cause), "{status}: {body}");
}

/// As Windows saves it: with CRLF and a byte order mark, in UTF-8, UTF-16LE and UTF-16BE.
fn saved(text: &str) -> [Vec<u8>; 3] {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16 = |order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect();
    [text.clone().into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]
}

fn check_encodings(url: &str) {
    for body in saved("{\"key\":\"k\",\n\"value\":\"ü😀\"}\n") {
        assert_eq!(ok(send(url, "POST /write", JSON, body))["value"], "ü😀");
    }
    for body in saved(r#"{"then":[{"op":"read","key":"k"}]}"#) {
        assert_eq!(ok(send(url, "POST /txn", JSON, body))["results"][0]["value"], "ü😀");
    }
    for body in saved("[1]\n") {
        assert_eq!(ok(send(url, "PUT /kv/k", JSON, &body))["value"], json!([1]));
        assert_eq!(ok(send(url, "PUT /kv/k", FORM, &body))["value"], json!([1]));
    }
    for body in saved(r#"{"if_version":999}"#) {
        assert_rejected(send(url, "DELETE /kv/k", JSON, body), 400, "belong in the query");
    }
    let [utf8, utf16, _] = saved("ü");
    let labelled = "content-type: text/plain; charset=UTF-16\r\n";
    assert_eq!(ok(send(url, "PUT /kv/k", TEXT, utf8))["value"], "\u{feff}ü", "UTF-8 text is verbatim");
    assert_eq!(ok(send(url, "PUT /kv/k", labelled, utf16))["value"], "ü");
    assert_rejected(send(url, "PUT /kv/k", labelled, "a\0"), 415, "byte order mark");
    assert_rejected(send(url, "POST /write", JSON, "{\0}\0"), 400, "UTF-16 without a byte order mark");
    let [_, fits_only_as_utf16, _] = saved(&format!("\"{}\"", "漢".repeat(400_000)));
    assert_rejected(send(url, "PUT /kv/k", JSON, fits_only_as_utf16), 413, "larger");
    for (kind, value) in [("application/json", json!(1)), ("text/plain", json!("1"))] {
        let headers = format!("content-type: {kind}; charset=utf8\r\n");
        assert_eq!(ok(send(url, "PUT /kv/k", &headers, "1"))["value"], value);
    }
}

fn check_untyped_values(url: &str) {
    for headers in [FORM, ""] {
        for (body, value) in [
            ("hello", json!("hello")),
            ("a=b+c%20&d", json!("a=b+c%20&d")),
            ("007", json!("007")),
            ("42", json!(42)),
            ("\"42\"", json!("42")),
            (r#"{"a":1}"#, json!({"a": 1})),
        ] {
            assert_eq!(ok(send(url, "PUT /kv/k", headers, body))["value"], value);
        }
        for broken in [r#"{"a":1"#, "{a:1}", "[INFO] up", ""] {
            assert_rejected(send(url, "PUT /kv/k", headers, broken), 400, "text/plain");
        }
    }
    for kind in ["image/png", "text/plain; charset=latin1"] {
        assert_rejected(
            send(url, "PUT /kv/k", &format!("content-type: {kind}\r\n"), "1"),
            415,
            "`content-type: text/plain`",
        );
    }
    // What a page of another site can send without a preflight.
    for headers in [FORM, TEXT, "", "content-type: multipart/form-data\r\n"] {
        for path in ["/write", "/delete", "/txn", "/api/command"] {
            assert_rejected(
                send(url, &format!("POST {path}"), headers, r#"{"key":"k","value":1}"#),
                415,
                "--json",
            );
        }
        assert_eq!(send(url, "POST /kv/k", headers, "1").0, 405);
    }
}

fn check_retries(url: &str) {
    let named = |name: &str, request: &str, headers: &str, body: &[u8]| {
        send(url, request, &format!("idempotency-key: {name}\r\n{headers}"), body)
    };
    let utf8 = "content-type: text/plain; charset=utf8\r\n";
    let first = ok(named("a", "PUT /kv/k", JSON, b"42"));
    assert_eq!(ok(named("a", "PUT /kv/k", FORM, &saved("42")[1]))["version"], first["version"]);
    assert_eq!(named("a", "PUT /kv/k", utf8, b"42").0, 422, "a string is another value");
    let first = ok(named("b", "PUT /kv/k", TEXT, b"hello"));
    assert_eq!(ok(named("b", "PUT /kv/k", FORM, b"hello"))["version"], first["version"]);
    // Releases took this delete, and did not count its type as text.
    let first = ok(named("c", "DELETE /kv/k", "", b""));
    assert_eq!(ok(named("c", "DELETE /kv/k", utf8, b""))["version"], first["version"]);
    assert_eq!(named("c", "DELETE /kv/k", TEXT, b"").0, 422);
}

/// The cluster has three followers, and a write quorum below that.
fn check_words(cluster: &LocalCluster, writer: usize) {
    let url = &cluster.nodes[writer].1;
    let written =
        until("all followers are up", || match send(url, "PUT /kv/w?quorum=all&ttl=7d", JSON, "1") {
            (503, body) => Err(body.to_string()),
            response => Ok(ok(response)),
        });
    assert_eq!(written["acks"], 3);
    for (request, body) in [
        ("POST /write?quorum=ALL", r#"{"key":"x","value":1}"#),
        ("POST /txn?quorum=all", r#"{"then":[{"op":"write","key":"x","value":2}]}"#),
        ("POST /delete?quorum=all", r#"{"key":"x"}"#),
    ] {
        assert_eq!(ok(send(url, request, JSON, body))["quorum"], 3, "{request}");
    }
    let left_ms = ok(send(url, "GET /read?key=w", "", ""))["expires_in_ms"].as_u64().unwrap();
    assert_eq!(left_ms.div_ceil(3_600_000), 7 * 24);
    let listed =
        |flag: &str| ok(send(url, &format!("GET /data?prefix=w&keys_only={flag}"), "", ""))["data"].clone();
    assert_eq!(
        [listed("True"), listed("1"), listed("no")],
        [listed("true"), listed("true"), listed("false")]
    );
    assert_ne!(listed("true"), listed("false"));
    for node in [0, 2] {
        assert_eq!(cluster.ask(node, &["get", "w", "--quorum", "all"]).1, "1\n");
    }
    assert!(cluster.ask(writer, &["put", "x", "1", "--quorum", "all"]).1.ends_with("(quorum 3)\n"));
}

#[test]
fn requests_are_understood_in_quorum_mode() {
    let cluster = LocalCluster::start(&["--followers", "3", "--write-quorum", "1"]);
    let url = &cluster.nodes[0].1;
    check_words(&cluster, 0);
    check_encodings(url);
    check_untyped_values(url);
    check_retries(url);
    assert_eq!(cluster.ask(0, &["get", "w", "--min-acks", "all"]).1, "1\n");
    for request in ["POST /write?lease=1", "PUT /kv/k?lease=1", "POST /api/command?lease=1"] {
        let op = if request.contains("command") { r#""op":"write","# } else { "" };
        assert_rejected(send(url, request, JSON, format!(r#"{{{op}"key":"k","value":1}}"#)), 400, "lease");
    }
    let headers = format!("{JSON}authorization: Bearer {}\r\n", cluster.token);
    assert_eq!(ok(send(url, "PUT /config", &headers, r#"{"write_quorum":"all"}"#))["write_quorum"], 3);
    for wrong in ["\"most\"", "-1", "1.5", "[1]", "0", "4"] {
        assert_rejected(
            send(url, "PUT /config", &headers, format!(r#"{{"write_quorum":{wrong}}}"#)),
            400,
            "1 to 3",
        );
    }
}

#[test]
fn requests_are_understood_in_raft_mode() {
    let cluster = LocalCluster::start(&["--mode", "raft", "--nodes", "4"]);
    // The second member forwards them.
    let url = &cluster.nodes[1].1;
    check_words(&cluster, 1);
    check_encodings(url);
    check_untyped_values(url);
    check_retries(url);
    assert_rejected(send(url, "PUT /kv/k?lease=1", JSON, "1"), 400, "lease");
}

#[test]
fn a_write_quorum_of_all_follows_the_members() {
    let members = Members::started(3, &[("WRITE_QUORUM", "all")]);
    let leader = members.leader();
    let url = members.nodes[leader].url();
    let wait_for_quorum = |followers: u64| {
        until("a write waits for all followers", || match send(&url, "PUT /kv/k", JSON, "1") {
            (200, body) if body["quorum"] == followers => Ok(()),
            (_, body) => Err(body.to_string()),
        });
    };
    wait_for_quorum(2);
    ok(send(&url, &format!("DELETE /cluster/members/n{}", (leader + 1) % 3), "", ""));
    wait_for_quorum(1);
}

#[test]
fn commands_read_files_and_standard_input_as_they_were_saved() {
    let cluster = LocalCluster::start(&["--followers", "2", "--write-quorum", "all"]);
    let url = &cluster.nodes[0].1;
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("file");
    // The file is the standard input too.
    let with = |bytes: &[u8], args: &str| {
        std::fs::write(&file, bytes).unwrap();
        let mut command =
            quorate(&Vec::from_iter(args.split(' ')), &[("QUORATE_URL", &format!("\"{url}\""))]);
        let output =
            command.current_dir(&directory).stdin(std::fs::File::open(&file).unwrap()).output().unwrap();
        assert!(output.status.success(), "{args}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    for bytes in saved("\"ü\"\n") {
        for args in ["put k @file", "put k -"] {
            assert!(with(&bytes, args).ends_with("(quorum 2)\n"));
            assert_eq!(cluster.ask(0, &["get", "k"]).1, "\"ü\"\n");
        }
    }
    with(&saved("ü")[1], "put k --text @file");
    assert_eq!(cluster.ask(0, &["get", "k", "--text"]).1, "ü");

    let version = ok(send(url, "PUT /kv/null", JSON, "null"))["version"].clone();
    for bytes in saved(r#"{"then":[{"op":"read","key":"null"},{"op":"read","key":"none"}]}"#) {
        for args in ["txn file", "txn @file", "txn -"] {
            assert_eq!(with(&bytes, args), format!("read\tnull\t{version}\tnull\nread\tnone\t-\t-\n"));
        }
    }
    let (code, _, stderr) = cluster.ask(0, &["txn", "{then}"]);
    assert!(
        code == 2 && stderr.contains("the transaction is not JSON") && !stderr.contains("--text"),
        "{stderr}"
    );

    let backup = cluster.ask(0, &["backup", "-", "--token", &cluster.token]).1;
    let rows = include_str!("../../fixtures/released/2e27b1b/rows.ndjson");
    for (text, args) in [
        (&*backup, "backup verify file"),
        (&backup, "backup verify -"),
        (rows, "predict file"),
        (rows, "predict -"),
    ] {
        let clean = with(text.as_bytes(), args);
        saved(text).iter().for_each(|bytes| assert_eq!(with(bytes, args), clean, "{args}"));
    }

    std::fs::write(&file, &saved(&backup)[1]).unwrap();
    let restored = Members::started(1, &[("RESTORE_FROM", &format!("'{}'", file.display()))]);
    assert_eq!(restored.nodes[0].get("/read?key=k").unwrap().body["value"], "ü");
}

/// Keeps out data that is silently stored in `./"/volume"`, and a node that leaves the data behind that it has there.
#[test]
fn quotes_around_a_directory_or_the_token_are_named() {
    let directory = tempfile::tempdir().unwrap();
    let settings = || {
        let env = [("MODE", "\"raft\""), ("DATA_DIR", "\"/volume\""), ("CLUSTER_TOKEN", "'hunter2'")];
        let output = quorate(&["serve", "--print-settings"], &env).current_dir(&directory).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let used = text.lines().find_map(|line| line.strip_prefix("DATA_DIR ")?.split_whitespace().next());
        (used.unwrap().to_owned(), text)
    };
    let (used, text) = settings();
    assert!(used == "/volume" && text.contains("is in quotes, which were removed"), "{text}");
    assert!(text.contains("CLUSTER_TOKEN is in quotes") && !text.contains("hunter2"), "{text}");
    std::fs::create_dir_all(directory.path().join("\"/volume\"")).unwrap();
    let (used, text) = settings();
    assert!(used == "\"/volume\"" && text.contains("move it to /volume"), "{text}");

    let (code, _, stderr) = run(&["get", "k"], &[("QUORATE_URL", "\"127.0.0.1:0,127.0.0.1:0\"")]);
    assert!(code == 2 && stderr.contains("remove the quotes"), "{stderr}");
}

/// The lines of an export and the responses of reads have these fields.
#[test]
fn a_write_rejects_an_expiry_or_a_version_in_its_body() {
    let cluster = crate::support::processes::Cluster::start(1, 1, &[]);
    for (field, place) in [("ttl_ms", "?ttl="), ("expires_in_ms", "?ttl="), ("version", "if_version=")] {
        let body = format!(r#"{{"key":"k","value":1,"{field}":5000}}"#);
        let (status, text) = cluster.nodes[0].text("POST", "/write", Some(&body));
        assert!(status == 400 && text.contains(place), "{field}: {text}");
    }
    assert_eq!(cluster.nodes[0].get("/read?key=k").unwrap().status, 404);
}
