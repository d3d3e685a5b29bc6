//! Tokens on the routes of Consul's API, over TLS, at a node that does not lead.

use serde_json::json;

use super::{MODES, Secured};

#[test]
fn a_token_reaches_only_its_prefixes_and_its_sessions_and_is_never_logged() {
    for mode in MODES {
        let mut secured =
            Secured::configured(mode, &[("CONSUL_API", "1"), ("LOG", "info,quorate::http=debug")]);
        let (app, reader) =
            (secured.caller("app", "write", &["a/", "/c/"]), secured.caller("reader", "read", &[]));
        secured.start();
        let (root, node) = (&secured.root, secured.node((secured.wait_whole(&secured.root) + 1) % 3));
        let (token, anonymous) = (app.token.clone().unwrap(), app.with_token(None));
        let [own, foreign] = [&app, root]
            .map(|caller| caller.done(node, "PUT /v1/session/create", "")["ID"].as_str().unwrap().to_owned());
        root.done(node, "PUT /v1/kv/b/hidden", "hidden");
        assert_eq!(anonymous.done(node, &format!("PUT /v1/kv/a/1?acquire={own}&token={token}"), "1"), true);
        assert_eq!(
            anonymous.done(node, &format!("GET /v1/kv/?keys\nx-consul-token: {token}"), ""),
            json!(["a/1"])
        );
        assert_eq!(app.done(node, "GET /v1/kv/?keys&separator=/", ""), json!(["a/"]));
        for (written, stored) in [("/a//3", "a/3"), ("/c/1", "%2Fc/1")] {
            app.done(node, &format!("PUT /v1/kv/{written}"), "3");
            assert_eq!(root.done(node, &format!("GET /v1/kv/{stored}?raw"), ""), 3);
        }
        let listed =
            |caller: &super::Caller| caller.done(node, "GET /v1/session/list", "").as_array().unwrap().len();
        assert_eq!([listed(&app), listed(&reader)], [1, 2]);

        let txn = |verb: &str, key: &str| {
            json!([{"KV": {"Verb": verb, "Key": key, "Session": foreign}}]).to_string()
        };
        reader.done(node, "PUT /v1/txn", &txn("get", "b/hidden"));
        for (caller, request, body) in [
            (&anonymous, "GET /v1/kv/a/1".to_owned(), String::new()),
            (&anonymous, "GET /v1/agent/self".to_owned(), String::new()),
            (&anonymous, format!("GET /v1/kv/a/1?token={token}%00"), String::new()),
            (&anonymous, format!("GET /v1/kv/b/hidden?token={token}"), String::new()),
            (&app, "GET /v1/kv/b?recurse".to_owned(), String::new()),
            (&app, "PUT /v1/kv/b/hidden".to_owned(), String::new()),
            (&app, "PUT /v1/kv//b//hidden".to_owned(), String::new()),
            (&app, "DELETE /v1/kv//a?recurse".to_owned(), String::new()),
            (&anonymous, "GET //v1/kv/a/1".to_owned(), String::new()),
            (&app, "DELETE /v1/kv/a?recurse".to_owned(), String::new()),
            (&app, format!("PUT /v1/kv/a/2?acquire={foreign}"), String::new()),
            (&app, format!("PUT /v1/kv/a/2?release={foreign}"), String::new()),
            (&app, format!("PUT /v1/session/renew/{foreign}"), String::new()),
            (&app, format!("PUT /v1/session/destroy/{foreign}"), String::new()),
            (&app, format!("GET /v1/session/info/{foreign}"), String::new()),
            (&app, "PUT /v1/txn".to_owned(), txn("check-not-exists", "b/hidden")),
            (&app, "PUT /v1/txn".to_owned(), txn("delete-tree", "")),
            (&app, "PUT /v1/txn".to_owned(), txn("lock", "a/2")),
            (&reader, "PUT /v1/txn".to_owned(), txn("set", "a/2")),
            (&reader, "DELETE /v1/kv/a/1".to_owned(), String::new()),
            (&reader, "PUT /v1/session/create".to_owned(), String::new()),
        ] {
            let (status, text) = caller.ask(node, &request, &body);
            assert!(status == 403 && !text.starts_with('{'), "{mode}: {request} {body}: {status} {text}");
        }
        assert_eq!(app.done(node, &format!("PUT /v1/session/destroy/{own}"), ""), true);
        node.wait_for_log("audit: denied");
        assert!(node.log().contains("status=403") && !node.log().contains("status=401"), "{}", node.log());
        secured.cluster.nodes.iter().for_each(|node| assert!(!node.log().contains(&token)));
    }
}
