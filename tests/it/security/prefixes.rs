//! What a token with prefixes is shown, and what the log says.

use std::io::Read;

use serde_json::json;

use super::{MODES, Secured, read_until};
use crate::support::processes::until;

/// Shows G22.
#[test]
fn nothing_that_lists_or_streams_shows_a_key_of_another_prefix() {
    for mode in MODES {
        let mut secured = Secured::configured(mode, &[]);
        let callers = [secured.caller("one", "read", &["a/"]), secured.caller("two", "write", &["a/", "c/"])];
        secured.start();
        let (root, leader) = (&secured.root, secured.node(secured.wait_whole(&secured.root)));
        let write_all = |round: u32| {
            let both = json!({"then": [{"op": "write", "key": "b/hidden-too", "value": "hidden"}, {"op": "write", "key": "c/both", "value": 1}]});
            root.done(leader, &format!("POST /txn\nidempotency-key: hidden{round}"), &both.to_string());
            root.done(leader, "POST /delete_prefix", r#"{"prefix":"b/hidden-t"}"#);
            root.done(leader, "POST /delete_prefix", r#"{"prefix":"b/hidden-nothing"}"#);
            root.done(leader, "PUT /kv/b/hidden", r#""hidden""#);
            root.done(leader, &format!("PUT /kv/a/{round}?quorum=all"), "1");
        };
        write_all(0);
        for (round, (caller, nth)) in (1..).zip(callers.iter().flat_map(|caller| [(caller, 0), (caller, 2)]))
        {
            let node = secured.node(nth);
            let open = |target: &str| caller.open(node.addr(), &format!("GET {target}"), "").unwrap().1;
            let mut streams = [open("/watch"), open("/watch?initial=true")];
            let mut events = open("/api/events");
            write_all(round);
            let own = format!("\"a/{round}\"");
            let mut shown = Vec::from_iter(streams.iter_mut().map(|stream| read_until(stream, &[&own])));
            shown.push(read_until(&mut events, &[&own, "event: log"]));
            // The leader shows only a sample of the writes.
            until("a write of its own is shown in flight", || {
                write_all(round);
                root.done(leader, "PUT /kv/a/0", "1");
                shown.push(read_until(&mut events, &["event: status"]));
                shown.iter().any(|text| text.contains("event: flight")).then_some(()).ok_or_else(String::new)
            });
            let logs_at = if mode == "raft" { node } else { leader };
            for (node, target) in [
                (node, "/data"),
                (node, "/predict/rows"),
                (logs_at, "/api/logs"),
                (logs_at, "/history"),
                (node, "/watch?from=2&wait=1s"),
            ] {
                let text =
                    until("it has its own keys", || match caller.ask(node, &format!("GET {target}"), "") {
                        (200, text) if text.contains("\"a/0\"") => Ok(text),
                        other => Err(format!("{target}: {other:?}")),
                    });
                shown.push(text);
            }
            shown.iter().for_each(|text| assert!(!text.contains("hidden"), "{mode}: {text}"));
        }
        let count = |nth: usize| callers[nth].done(leader, "GET /data?count_only=true", "")["count"].take();
        assert_eq!([count(0), count(1)], [5, 6]);
        let page = callers[1].done(leader, "GET /data?after=a/4&limit=1", "");
        assert!(page["data"]["c/both"].is_object() && page["next"].is_null(), "{page}");
        assert_eq!(callers[1].ask(leader, "GET /data?prefix=_quorate", "").0, 403);
        assert_eq!(callers[1].ask(leader, "POST /delete_prefix", r#"{"all":true}"#).0, 403);
    }
}

#[test]
fn an_idempotency_key_belongs_to_a_name_and_outlives_its_token() {
    for mode in MODES {
        let mut secured = Secured::configured(mode, &[]);
        let (one, other) = (secured.caller("one", "write", &[]), secured.caller("other", "write", &[]));
        let rotated = one.with_token(Some(secured.command(&["token", "rotate", "--name", "one"]).trim()));
        let reader = secured.caller("reader", "read", &[]);
        secured.start();
        let node = secured.node(if mode == "raft" { 2 } else { 0 });
        let versions = [&one, &other, &rotated]
            .map(|caller| caller.done(node, "PUT /kv/k\nidempotency-key: same", "1")["version"].take());
        assert!(versions[0] != versions[1] && versions[0] == versions[2], "{versions:?}");
        assert_eq!(
            reader.ask(node, "POST /txn\nidempotency-key: k", r#"{"then":[{"op":"read","key":"k"}]}"#).0,
            403
        );
    }
}

#[test]
fn the_streams_of_a_revoked_token_end_and_those_of_others_go_on() {
    let mut secured = Secured::configured("quorum", &[]);
    let (revoked, kept) = (secured.caller("revoked", "read", &[]), secured.caller("kept", "read", &[]));
    secured.start();
    let follower = secured.node(1).addr();
    let open = |target: &str| revoked.open(follower, &format!("GET {target}"), "").unwrap().1;
    let (streams, mut going_on) =
        ([open("/watch"), open("/api/events")], kept.open(follower, "GET /watch", "").unwrap().1);
    std::thread::scope(|scope| {
        let poll =
            scope.spawn(|| revoked.try_ask(follower, "GET /watch?wait=10m", "").map(|(status, _)| status));
        secured.command(&["token", "revoke", "--name", "revoked"]);
        assert_eq!(poll.join().unwrap().unwrap(), 401);
    });
    secured.root.done(secured.node(0), "PUT /kv/afterwards", "1");
    read_until(&mut going_on, &["afterwards"]);
    for mut stream in streams {
        let mut text = String::new();
        let end = stream.read_to_string(&mut text).map_err(|error| error.kind());
        assert!(end != Err(std::io::ErrorKind::WouldBlock) && !text.contains("afterwards"), "{end:?} {text}");
    }
    assert_eq!(revoked.ask(secured.node(1), "GET /data", "").0, 401);
}

#[test]
fn the_log_has_a_line_for_each_denied_or_administrative_request_and_no_secret() {
    for mode in MODES {
        let mut secured = Secured::configured(
            mode,
            &[("LOG", "trace,openraft=debug"), ("CLUSTER_TOKEN", "a-secret-of-nodes")],
        );
        let app = secured.caller("app", "write", &["app/"]);
        let logs = [0, 1, 2].map(|nth| secured.path(&format!("log{nth}")));
        for (node, log) in secured.cluster.nodes.iter_mut().zip(&logs) {
            node.start_with_log(std::fs::File::create(log).unwrap().into());
        }
        let leader = secured.node(secured.wait_whole(&secured.root));
        app.done(secured.node(1), "PUT /api/nodes/leader/kv/app/a?quorum=all", r#""a-secret-value""#);
        app.done(
            leader,
            "POST /txn\nidempotency-key: k",
            r#"{"then":[{"op":"write","key":"app/b","value":"a-secret-value"}]}"#,
        );
        assert_eq!(app.ask(leader, "POST /txn", r#"{"then":"a-secret-value"}"#).0, 400);
        for _ in 0..30 {
            assert_eq!(app.ask(leader, "PUT /kv/other", r#""a-secret-value""#).0, 403);
        }
        assert_eq!(app.with_token(Some("a-secret-typo")).ask(leader, "GET /data", "").0, 401);
        assert_eq!(app.ask(leader, "GET /backup", "").0, 403);
        assert_eq!(secured.root.ask(leader, "GET /backup", "").0, 200);
        secured.cluster.nodes.iter().for_each(|node| node.terminate());
        secured.cluster.nodes.iter_mut().for_each(|node| assert!(node.exit().success()));
        let log = logs.map(|log| std::fs::read_to_string(log).unwrap()).concat();
        let audit: Vec<&str> = log.lines().filter(|line| line.contains("audit: ")).collect();
        let count =
            |parts: &[&str]| audit.iter().filter(|line| parts.iter().all(|part| line.contains(part))).count();
        let counts = [
            count(&["denied", "token=\"app\"", "PUT", "/kv/{*key}", "403", "from=127.0.0.1:"]),
            count(&["denied", "/data", "401"]),
            count(&["denied", "token=\"app\"", "/backup"]),
            count(&["administrative", "token=\"root\"", "/backup", "200"]),
            count(&["audit: change", "token=\"app\"", "app/"]),
        ];
        assert_eq!((counts, audit.len()), ([30, 1, 1, 1, 2], 35), "{audit:#?}");
        let key = std::fs::read_to_string(secured.path("node.key")).unwrap();
        for secret in ["a-secret-", "qt_", key.lines().nth(1).unwrap()] {
            assert_eq!(log.lines().find(|line| line.contains(secret)), None, "{mode}");
        }
    }
}

/// Shows G22.
#[test]
fn an_empty_list_of_prefixes_grants_no_key() {
    let mut secured = Secured::configured("quorum", &[]);
    let app = secured.caller("app", "write", &["app/"]);
    let text = std::fs::read_to_string(secured.path("tokens")).unwrap();
    std::fs::write(secured.path("tokens"), text.replace(r#""app/""#, "")).unwrap();
    secured.start();

    let write = r#"{"key":"app/k","value":1}"#;
    secured.root.done(secured.node(0), "POST /write", write);
    for (request, body) in
        [("GET /read?key=app/k", ""), ("GET /data", ""), ("GET /history", ""), ("POST /write", write)]
    {
        let (status, text) = app.ask(secured.node(0), request, body);
        assert!(status == 403 && text.contains("may use no key"), "{request}: {text}");
    }
    assert_eq!(app.done(secured.node(0), "GET /api/whoami", "")["all_keys"], false);

    secured.command(&["token", "rotate", "--name", "app"]);
    assert_eq!(secured.command(&["token", "list"]).matches("(no keys)").count(), 2);
}
