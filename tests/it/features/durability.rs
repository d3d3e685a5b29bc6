//! Quorum mode with disks: restarts of all nodes, `durability`, and the commands that go with it.

mod defaults;
mod directories;
mod leaders;
mod power_cuts;
mod promotion;
mod returns;
mod salvage;
mod stalls;

use std::fmt::Display;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Instant;

use serde_json::{Value, json};

use crate::support::command::{DEADLINE, run_as_admin};
use crate::support::durable::Durable;
use crate::support::members::Members;
use crate::support::processes::{Client, Cluster, Process, until};

fn data(node: &Process) -> Value {
    node.get("/data").unwrap().body["data"].take()
}

/// Waits for the prediction row of a write.
fn settled_row(leader: &Process, version: impl Display) -> Value {
    let path = format!("/predict/rows?version={version}");
    until("its row is settled", || {
        serde_json::from_str(&leader.text("GET", &path, None).1).map_err(|error| error.to_string())
    })
}

fn succeeds(args: &[&str]) -> String {
    let output = run_as_admin(args);
    assert!(output.status.success(), "{args:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// A request for every route that stores, in an order in which each succeeds.
const STORING: [(&str, &str, Option<&str>); 8] = [
    ("POST", "/write", Some(r#"{"key":"a","value":1}"#)),
    ("PUT", "/kv/b", Some("2")),
    ("POST", "/api/command", Some(r#"{"op":"write","key":"c/1","value":3}"#)),
    ("POST", "/txn", Some(r#"{"then":[{"op":"write","key":"d","value":4}]}"#)),
    ("POST", "/delete", Some(r#"{"key":"a"}"#)),
    ("DELETE", "/kv/b", None),
    ("POST", "/delete_prefix", Some(r#"{"prefix":"c/"}"#)),
    ("POST", "/txn", Some(r#"{"then":[{"op":"read","key":"d"}]}"#)),
];

#[test]
fn a_clean_stop_of_all_keeps_every_write_with_its_ttl_and_its_idempotency_record() {
    let mut durable = Durable::started(3, 2, &[]);
    let url = durable.leader().url();
    let once = || succeeds(&["put", "once", "1", "--retry-key", "r1", "--url", &url]);
    let first = once();
    durable.leader().write("?ttl=1h", "expiring", 1);
    let left =
        |node: &Process| node.get("/read?key=expiring").unwrap().body["expires_in_ms"].as_u64().unwrap();
    until("some of its time has passed", || {
        (left(durable.leader()) < 3_598_500).then_some(()).ok_or_else(String::new)
    });
    for (method, path, body) in STORING {
        assert_eq!(durable.leader().text(method, path, body).0, 200, "{path}");
    }
    let (last, before) = (durable.leader().write("?durability=memory", "last", 1), data(durable.leader()));
    for _ in 0..2 {
        durable.stop_all();
        durable.start_all();
        durable.cluster.nodes.iter().for_each(|node| assert_eq!(data(node), before));
        let health = durable.leader().health();
        assert_eq!(
            (&health["durability"]["disks"], &health["durability"]["possible_loss"]),
            (&json!(3), &Value::Null)
        );
    }
    assert!(left(durable.leader()) < 3_599_000, "its TTL has begun again");
    assert_eq!(once(), first);
    assert!(durable.leader().write("", "next", 1) > last);
}

#[test]
fn after_a_kill_of_all_the_disk_writes_are_there_and_health_names_what_may_be_missing() {
    let mut durable = Durable::started(3, 2, &[]);
    durable.leader().write("", "before", 1);
    let synced = durable.leader().write("?durability=Disk", "synced", 1);
    let last = durable.leader().write("", "perhaps", 1);
    durable.kill_all();
    durable.start_all();
    let (held, health) = (data(durable.leader()), durable.leader().health());
    assert!(held["before"].is_object() && held["synced"].is_object(), "{held}");
    let from = health["durability"]["possible_loss"]["from_version"].as_u64().unwrap();
    assert!(from > synced && (held["perhaps"].is_object() || from <= last), "{health}");
    assert!(
        succeeds(&["status", "--url", &durable.leader().url()]).contains(&format!("from version {from}"))
    );
    assert!(durable.leader().write("", "next", 1) > last);
}

#[test]
fn under_disk_by_default_a_power_cut_with_a_dead_machine_needs_no_operator() {
    let mut durable = Durable::started(3, 2, &[("DURABILITY", "disk")]);
    // So that the third follower has something to set aside when it returns.
    durable.leader().write("?quorum=3", "everywhere", 1);
    durable.leader().write("", "a", 1);
    durable.kill_all();
    durable.cluster.restart(&[1, 2, 0]);
    durable.leader().wait_ready();
    assert!(data(durable.leader())["a"].is_object());
    durable.leader().write("?durability=memory", "b", 1);
    durable.cluster.kill(&[0, 1, 2]);
    durable.cluster.restart(&[1, 2, 0]);
    let recovery = until("the leader waits", || {
        let health = durable.leader().get("/health")?.body;
        if health["recovery"]["overdue"] == true {
            Ok(health["recovery"].clone())
        } else {
            Err(health.to_string())
        }
    });
    assert!(recovery["message"].as_str().unwrap().contains("every disk write"), "{recovery}");
    assert!(durable.cluster.accept_loss(0, recovery["epoch"].as_str().unwrap()).status.success());
    durable.leader().wait_ready();
    assert!(durable.leader().get("/health").unwrap().body["durability"]["possible_loss"].is_object());
    durable.cluster.restart(&[3]);
    durable.cluster.nodes[3].wait_for_log("what it held is kept in");
}

#[test]
fn without_enough_disks_a_disk_request_is_rejected_on_every_route_and_stores_nothing() {
    let cluster = Cluster::start(2, 1, &[]);
    let leader = &cluster.nodes[0];
    for (method, path, body) in STORING {
        let version = leader.health()["version"].take();
        let (status, text) = leader.text(method, &format!("{path}?durability=disk"), body);
        assert!(status == 503 && text.contains("DATA_DIR"), "{path}: {status} {text}");
        let (status, text) = leader.text(method, &format!("{path}?durability=ssd"), body);
        assert!(status == 400 && text.contains("memory or disk"), "{path}: {status} {text}");
        assert_eq!(leader.health()["version"], version);
        assert_eq!(leader.text(method, &format!("{path}?durability=memory"), body).0, 200, "{path}");
    }
    let mut body = json!({"ttl": "1h"});
    for path in ["/lease", "/lease/keep_alive", "/lease/revoke"] {
        assert_eq!(leader.post(&format!("{path}?durability=disk"), &body).unwrap().status, 503, "{path}");
        body = json!({"lease": leader.post(path, &body).unwrap().ok()["lease"]});
    }
    assert_eq!(leader.text("POST", "/write", Some(r#"{"key":"a","value":1,"durability":"disk"}"#)).0, 400);
    assert_eq!(
        run_as_admin(&["put", "a", "1", "--durability", "disk", "--url", &leader.url()]).status.code(),
        Some(5)
    );
}

#[test]
fn raft_mode_accepts_the_parameter_on_every_route() {
    let members = Members::started(1, &[]);
    for durability in ["memory", "disk"] {
        for (method, path, body) in STORING.into_iter().chain([("POST", "/lease", Some(r#"{"ttl":"9s"}"#))]) {
            let (status, text) =
                members.nodes[0].text(method, &format!("{path}?durability={durability}"), body);
            assert_eq!(status, 200, "{path}: {text}");
        }
    }
}

#[test]
fn every_route_waits_for_the_disks_only_if_it_is_asked_to() {
    // A disk counts as stalled only after 4 × 5 s.
    let settings = [("WRITE_TIMEOUT", "300ms"), ("MAX_MISSED_HEARTBEATS", "50")];
    let mut durable = Durable::new(2, 2, &settings);
    let disks = durable.forgetful();
    durable.start_all();
    disks[1].hang_syncs(true);
    for (method, path, body) in STORING {
        let (status, text) = durable.leader().text(method, &format!("{path}?durability=disk"), body);
        // A read has stored nothing, and can say so.
        assert_eq!(status, if text.contains("unsettled") { 503 } else { 504 }, "{path}: {text}");
    }

    // The command repeats it for as long as its timeout, during which the disk must not count as stalled.
    let url = durable.leader().url();
    let put = |timeout| {
        let options = ["--retry-key", "r", "--durability", "disk", "--timeout", timeout, "--url", &url];
        run_as_admin(&[&["put", "k", "1"], &options[..]].concat())
    };
    assert_eq!(
        [put("400ms"), put("400ms")].map(|output| output.status.code()),
        [Some(6); 2],
        "a replay waits too"
    );

    let succeeds_soon = |query: &str| {
        until("the write succeeds", || {
            match durable.leader().text("PUT", &format!("/kv/e?{query}"), Some("1")) {
                (200, _) => Ok(()),
                (_, text) => Err(text),
            }
        });
    };
    succeeds_soon("durability=memory");
    succeeds_soon("durability=disk&quorum=1");
    disks[1].hang_syncs(false);
    succeeds_soon("durability=disk");
    assert!(put("10s").status.success());
}

#[test]
fn a_follower_whose_disk_fails_stops_and_the_others_go_on() {
    let mut durable = Durable::new(3, 2, &[("DURABILITY", "disk")]);
    let disks = durable.forgetful();
    durable.start_all();
    disks[0].fail_syncs(true);
    durable.leader().write("", "a", 1);
    assert_eq!(durable.cluster.nodes[1].exit().code(), Some(1));
    durable.cluster.nodes[1].wait_for_log("can no longer be written");
    durable.leader().write("", "b", 1);
    disks[0].fail_syncs(false);
    durable.cluster.restart(&[1]);
    assert_eq!(durable.cluster.converged(&[0, 1, 2, 3]).len(), 2);
}

#[test]
fn disk_use_levels_off_under_endless_overwrites() {
    let durable = Durable::started(1, 1, &[("SNAPSHOT_EVERY_BYTES", "256KiB")]);
    let value = format!("\"{}\"", "x".repeat(50_000));
    let bytes = || {
        std::fs::read_dir(durable.directory(1))
            .unwrap()
            .flatten()
            .flat_map(|file| file.metadata())
            .map(|file| file.len())
            .sum::<u64>()
    };
    let checkpoints = || {
        let metrics = durable.cluster.nodes[1].text("GET", "/metrics", None).1;
        let line =
            metrics.lines().find(|line| line.starts_with("quorate_snapshots_total")).unwrap().to_owned();
        line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()
    };
    for _ in 0..30 {
        let before = checkpoints();
        for key in 0..20 {
            assert_eq!(
                durable.leader().text("PUT", &format!("/kv/{}?durability=disk", key % 5), Some(&value)).0,
                200
            );
        }
        until("a checkpoint is written", || (checkpoints() > before).then_some(()).ok_or_else(String::new));
    }
    assert!(bytes() < 10 << 20, "{} bytes after 30 MB of writes", bytes());
}

#[test]
fn predict_and_bench_show_each_quorum_in_memory_and_on_disk() {
    let durable = Durable::started(2, 1, &[]);
    let url = durable.leader().url();
    let printed = succeeds(&[
        "bench",
        "--leader",
        &url,
        "--durability",
        "both",
        "--writes",
        "200",
        "--warmup",
        "9",
        "--repeats",
        "1",
    ]);
    assert!(
        printed.contains("with durability=disk") && printed.matches("every follower equals").count() == 2,
        "{printed}"
    );
    let prediction = until("both quorums have a prediction", || {
        durable.leader().write("", "a", 1);
        let prediction = durable.cluster.nodes[1].get("/predict")?.body;
        let has_both = prediction["disk"][1].is_object() && prediction["quorums"][1].is_object();
        if has_both { Ok(prediction) } else { Err(prediction.to_string()) }
    });
    assert!(
        prediction["disk"][0]["p50_ms"].as_f64() > Some(0.0) && prediction["disk"][1]["quorum"] == 2,
        "{prediction}"
    );
    let disk = &prediction["disk"][1];
    assert!(disk["client_p50_ms"]["value"].as_f64() > disk["p50_ms"].as_f64(), "{prediction}");
    assert!(succeeds(&["predict", "--url", &url]).contains("P50 with durability=disk: quorum 1"));
}

/// Keeps out a trace and a row that end with the acknowledgements, long before the response.
#[test]
fn a_traced_disk_write_reports_the_fsyncs_that_it_waited_for() {
    let mut durable = Durable::new(3, 2, &[]);
    durable.cluster.nodes[3].set("DATA_DIR", ":memory:");
    durable.start_all();
    let leader = durable.leader();

    for (durability, disks) in [("disk", 2), ("memory", 0)] {
        let response = leader.try_write(&format!("?trace=true&durability={durability}"), "k", 1).ok();
        let acks = response["acknowledged_by"].as_array().unwrap();
        let synced = Vec::from_iter(acks.iter().filter(|ack| ack["synced_ms"].is_f64()));
        assert_eq!(synced.len(), disks, "{response}");
        for ack in &synced {
            let times_ms = [&ack["ms"], &ack["synced_ms"], &response["latency_ms"]].map(|ms| ms.as_f64());
            assert!(times_ms.is_sorted(), "{response}");
        }

        let row = settled_row(leader, &response["version"]);
        let followers = row["followers"].as_array().unwrap();
        assert_eq!(row["durability"], durability);
        assert_eq!(followers.iter().filter(|times| times["synced_us"].is_u64()).count(), disks, "{row}");
    }
}

/// Keeps out a trace that lacks a follower of the response, and a row of a successful write that has timed out.
#[test]
fn a_trace_has_the_follower_that_restarted_during_its_write() {
    let mut durable = Durable::started(2, 1, &[("MAX_MISSED_HEARTBEATS", "1000"), ("WRITE_TIMEOUT", "60s")]);
    let before = durable.leader().try_write("?quorum=2&durability=disk", "k", 0).ok()["version"].as_u64();
    let mut client = Client::new(durable.leader().addr(), DEADLINE);

    durable.cluster.nodes[2].freeze();
    let writer = std::thread::spawn(move || {
        client.send_text("PUT", "/kv/k?trace=true&quorum=2&durability=disk", Some("1")).unwrap().1
    });
    until("the write waits", || {
        let version = durable.leader().get("/read?key=k&consistency=local")?.body["version"].as_u64();
        if version > before { Ok(()) } else { Err(format!("{version:?}")) }
    });
    durable.cluster.kill(&[2]);
    durable.cluster.restart(&[2]);

    let response: Value = serde_json::from_str(&writer.join().unwrap()).unwrap();
    let acks = response["acknowledged_by"].as_array().unwrap();
    assert_eq!(acks.iter().filter(|ack| ack["synced_ms"].is_f64()).count(), 2, "{response}");
    let row = settled_row(durable.leader(), &response["version"]);
    assert!(row["answered_us"].is_u64(), "{row}");
}

/// Keeps out a dashboard that says of a successful write that it was not recorded.
#[test]
fn a_write_that_waits_for_a_dead_follower_hides_no_later_row() {
    let mut cluster = Cluster::start(2, 1, &[("WRITE_TIMEOUT", "10m"), ("MAX_MISSED_HEARTBEATS", "30")]);
    cluster.nodes[0].write("?quorum=2", "k", 0);
    let mut client = Client::new(cluster.nodes[0].addr(), DEADLINE);
    let mut events = TcpStream::connect(cluster.nodes[0].addr()).unwrap();
    events.write_all(b"GET /api/events HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
    events.set_read_timeout(Some(DEADLINE)).unwrap();
    let (mut lines, began) = (BufReader::new(events).lines().map(Result::unwrap), Instant::now());
    let mut next_flight = || {
        lines.find(|line| line == "event: flight" || began.elapsed() > DEADLINE);
        let data = lines.find_map(|line| serde_json::from_str::<Value>(line.strip_prefix("data: ")?).ok());
        data.unwrap()["key"].take()
    };
    assert_eq!(next_flight(), "k");

    cluster.nodes[2].freeze();
    let writer = std::thread::spawn(move || client.send_text("PUT", "/kv/waits?quorum=2", Some("1")));
    until("the write waits", || {
        let read = cluster.nodes[0].get("/read?key=waits&consistency=local")?;
        if read.status == 200 { Ok(()) } else { Err(format!("{read:?}")) }
    });
    cluster.kill(&[2]);

    let later = cluster.nodes[0].write("?trace=true", "other", 2);
    let row = settled_row(&cluster.nodes[0], later);
    assert!(row["answered_us"].is_u64(), "{row}");
    assert_eq!(next_flight(), "other");
    assert!(!writer.is_finished());

    cluster.restart(&[2]);
    assert_eq!(writer.join().unwrap().unwrap().0, 200);
    assert_eq!(next_flight(), "waits");
}

/// Keeps out a latency on disk that no `disk` write has shown.
#[test]
fn the_load_brings_figures_for_disks_only_when_it_asks_for_them() {
    let durable = Durable::started(2, 1, &[("DURABILITY", "disk"), ("CLUSTER_TOKEN", "")]);
    let leader = durable.leader();
    let switch = |body: &str| assert_eq!(leader.text("PUT", "/api/load", Some(body)).0, 200);
    let await_advice = |words: &str| {
        until(words, || {
            let why = leader.get("/predict/recommend?survive=1&p99_ms=900")?.body["why"].to_string();
            if why.contains(words) { Ok(()) } else { Err(why) }
        });
    };

    switch(r#"{"running":true}"#);
    await_advice("leaves out the fsync");
    assert!(leader.get("/predict").unwrap().body.get("disk").is_none());

    switch(r#"{"running":true,"durability":"disk"}"#);
    await_advice("measured for durability=disk");
    assert_eq!(leader.get("/predict").unwrap().body["disk"][0]["source"], "measured");
    assert_eq!(leader.get("/api/load").unwrap().body["durability"], "disk");
}

#[test]
fn too_few_disks_for_a_restart_without_an_operator_are_reported() {
    let mut durable = Durable::new(3, 1, &[]);
    durable.cluster.nodes[3].set("DATA_DIR", ":memory:");
    durable.start_all();
    let detail = durable.leader().health()["writes"]["detail"].to_string();
    assert!(detail.contains("would need an operator unless 3 have one"), "{detail}");
}
