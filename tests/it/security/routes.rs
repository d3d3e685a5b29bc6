//! Every route against every kind of caller.

use std::collections::BTreeSet;

use quorate::wire::PeerPath;

use super::{Caller, MODES, Secured, TOKEN_FILE, tls};
use crate::support::processes::{Process, TOKEN};

/// The least that passes.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
enum Needs {
    Nothing,
    Read,
    Write,
    Admin,
    Peer,
}
use crate::support::command::run;
use Needs::{Admin, Nothing, Peer, Read, Write};

/// The operation as `/openapi.json` names it, a target, a body, and what it needs. `KEY` stands for a key inside or outside the caller's
/// prefix, and `LEASE` for a lease of its own or of another token.
#[rustfmt::skip]
const TABLE: &[(&str, &str, &str, Needs)] = &[
    ("GET /", "/", "", Nothing),
    ("GET /dashboard/{file}", "/dashboard/page.js", "", Nothing),
    ("GET /dashboard/{directory}/{file}", "/dashboard/core/api.js", "", Nothing),
    ("GET /openapi.json", "/openapi.json", "", Nothing),
    ("GET /health", "/health", "", Nothing),
    ("GET /ready", "/ready", "", Nothing),
    ("GET /read", "/read?key=KEY", "", Read),
    ("GET /read", "/read?key=KEY&quorum=2", "", Read),
    ("GET /kv/{key}", "/kv/KEY", "", Read),
    ("GET /data", "/data?prefix=KEY", "", Read),
    ("GET /data", "/data?prefix=KEY&count_only=true", "", Read),
    ("GET /watch", "/watch?key=KEY&wait=1ms", "", Read),
    ("GET /watch", "/watch?prefix=KEY&wait=1ms", "", Read),
    ("GET /history", "/history?key=KEY", "", Read),
    ("GET /history", "/history?prefix=KEY", "", Read),
    ("GET /lease", "/lease?lease=LEASE", "", Read),
    ("GET /leases", "/leases", "", Read),
    ("POST /api/command", "/api/command", r#"{"op":"read","key":"KEY"}"#, Read),
    ("POST /txn", "/txn", r#"{"then":[{"op":"read","key":"KEY"}]}"#, Read),
    ("POST /txn", "/txn", r#"{"else":[{"op":"read","key":"KEY"}]}"#, Read),
    ("POST /txn", "/txn", r#"{"if":[{"key":"KEY","exists":true}],"then":[{"op":"read","key":"app/a"}]}"#, Read),
    ("GET /metrics", "/metrics", "", Read),
    ("GET /api/whoami", "/api/whoami", "", Read),
    ("GET /api/status", "/api/status", "", Read),
    ("GET /api/status/{node_id}", "/api/status/n2", "", Read),
    ("GET /api/logs", "/api/logs", "", Read),
    ("GET /api/events", "/api/events?none", "", Read),
    ("GET /api/load", "/api/load", "", Read),
    ("GET /predict", "/predict?prefix=KEY", "", Read),
    ("GET /predict/recommend", "/predict/recommend?max_stale=1&t_ms=1&p99_ms=9", "", Read),
    ("GET /predict/rows", "/predict/rows", "", Read),
    ("GET /faults", "/faults", "", Read),
    ("GET /config", "/config", "", Read),
    ("GET /cluster/members", "/cluster/members", "", Read),
    ("GET /api/nodes/{node_id}/{path}", "/api/nodes/n2/kv/KEY", "", Read),
    ("POST /write", "/write", r#"{"key":"KEY","value":1}"#, Write),
    ("POST /write", "/write?lease=LEASE", r#"{"key":"app/a","value":1}"#, Write),
    ("POST /delete", "/delete", r#"{"key":"KEY"}"#, Write),
    ("PUT /kv/{key}", "/kv/KEY?if_version=1", "1", Write),
    ("DELETE /kv/{key}", "/kv/KEY", "", Write),
    ("POST /delete_prefix", "/delete_prefix", r#"{"prefix":"KEY"}"#, Write),
    ("POST /increment", "/increment", r#"{"key":"KEY"}"#, Write),
    ("POST /api/command", "/api/command", r#"{"op":"write","key":"KEY","value":1}"#, Write),
    ("POST /api/command", "/api/command", r#"{"op":"delete","key":"KEY"}"#, Write),
    ("POST /txn", "/txn", r#"{"then":[{"op":"delete","key":"KEY"}]}"#, Write),
    ("POST /txn", "/txn", r#"{"else":[{"op":"write","key":"KEY","value":1}]}"#, Write),
    ("POST /txn", "/txn", r#"{"else":[{"op":"write","key":"app/a","value":1,"lease":"LEASE"}]}"#, Write),
    ("POST /lease", "/lease", r#"{"ttl":"9s"}"#, Write),
    ("POST /lease/keep_alive", "/lease/keep_alive", r#"{"lease":"LEASE"}"#, Write),
    ("POST /lease/revoke", "/lease/revoke", r#"{"lease":"LEASE"}"#, Write),
    ("POST /predict/probe", "/predict/probe", "{}", Write),
    ("POST /api/nodes/{node_id}/{path}", "/api/nodes/leader/write", r#"{"key":"KEY","value":1}"#, Write),
    ("PUT /api/nodes/{node_id}/{path}", "/api/nodes/leader/kv/KEY", "1", Write),
    ("DELETE /api/nodes/{node_id}/{path}", "/api/nodes/leader/kv/KEY", "", Write),
    ("PUT /api/nodes/{node_id}/{path}", "/api/nodes/leader/config", "[]", Admin),
    ("GET /backup", "/backup", "", Admin),
    ("POST /recover", "/recover", "[]", Admin),
    ("PUT /api/load", "/api/load", "[]", Admin),
    ("PUT /config", "/config", "[]", Admin),
    ("DELETE /faults", "/faults", "", Admin),
    ("PUT /faults/{node_id}", "/faults/nobody", "[]", Admin),
    ("DELETE /faults/{node_id}", "/faults/nobody", "", Admin),
    ("POST /cluster/members", "/cluster/members", "[]", Admin),
    ("DELETE /cluster/members/{node_id}", "/cluster/members/nobody", "", Admin),
    ("POST /cluster/leader", "/cluster/leader", "[]", Admin),
];

fn table() -> Vec<(String, &'static str, &'static str, Needs)> {
    let of_peers = PeerPath::ALL.map(|path| (format!("POST {}", path.as_str()), path.as_str(), "[]", Peer));
    TABLE
        .iter()
        .map(|(name, target, body, needs)| ((*name).to_owned(), *target, *body, *needs))
        .chain(of_peers)
        .collect()
}

fn check_complete(secured: &Secured) {
    let document = secured.root.done(secured.node(0), "GET /openapi.json", "");
    let mut operations = BTreeSet::from(["GET /openapi.json".to_owned()]);
    for (path, methods) in document["paths"].as_object().unwrap() {
        operations.extend(
            methods.as_object().unwrap().keys().map(|method| format!("{} {path}", method.to_uppercase())),
        );
    }
    let rows: BTreeSet<String> = table().into_iter().map(|row| row.0).collect();
    assert_eq!(Vec::from_iter(operations.symmetric_difference(&rows)), [""; 0], "every route needs a row");
}

/// The status of a denial; `None` if the request has reached its handler and passed its checks.
fn denial(caller: &Caller, node: &Process, request: &str, body: &str) -> (Option<u16>, String) {
    let (status, text) = caller.ask(node, request, body);
    assert!(!text.contains("tls_required\",\"message"), "{request}: {text}");
    ([401, 403].contains(&status).then_some(status), text)
}

/// Shows G22, G23.
#[test]
fn every_route_admits_exactly_the_callers_of_its_row() {
    for mode in MODES {
        let mut secured = Secured::configured(mode, &[("ALLOW_FAULTS", "1"), ("CLUSTER_TOKEN", TOKEN)]);
        let (reader, writer) =
            (secured.caller("reader", "read", &["app/"]), secured.caller("writer", "write", &["app/"]));
        secured.start();
        check_complete(&secured);
        let (root, leader) = (&secured.root, secured.wait_whole(&secured.root));
        let peer =
            Caller { tls: Some(tls(secured.folder.path(), Some("node"), true)), token: Some(TOKEN.into()) };
        let (at_leader, at_follower) = (secured.node(leader), secured.node((leader + 1) % 3));
        root.done(at_leader, "PUT /kv/other/there?quorum=all", r#""the-hidden-value""#);
        let lease_of = |caller: &Caller| {
            caller.done(at_leader, "POST /lease", r#"{"ttl":"1h"}"#)["lease"].as_str().unwrap().to_owned()
        };
        let (own_lease, foreign_lease) = (lease_of(&writer), lease_of(root));
        for (lease, is_shown) in [(&own_lease, true), (&foreign_lease, false)] {
            root.done(at_leader, &format!("PUT /kv/app/leased?lease={lease}"), "1");
            let read = writer.done(at_leader, "GET /read?key=app/leased", "");
            assert!(read["leased"] == true && read["lease"].is_string() == is_shown, "{read}");
        }
        let listed = [&reader, &writer, root].map(|caller| {
            let leases = caller.done(at_leader, "GET /leases", "").to_string();
            [&own_lease, &foreign_lease].map(|lease| leases.contains(lease))
        });
        assert_eq!(listed, [[false, false], [true, false], [true, true]]);
        for (operation, target, body, needs) in table() {
            let has_lease = [target, body].concat().contains("LEASE");
            let names_any = has_lease || [target, body].concat().contains("KEY");
            for node in [at_leader, at_follower] {
                let ask = |caller: &Caller, key: &str, lease: &str| {
                    let fill = |text: &str| text.replace("KEY", key).replace("LEASE", lease);
                    let method = operation.split(' ').next().unwrap();
                    denial(caller, node, &format!("{method} {}", fill(target)), &fill(body))
                };
                let inside = |caller: &Caller| ask(caller, "app/a", &own_lease);
                let context = format!("{mode}: {operation} as {target} {body}");
                assert_eq!(
                    inside(&root.with_token(None)).0,
                    (needs > Nothing).then_some(401),
                    "no token, {context}"
                );
                assert_eq!(inside(&root.with_token(Some("wrong"))).0, Some(401), "a wrong token, {context}");
                assert_eq!(
                    inside(&peer.with_token(None)).0,
                    (needs > Nothing).then_some(401),
                    "no peer's token, {context}"
                );
                assert_eq!(inside(&peer).0, None, "a peer, {context}");
                let too_little = Some(if needs == Peer { 401 } else { 403 });
                for caller in [root, &root.with_token(Some(TOKEN))] {
                    assert_eq!(inside(caller).0, too_little.filter(|_| needs > Admin), "an admin, {context}");
                }
                for (caller, role) in [(&reader, Read), (&writer, Write)] {
                    let (status, text) = inside(caller);
                    // The lease is the writer's.
                    let expected = too_little.filter(|_| needs > role || has_lease && role == Read);
                    assert_eq!(status, expected, "{role:?} inside, {context}: {text}");
                    assert!(!text.contains("other/") && !text.contains("hidden-value"), "{context}: {text}");
                    if names_any {
                        let outside =
                            ["other/there", "other/missing"].map(|key| ask(caller, key, &foreign_lease));
                        assert_eq!(outside[0].0, Some(403), "{role:?} outside, {context}");
                        assert_eq!(outside[0], outside[1], "{context} tells whether a key exists");
                    }
                }
            }
        }
        assert_eq!(root.done(at_leader, "GET /kv/other/there", ""), "the-hidden-value");
    }
}

#[test]
fn a_probe_gets_the_status_and_no_details() {
    let mut secured = Secured::new("quorum", &[]);
    secured.use_files(0, TOKEN_FILE);
    secured.cluster.nodes[0].start();
    let (node, nobody) = (secured.node(0), Caller::default());
    let health = crate::support::processes::until("it listens", || nobody.try_json(node, "/health"));
    assert_eq!(health, serde_json::json!({"status": "recovering"}));
    for (request, expected) in [("GET /ready", 503), ("GET /", 200)] {
        let (status, text) = nobody.ask(node, request, "");
        assert!(
            status == expected && !text.contains(&secured.node(1).addr().to_string()),
            "{request}: {status} {text}"
        );
    }
    let url = node.url();
    assert_eq!(run(&["health", "--url", &url], &[]).1, "recovering\n");
    assert!(run(&["status", "--url", &url], &[]).2.contains("QUORATE_TOKEN"));
}

/// Shows G23.
#[test]
fn without_credentials_for_peers_nobody_is_one_even_on_loopback() {
    let mut secured = Secured::new("raft", &[]);
    secured.use_files(0, TOKEN_FILE);
    secured.cluster.nodes[0].start();
    secured.node(0).wait_ready();
    for token in [None, secured.root.token.as_deref()] {
        let (status, text) =
            Caller::default().with_token(token).ask(secured.node(0), "POST /raft/hello", "{}");
        assert_eq!(status, 401);
        assert!(text.contains("PEER_TLS") && text.contains(r#""kind":"peer_tls""#), "{text}");
    }
    assert_eq!(Caller::default().ask(secured.node(0), "GET /api/status\nquorate-node: -", "").0, 401);
}
