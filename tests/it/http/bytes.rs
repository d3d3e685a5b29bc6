//! Values that are bytes, in both modes.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use serde_json::{Value, json};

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

/// The data of the events of a watch, which is open when this returns.
fn watch(node: &Process, query: &str) -> impl Iterator<Item = Value> + use<> {
    let mut stream = TcpStream::connect(node.addr()).unwrap();
    stream.set_read_timeout(Some(TIME_LIMIT)).unwrap();
    write!(stream, "GET /watch?{query} HTTP/1.0\r\n\r\n").unwrap();
    let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
    assert!(lines.next().unwrap().contains("200"));
    lines.filter_map(|line| serde_json::from_str(line.strip_prefix("data: ")?).ok())
}

#[test]
fn large_bytes_come_back_as_base64_and_a_write_repeats_them_unless_asked_not_to() {
    in_both_modes(&[], |cluster, leader, other| {
        let sent = "/+Az".repeat(10_000) + "AA==";
        for (prefer, echoed) in [("", json!(sent)), ("prefer: wait=5, Return=minimal\r\n", Value::Null)] {
            let body = json!({"key": "k", "value_base64": sent}).to_string();
            let written =
                exchange(cluster.nodes[other].addr(), "POST /write", &format!("{JSON}{prefer}"), body).json();
            assert_eq!((&written["value_base64"], written.get("value")), (&echoed, None));

            let read = cluster.nodes[leader].get("/read?key=k&base64=true").unwrap().ok();
            assert_eq!((&read["value_base64"], &read["version"]), (&json!(sent), &written["version"]));
        }
    });
}

/// Keeps out a route on which bytes need their envelope, and watches that share the text of an event although only one asked for base64.
#[test]
fn every_route_takes_base64_and_gives_it_to_those_who_ask() {
    in_both_modes(&[], |cluster, leader, other| {
        let (leader, node) = (&cluster.nodes[leader], &cluster.nodes[other]);
        let get = |target: &str| leader.get(target).unwrap().ok();
        let post = |target: &str, body: &Value| leader.post(target, body).unwrap().ok();
        let (mut plain, mut asking) = (watch(leader, "key=k"), watch(leader, "key=k&base64=true"));
        let read = json!({"op": "read", "key": "k"});
        for (route, field, sent, bytes) in [
            ("/write", "value_base64", json!("AAH/"), &b"\0\x01\xff"[..]),
            ("/api/command", "value_base64", json!("YWJj"), b"abc"),
            ("/txn", "value_base64", json!(""), b""),
            ("/write", "value", json!({"$text": "abc"}), br#"{"$text":"abc"}"#),
        ] {
            let write = json!({"op": (route != "/write").then_some("write"), "key": "k", field: sent});
            let body = if route == "/txn" { json!({"then": [write]}) } else { write };
            let written = node.post(route, &body).unwrap().ok();
            let before = written["version"].as_u64().unwrap() - 1;
            assert_eq!(get_bytes(leader, "/kv/k", "").1, bytes);
            let mut responses = vec![
                get("/read?key=k&base64=true"),
                post("/api/command?base64=true", &read),
                get("/data?base64=true")["data"]["k"].take(),
                get(&format!("/watch?from={before}&wait=30s&base64=true"))["events"][0].take(),
                asking.next().unwrap(),
                watch(leader, "initial=true&base64=true").next().unwrap(),
            ];
            if route != "/txn" {
                let log = get("/api/logs?base64=true");
                assert_eq!(log["entries"].as_array().unwrap().last().unwrap()[field], sent);
                responses.push(written);
            }
            responses.push(post("/txn?base64=true", &json!({"then": [read]}))["results"][0].take());
            for shown in responses {
                let fields =
                    ["value", "value_base64", "binary"].into_iter().filter(|name| shown.get(name).is_some());
                assert_eq!((Vec::from_iter(fields), &shown[field]), (vec![field], &sent), "{shown}");
            }
            for shown in [plain.next().unwrap(), get("/read?key=k"), get("/data")["data"]["k"].take()] {
                assert!(shown["value"].is_object() && shown.get("value_base64").is_none(), "{shown}");
            }
        }
        for unused in [json!(""), Value::Null] {
            let body = json!({"key": "both", "value": 1, "value_base64": unused});
            assert_eq!(post("/write", &body)["value"], 1);
            let body = json!({"key": "both", "value": null, "value_base64": unused});
            assert_eq!(post("/delete", &body)["status"], "success");
        }
        for (sent, stored) in
            [(json!("AAEC"), &b"\0\x01\x02"[..]), (json!(""), b"null"), (Value::Null, b"null")]
        {
            post("/write", &json!({"key": "both", "value": null, "value_base64": sent}));
            assert_eq!(get_bytes(leader, "/kv/both", "").1, stored);
        }
        for (sent, stored) in [("YWJj", &b"abc"[..]), ("", b"")] {
            let write = json!({"op": "write", "key": "both", "value": null, "value_base64": sent});
            post("/txn", &json!({"then": [write]}));
            assert_eq!(get_bytes(leader, "/kv/both", "").1, stored);
        }
        let version = get("/read?key=k")["version"].take();
        for (route, body) in [
            ("/write", json!({"key": "k", "value_base64": "no base64"})),
            ("/write", json!({"key": "k", "value_base64": null})),
            ("/write", json!({"key": "k", "value_base64": 7})),
            ("/write", json!({"key": "k", "value": null, "value_base64": "no base64"})),
            ("/write", json!({"key": "k", "value": null, "value_base64": 7})),
            ("/write", json!({"key": "k", "value": 1, "value_base64": "no base64"})),
            ("/write", json!({"key": "k", "value": 1, "value_base64": true})),
            ("/write", json!({"key": "k", "value": 1, "value_base64": "AAH/"})),
            ("/delete", json!({"key": "k", "value_base64": "no base64"})),
            ("/api/command", json!({"op": "write", "key": "k", "value": null, "value_base64": "A"})),
            ("/txn", json!({"then": [{"op": "write", "key": "k", "value_base64": "A"}]})),
            ("/txn", json!({"then": [{"op": "write", "key": "k", "value_base64": "", "value": 1}]})),
            ("/txn", json!({"then": [{"op": "delete", "key": "k", "value_base64": ""}]})),
            ("/txn", json!({"if": [{"key": "k", "value_base64": "", "exists": true}]})),
        ] {
            let (status, text) = node.text("POST", route, Some(&body.to_string()));
            assert!(status == 400 && text.contains("value_base64"), "{body}: {text}");
        }
        let twice = r#"{"key":"k","value":null,"value_base64":"AA","value_base64":"AQ"}"#;
        let (status, text) = node.text("POST", "/write", Some(twice));
        assert!(status == 400 && text.contains("duplicate field `value_base64`"), "{text}");
        assert_eq!(get("/read?key=k")["version"], version);
        assert_eq!(put(node, "/kv/k?base64=true", BYTES, b"abc").json()["value_base64"], "YWJj");
    });
}

/// Keeps out a comparison of envelopes as JSON, which misses the bytes of Consul's keys, and takes a lookalike for bytes.
#[test]
fn a_comparison_of_base64_holds_for_those_bytes_and_nothing_else() {
    in_both_modes(&[], |cluster, _, other| {
        let node = &cluster.nodes[other];
        let lease = node.post("/lease", &json!({"ttl": "1h"})).unwrap().ok()["lease"].take();
        let compare = |lease: &Value| {
            let write = |key: &str| json!([{"op": "write", "key": key, "value_base64": "", "lease": lease}]);
            let comparisons =
                json!([{"key": "absent", "exists": false}, {"key": "k", "value_base64": "YWJj"}]);
            node.post("/txn", &json!({"if": comparisons, "then": write("yes"), "else": write("no")})).unwrap()
        };
        assert_eq!(compare(&Value::Null).ok()["succeeded"], false);
        for (stored, holds) in [
            (r#"{"$text" :"abc"}"#, true),
            (r#"{"$base64" :"YWJj"}"#, true),
            (r#"{"$text" :"abc","$flags":"42","$created":1}"#, true),
            (r#"{"$text" :"xyz"}"#, false),
            (r#"{"$text":"abc"}"#, false),
            (r#""abc""#, false),
        ] {
            assert_eq!(put(node, "/kv/k", JSON, stored.as_bytes()).status, 200);
            for lease in [&Value::Null, &lease] {
                assert_eq!(compare(lease).ok()["succeeded"], holds, "{stored}");
            }
        }
        node.post("/lease/revoke", &json!({"lease": lease})).unwrap().ok();
        assert_eq!(compare(&lease).body["error"], "lease_not_found");
        let absent = json!({"if": [{"key": "no", "exists": false}]});
        assert_eq!(node.post("/txn", &absent).unwrap().ok()["succeeded"], true);
    });
}
