//! Keys as resources, listings without values, and pages of other sites.

use std::net::SocketAddr;

use serde_json::json;

use crate::support::members::Members;
use crate::support::processes::{Cluster, Process};
use crate::support::raw::{Raw, exchange, send_with_key};

const JSON: &str = "content-type: application/json\r\n";
const TEXT: &str = "content-type: text/plain; charset=utf-8\r\n";

fn ask(addr: SocketAddr, method: &str, target: &str, headers: &str, body: &str) -> Raw {
    exchange(addr, &format!("{method} {target}"), &format!("host: x\r\n{headers}"), body)
}

/// What holds at a node that takes writes, in both modes. `reads` is the query of its reads.
fn check_resource(node: &Process, reads: &str) {
    let addr = node.addr();
    let ask = |addr, method: &str, target: &str, headers: &str, body: &str| {
        let query = if matches!(method, "GET" | "HEAD") { reads } else { "" };
        ask(addr, method, &format!("{target}{query}"), headers, body)
    };
    let path = "/kv/a/b%20c+d%25";
    let stored = ask(addr, "PUT", path, JSON, " {\"n\": 1.50}\n");
    assert_eq!((stored.status, stored.json()["key"].as_str()), (200, Some("a/b c+d%")), "{}", stored.body);
    let tag = format!("\"{}\"", stored.json()["version"]);

    let found = ask(addr, "GET", path, "", "");
    assert_eq!((found.status, &*found.body), (200, "{\"n\": 1.50}"), "the bytes that were sent");
    assert_eq!(found.header("etag"), Some(&*tag));
    assert_eq!(found.header("content-type"), Some("application/json"));
    assert_eq!(found.header("vary"), Some("accept"));
    let head = ask(addr, "HEAD", path, "", "");
    assert_eq!((head.status, &*head.body, head.header("etag")), (200, "", Some(&*tag)));
    for known in [tag.clone(), format!("\"x\", W/{tag}"), "*".to_owned()] {
        let unchanged = ask(addr, "GET", path, &format!("if-none-match: {known}\r\n"), "");
        assert_eq!((unchanged.status, &*unchanged.body), (304, ""), "{known}");
        assert_eq!(unchanged.header("etag"), Some(&*tag));
    }
    assert_eq!(ask(addr, "GET", path, "if-none-match: \"1234567\"\r\n", "").status, 200);

    // A condition that does not hold stores nothing.
    for (method, condition) in [
        ("PUT", "if-match: \"1234567\"\r\n"),
        ("PUT", "if-none-match: *\r\n"),
        ("DELETE", "if-match: \"1234567\"\r\n"),
    ] {
        let failed = ask(addr, method, path, &format!("{JSON}{condition}"), "1");
        assert_eq!(
            (failed.status, failed.json()["version"].to_string()),
            (412, tag.replace('"', "")),
            "{condition}"
        );
    }
    let text = "a \"text\"\nof ünïcödé";
    let stored = ask(addr, "PUT", path, &format!("{TEXT}if-match: {tag}\r\n"), text);
    assert_eq!((stored.status, stored.json()["value"].as_str()), (200, Some(text)));
    let bare = ask(addr, "GET", path, "accept: text/plain\r\n", "");
    assert_eq!((&*bare.body, bare.header("content-type")), (text, Some("text/plain; charset=utf-8")));
    let tag = bare.header("etag").unwrap();
    assert_eq!(
        ask(addr, "GET", path, &format!("accept: text/plain\r\nif-none-match: {tag}\r\n"), "").status,
        304
    );
    let quoted = ask(addr, "GET", path, &format!("if-none-match: {tag}\r\n"), "");
    assert_eq!((quoted.status, quoted.json()), (200, json!(text)), "the other form has other bytes");
    let head = ask(addr, "HEAD", path, "if-none-match: *\r\n", "");
    assert_eq!((head.status, head.header("content-length")), (304, None));

    // What is not understood is refused, and changes nothing.
    for headers in [
        "if-match: 7\r\n",
        "if-match: W/\"7\"\r\n",
        "if-match: \"7\", \"8\"\r\n",
        "if-match: *\r\nif-none-match: *\r\n",
        "if-match: \"7\"\r\nif-match: \"7\"\r\n",
        "if-none-match: \"7\"\r\n",
        "if-match: \"7\"\r\nif-none-match: *\r\n",
    ] {
        assert_eq!(ask(addr, "PUT", path, &format!("{JSON}{headers}"), "1").status, 400, "{headers}");
    }
    assert_eq!(
        ask(addr, "PUT", &format!("{path}?if_version=1"), &format!("{JSON}if-match: \"2\"\r\n"), "1").status,
        400
    );
    for (target, headers, body, status) in [
        (path, JSON, "{", 400),
        (path, JSON, "", 400),
        (path, JSON, "1 2", 400),
        (path, "content-type: image/png\r\n", "1", 415),
        (path, "content-type: text/plain; charset=latin-1\r\n", "1", 415),
        ("/kv/", JSON, "1", 404),
        ("/kv/%zz", JSON, "1", 400),
        ("/kv/%ff", JSON, "1", 400),
    ] {
        assert_eq!(ask(addr, "PUT", target, headers, body).status, status, "{target} {headers} {body}");
    }
    // A text is as large as its JSON, with quotes and escapes: what `/write` would refuse for its size is refused here too.
    let bytes_max = 1 << 20;
    for (text, count, status) in [
        ("a", bytes_max - 2, 200),
        ("a", bytes_max - 1, 413),
        ("a", bytes_max + 1, 413),
        ("\u{1}", 200_000, 413),
    ] {
        assert_eq!(ask(addr, "PUT", "/kv/large", TEXT, &text.repeat(count)).status, status, "{count}");
    }
    assert_eq!(ask(addr, "DELETE", "/kv/large", "", "").status, 200);
    let found = ask(addr, "GET", path, "", "");
    assert_eq!((found.json(), found.header("expires-in-ms")), (json!(text), None), "still there");
    assert_eq!(ask(addr, "PUT", &format!("{path}?ttl=1h"), TEXT, text).status, 200);
    for method in ["GET", "HEAD"] {
        let left: u64 = ask(addr, method, path, "", "").header("expires-in-ms").unwrap().parse().unwrap();
        assert!((3_500_000..=3_600_000).contains(&left), "{method}: {left}");
    }

    let tag = ask(addr, "GET", path, "", "").header("etag").unwrap().to_owned();
    assert_eq!(ask(addr, "DELETE", path, &format!("if-match: {tag}\r\n"), "").status, 200);
    assert_eq!(ask(addr, "GET", path, "", "").json()["error"], "key_not_found");
    assert_eq!(ask(addr, "DELETE", path, "", "").status, 404);
    let gone = ask(addr, "PUT", path, &format!("{JSON}if-match: {tag}\r\n"), "1");
    assert_eq!((gone.status, gone.json()["version"].as_u64()), (412, Some(0)), "{}", gone.body);
}

/// Keeps out a write that dropped its condition and overwrote the key.
fn check_conditions(node: &Process) {
    let status = |method, target: &str, header: &str, body: &str| {
        ask(node.addr(), method, target, &format!("{JSON}{header}\r\n"), body).status
    };
    let write = r#"{"key":"c","value":1}"#;
    let command = r#"{"op":"write","key":"c","value":1}"#;
    let delete = r#"{"key":"c"}"#;
    let mut names = 0..;
    for (method, target, body) in
        [("PUT", "/kv/c", write), ("POST", "/write", write), ("POST", "/api/command", command)]
    {
        for is_idempotent in [false, true] {
            for (header, expected) in [
                ("if-match: *", 412),
                ("if-none-match: *", 200),
                ("if-none-match: *", 412),
                ("if-match: \"999\"", 412),
                ("if-match: \"foreign\"", 412),
                ("if-match: 1", 400),
                ("if-match: *", 200),
            ] {
                let name = is_idempotent.then(|| format!("\r\nidempotency-key: {}", names.next().unwrap()));
                let headers = format!("{header}{}", name.unwrap_or_default());
                assert_eq!(status(method, target, &headers, body), expected, "{target} {headers}");
            }
            for (header, expected) in [("if-match: \"999\"", 412), ("if-match: *", 200), ("if-match: *", 404)]
            {
                assert_eq!(status("POST", "/delete", header, delete), expected, "{header}");
            }
        }
    }
    let version = ask(node.addr(), "PUT", "/kv/c", JSON, "1").json()["version"].clone();
    for field in ["if_version", "ifNotExists", "ttl_seconds", "expires_in", "cas", "nx"] {
        for (method, target, body) in [
            ("POST", "/write", json!({"key": "c", "value": 2, field: 0})),
            ("POST", "/delete", json!({"key": "c", field: 0})),
            ("POST", "/api/command", json!({"op": "write", "key": "c", "value": 2, field: 0})),
            ("DELETE", "/kv/c", json!({field: 0})),
        ] {
            let (status, text) = node.text(method, target, Some(&body.to_string()));
            assert!(
                status == 400 && text.contains(field) && text.contains("in the query"),
                "{target}: {text}"
            );
        }
    }
    let mistyped = node.post("/write", &json!({"key": "c", "value": 2, "keep_ttl": 1})).unwrap();
    assert!(mistyped.status == 400 && mistyped.body.to_string().contains("`keep_ttl` must be"));

    // Fields that only another route knows.
    for (target, body) in [
        ("/write", json!({"op": "delete", "key": "c", "value": 2})),
        ("/delete", json!({"key": "c", "value": 2})),
        ("/delete", json!({"key": "c", "keep_ttl": true})),
        ("/api/command", json!({"op": "delete", "key": "c", "value_base64": "AA"})),
        ("/api/command", json!({"op": "read", "key": "c", "value": 2})),
    ] {
        assert_eq!(node.post(target, &body).unwrap().status, 400, "{target} {body}");
    }
    for header in ["if-version: 999", "if-unmodified-since: Thu, 01 Jan 2015 00:00:00 GMT"] {
        for (method, target) in [("PUT", "/kv/c"), ("DELETE", "/kv/c"), ("POST", "/write")] {
            assert_eq!(status(method, target, header, write), 400, "{method} {target} {header}");
        }
    }
    assert_eq!(
        node.post("/write", &json!({"key": "d", "value": 1, "op": null, "if": null})).unwrap().status,
        200
    );
    assert_eq!(status("POST", "/txn", "if-match: \"999\"", &format!(r#"{{"then":[{command}]}}"#)), 400);
    let read = format!("/kv/c?min_version={version}");
    for (tags, expected) in [
        (format!("\"x\", \"{version}\""), 200),
        ("*".into(), 200),
        (format!("W/\"{version}\""), 412),
        ("\"999\"".into(), 412),
    ] {
        assert_eq!(status("GET", &read, &format!("if-match: {tags}"), ""), expected, "{tags}");
    }
    assert_eq!(status("POST", "/write", &format!("if-match: \"{version}-text\""), write), 200);
}

#[test]
fn a_condition_is_honoured_or_rejected_on_every_route() {
    check_conditions(&Cluster::start(1, 1, &[]).nodes[0]);
    let members = Members::started(3, &[]);
    let follower = &members.nodes[(members.leader() + 1) % 3];
    check_conditions(follower);
    assert_eq!(
        ask(follower.addr(), "POST", "/lease", &format!("{JSON}if-match: *\r\n"), r#"{"ttl":"1h"}"#).status,
        400
    );
    let transfer = ask(
        follower.addr(),
        "POST",
        "/cluster/leader",
        &format!("{JSON}if-match: \"1\"\r\n"),
        r#"{"to":"n0"}"#,
    );
    assert!(transfer.status == 400 && transfer.body.contains("if-match"), "{}", transfer.body);
}

/// Keeps out a page that tells 200 from 404 by the events of a script element.
#[test]
fn a_page_of_another_site_does_not_learn_whether_a_key_exists() {
    let cluster = Cluster::start(1, 1, &[("CONSUL_API", "1")]);
    let node = &cluster.nodes[0];
    node.write("", "k", 1);
    let status = |target: &str, site: &str, mode: &str| {
        let headers = format!("sec-fetch-site: {site}\r\nsec-fetch-mode: {mode}\r\n");
        ask(node.addr(), "GET", target, &headers, "").status
    };

    for target in ["/kv/k", "/kv/missing", "/read?key=k", "/v1/kv/k?raw"] {
        assert_eq!(status(target, "cross-site", "no-cors"), 403, "{target}");
    }
    for (element, expected) in [("object", 403), ("embed", 403), ("document", 200)] {
        let mode = format!("navigate\r\nsec-fetch-dest: {element}");
        assert_eq!(status("/kv/k", "cross-site", &mode), expected, "{element}");
    }
    for (site, mode) in [("cross-site", "cors"), ("cross-site", "navigate"), ("same-origin", "no-cors")] {
        assert_eq!(status("/kv/k", site, mode), 200, "{site} {mode}");
    }
}

#[test]
fn a_short_prefix_lists_no_internal_record() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    assert_eq!(send_with_key(node, "PUT", "/kv/_queue", "once", "1").status, 200);
    for (prefix, key) in [("_", "_queue"), ("_qu", "_queue"), ("_quorate/", "_quorate/retry/once")] {
        let listed = node.get(&format!("/data?prefix={prefix}")).unwrap().body;
        assert_eq!(Vec::from_iter(listed["data"].as_object().unwrap().keys()), [key]);
        assert_eq!(node.get(&format!("/data?prefix={prefix}&count_only=true")).unwrap().body["count"], 1);
    }
}

#[test]
fn a_key_is_a_resource_in_quorum_mode() {
    let cluster = Cluster::start(2, 1, &[]);
    check_resource(&cluster.nodes[0], "");
    assert_eq!(ask(cluster.nodes[1].addr(), "PUT", "/kv/k", JSON, "1").status, 421);
}

#[test]
fn a_key_is_a_resource_on_any_raft_member() {
    let members = Members::started(3, &FRIENDS);
    // Another member may not have applied a write yet that it has passed on to the leader.
    members.nodes.iter().for_each(|node| check_resource(node, "?consistency=linearizable"));
    let leader = &members.nodes[members.leader()];
    check_listings(leader, 3);
    check_friends(leader);
}

/// What a listing holds, at a node that knows the outcome of its own writes.
fn check_listings(node: &Process, count: usize) {
    let addr = node.addr();
    let put = |key: &str| {
        let stored = ask(addr, "PUT", &format!("/kv/{key}"), JSON, "{}");
        assert_eq!(stored.status, 200, "{}", stored.body);
        stored.json()["version"].clone()
    };
    let list = |query: &str| ask(addr, "GET", &format!("/data?{query}"), "", "");
    let first = put("user/000");
    (1..count).for_each(|nth| drop(put(&format!("user/{nth:03}"))));
    put("other");
    for (query, entry) in [
        ("keys_only=true", json!({"version": first})),
        ("keys_only=false&count_only=false", json!({"value": {}, "version": first})),
    ] {
        let page = list(&format!("prefix=user/&limit=1&{query}")).json();
        assert_eq!((&page["data"], &page["next"]), (&json!({"user/000": entry}), &json!("user/000")));
    }
    let counted = list("prefix=user/&count_only=true").json();
    assert_eq!((&counted["count"], counted.get("data")), (&json!(count), None));
    assert_eq!(list("count_only=true").json()["count"], count + 1);
    for wrong in ["count_only=true&limit=5", "count_only=true&keys_only=true", "count_only=2", "keys_only="] {
        assert_eq!(list(wrong).status, 400, "{wrong}");
    }
}

#[test]
fn listings_have_no_values_if_nobody_wants_them() {
    check_listings(&Cluster::start(1, 1, &[]).nodes[0], 600);
}

const FRIENDS: [(&str, &str); 1] = [("CORS_ORIGINS", "https://app.example.org,http://localhost:3000")];
const FRIEND: &str = "origin: https://app.example.org\r\n";
const PREFLIGHT: &str = "access-control-request-method: PUT\r\naccess-control-request-headers: if-match\r\n";

/// What a browser learns from a node with the settings [`FRIENDS`].
fn check_friends(node: &Process) {
    let addr = node.addr();
    let origin = |answer: &Raw| answer.header("access-control-allow-origin").map(str::to_owned);
    let allowed = ask(addr, "OPTIONS", "/kv/k", &format!("{FRIEND}{PREFLIGHT}"), "");
    assert_eq!(origin(&allowed).as_deref(), Some("https://app.example.org"), "{}", allowed.head);
    for (header, names) in [
        ("access-control-allow-methods", &["put", "delete"][..]),
        (
            "access-control-allow-headers",
            &["if-match", "idempotency-key", "last-event-id", "traceparent", "x-consul-token"],
        ),
    ] {
        let listed = allowed.header(header).unwrap();
        assert!(names.iter().all(|name| listed.contains(name)), "{header}: {listed}");
    }
    let stored = ask(addr, "PUT", "/kv/k", &format!("{JSON}{FRIEND}"), "1");
    assert_eq!((stored.status, origin(&stored).as_deref()), (200, Some("https://app.example.org")));
    let exposed = stored.header("access-control-expose-headers").unwrap();
    for name in [
        "etag",
        "expires-in-ms",
        "retry-after",
        "idempotency-replayed",
        "x-consul-index",
        "x-consul-knownleader",
    ] {
        assert!(exposed.contains(name), "{name} is not in {exposed}");
    }
    let other = ask(addr, "GET", "/kv/k", "origin: https://evil.example.com\r\n", "");
    assert_eq!(origin(&other), None, "the browser keeps the answer from that page");
}

#[test]
fn pages_of_other_sites_are_let_in_by_name() {
    let closed = Cluster::start(1, 1, &[]);
    let addr = closed.nodes[0].addr();
    assert_eq!(ask(addr, "GET", "/data", FRIEND, "").header("access-control-allow-origin"), None);
    assert_eq!(ask(addr, "OPTIONS", "/kv/k", &format!("{FRIEND}{PREFLIGHT}"), "").status, 405);
    check_friends(&Cluster::start(1, 1, &FRIENDS).nodes[0]);
}
