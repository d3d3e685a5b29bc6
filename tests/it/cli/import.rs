//! An import next to locks, other writers and signals, and at the limits of a cluster and its container.

use std::io::Write;
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::channel;

use parking_lot::Mutex;
use rustix::process::{Signal, kill_process};
use serde_json::{Value, json};

use super::bulk::{ask, contents, done, in_both_modes, is_write, lines, numbered};
use super::watchers::Watcher;
use crate::support::command::{DEADLINE, Guard, pid_of, quorate, run, text_of};
use crate::support::consul;
use crate::support::files::Folder;
use crate::support::processes::{Client, Cluster, Process, TOKEN};
use crate::support::proxy::Proxies;
use crate::support::terminal::Terminal;

/// Keeps out a second holder, and a copy of a lock that never ends.
#[test]
fn a_held_key_is_neither_overwritten_nor_copied() {
    in_both_modes(&[("CONSUL_API", "1")], |leader, follower| {
        let acquire = || {
            let session = consul::session(leader, "");
            consul::done(leader, &format!("PUT /v1/kv/held/session?acquire={session}"), "pg0")
        };
        assert_eq!(acquire(), true);
        let lease = done(leader, &["lease", "grant", "1h"], "");
        leader.write(&format!("?lease={}", lease.trim()), "held/lease", 1);
        let elect = ["elect", "held/lock", "--ttl", "1h", "--url", &leader.url()];
        let mut holder = Watcher::start(quorate(&elect, &[]));
        assert_ne!(holder.line(), "");
        let held = || leader.get("/data?prefix=held/").unwrap().body["data"].take();
        let before = held();

        for dump in [&["export"][..], &["backup", "-"], &["data", "--json"]] {
            let summary = done(follower, &["import", "-", "--prefix", "copy/"], &done(leader, dump, ""));
            assert!(summary.starts_with("imported 0 keys"), "{dump:?}: {summary}");
            assert_eq!(summary.ends_with(" left out\n"), dump[0] != "export", "{summary}");
        }
        // A large import finds the leases in another way.
        for others in [0, 600] {
            let file = String::from_iter((0..others).map(|n| format!("K{n}=1\n")))
                + "held/lease=x\nheld/lock=x\nheld/session=x";
            let (code, summary, stderr) = ask(&follower.url(), &["import", "-", "--json"], file.as_bytes());
            assert!(code == 0 && stderr.contains(r#""held/lock", "held/session": left alone"#), "{stderr}");
            let summary: Value = serde_json::from_slice(&summary).unwrap();
            assert_eq!((&summary["written"], &summary["held"]), (&json!(others), &json!(3)));
        }
        assert_eq!((held(), acquire()), (before, json!(false)));
    });
}

/// Imports `file`, and writes `value` to the key `raced` after each of the import's reads of it.
fn import_in_a_race(leader: &Process, file: &str, value: &'static str) -> (i32, String) {
    let (proxies, addr) = (Proxies::new(), leader.addr());
    let race = move |request: &[u8], response| {
        if String::from_utf8_lossy(request).contains(r#""read","key":"raced""#) {
            Client::new(addr, DEADLINE).send("PUT", "/kv/raced?ttl=1h", Some(value)).unwrap().ok();
        }
        response
    };
    let url = format!("http://{}", proxies.rewriting(addr, Arc::new(race)));
    let (code, _, stderr) = ask(&url, &["import", "-"], file.as_bytes());
    (code, stderr)
}

#[test]
fn a_lock_that_is_acquired_during_an_import_stays_but_data_is_overwritten() {
    in_both_modes(&[], |leader, _| {
        let own = r#"{"holder":"h","id":"0123456789abcdef"}"#;
        let with_uuid = r#"{"holder":"h","id":"123E4567-e89b-42d3-a456-426614174000"}"#;
        for (file, lock) in [("raced=x", own), ("a=1\nraced=x\nb=1", own), ("raced=x", with_uuid)] {
            let (code, stderr) = import_in_a_race(leader, file, lock);
            assert_eq!(contents(leader)["raced"], lock, "{stderr}");
            assert!(code == 0 && stderr.contains("\"raced\": left alone"), "{stderr}");
            done(leader, &["delete", "raced"], "");
        }
        let (code, stderr) = import_in_a_race(leader, "c=1\nraced=x\nd=1", r#"{"holder":"Ada","id":"7"}"#);
        assert!(
            code == 0 && stderr.contains("keeps changing") && stderr.contains("may be a lock"),
            "{stderr}"
        );
        assert_eq!(contents(leader)["raced"], "\"x\"");
        assert_eq!(done(leader, &["ls"], ""), "a\nb\nc\nd\nraced\n");
    });
}

#[test]
fn an_unchanged_key_keeps_its_version_unless_a_ttl_is_involved() {
    in_both_modes(&[("CONSUL_API", "1")], |leader, follower| {
        let read = |key: &str| leader.get(&format!("/read?key={key}")).unwrap().ok();
        for count in [3, 600] {
            let file = lines(&numbered("k", count)) + r#"{"key":"renewed","value":1,"ttl":"1h"}"#;
            done(follower, &["import", "-"], &file);
            let version = leader.write("?ttl=1h", "k0001", 1);
            let summary = done(follower, &["import", "-"], &file);
            assert!(summary.ends_with(&format!(", {} of them unchanged\n", count - 1)), "{summary}");
            let is_written = |key| read(key)["version"].as_u64().unwrap() > version;
            assert_eq!(["k0000", "k0001", "renewed"].map(is_written), [false, true, true]);
            assert_eq!(read("k0001")["expires_in_ms"], Value::Null);
        }
        consul::done(leader, "PUT /v1/kv/port", "8080");
        let before = read("port");
        let row = br#"{"key":"port","flags":0,"value":"ODA4MA=="}"#;
        let (code, _, stderr) = ask(&follower.url(), &["import", "-"], row);
        assert!(code == 0 && stderr.contains("keeps its JSON type"), "{stderr}");
        assert_eq!(read("port"), before);
    });
}

#[test]
fn the_largest_and_the_deepest_value_are_copied_without_a_writable_directory() {
    in_both_modes(&[], |leader, follower| {
        let largest = format!("\"{}\"", "x".repeat((1 << 20) - 2));
        for (path, value) in
            [("/kv/a%2F..%2Fb%20%25%3F", largest), ("/kv/deep", "[".repeat(128) + &"]".repeat(128))]
        {
            assert_eq!(leader.text("PUT", path, Some(&value)).0, 200);
        }
        let (folder, url, expected) = (Folder::new(), follower.url(), contents(leader));
        let (file, missing) = (folder.file("dump"), folder.file("missing"));
        let env = [("QUORATE_URL", &*url), ("CLUSTER_TOKEN", TOKEN), ("TMPDIR", missing.to_str().unwrap())];
        for dump in [&["export"][..], &["backup", "-"]] {
            let (code, text, stderr) = run(dump, &env);
            assert_eq!(code, 0, "{stderr}");
            std::fs::write(&file, text).unwrap();
            done(leader, &["delete", "--all"], "");
            let (code, _, stderr) = run(&["import", file.to_str().unwrap()], &env);
            assert!(code == 0 && contents(leader) == expected, "{dump:?}: {stderr}");
        }
    });
}

#[test]
fn an_interrupted_import_says_what_it_has_written() {
    let (cluster, proxies) = (Cluster::start(1, 1, &[]), Proxies::new());
    let ((reached, is_reached), (_resume, is_resumed)) = (channel(), channel::<()>());
    let (is_resumed, writes) = (Mutex::new(is_resumed), AtomicUsize::new(0));
    let hold_the_second = move |request: &[u8], response| {
        if is_write(request) && writes.fetch_add(1, Ordering::Relaxed) == 1 {
            reached.send(()).unwrap();
            let _ = is_resumed.lock().recv();
        }
        response
    };
    let url = format!("http://{}", proxies.rewriting(cluster.nodes[0].addr(), Arc::new(hold_the_second)));
    // Three batches that wait for each other, and more than a pipe holds.
    let file = String::from_iter(["a", "b", "c"].map(|letter| format!("K={}\n", letter.repeat(600_000))));
    for (is_complete, state) in [(false, "Nothing was written"), (true, "1 of 3 keys, and perhaps 1 more")] {
        let mut command = quorate(&["import", "-", "--url", &url], &[]);
        let mut import = Guard(command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap());
        import.0.stdin.as_ref().unwrap().write_all(file.as_bytes()).unwrap();
        if is_complete {
            import.0.stdin = None;
            is_reached.recv_timeout(DEADLINE).unwrap();
        }
        kill_process(pid_of(import.0.id()), Signal::TERM).unwrap();
        let stderr = text_of(import.0.stderr.as_mut().unwrap());
        assert!(stderr.contains(state), "{stderr}");
        assert_eq!(import.0.wait().unwrap().signal(), Some(Signal::TERM.as_raw()));
        assert_eq!(
            contents(&cluster.nodes[0]).get("K").map(|value| &value[1..2]),
            is_complete.then_some("b")
        );
    }
}

/// Keeps out stored passwords in the log of a CI job that has a terminal.
#[test]
fn a_dry_run_shows_no_values_in_ci() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    node.write("", "password", "stored-secret");
    let folder = Folder::new();
    let file = folder.put("new.env", b"password=new-secret\nuser=app\n");
    let dry_run = || quorate(&["import", &file, "--dry-run"], &[("QUORATE_URL", &node.url())]);

    assert!(Terminal::run(&mut dry_run(), 80).wait_for("+ user").contains("stored-secret"));
    let shown = Terminal::run(dry_run().env("CI", "true"), 80).wait_for("+ user");
    assert!(shown.contains("~ password") && !shown.contains("secret"), "{shown}");
}
