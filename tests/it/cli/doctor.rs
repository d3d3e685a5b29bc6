//! `quorate doctor` against real nodes. What cannot be made real is a real node's response with one part changed.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::features::state_hash::write_with_fault;
use crate::support::command::{quorate, run};
use crate::support::forgetful_disk::ForgetfulDisk;
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, until};
use crate::support::proxy::Proxies;
use crate::support::slow_links::SlowLink;
use crate::support::terminal::Terminal;

const CHECKS: [&str; 13] = [
    "nodes",
    "writes",
    "network",
    "sync",
    "disk",
    "store",
    "config",
    "hashes",
    "backup",
    "certificates",
    "access",
    "rollback",
    "history",
];
/// A busy machine must not make a node count as down.
const PATIENT: (&str, &str) = ("MAX_MISSED_HEARTBEATS", "20");
/// The default would need more than the 64 MiB of a container's `/dev/shm`.
const SMALL_LOG: (&str, &str) = ("SNAPSHOT_EVERY_BYTES", "1MiB");

/// The command with its options.
struct Doctor(Vec<String>);

impl Doctor {
    fn at(url: &str) -> Doctor {
        Doctor(vec!["doctor".into(), "--url".into(), url.into()])
    }

    fn with(&self, more: &[&str]) -> Doctor {
        Doctor(self.0.iter().cloned().chain(more.iter().map(|arg| (*arg).to_owned())).collect())
    }

    fn run(&self) -> (i32, String, String) {
        run(&Vec::from_iter(self.0.iter().map(String::as_str)), &[])
    }

    /// Waits for a report in which each of these checks has this status, and this text in its detail or advice.
    fn finds(&self, expected: &[(&str, &str, &str)]) -> Value {
        until(&format!("the doctor finds {expected:?}"), || {
            let (code, stdout, stderr) = self.with(&["--json"]).run();
            let report: Value = serde_json::from_str(&stdout).map_err(|_| stderr)?;
            let checks = report["checks"].as_array().unwrap();
            assert_eq!(Vec::from_iter(checks.iter().map(|check| &check["name"])), CHECKS);
            let is_bad = checks.iter().any(|check| check["status"] == "bad");
            assert_eq!((code, report["status"] == "bad"), (i32::from(is_bad), is_bad), "{report}");
            assert!(
                checks.iter().all(|check| (check["status"] == "ok") == check["advice"].is_null()),
                "{report}"
            );
            let is_found = |(name, status, text): &(&str, &str, &str)| {
                let check = checks.iter().find(|check| check["name"] == *name).unwrap();
                check["status"] == *status
                    && format!("{} {}", check["detail"], check["advice"]).contains(text)
            };
            if expected.iter().all(is_found) {
                return Ok(report);
            }
            std::thread::sleep(Duration::from_millis(100));
            Err(stdout)
        })
    }
}

/// A directory whose syncs and free space do not depend on the machine's disk.
fn directory_in_memory() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").unwrap()
}

fn check_secured(is_raft: bool) {
    let directory = directory_in_memory();
    let path = |name: &str| directory.path().join(name).to_string_lossy().into_owned();
    let command = |args: &[&str]| {
        let (code, stdout, stderr) = run(args, &[]);
        assert_eq!(code, 0, "{stderr}");
        stdout.trim_end().to_owned()
    };
    command(&["certs", "--dir", &path(""), "node"]);
    let token = command(&["token", "new", "--file", &path("tokens"), "--name", "reader", "--role", "read"]);
    let writer = command(&["token", "new", "--file", &path("tokens"), "--name", "writer", "--role", "write"]);
    let (cert, key, ca, tokens, backups) =
        (path("node.pem"), path("node.key"), path("ca.pem"), path("tokens"), path("backups"));
    std::fs::create_dir(&backups).unwrap();
    let settings = [
        ("TLS_CERT", &*cert),
        ("TLS_KEY", &key),
        ("PEER_TLS_CERT", &cert),
        ("PEER_TLS_KEY", &key),
        ("PEER_TLS_CA", &ca),
        ("AUTH_FILE", &tokens),
        ("BACKUP_DIR", &backups),
        PATIENT,
    ];
    let mut cluster = match is_raft {
        true => Cluster::members(3, directory.path(), &[&settings[..], &[SMALL_LOG]].concat()),
        false => Cluster::with_disks(2, 1, directory.path(), &[&settings[..], &[SMALL_LOG]].concat()),
    };
    cluster.nodes.iter_mut().for_each(Process::start);
    // Enough syncs that a slow one at the start is not the median.
    let url = format!("https://{}", cluster.nodes[0].addr());
    let put = [
        "put",
        "k",
        "1",
        "--quorum",
        "2",
        "--durability",
        "disk",
        "--url",
        &url,
        "--ca",
        &ca,
        "--token",
        &writer,
    ];
    for _ in 0..5 {
        until("all nodes store a write", || match run(&put, &[]) {
            (0, ..) => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }
    let anonymous = |node: &Process| Doctor::at(&format!("https://{}", node.addr())).with(&["--ca", &ca]);
    for node in &cluster.nodes {
        anonymous(node).with(&["--token", &token]).finds(&CHECKS.map(|name| (name, "ok", "")));
    }
    let doctor = anonymous(&cluster.nodes[1]).with(&["--token", &token]);
    let text = until("all is ok", || match doctor.with(&["--strict"]).run() {
        (0, text, _) => Ok(text),
        other => Err(format!("{other:?}")),
    });
    let starts = text.lines().map(|line| Vec::from_iter(line.split_whitespace().take(2)));
    assert_eq!(Vec::from_iter(starts), CHECKS.map(|name| ["ok", name]), "{text}");

    for denied in [anonymous(&cluster.nodes[1]), anonymous(&cluster.nodes[1]).with(&["--token", "wrong"])] {
        let (code, stdout, stderr) = denied.run();
        assert!(code == 1 && stdout.is_empty() && stderr.contains("--token"), "{code} {stdout} {stderr}");
    }
    for (days, status, text) in [("10", "warn", "TLS_CERT expires in 9 days"), ("1", "bad", "within a day")] {
        command(&["certs", "--dir", &path(""), "--renew", "--days", days]);
        doctor.finds(&[("certificates", status, text)]);
    }
}

#[test]
fn a_secured_quorum_cluster_is_all_ok_until_its_certificates_run_out() {
    check_secured(false);
}

#[test]
fn a_secured_raft_cluster_is_all_ok_until_its_certificates_run_out() {
    check_secured(true);
}

/// The checks that need every node, with one missing.
const UNCHECKED: [(&str, &str, &str); 4] = [
    ("store", "warn", "not checked"),
    ("config", "warn", "not checked"),
    ("certificates", "warn", "not checked"),
    ("hashes", "warn", "not checked"),
];
/// The checks that need the leader, without one.
const LEADERLESS: [(&str, &str, &str); 4] = [
    ("nodes", "bad", "no leader"),
    ("writes", "bad", ""),
    ("network", "warn", "not checked"),
    ("backup", "warn", "not checked"),
];

#[test]
fn lost_followers_and_a_lost_leader_are_found_from_a_follower() {
    let mut cluster = Cluster::start(4, 2, &[]);
    let doctor = Doctor::at(&cluster.nodes[1].url());
    doctor.finds(&[
        ("writes", "ok", "2 more fail"),
        ("sync", "warn", "DATA_DIR"),
        ("backup", "warn", "BACKUP_DIR"),
        ("access", "warn", "anybody on its machine"),
    ]);
    let (code, _, stderr) = doctor.with(&["--strict"]).run();
    assert!(code == 1 && stderr.contains("access"), "{code} {stderr}");
    cluster.kill(&[4]);
    doctor
        .finds(&[&UNCHECKED[..], &[("writes", "warn", "Start"), ("nodes", "warn", "no response")]].concat());
    cluster.kill(&[3]);
    doctor.finds(&[("writes", "bad", "one more failure stops writes")]);
    cluster.kill(&[0]);
    let other = cluster.nodes[2].health()["node_id"].as_str().unwrap().to_owned();
    doctor.finds(&[&UNCHECKED[..], &LEADERLESS, &[("access", "warn", &other)]].concat());
    assert_eq!(Doctor::at(&cluster.nodes[0].url()).run().0, 7);

    // The causes come first, and on a terminal the checks that follow from them are one entry.
    let lines = doctor.run().1;
    assert!(lines.lines().count() == CHECKS.len() && lines.starts_with("bad   nodes"), "{lines}");
    let terminal = Terminal::run(&mut quorate(&["doctor", "--url", &cluster.nodes[1].url()], &[]), 80);
    let shown = terminal.wait_for("failed checks");
    assert!(shown.lines().all(|line| line.chars().count() <= 80), "{shown}");
    let entries = shown.lines().filter(|line| ["bad ", "warn "].iter().any(|level| line.starts_with(level)));
    assert_eq!(
        Vec::from_iter(entries.map(|line| line[..20].trim_end())),
        ["bad   nodes", "bad   writes", "warn  sync", "warn  access", "warn  7 checks"],
        "{shown}"
    );
}

#[test]
fn raft_members_that_differ_are_slow_or_are_lost_are_found() {
    let mut members = Members::new(3, &[]);
    let links = Vec::from_iter(members.nodes.iter_mut().map(SlowLink::to));
    members.nodes[2].set("MAX_KEY_BYTES", "512");
    members.nodes[2].set("SYNCHRONOUS", "off");
    for node in &mut members.nodes {
        // A round trip of 175 ms is too long for a forwarded write, and causes no election.
        node.set("WRITE_TIMEOUT", "350ms");
        node.set("ELECTION_TIMEOUT_MIN", "340ms");
        node.set("ELECTION_TIMEOUT_MAX", "800ms");
        node.set("ADVERTISE_CLIENT", &node.url());
    }
    let mut members = members.start();
    let doctor = Doctor::at(&members.nodes[2].url());
    let report = doctor.finds(&[("writes", "ok", ""), ("config", "bad", "1KiB on n0, n1 but 512 on n2")]);
    assert!(report["checks"][3]["findings"].to_string().contains("SYNCHRONOUS=off"), "{report}");
    links.iter().for_each(|link| link.round_trip(Duration::from_millis(180)));
    doctor.finds(&[("network", "bad", "ELECTION_TIMEOUT_MIN=")]);
    links.iter().for_each(|link| link.round_trip(Duration::ZERO));

    let leader = members.leader();
    let doctor = Doctor::at(&members.nodes[(leader + 1) % 3].url());
    members.kill(&[leader]);
    doctor.finds(&[("writes", "bad", "one more failure stops writes"), ("store", "warn", "not checked")]);
    members.kill(&[(leader + 2) % 3]);
    doctor.finds(&[("writes", "bad", "Writes are rejected"), ("hashes", "warn", "not checked")]);
}

#[test]
fn a_slow_link_and_a_slow_disk_are_bad_in_quorum_mode() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::with_disks(1, 1, directory.path(), &[PATIENT, ("WRITE_TIMEOUT", "200ms")]);
    let disk = ForgetfulDisk::under(&mut cluster.nodes[1], &directory.path().join("f1"), "journal");
    disk.slow_syncs(260);
    let link = SlowLink::to(&mut cluster.nodes[1]);
    cluster.nodes[0].set("FOLLOWERS", &link.addr().to_string());
    link.round_trip(Duration::from_millis(210));
    cluster.nodes.iter_mut().for_each(Process::start);
    Doctor::at(&cluster.nodes[0].url()).finds(&[
        ("network", "bad", "the timeouts allow 200 ms"),
        ("sync", "bad", "a sync takes"),
        ("writes", "bad", "more followers than WRITE_QUORUM"),
    ]);
}

#[test]
fn a_full_store_a_differing_replica_and_a_failing_backup_are_bad() {
    let directory = tempfile::tempdir().unwrap();
    let backups = directory.path().join("backups");
    std::fs::create_dir(&backups).unwrap();
    let settings = [
        PATIENT,
        ("CLUSTER_TOKEN", ""),
        ("MAX_STORE_BYTES", "1MiB"),
        ("BACKUP_DIR", backups.to_str().unwrap()),
        ("BACKUP_EVERY", "1s"),
    ];
    let cluster = Cluster::start(2, 1, &settings);
    let (leader, doctor) = (&cluster.nodes[0], Doctor::at(&cluster.nodes[1].url()));
    doctor.finds(&[("store", "ok", ""), ("hashes", "ok", "3 nodes"), ("backup", "ok", "")]);
    std::fs::rename(&backups, directory.path().join("moved")).unwrap();
    std::fs::write(&backups, "no directory").unwrap();
    write_with_fault(&cluster, &[2], json!({"key": "balance", "value": 9000}));
    (0..54)
        .for_each(|nth| assert_eq!(leader.try_write("", &format!("k{nth}"), "x".repeat(16_000)).status, 200));
    doctor.finds(&[("store", "warn", "MAX_STORE_BYTES")]);
    assert!((54..99).any(|nth| leader.try_write("", &format!("k{nth}"), "x".repeat(16_000)).status == 507));
    let faulty = format!("{}: its data differs", cluster.nodes[2].health()["node_id"].as_str().unwrap());
    doctor.finds(&[
        ("store", "bad", ""),
        ("hashes", "bad", &faulty),
        ("backup", "bad", "no backup was written"),
    ]);
}

/// Changes the body of the response to a path.
type Edit = (&'static str, fn(&str) -> String);

fn edit_json(body: &str, edit: impl Fn(&mut Value)) -> String {
    let mut json = serde_json::from_str(body).unwrap();
    edit(&mut json);
    json.to_string()
}

#[test]
fn a_full_disk_an_open_node_another_release_and_a_lost_replica_are_found() {
    let directory = directory_in_memory();
    let mut cluster =
        Cluster::members(3, directory.path(), &[PATIENT, SMALL_LOG, ("ELECTION_TIMEOUT_MAX", "5s")]);
    cluster.nodes.iter_mut().for_each(Process::start);
    let (proxies, current) = (Proxies::new(), Arc::new(Mutex::new(None::<Edit>)));
    let edit = current.clone();
    let rewrite = move |request: &[u8], response: Vec<u8>| {
        let is_asked =
            |(path, _): &Edit| request.split(|byte| *byte == b' ').nth(1).unwrap().ends_with(path.as_bytes());
        let Some((_, edit)) = edit.lock().filter(is_asked) else { return response };
        let body = edit(str::from_utf8(&response).unwrap().split_once("\r\n\r\n").unwrap().1);
        format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len()).into_bytes()
    };
    let doctor =
        Doctor::at(&format!("http://{}", proxies.rewriting(cluster.nodes[0].addr(), Arc::new(rewrite))));
    doctor.finds(&["nodes", "writes", "disk", "config"].map(|name| (name, "ok", "")));
    let with = |edit: Edit, expected: &[(&str, &str, &str)]| {
        *current.lock() = Some(edit);
        doctor.finds(expected);
    };

    // The first of two lines with one name counts.
    with(
        ("/metrics", |body| format!("quorate_disk_available_bytes 4096\n{body}")),
        &[("disk", "bad", "n0: 99 % full")],
    );
    with(
        ("/metrics", |body| {
            format!(
                "quorate_disk_size_bytes 1000\nquorate_disk_available_bytes 370\nquorate_disk_needed_bytes 400\n{body}"
            )
        }),
        &[("disk", "bad", "n0: 63 % full"), ("disk", "bad", "103 % with")],
    );
    with(
        ("/metrics", |body| body.replace("quorate_disk_", "other_")),
        &[("disk", "warn", "n0: not checked")],
    );
    with(
        ("/health", |body| edit_json(body, |health| health["access"]["listens_on"] = "0.0.0.0:5000".into())),
        &[("access", "bad", "n0: anybody on the network")],
    );
    // As in the compose files: peers use its name, and clients a port that is published on loopback.
    with(
        ("", |body| match body.starts_with('{') {
            true => edit_json(body, |json| {
                json["access"]["listens_on"] = "0.0.0.0:5000".into();
                let nodes = json.get_mut("nodes").and_then(Value::as_array_mut).into_iter().flatten();
                nodes
                    .filter(|node| node["node_id"] == "n0")
                    .for_each(|node| node["url"] = "http://n0:5000".into());
            }),
            false => body.to_owned(),
        }),
        &[("access", "warn", "n0: anybody who reaches its port")],
    );
    // A node of 0.12.0 rejects only the releases before 0.11.0, which is no obstacle here.
    with(
        ("/health", |body| {
            edit_json(body, |health| {
                health["build"]["version"] = json!("0.12.0");
                health["rollback_obstacles"] = json!([{"needs": "0.11.0", "reason": "", "advice": ""}]);
            })
        }),
        &[("config", "warn", "0.12.0 on n0"), ("rollback", "ok", "safe to 0.12.0")],
    );
    doctor.with(&["--rollback-to", "0.12.0"]).finds(&[("rollback", "ok", "safe to 0.12.0")]);
    with(
        ("/health", |body| {
            edit_json(body, |health| {
                health["rollback_obstacles"] = json!([{"needs": "1.0.0", "reason": "why", "advice": "how"}]);
            })
        }),
        &[("rollback", "ok", "safe to 1.0.0, but to no older release (n0: why)")],
    );
    doctor.with(&["--rollback-to", "0.12.0"]).finds(&[("rollback", "bad", "n0: not safe to 0.12.0: why")]);
    with(
        ("/api/status", |body| {
            edit_json(body, |status| {
                let replica = json!({"node_id": "r", "url": status["nodes"][0]["url"], "role": "learner", "state": "down", "replica": true});
                status["nodes"].as_array_mut().unwrap().push(replica);
            })
        }),
        &[("writes", "warn", "r: this read replica is down"), ("nodes", "warn", "n0 responds at")],
    );
    with(
        ("/health", |body| edit_json(body, |health| health["cluster_id"] = json!("another"))),
        &[("nodes", "bad", "n0 in another")],
    );
}

/// As from outside a compose network, where the addresses among the nodes lead nowhere.
#[test]
fn nodes_are_reached_at_their_client_addresses_also_without_the_leader() {
    let directory = directory_in_memory();
    let mut cluster = Cluster::with_disks(2, 1, directory.path(), &[PATIENT, SMALL_LOG]);
    let proxies = Proxies::new();
    let only_peers = |request: &[u8], response: Vec<u8>| match request.starts_with(b"GET /health") {
        true => b"HTTP/1.1 502 Bad Gateway\r\ncontent-length: 0\r\n\r\n".to_vec(),
        false => response,
    };
    let mut inside = Vec::new();
    for (nth, node) in cluster.nodes.iter_mut().enumerate() {
        inside.push(proxies.rewriting(node.addr(), Arc::new(only_peers)).to_string());
        node.set("ADVERTISE", &inside[nth]);
        node.set("ADVERTISE_CLIENT", &node.url());
        node.set("NODE_ID", &format!("n{nth}"));
    }
    cluster.nodes[0].set("FOLLOWERS", &inside[1..].join(","));
    cluster.nodes.iter_mut().for_each(Process::start);
    let doctor = Doctor::at(&cluster.nodes[1].url());
    doctor.finds(&[("nodes", "ok", "3 of 3"), ("disk", "ok", "")]);
    // A follower learns the others' addresses from its leader's status.
    until("n1 knows where n2 is", || {
        let known = cluster.nodes[1].health()["leader_settings"]["client_urls"][1].clone();
        if known == cluster.nodes[2].url() { Ok(()) } else { Err(known.to_string()) }
    });
    cluster.kill(&[0]);
    doctor.finds(&[("nodes", "bad", "no leader"), ("access", "warn", "n1, n2: anybody")]);
}
