//! An undo does all that its line means, in the history that it means, or says what it leaves.

use std::io::Write;
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::process::{Signal, kill_process};
use serde_json::json;

use super::super::bulk::{ask, contents, done, fails, in_both_modes, is_write, lines, numbered};
use super::super::prune::{PRUNE, prune_with, yaml};
use super::super::tree::{below, remarks};
use super::change::paste;
use super::wait_for_expiry;
use crate::support::command::{DEADLINE, pid_of, quorate, run, wait_until};
use crate::support::files::Folder;
use crate::support::members::Members;
use crate::support::processes::{Client, Cluster, Process};
use crate::support::proxy::Proxies;
use crate::support::terminal::Terminal;

fn newest_version(node: &Process) -> String {
    node.get("/history?limit=1").unwrap().ok()["changes"][0]["version"].to_string()
}

#[test]
fn some_steps_of_a_command_are_not_undone_without_the_others() {
    in_both_modes(&[("TXN_OPS_MAX", "8")], |leader, _| {
        let keys = numbered("k", 20);
        done(leader, &PRUNE, &yaml(&keys));
        // Its last step changes one key, and so has no record of its own.
        done(leader, &PRUNE, &yaml(&numbered("other", 5)));
        let last = newest_version(leader);
        assert!(remarks(leader, &["history", "--limit=1"], "").contains("are one command, in 4 steps"));

        let (code, _, said) = ask(&leader.url(), &["revert", "--change", &last], b"");
        assert!(code == 2 && said.contains("only some of the steps"), "{said}");
        assert_eq!(below(leader, "d/"), numbered("other", 5));
        assert!(
            done(leader, &["revert", "--change", &last, "--prefix=d/", "--dry-run"], "")
                .ends_with("revert 1 key\n")
        );

        assert_eq!(paste(&said, "To undo all: "), "reverted 25 keys\n");
        assert_eq!(below(leader, "d/"), keys);
    });
}

#[test]
fn the_steps_of_a_token_belong_together_too() {
    let directory = Folder::new();
    let tokens = directory.file("tokens").to_string_lossy().into_owned();
    let token = run(&["token", "new", "--name", "app", "--role", "write"], &[("AUTH_FILE", &tokens)]).1;
    let token = format!("--token={}", token.trim());
    let cluster = Cluster::start(1, 1, &[("AUTH_FILE", &tokens), ("TXN_OPS_MAX", "8")]);

    done(&cluster.nodes[0], &prune_with(&[&token]), &yaml(&numbered("k", 20)));
    fails(&cluster.nodes[0], &["revert", "--change", "2", &token], "", (2, "only some of the steps"));
}

#[test]
fn a_command_that_has_outgrown_the_history_offers_no_undo() {
    let cluster = Cluster::start(1, 1, &[("TXN_OPS_MAX", "8"), ("KEY_HISTORY_BYTES", "4KiB")]);
    let node = &cluster.nodes[0];
    let said = remarks(node, &PRUNE, yaml(&numbered("k", 80)));
    assert!(said.contains("only a backup can undo this") && !said.contains("to undo:"), "{said}");
    fails(node, &["revert", "--change", &newest_version(node)], "", (1, "may lack the first ones"));
    assert!(remarks(node, &["history", "--limit=1"], "").contains("began before the key history"));

    let mut delete = quorate(&["delete", "--prefix", "d/"], &[("QUORATE_URL", &node.url())]);
    let shown = Terminal::run(&mut delete, 80).wait_for("deleted 80 keys");
    assert!(shown.starts_with("only a backup can undo this"), "{shown}");
}

#[test]
fn a_command_starts_when_its_input_has_ended() {
    let cluster = Cluster::start(1, 1, &[("KEY_HISTORY_BYTES", "4KiB")]);
    let node = &cluster.nodes[0];
    let mut command = quorate(&["import", "-"], &[("QUORATE_URL", &node.url())]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();

    // More than a pipe holds, so the command has asked for the version, and reads.
    let mut input = child.stdin.take().unwrap();
    input.write_all(format!("slow=1{}", "\n".repeat(1 << 20)).as_bytes()).unwrap();
    done(node, &["import", "-"], &lines(&numbered("other/", 80)));
    drop(input);
    assert!(child.wait().unwrap().success());

    assert_eq!(done(node, &["revert", "--change", &newest_version(node)], ""), "reverted 1 key\n");
}

#[test]
fn an_undo_line_does_nothing_in_another_history() {
    let [one, other] = [(); 2].map(|()| Cluster::start(1, 1, &[]));
    let [said, _] = [&one, &other].map(|cluster| {
        done(&cluster.nodes[0], &PRUNE, "a: 1\nb: 1");
        remarks(&cluster.nodes[0], &PRUNE, "a: 2")
    });
    let line = said.split_once("to undo: quorate ").unwrap().1.split_once(" --url").unwrap().0;
    let args = Vec::from_iter(line.split(' '));

    fails(&other.nodes[0], &args, "", (1, "it is another cluster"));
    assert_eq!(done(&one.nodes[0], &args, ""), "reverted 2 keys\n");
}

#[test]
fn a_line_of_many_ranges_leaves_other_clients_writes_alone() {
    let cluster = Cluster::start(1, 1, &[("TXN_OPS_MAX", "2")]);
    let (leader, proxies) = (&cluster.nodes[0], Proxies::new());
    done(leader, &["import", "-"], &lines(&numbered("d/old", 80)));

    let (addr, count) = (leader.addr(), AtomicUsize::new(0));
    let between_steps = move |request: &[u8], response| {
        if is_write(request) {
            let target = format!("/kv/d/theirs{}", count.fetch_add(1, Ordering::Relaxed));
            Client::new(addr, DEADLINE).send("PUT", &target, Some("1")).unwrap().ok();
        }
        response
    };
    let url = format!("http://{}", proxies.rewriting(addr, Arc::new(between_steps)));
    let (_, _, said) = ask(&url, &PRUNE, b"new: 1");
    assert!(said.lines().last().unwrap().matches(',').count() > 32, "{said}");

    let theirs = below(leader, "d/theirs").len();
    assert_eq!(paste(&said, "to undo: "), "reverted 81 keys\n");
    assert!(below(leader, "d/theirs").len() >= theirs && below(leader, "d/old").len() == 80);
}

#[test]
fn a_key_whose_ttl_has_passed_stays_away_and_one_that_was_recreated_is_named() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    node.write("", "d/again", 1);
    node.write("?ttl=1h", "d/long", 1);
    node.write("?ttl=2s", "d/short", 1);
    done(node, &["delete", "--prefix", "d/"], "");
    let mistake = newest_version(node);

    node.write("?ttl=2s", "clock", 1);
    node.write("", "d/again", 2);
    done(node, &["delete", "d/again"], "");
    wait_for_expiry(node, "clock");

    let said = remarks(node, &["revert", "--change", &mistake], "");
    assert!(said.contains("\"d/again\": it returns, although"), "{said}");
    assert_eq!(Vec::from_iter(contents(node).into_keys()), ["d/again", "d/long"]);
}

#[test]
fn a_key_whose_ttl_has_passed_stays_away_at_a_member_that_has_replayed_its_delete() {
    let mut members = Members::started(3, &[]);
    let leader = members.leader();
    let (other, node) = ((leader + 1) % 3, &members.nodes[leader]);
    node.write("?ttl=1h", "d/long", 1);
    node.write("?ttl=2s", "d/short", 1);
    node.post("/delete_prefix", &json!({"prefix": "d/"})).unwrap().ok();
    let mistake = newest_version(node);
    node.write("?ttl=3s", "clock", 1);
    wait_for_expiry(node, "clock");

    members.kill(&[other]);
    members.restart(&[other]);
    let node = &members.nodes[other];
    node.wait_ready();
    done(node, &["revert", "--change", &mistake], "");
    assert_eq!(Vec::from_iter(contents(node).into_keys()), ["d/long"]);
}

#[test]
fn the_command_that_overwrites_a_key_names_no_other() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    for (key, offered) in [("a\0b", None), ("=ls", Some("'=ls'"))] {
        let mistake = node.write("", key, json!(1)).to_string();
        node.write("", key, json!(2));
        let (code, _, said) = ask(&node.url(), &["revert", "--change", &mistake], b"");
        let command = said.split_once("To overwrite such a key: ").map(|(_, command)| command.trim());
        assert_eq!((code, command.and_then(|command| command.rsplit(' ').next())), (4, offered), "{said}");
    }
}

#[test]
fn a_signal_ends_a_command_whose_errors_nobody_reads() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    // The list of their deletes is longer than a pipe holds.
    done(node, &PRUNE, &yaml(&numbered(&"k".repeat(200), 500)));

    let mut command = quorate(&PRUNE, &[("QUORATE_URL", &node.url())]);
    let mut child = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(b"new: 1").unwrap();
    assert!(wait_until(|| contents(node).len() == 1));

    kill_process(pid_of(child.id()), Signal::TERM).unwrap();
    assert!(wait_until(|| child.try_wait().unwrap().is_some()), "it has not ended");
    assert_eq!(child.wait().unwrap().signal(), Some(Signal::TERM.as_raw()));
}
