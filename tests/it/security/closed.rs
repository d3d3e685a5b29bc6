//! A node with `CLUSTER_TOKEN` and without `AUTH_FILE`: it asks every client for that token.

use super::{Caller, MODES, Secured, TOKEN_FILE};
use crate::support::command::run;
use crate::support::members::Members;
use crate::support::processes::{TOKEN, until};

const BEYOND_LOOPBACK: (&str, &str) = ("HOST", "0.0.0.0");
/// The default, which the nodes of other tests do not have.
const CLOSED: (&str, &str) = ("ALLOW_ANONYMOUS", "");
const WRITE: &str = r#"{"key":"k","value":"secret"}"#;

fn holder() -> Caller {
    Caller::default().with_token(Some(TOKEN))
}

fn start(secured: &mut Secured) -> usize {
    for node in &mut secured.cluster.nodes {
        node.set("ADVERTISE", &node.url());
        node.set("CLUSTER_TOKEN", TOKEN);
        node.start();
    }
    secured.wait_whole(&holder())
}

#[test]
fn a_stranger_gets_nothing_and_is_told_which_token_to_send() {
    for mode in MODES {
        let mut secured = Secured::new(mode, &[CLOSED, ("CONSUL_API", "1")]);
        let leader = start(&mut secured);
        holder().done(secured.node(leader), "POST /write", WRITE);

        for node in &secured.cluster.nodes {
            for stranger in [Caller::default(), Caller::default().with_token(Some("guessed"))] {
                for (request, body) in [
                    ("GET /read?key=k", ""),
                    ("GET /data", ""),
                    ("GET /watch?from=0&wait=0", ""),
                    ("GET /api/logs", ""),
                    ("GET /metrics", ""),
                    ("POST /write", WRITE),
                    ("POST /delete_prefix", r#"{"prefix":"k"}"#),
                ] {
                    let (status, text) = stranger.ask(node, request, body);
                    assert!(status == 401 && text.contains("Bearer <CLUSTER_TOKEN>"), "{request}: {text}");
                }
                assert_eq!(stranger.ask(node, "GET /v1/kv/k", "").0, 403);
            }
            assert_eq!(Caller::default().ask(node, "GET /ready", "").0, 200);

            let (_, login) = Caller::default().ask(node, "GET /", "");
            assert!(
                login.contains("requires the nodes' <code>CLUSTER_TOKEN") && !login.contains("token new")
            );
        }
        assert_eq!(holder().done(secured.node(leader), "GET /read?key=k", "")["value"], "secret");
    }
}

#[test]
fn allow_anonymous_opens_only_the_keys_and_only_without_a_file() {
    let mut secured = Secured::new("quorum", &[BEYOND_LOOPBACK, ("ALLOW_ANONYMOUS", "1")]);
    secured.use_files(1, TOKEN_FILE);
    start(&mut secured);

    let stranger = Caller::default();
    stranger.done(secured.node(0), "POST /write", WRITE);
    assert_eq!(stranger.ask(secured.node(0), "GET /backup", "").0, 401);
    assert_eq!(stranger.ask(secured.node(1), "GET /read?key=k", "").0, 401);
    assert!(stranger.ask(secured.node(1), "GET /", "").1.contains("quorate token new"));
}

#[test]
fn a_token_in_a_file_protects_the_keys_too() {
    let mut secured = Secured::new("quorum", &[CLOSED, ("CLUSTER_TOKEN", "")]);
    std::fs::write(secured.path("cluster"), TOKEN).unwrap();
    secured.use_files(1, &[("CLUSTER_TOKEN_FILE", "cluster")]);
    secured.cluster.nodes[1].start();

    until("the token is accepted", || holder().try_json(secured.node(1), "/api/whoami"));
    assert_eq!(Caller::default().ask(secured.node(1), "GET /data", "").0, 401);
}

#[test]
fn the_token_of_the_compose_files_neither_protects_the_keys_nor_pretends_to() {
    let public = ("CLUSTER_TOKEN", "local-only");
    let members = Members::started(1, &[CLOSED, public]);
    Caller::default().done(&members.nodes[0], "POST /write", WRITE);
    assert_eq!(Caller::default().ask(&members.nodes[0], "GET /backup", "").0, 401);

    let (code, _, stderr) = run(&["serve"], &[("ROLE", "follower"), public, ("ALLOW_ANONYMOUS", "0")]);
    assert!(code == 2 && stderr.contains("local-only is no secret"), "{code}: {stderr}");
}

/// A cluster is like this while it is upgraded.
#[test]
fn closed_and_open_nodes_relay_to_each_other_and_apply_a_retry_once() {
    let mut secured = Secured::new("raft", &[CLOSED]);
    secured.cluster.nodes[0].set("ALLOW_ANONYMOUS", "1");
    start(&mut secured);

    for (from, to) in [(0, 1), (1, 0)] {
        let relayed = format!("/api/nodes/n{to}/api/status");
        let status = until("it is relayed", || holder().try_json(secured.node(from), &relayed));
        assert_eq!(status["node_id"], format!("n{to}"));
    }
    let write = |nth| holder().done(secured.node(nth), "POST /write\nidempotency-key: once", WRITE);
    assert_eq!(write(0)["version"], write(1)["version"]);
}
