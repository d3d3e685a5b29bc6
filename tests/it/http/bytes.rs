//! Values that are bytes, in both modes.

use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::json;

use crate::features::leases::in_both_modes;
use crate::support::processes::{Process, TIME_LIMIT};
use crate::support::raw::{Raw, exchange};

const BYTES: &str = "content-type: application/octet-stream\r\n";
const JSON: &str = "content-type: application/json\r\n";

fn put(node: &Process, target: &str, headers: &str, body: &[u8]) -> Raw {
    exchange(node.addr(), &format!("PUT {target}"), headers, body)
}

/// The head in lower case, and the body.
fn get_bytes(node: &Process, target: &str, headers: &str) -> (String, Vec<u8>) {
    let (mut stream, mut head) = (TcpStream::connect(node.addr()).unwrap(), Vec::new());
    stream.set_read_timeout(Some(TIME_LIMIT)).unwrap();
    write!(stream, "GET {target} HTTP/1.0\r\naccept: application/octet-stream\r\n{headers}\r\n").unwrap();
    stream.read_to_end(&mut head).unwrap();
    let body = head.split_off(head.windows(4).position(|bytes| bytes == b"\r\n\r\n").unwrap() + 4);
    (String::from_utf8(head).unwrap().to_ascii_lowercase(), body)
}

#[test]
fn any_bytes_come_back_from_every_node_and_through_a_relay() {
    in_both_modes(&[], |cluster, _, other| {
        let every_byte = Vec::from_iter(0..=u8::MAX);
        // Byte order marks, and what would pass for JSON or an envelope.
        let values = [&every_byte[..], b"", b"\xff\xfea\0", b"\xef\xbb\xbfa", b" 42\n", br#"{"$text" :"x"}"#];
        for (value, path) in values.into_iter().zip(["/kv/k", "/api/nodes/leader/kv/k"].into_iter().cycle()) {
            let version = put(&cluster.nodes[other], path, BYTES, value).json()["version"].clone();
            for node in &cluster.nodes {
                let (head, body) = get_bytes(node, &format!("{path}?min_version={version}"), "");
                assert_eq!(body, value, "{head}");
                let tag = format!("etag: \"{version}-bytes\"");
                for line in ["content-type: application/octet-stream", "vary: accept", &tag] {
                    assert!(head.contains(line), "{head}");
                }
            }
        }
    });
}

/// Keeps out a client's JSON that is taken for bytes because it has a field `$base64`.
#[test]
fn only_an_envelope_is_marked_as_binary() {
    in_both_modes(&[], |cluster, leader, other| {
        let (leader, node) = (&cluster.nodes[leader], &cluster.nodes[other]);
        let similar = r#"{"$base64":"AAEC"}"#;
        assert_eq!(put(node, "/kv/a", BYTES, &[0, 1, 2]).status, 200);
        assert_eq!(put(node, "/kv/b", JSON, similar.as_bytes()).status, 200);
        assert_eq!(put(node, "/kv/c", JSON, br#""a\nb""#).status, 200);
        let composed = r#"{"then":[{"op":"write","key":"d","value":{"$base64" :"AAEC"}}]}"#;
        assert_eq!(node.text("POST", "/txn", Some(composed)).0, 200);
        let expected: [&[u8]; 4] = [&[0, 1, 2], similar.as_bytes(), b"a\nb", &[0, 1, 2]];
        assert_eq!(["/kv/a", "/kv/b", "/kv/c", "/kv/d"].map(|path| get_bytes(leader, path, "").1), expected);
        assert_eq!(leader.text("GET", "/kv/a", None).1, r#"{"$base64" :"AAEC"}"#);
        assert_eq!(leader.text("GET", "/kv/b", None).1, similar);

        let get = |target: &str| leader.get(target).unwrap().ok();
        let (data, events) = (get("/data"), get("/watch?from=0&wait=30s"));
        for (key, binary) in [("a", Some(&json!(true))), ("b", None)] {
            let read = node.post("/txn", &json!({"then": [{"op": "read", "key": key}]})).unwrap().ok();
            let event =
                events["events"].as_array().unwrap().iter().find(|event| event["key"] == key).unwrap();
            for shown in [&get(&format!("/read?key={key}")), &data["data"][key], event, &read["results"][0]] {
                assert_eq!(
                    (&shown["value"], shown.get("binary")),
                    (&json!({"$base64": "AAEC"}), binary),
                    "{shown}"
                );
            }
        }
        assert_eq!(get("/data?keys_only=true")["data"]["a"].get("binary"), None);
    });
}

#[test]
fn bytes_have_conditions_retries_and_a_limit() {
    in_both_modes(&[("MAX_BODY_BYTES", "1KiB"), ("MAX_KEY_BYTES", "64")], |cluster, leader, other| {
        let (leader, node) = (&cluster.nodes[leader], &cluster.nodes[other]);
        let once =
            |kind: &str, body: &[u8]| put(node, "/kv/k", &format!("{kind}idempotency-key: once\r\n"), body);
        let version = once(BYTES, b"42").json()["version"].clone();
        assert_eq!(once(BYTES, b"42").header("idempotency-replayed"), Some("true"));
        for (kind, body) in [(BYTES, b"43"), (JSON, b"42"), ("content-type: text/plain\r\n", b"42")] {
            assert_eq!(once(kind, body).status, 422, "{kind}");
        }
        for (suffix, status) in [("-bytes", "304"), ("", "200"), ("-text", "200")] {
            let (head, _) = get_bytes(leader, "/kv/k", &format!("if-none-match: \"{version}{suffix}\"\r\n"));
            assert_eq!(&head[9..12], status, "{suffix}");
        }
        // Base64 makes 1,008 characters of them, and the envelope adds 15.
        let (fitting, condition) = ([0xff; 756], format!("{BYTES}if-match: \"{version}-bytes\"\r\n"));
        assert_eq!([(); 2].map(|()| put(node, "/kv/k", &condition, &fitting).status), [200, 412]);
        let too_large = put(node, "/kv/k", BYTES, &[0xff; 757]);
        assert!(too_large.status == 413 && too_large.body.contains("envelope"), "{too_large:?}");
        let untyped = put(node, "/kv/k", "", &[0x30, 0x82, 0x01]);
        assert!(untyped.status == 400 && untyped.body.contains("application/octet-stream"), "{untyped:?}");
        assert_eq!(exchange(node.addr(), "POST /write", BYTES, r#"{"key":"k","value":1}"#).status, 415);
        assert_eq!(get_bytes(leader, "/kv/k", "").1, fitting);
    });
}
