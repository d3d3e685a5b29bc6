//! `PEERS` as one DNS name of all members. Each node has a loopback address, and a mount namespace whose `/etc/hosts` is its only DNS.

use std::fs;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::os::unix::fs::PermissionsExt;

use serde_json::{Value, json};
use tokio::net::TcpSocket;

use super::addresses::waits_for;
use super::replicas::wait_kinds;
use crate::support::command::run;
use crate::support::members::Members;
use crate::support::processes::{PROGRAM, until};

const THREE: &[&str] = &["voter", "voter", "voter"];

/// Not started. `PEERS` is `all.test`, which does not resolve yet, and node N advertises `nN.all.test`.
fn behind_one_name(count: usize, settings: &[(&str, &str)]) -> Members {
    // A new connection needs a lookup and perhaps a handshake, which a busy machine does not finish within the default timeouts.
    let timeouts = [
        ("ELECTION_TIMEOUT_MIN", "400ms"),
        ("ELECTION_TIMEOUT_MAX", "1200ms"),
        ("HEARTBEAT_INTERVAL", "200ms"),
    ];
    let mut members = Members::new(count, &[&timeouts, settings].concat());
    let folder = members.folder().to_owned();
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("nsswitch.conf"), "hosts: files\n").unwrap();
    let port = members.nodes[0].addr().port();
    for nth in 0..count {
        members.move_to_host(nth, Ipv4Addr::new(127, 0, 1, 1 + nth as u8));
        let (node, program) = (&mut members.nodes[nth], folder.join(format!("start{nth}")));
        let mounts = format!(
            "mount --bind {0}/hosts{nth} /etc/hosts && mount --bind {0}/nsswitch.conf /etc/nsswitch.conf",
            folder.display()
        );
        let script =
            format!("#!/bin/sh\nexec unshare -rm sh -c '{mounts} && exec \"$0\" \"$@\"' {PROGRAM} \"$@\"\n");
        // Copied by another process: a file that a thread of this one has just written may still be busy in a fork.
        fs::write(folder.join("script"), script).unwrap();
        fs::set_permissions(folder.join("script"), fs::Permissions::from_mode(0o755)).unwrap();
        assert!(
            std::process::Command::new("cp")
                .arg(folder.join("script"))
                .arg(&program)
                .status()
                .unwrap()
                .success()
        );
        node.program = program.to_string_lossy().into_owned();
        node.set("RESOLV_MULTI", "on");
        node.set("PEERS", &format!("all.test:{port}"));
        node.set("ADVERTISE", &format!("n{nth}.all.test:{port}"));
    }
    resolve(&members, &members.all(), &[], "");
    members
}

/// At the nodes `at`, `all.test` resolves to the nodes `listed` from now on, and to the address `also`.
fn resolve(members: &Members, at: &[usize], listed: &[usize], also: &str) {
    let address = |nth: usize| members.nodes[nth].addr().ip();
    let own = members.all().into_iter().map(|nth| format!("{} n{nth}.all.test\n", address(nth)));
    let shared = listed.iter().map(|nth| address(*nth).to_string()).chain([also.to_owned()]);
    let shared = shared.filter(|address| !address.is_empty()).map(|address| format!("{address} all.test\n"));
    let hosts: String = own.chain(shared).collect();
    at.iter().for_each(|nth| fs::write(members.folder().join(format!("hosts{nth}")), &hosts).unwrap());
}

fn cluster_id(members: &Members, node: usize) -> Value {
    members.nodes[node].health()["cluster_id"].clone()
}

/// Keeps out a name that counts as one node, a node that counts twice, certificates that must name addresses, and a wiped member that
/// forms a second cluster while DNS lists only itself.
#[test]
#[ignore = "needs user namespaces: run scripts/test_full.sh"]
fn one_name_forms_and_keeps_a_cluster_with_mutual_tls_and_a_replica() {
    let mut members = behind_one_name(4, &[("EXPECT_NODES", "3")]);
    let (all, certs) = (members.all(), members.folder().join("certs"));
    let holders = ["n0=n0.all.test", "n1=n1.all.test", "n2=n2.all.test", "n3=n3.all.test"];
    let (code, _, stderr) = run(&[&["certs", "--dir", certs.to_str().unwrap()], &holders[..]].concat(), &[]);
    assert_eq!(code, 0, "{stderr}");
    for (nth, node) in members.nodes.iter_mut().enumerate() {
        node.set("PEER_TLS_CERT", certs.join(format!("n{nth}.pem")).to_str().unwrap());
        node.set("PEER_TLS_KEY", certs.join(format!("n{nth}.key")).to_str().unwrap());
        node.set("PEER_TLS_CA", certs.join("ca.pem").to_str().unwrap());
    }
    members.nodes[3].set("VOTER", "0");
    members.restart(&all);
    waits_for(&members, 0, &["all.test", "cannot be resolved"]);
    resolve(&members, &[0, 1, 3], &[0, 1, 3], "");
    waits_for(&members, 0, &["leads to 2 nodes"]);
    // An IPv6 address of one of them, on which it does not listen.
    let silent = TcpSocket::new_v6().ok();
    let port = members.nodes[0].addr().port();
    let is_held =
        silent.as_ref().is_some_and(|socket| socket.bind((Ipv6Addr::LOCALHOST, port).into()).is_ok());
    resolve(&members, &all, &all, if is_held { "::1" } else { "" });
    let kinds = [THREE, &["replica"]].concat();
    wait_kinds(&members, &kinds);
    until("a write is acknowledged", || {
        let response = members.nodes[3].post("/write", &json!({"key": "k", "value": [1]}))?;
        if response.status == 200 { Ok(()) } else { Err(format!("{response:?}")) }
    });
    let formed = cluster_id(&members, 0);

    members.kill(&all);
    fs::remove_dir_all(members.folder().join("n0")).unwrap();
    all.iter().for_each(|nth| members.move_to_host(*nth, Ipv4Addr::new(127, 0, 2, 1 + *nth as u8)));
    resolve(&members, &all, &[0], "");
    members.restart(&all);
    waits_for(&members, 0, &["leads to 1 nodes"]);
    resolve(&members, &all, &all, "");
    wait_kinds(&members, &kinds);
    assert_eq!(members.converged(&all)["k"].1, 1);
    assert_eq!(cluster_id(&members, 0), formed);
}

/// Keeps out a cluster for each group of `EXPECT_NODES` that DNS shows.
#[test]
#[ignore = "needs user namespaces: run scripts/test_full.sh"]
fn nodes_that_see_different_addresses_form_one_cluster() {
    let mut members = behind_one_name(5, &[("EXPECT_NODES", "3")]);
    let all = members.all();
    resolve(&members, &all, &all, "");
    members.restart(&all);
    all.iter().for_each(|node| waits_for(&members, *node, &["leads to 5 nodes"]));
    // The two with the smallest storage ids are each the first of a group, and share only the last node.
    let mut by_id = all.clone();
    by_id.sort_by_key(|node| members.nodes[*node].health()["storage_id"].as_u64());
    let [one, other, with_one, with_other, shared] = by_id[..] else { unreachable!() };
    // It responds to both at the same moment, or they try again.
    members.nodes[shared].freeze();
    resolve(&members, &[one, with_one], &[one, with_one, shared], "");
    resolve(&members, &[other, with_other], &[other, with_other, shared], "");
    for founder in [one, other] {
        waits_for(&members, founder, &["do not respond"]);
    }
    members.nodes[shared].thaw();
    // If each has learned of the other, both wait.
    until("they have decided", || {
        let healths = [one, other].map(|node| members.nodes[node].health());
        let is_decided = |health: &Value| {
            health["cluster_id"].is_string() || health["message"].to_string().contains("leads to 4 nodes")
        };
        if healths.iter().all(is_decided) { Ok(()) } else { Err(format!("{healths:?}")) }
    });
    let mut formed: Vec<Value> =
        all.iter().map(|node| cluster_id(&members, *node)).filter(Value::is_string).collect();
    formed.dedup();
    assert!(formed.len() <= 1, "{formed:?}");
}

/// Keeps out a founder that waits for its own address.
#[test]
#[ignore = "needs user namespaces: run scripts/test_full.sh"]
fn a_backup_is_restored_behind_one_name() {
    let mut members = behind_one_name(3, &[]);
    let all = members.all();
    let backup = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/released/2e27b1b/raft.backup");
    members.nodes[0].set("BOOTSTRAP", "1");
    members.nodes[0].set("RESTORE_FROM", backup);
    resolve(&members, &all, &all, "");
    members.restart(&all);
    members.nodes[0].wait_for_log("restored: a new cluster");
    wait_kinds(&members, THREE);
    assert!(members.nodes[2].health()["version"].as_u64() > Some(0));
}
