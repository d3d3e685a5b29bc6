//! `revert --change`, and the line in which a command says how to undo it.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

use rustix::process::{Signal, kill_process};
use serde_json::{Value, json};

use super::super::bulk::{ask, contents, done, fails, in_both_modes, is_write, lines, numbered};
use super::super::prune::PRUNE;
use super::super::tree::{below, remarks};
use super::wait_for_expiry;
use crate::support::command::{DEADLINE, pid_of, quorate, wait_until};
use crate::support::consul;
use crate::support::processes::{Client, Cluster, PROGRAM};
use crate::support::proxy::Proxies;
use crate::support::terminal::Terminal;

/// Pastes the command that follows `label` into a new shell, and returns its summary.
#[track_caller]
pub(super) fn paste(output: &str, label: &str) -> String {
    let command = output.split_once(label).unwrap_or_else(|| panic!("{output}")).1.lines().next().unwrap();
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", command]).env_clear().env("PATH", Path::new(PROGRAM).parent().unwrap());
    let output = shell.output().unwrap();
    assert!(output.status.success(), "{command}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_key_that_has_changed_since_stops_the_revert_and_both_ways_on_work() {
    in_both_modes(&[], |leader, follower| {
        done(leader, &["import", "-"], "a=old\nb=old\n-c=old");
        let summary: Value =
            serde_json::from_str(&done(leader, &["import", "-", "--json"], "a=x\n-c=x")).unwrap();
        let revert = ["revert", "--change", summary["versions"].as_str().unwrap()];
        done(leader, &["import", "-"], "b=good\n-c=good");
        let values = || Vec::from_iter(contents(leader).into_values()).join(" ").replace('"', "");

        fails(follower, &[&revert[..], &["--dry-run"]].concat(), "", (4, "the key \"-c\""));
        let (code, _, stderr) = ask(&follower.url(), &revert, b"");
        assert!(code == 4 && stderr.contains("--keep-changed"), "{stderr}");
        assert_eq!(values(), "good x good");

        let keeping = [&revert[..], &["--keep-changed"]].concat();
        assert_eq!(done(follower, &keeping, ""), "reverted 1 key; 1 changed since\n");
        assert_eq!(values(), "good old good");
        assert_eq!(paste(&stderr, "such a key: "), "reverted 1 key\n");
        assert_eq!(values(), "old old good");
        assert_eq!(done(follower, &revert, ""), "reverted 0 keys\n");

        // As `--change 3 5` would be read.
        fails(follower, &[&revert[..], &["5"]].concat(), "", (2, "no change of the key \"5\""));
        fails(follower, &["revert", "--change", "1-999"], "", (2, "only at version"));
        fails(follower, &["revert", "--before", "1"], "", (2, "--all"));
    });
}

#[test]
fn a_ttl_or_flags_alone_are_undone_and_a_key_returns_after_the_ttl_of_the_mistake() {
    in_both_modes(&[("CONSUL_API", "1")], |leader, follower| {
        consul::done(leader, "PUT /v1/kv/d/flags?flags=1", "80");
        leader.write("", "d/permanent", 1);
        leader.write("?ttl=1h", "d/expiring", 1);
        let expected = below(leader, "d/");

        let first = leader.write("?ttl=1h", "d/permanent", 1);
        consul::done(leader, "PUT /v1/kv/d/flags?flags=2", "80");
        let last = leader.write("?ttl=1s", "d/expiring", 1);
        wait_for_expiry(leader, "d/expiring");

        let revert = ["revert", "--change", &format!("{first}-{last}")];
        assert_eq!(done(follower, &revert, ""), "reverted 3 keys\n");
        assert_eq!(done(follower, &revert, ""), "reverted 0 keys\n");
        assert_eq!(below(leader, "d/"), expected);
        let left_ms = |key| leader.get(&format!("/read?key=d/{key}")).unwrap().ok()["expires_in_ms"].as_u64();
        assert!(left_ms("permanent").is_none() && left_ms("expiring") > Some(3_500_000));
    });
}

/// Keeps out an undo that misses a step of its command, or takes another client's write between two steps along.
#[test]
fn the_undo_line_undoes_all_steps_of_its_command_and_nothing_else() {
    in_both_modes(&[("TXN_OPS_MAX", "8"), ("MAX_BODY_BYTES", "1100")], |leader, _| {
        let keys = numbered("d/", 41);
        done(leader, &["import", "-"], &lines(&keys));

        let addr = leader.addr();
        let count = AtomicUsize::new(0);
        let between_steps = move |request: &[u8], response| {
            if is_write(request) {
                let target = format!("/kv/other/{}", count.fetch_add(1, Ordering::Relaxed));
                Client::new(addr, DEADLINE).send("PUT", &target, Some("1")).unwrap().ok();
            }
            response
        };
        let proxies = Proxies::new();
        let url = format!("http://{}", proxies.rewriting(addr, Arc::new(between_steps)));

        let (_, _, stderr) = ask(&url, &PRUNE, b"new: 1");
        assert_eq!(paste(&stderr, "to undo: "), "reverted 42 keys\n");

        let mut delete = quorate(&["delete", "--prefix", "d/", "--in-parts"], &[("QUORATE_URL", &url)]);
        let shown = Terminal::run(&mut delete, 80).wait_for("deleted 41 keys");
        assert_eq!(paste(&shown, "to undo: "), "reverted 41 keys\n");
        assert_eq!(below(leader, "d/"), numbered("", 41));

        // Without another client, the steps are one range.
        let (_, _, stderr) = ask(&leader.url(), &PRUNE, b"new: 1");
        assert!(!stderr.lines().last().unwrap().contains(','), "{stderr}");
    });
}

#[test]
fn a_silent_job_stays_silent_and_json_has_the_versions() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    let versions = |args: &[&str], input| {
        let (_, stdout, stderr) = ask(&node.url(), &[args, &["--json"]].concat(), input);
        assert_eq!(stderr, "");
        serde_json::from_slice::<Value>(&stdout).unwrap()["versions"].take()
    };
    assert_eq!(versions(&["import", "-"], b"d/a=1\nd/b=1"), "1-3");
    assert_eq!(versions(&["import", "-"], b"d/a=1\nd/b=1"), json!(null));
    assert_eq!(versions(&["delete", "--prefix", "d/"], b""), "4-5");
    assert_eq!(versions(&["revert", "--change", "5"], b""), "6-8");
    assert_eq!(versions(&["delete", "--prefix", "d/", "--in-parts"], b""), "9-11");

    assert_eq!(remarks(node, &["import", "-"], "d/a=1"), "");
    assert_eq!(remarks(node, &["delete", "--prefix", "d/"], ""), "");
    assert_eq!(remarks(node, &["revert", "--change", "13"], ""), "");
    node.write("", "d/a", 2);
    node.write("", "d/a", 3);
    assert_eq!(remarks(node, &["revert", "d/a", "--before", "15"], ""), "");

    let mut delete = quorate(&["delete", "--all", "--token", "a-secret"], &[("QUORATE_URL", &node.url())]);
    let shown = Terminal::run(&mut delete, 80).wait_for("deleted 1 key");
    let history = node.health()["history_id"].take();
    let line = format!("--change 18 --history-id {} --url {}\r\n", history.as_str().unwrap(), node.url());
    assert!(shown.starts_with(&format!("to undo: quorate revert {line}")), "{shown}");
}

#[test]
fn an_interrupted_command_says_how_to_undo_what_it_has_done() {
    let cluster = Cluster::start(1, 1, &[("TXN_OPS_MAX", "8"), ("MAX_BODY_BYTES", "1100")]);
    let node = &cluster.nodes[0];
    let keys = numbered("d/", 240);

    for args in [&["delete", "--all", "--in-parts"][..], &["delete", "--prefix", "d/000"]] {
        done(node, &["import", "-"], &lines(&keys));
        let pid = Arc::new(AtomicU32::new(0));
        let signalled = pid.clone();
        let interrupt = move |request: &[u8], response: Vec<u8>| {
            let is_delete = is_write(request) || request.starts_with(b"POST /delete_prefix");
            if is_delete && response.starts_with(b"HTTP/1.1 200") {
                assert!(wait_until(|| signalled.load(Ordering::SeqCst) > 0));
                let pid = signalled.swap(u32::MAX, Ordering::SeqCst);
                if pid < u32::MAX {
                    kill_process(pid_of(pid), Signal::INT).unwrap();
                }
            }
            response
        };
        let proxies = Proxies::new();
        let url = format!("http://{}", proxies.rewriting(node.addr(), Arc::new(interrupt)));

        let mut delete = quorate(args, &[("QUORATE_URL", &url)]);
        let child = delete.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        pid.store(child.id(), Ordering::SeqCst);
        let output = child.wait_with_output().unwrap();
        assert!(contents(node).len() < keys.len());

        // The response to a single request may overtake the signal.
        if args.contains(&"--in-parts") || !output.status.success() {
            assert_eq!(output.status.signal(), Some(Signal::INT.as_raw()));

            // On a machine that stalls, the responses may come too late. The command must then say so.
            let stderr = String::from_utf8_lossy(&output.stderr);
            if !stderr.contains("changes with an unknown outcome") {
                paste(&stderr, "to undo: ");
                assert_eq!(contents(node), keys);
            }
        }
    }
}
