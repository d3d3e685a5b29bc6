//! Commands that delete say what they delete, and can be capped.

use std::io::Write;
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::process::{Signal, kill_process};
use serde_json::{Value, json};

use super::bulk::{ask, contents, done, fails, in_both_modes, is_write, lines, numbered};
use super::prune::{LOCK, PRUNE, prune_with, yaml};
use super::tree::remarks;
use crate::support::command::{DEADLINE, pid_of, quorate, run};
use crate::support::consul;
use crate::support::files::Folder;
use crate::support::processes::{Client, Cluster, Process};
use crate::support::proxy::Proxies;

fn listed(prefix: &str, count: usize) -> String {
    numbered(prefix, count).keys().map(|key| format!("- {key}\n")).collect()
}

/// Writes a key below `d/` for each kind of holder.
pub(super) fn hold_keys(leader: &Process) {
    let session = consul::session(leader, "");
    consul::done(leader, &format!("PUT /v1/kv/d/session?acquire={session}"), "pg0");
    let lease = done(leader, &["lease", "grant", "1h"], "");
    leader.write(&format!("?lease={}", lease.trim()), "d/lease", 1);
    done(leader, &["put", "d/lock", LOCK, "--ttl", "1h"], "");
}

/// Keeps out an error page that empties a directory.
#[test]
fn a_prune_beyond_its_cap_lists_the_deletes_and_writes_nothing() {
    in_both_modes(&[("CONSUL_API", "1")], |leader, follower| {
        hold_keys(leader);
        // In one transaction, and in several.
        for count in [40, 200] {
            done(leader, &PRUNE, &yaml(&numbered("k", count)));
            let before = contents(leader);

            let too_low = format!("--max-deletes={}", count - 1);
            for options in [&[][..], &["--dry-run"], &["--json"], &["--dry-run", "--json"]] {
                let args = prune_with(&[options, &[&too_low]].concat());
                let (code, stdout, stderr) = ask(&follower.url(), &args, b"404: Not Found");
                assert!(code == 4 && stdout.is_empty() && stderr.contains(&listed("d/k", count)), "{stderr}");
                assert_eq!(contents(leader), before);
            }

            let stderr = remarks(follower, &prune_with(&[&format!("--max-deletes={count}")]), "a: 1");
            assert!(stderr.contains(&listed("d/k", count)), "{stderr}");
            assert_eq!(stderr.contains("several steps"), count > 128, "{stderr}");
            assert_eq!(done(leader, &["ls"], ""), "d/a\nd/lease\nd/lock\nd/session\n");
        }
        fails(leader, &["import", "-", "--tree", "--max-deletes", "1"], "a: 1", (2, "--prune"));
    });
}

/// Keeps out more deletes than the cap allows.
#[test]
fn a_lock_that_turns_into_data_after_the_count_stays() {
    let cluster = Cluster::start(1, 1, &[]);
    let leader = &cluster.nodes[0];
    done(leader, &["put", "d/lock", LOCK, "--ttl", "1h"], "");

    let addr = leader.addr();
    let reads = AtomicUsize::new(0);
    let race = move |request: &[u8], response| {
        let is_read = String::from_utf8_lossy(request).contains(r#""read","key":"d/lock""#);
        if is_read && reads.fetch_add(1, Ordering::Relaxed) == 0 {
            Client::new(addr, DEADLINE).send("PUT", "/kv/d/lock", Some("1")).unwrap().ok();
        }
        response
    };
    let proxies = Proxies::new();
    let url = format!("http://{}", proxies.rewriting(addr, Arc::new(race)));

    assert_eq!(ask(&url, &prune_with(&["--max-deletes=0"]), b"a: 1").0, 0);
    assert_eq!(done(leader, &["ls"], ""), "d/a\nd/lock\n");
}

#[test]
fn no_delete_is_cut_from_a_list() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    done(node, &PRUNE, &yaml(&numbered("z", 60)));
    let file = yaml(&numbered("a", 51));

    let list = remarks(node, &prune_with(&["--dry-run"]), &file);
    assert!(list.ends_with(&format!("+ d/a0049\n{}and 1 more\n", listed("d/z", 60))), "{list}");

    for options in [&["--json", "--dry-run"][..], &["--json"]] {
        let (_, summary, stderr) = ask(&node.url(), &prune_with(options), file.as_bytes());
        let summary: Value = serde_json::from_slice(&summary).unwrap();
        assert_eq!(summary["deleted_keys"], json!(Vec::from_iter(numbered("d/z", 60).keys())));
        assert_eq!(stderr, "");
    }
}

#[test]
fn the_dry_run_of_a_delete_lists_its_keys_and_their_holders() {
    in_both_modes(&[("CONSUL_API", "1")], |leader, follower| {
        hold_keys(leader);
        done(leader, &["import", "-"], &lines(&numbered("db/", 1_100)));
        leader.write("", "_quorate-own", Value::Null);
        let before = contents(leader);

        let (code, summary, list) = ask(&follower.url(), &["delete", "--prefix", "d", "--dry-run"], b"");
        let held =
            "- d/lease  (held by a lease)\n- d/lock  (held by a lock)\n- d/session  (held by a session)\n";
        assert!(code == 0 && list.ends_with(&format!("{held}{}", listed("db/", 1_100))), "{list}");
        assert_eq!(summary, b"would delete 1103 keys, 3 of them held\n");
        assert_eq!(
            done(follower, &["delete", "--prefix", "_quorate", "--dry-run"], ""),
            "would delete 1 key\n"
        );

        let all: Value =
            serde_json::from_str(&done(follower, &["delete", "--all", "--dry-run", "--json"], "")).unwrap();
        assert_eq!(all["deleted_keys"], json!(Vec::from_iter(before.keys())));
        assert_eq!(all["held_keys"], json!(["d/lease", "d/lock", "d/session"]));
        fails(leader, &["delete", "d/lock", "--dry-run"], "", (2, "--dry-run"));
        assert_eq!(contents(leader), before);
    });
}

#[test]
fn a_read_token_is_enough_for_a_dry_run() {
    let directory = Folder::new();
    let tokens = directory.file("tokens").to_string_lossy().into_owned();
    let token = |role: &str| {
        let args = ["token", "new", "--name", role, "--role", role, "--prefix", "d/"];
        format!("--token={}", run(&args, &[("AUTH_FILE", &tokens)]).1.trim())
    };
    let reader = token("read");
    let writer = token("write");
    let cluster = Cluster::start(1, 1, &[("AUTH_FILE", &tokens)]);
    let node = &cluster.nodes[0];
    done(node, &prune_with(&[&writer]), "a: 1");

    for args in [&PRUNE[..], &["delete", "--prefix", "d/"], &["revert", "--prefix", "d/", "--before", "1"]] {
        let list = remarks(node, &[args, &[&reader, "--dry-run"]].concat(), "b: 1");
        assert!(list.starts_with("- d/a\n"), "{args:?}: {list}");
        fails(node, &[args, &[&reader]].concat(), "b: 1", (1, "the role read"));
    }
    fails(node, &["delete", "--all", "--dry-run", &reader], "", (1, "only keys that begin with"));
}

/// Keeps out a round trip for each unchanged key.
#[test]
fn a_small_import_lists_its_keys_once() {
    let cluster = Cluster::start(1, 1, &[]);
    let file = yaml(&numbered("k", 120));
    done(&cluster.nodes[0], &PRUNE, &file);

    let listings = Arc::new(AtomicUsize::new(0));
    let counted = listings.clone();
    let count = move |request: &[u8], response| {
        counted.fetch_add(usize::from(request.starts_with(b"GET /data")), Ordering::Relaxed);
        response
    };
    let proxies = Proxies::new();
    let url = format!("http://{}", proxies.rewriting(cluster.nodes[0].addr(), Arc::new(count)));

    for args in [&PRUNE[..], &["import", "-", "--tree", "--prefix", "d/"]] {
        let summary = String::from_utf8(ask(&url, args, file.as_bytes()).1).unwrap();
        assert!(summary.contains("120 of them unchanged"), "{summary}");
        assert_eq!(listings.swap(0, Ordering::Relaxed), 1);
    }
}

#[test]
fn an_import_that_completes_after_a_signal_prints_its_summary() {
    let cluster = Cluster::start(1, 1, &[]);
    done(&cluster.nodes[0], &PRUNE, "a: 1\nb: 1\nold: 1");

    let pid = Arc::new(AtomicUsize::new(0));
    let signalled = pid.clone();
    let interrupt = move |request: &[u8], response| {
        if is_write(request) {
            kill_process(pid_of(signalled.load(Ordering::SeqCst) as u32), Signal::INT).unwrap();
        }
        response
    };
    let proxies = Proxies::new();
    let url = format!("http://{}", proxies.rewriting(cluster.nodes[0].addr(), Arc::new(interrupt)));

    let mut command = quorate(&prune_with(&["--url", &url]), &[]);
    let mut import =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    pid.store(import.id() as usize, Ordering::SeqCst);
    import.stdin.take().unwrap().write_all(b"a: 1\nb: 2").unwrap();

    // The response may overtake the signal.
    let output = import.wait_with_output().unwrap();
    assert!(output.status.success() || output.status.signal() == Some(Signal::INT.as_raw()), "{output:?}");
    assert_eq!(output.stdout, b"imported 2 keys (format yaml), 1 of them unchanged; deleted 1\n");
    assert!(output.stderr.starts_with(b"- d/old\nto undo: quorate revert --change "), "{output:?}");
}
