//! Details of Consul's API that its clients count on.

use std::collections::BTreeSet;
use std::io::Write;
use std::net::TcpStream;

use serde_json::{Value, json};

use crate::support::consul::{Consul, ask, done, index_of, session};
use crate::support::processes::until;
use crate::support::raw::exchange;

/// Keeps out `/app/a` as a silent miss of `app/a`, a redirect that passes for a write, and stored keys that no URL reaches.
#[test]
fn doubled_slashes_are_merged_unless_they_name_stored_keys() {
    Consul::in_both_modes(&[], |consul| {
        let node = consul.follower();
        for path in ["/v1/kv/a//b", "/v1/kv//a/b", "//v1//kv/a///b"] {
            for query in ["", "?recurse"] {
                assert_eq!(done(node, &format!("PUT {path}?cas=0"), path), true);
                for read in [path, "/v1/kv/a/b"] {
                    assert_eq!(ask(node, &format!("GET {read}?raw"), "").body, path);
                }
                if query.is_empty() || path == "/v1/kv//a/b" {
                    done(node, &format!("DELETE {path}{query}"), "");
                } else {
                    assert_eq!(ask(node, &format!("DELETE {path}{query}"), "").status, 400, "{path}");
                    assert_eq!(ask(node, "GET /v1/kv/a/b?raw", "").body, path);
                    done(node, "DELETE /v1/kv/a/b", "");
                }
            }
        }
        assert!(done(node, "PUT /v1//session/create", "")["ID"].is_string());
        assert_eq!(done(node, "DELETE /v1/kv/a//?recurse", ""), true);
        done(node, "PUT /v1/kv/a/b", "clean");
        for path in ["/v1/kv/a//", "//v1/kv/a//", "/v1/kv//"] {
            assert_eq!(ask(node, &format!("DELETE {path}?recurse"), "").status, 400, "{path}");
            assert_eq!(done(node, &format!("GET {path}?keys"), ""), json!(["a/b"]));
        }
        done(node, "PUT /v1/kv/a/%2Fb", "old");
        done(node, "PUT /v1/kv/a//b", "new");
        assert_eq!(ask(node, "GET /v1/kv/a//b?raw", "").body, "new");
        done(node, "PUT /v1/kv/a//c", "in the same tree");
        assert_eq!(done(node, "GET /v1/kv/a//?keys", ""), json!(["a//b", "a//c"]));
        done(node, "PUT /v1/kv/%2Fold/k", "");
        assert_eq!(
            ["old/new", "a/b"].map(|key| ask(node, &format!("GET /v1/kv//{key}"), "").status),
            [404, 200]
        );
        done(node, "DELETE /v1/kv//old/k", "");
        done(node, "DELETE /v1/kv/a//?recurse", "");
        assert_eq!(done(node, "GET /v1/kv/?keys", ""), json!(["a/b"]));
    });
}

/// Keeps out one tenant that overwrites another.
#[test]
fn a_tenant_is_rejected_wherever_it_is_named() {
    let consul = Consul::start("quorum", &[]);
    let node = consul.follower();
    for (name, parameter) in [("Namespace", "ns"), ("Partition", "partition")] {
        for (tenant, status) in [("other", 501), ("default", 200), ("", 200)] {
            for (line, headers, body) in [
                (&*format!("PUT /v1/kv/k?{parameter}={tenant}"), "", Value::Null),
                ("PUT /v1/kv/k", &*format!("X-Consul-{name}: {tenant}\r\n"), Value::Null),
                ("PUT /v1/session/create", "", json!({name: tenant})),
                ("PUT /v1/txn", "", json!([{"KV": {"Verb": "set", "Key": "k", name: tenant}}])),
            ] {
                assert_eq!(
                    exchange(node.addr(), line, headers, body.to_string()).status,
                    status,
                    "{line} {headers} {body}"
                );
            }
        }
    }
}

/// Keeps out a first key that a client misses, because it waits from Consul's index of an empty store.
#[test]
fn the_first_key_is_newer_than_index_1() {
    Consul::in_both_modes(&[], |consul| {
        let node = consul.follower();
        done(node, "PUT /v1/kv/k", "v");
        assert_eq!(done(node, "PUT /v1/kv/k?cas=1", "w"), false);
        let index = index_of(&ask(node, "GET /v1/kv/k?index=1", ""));
        assert_eq!(node.get(&format!("/read?key=k&min_version={index}")).unwrap().ok()["version"], index);
    });
}

/// Keeps out a holder that never took the lock.
#[test]
fn no_native_write_names_a_holder() {
    let consul = Consul::start("quorum", &[]);
    let node = &consul.cluster.nodes[0];
    let id = session(node, "");
    done(node, &format!("PUT /v1/kv/k?acquire={id}"), "held");
    let held = done(node, "GET /v1/kv/k", "");
    for (field, status) in [("$session", 400), (r"\u0024session", 400), ("$other", 200)] {
        assert_eq!(done(node, "GET /v1/kv/k", ""), held);
        let value = format!(r#"{{"$text" :"x","{field}":"{id}"}}"#);
        let fields = format!(r#""key":"k","value": {value}"#);
        for (line, body) in [
            ("PUT /kv/k", format!(" {value}\n")),
            ("POST /write", format!("{{{fields}}}")),
            ("POST /api/command", format!(r#"{{"op":"write",{fields}}}"#)),
            ("POST /txn", format!(r#"{{"then":[{{"op":"write",{fields}}}]}}"#)),
        ] {
            let response = exchange(node.addr(), line, "content-type: application/json\r\n", body);
            assert!(
                response.status == status && (status == 200 || response.body.contains("$session")),
                "{line}: {response:?}"
            );
        }
    }
}

#[test]
fn a_native_compare_and_swap_keeps_a_holder_and_names_no_other() {
    Consul::in_both_modes(&[], |consul| {
        let node = &consul.cluster.nodes[consul.leader()];
        let (id, other) = (session(node, ""), session(node, ""));
        done(node, &format!("PUT /v1/kv/k?acquire={id}"), "held");
        let held = done(node, "GET /v1/kv/k", "")[0]["ModifyIndex"].as_u64().unwrap();
        for (holder, version, status) in
            [(&other, held, 400), (&id, 0, 400), (&id, 1 << 40, 400), (&id, held, 200), (&other, held, 412)]
        {
            let body = format!(r#"{{"key":"k","value":{{"$text" :"x","$session":"{holder}"}}}}"#);
            let line = format!("POST /write?if_version={version}");
            let response = exchange(node.addr(), &line, "content-type: application/json\r\n", body);
            assert_eq!(response.status, status, "{line}: {response:?}");
        }
        let held = done(node, "GET /v1/kv/k", "")[0]["ModifyIndex"].as_u64().unwrap();
        for (holder, compared, branch, status) in [
            (&other, "k", "then", 400),
            (&id, "j", "then", 400),
            (&id, "k", "else", 400),
            (&id, "k", "then", 200),
        ] {
            let write =
                format!(r#"{{"op":"write","key":"k","value":{{"$text" :"y","$session":"{holder}"}}}}"#);
            let body = format!(r#"{{"if":[{{"key":"{compared}","version":{held}}}],"{branch}":[{write}]}}"#);
            let response = exchange(node.addr(), "POST /txn", "content-type: application/json\r\n", body);
            assert_eq!(response.status, status, "{compared} {branch}: {response:?}");
        }
        assert_eq!(ask(node, "GET /v1/kv/k?raw", "").body, "y");
        assert_eq!(done(node, "GET /v1/kv/k", "")[0]["Session"], id);
    });
}

/// Keeps out a node that is alone and names a leader, and metrics with a status that no client got.
#[test]
fn a_node_that_is_cut_off_knows_no_leader() {
    for offset in [0, 1] {
        Consul::in_both_modes(&[("WRITE_TIMEOUT", "500ms")], |consul| {
            let survivor = (consul.leader() + offset) % 3;
            let wait = |consul: &Consul, has_leader: bool| {
                let node = &consul.cluster.nodes[survivor];
                until("the node tells", || {
                    let (read, leader) =
                        (ask(node, "GET /v1/kv/k?stale", ""), done(node, "GET /v1/status/leader", ""));
                    let is_told = node.health()["version"] != 0
                        && read.header("x-consul-knownleader") == Some(&has_leader.to_string())
                        && (leader != "") == has_leader
                        && (has_leader || read.header("x-consul-lastcontact") != Some("0"));
                    is_told.then_some(()).ok_or(format!("{read:?} {leader}"))
                });
            };
            wait(consul, true);
            consul.cluster.kill(&[(survivor + 1) % 3, (survivor + 2) % 3]);
            wait(consul, false);
            let node = &consul.cluster.nodes[survivor];
            assert_eq!(ask(node, "PUT /v1/session/create", "").status, 500);
            assert_eq!(
                node.metric(r#"quorate_http_requests_total{route="/v1/session/create",code="500"}"#),
                1.0
            );
        });
    }
}

/// Keeps out a loop of blocking queries that finds no index, and spins.
#[test]
fn only_consuls_own_headers_are_spelled_as_consul_does() {
    Consul::in_both_modes(&[], |consul| {
        done(consul.follower(), "PUT /v1/kv/k", "1");
        for (node, key) in consul.cluster.nodes.iter().flat_map(|node| [(node, "k"), (node, "none?recurse")])
        {
            let mut stream = TcpStream::connect(node.addr()).unwrap();
            write!(stream, "GET /v1/kv/{key} HTTP/1.0\r\n\r\n").unwrap();
            let response = crate::support::command::text_of(&mut stream);

            let names = response.lines().skip(1).map_while(|line| Some(line.split_once(": ")?.0));
            let spelled = BTreeSet::from_iter(names.filter(|name| *name != name.to_lowercase()));
            assert_eq!(spelled, ["X-Consul-Index", "X-Consul-Knownleader", "X-Consul-Lastcontact"].into());
        }
    });
}
