//! `history` and `revert`.

mod authors;
mod change;
mod steps;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};

use super::bulk::{ask, contents, done, fails, in_both_modes, is_write, lines, numbered};
use super::deletes::hold_keys;
use super::prune::LOCK;
use super::tree::{below, remarks};
use crate::json_text;
use crate::support::command::{DEADLINE, run};
use crate::support::files::{Folder, files_in};
use crate::support::members::Members;
use crate::support::processes::{Client, Cluster, Process, until};
use crate::support::proxy::Proxies;
use crate::support::{consul, size};

const FROM_BACKUP: [&str; 5] = ["revert", "--prefix", "d/", "--backup", "-"];

/// The option that undoes all later changes.
fn mark(leader: &Process) -> String {
    let barrier = leader.post("/txn", &json!({})).unwrap().ok();
    format!("--before={}", barrier["version"].as_u64().unwrap() + 1)
}

fn wait_for_expiry(leader: &Process, key: &str) {
    until("it has expired", || (!contents(leader).contains_key(key)).then_some(()).ok_or_else(String::new));
}

/// Shows G30.
#[test]
fn a_revert_to_any_mark_equals_the_model_at_that_mark() {
    // Small transactions, so that some reverts take several.
    in_both_modes(&[("TXN_OPS_MAX", "4")], |leader, follower| {
        let mut rng = fastrand::Rng::with_seed(113);
        let keys = ["a", "a/", "a/1", "a/2", "a/3/x", "a/3/y", "ab", "b/1", "b/2", "é \"?"];
        let prefixes = ["", "a", "a/", "a/3/", "b/"];
        let mut model = BTreeMap::<String, String>::new();
        let mut marks = vec![(mark(leader), model.clone())];

        for step in 0..size(100, 1_500) {
            let prefix = rng.choice(prefixes).unwrap();
            match rng.u8(..10) {
                0..6 => {
                    let mut ops = Vec::new();
                    let count = rng.usize(1..=4);
                    for key in rng.choose_multiple(keys, count) {
                        if rng.u8(..4) == 0 {
                            model.remove(key);
                            ops.push(json!({"op": "delete", "key": key}).to_string());
                            continue;
                        }
                        let value = if rng.bool() {
                            "null".into()
                        } else {
                            json_text::value(&mut rng).trim().to_owned()
                        };
                        ops.push(format!(r#"{{"op":"write","key":{},"value":{value}}}"#, json!(key)));
                        model.insert(key.into(), value);
                    }
                    let body = format!(r#"{{"then":[{}]}}"#, ops.join(","));
                    assert_eq!(leader.text("POST", "/txn", Some(&body)).0, 200);
                }
                6 => {
                    leader
                        .post("/delete_prefix", &json!({"prefix": prefix, "all": prefix.is_empty()}))
                        .unwrap()
                        .ok();
                    model.retain(|key, _| !key.starts_with(prefix));
                }
                kind => {
                    let (before, then) = rng.choice(&marks).unwrap();
                    let own = rng.choice(keys).unwrap();
                    let selection = match (kind, prefix) {
                        (7, _) => own.to_owned(),
                        (_, "") => "--all".to_owned(),
                        _ => format!("--prefix={prefix}"),
                    };
                    done(follower, &["revert", &selection, before], "");

                    let selects = |key: &str| if kind == 7 { key == own } else { key.starts_with(prefix) };
                    model.retain(|key, _| !selects(key));
                    model.extend(then.clone().into_iter().filter(|(key, _)| selects(key)));
                }
            }
            assert_eq!(contents(leader), model, "step {step}");
            marks.push((mark(leader), model.clone()));
        }
    });
}

#[test]
fn the_history_shows_transactions_and_any_of_their_versions_reverts_all() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    let shown = |args: &[&str]| {
        let listing = done(&cluster.nodes[1], &[&["history"], args].concat(), "");
        let words = |line: &str| Vec::from_iter(line.split_whitespace()).join(" ");
        let without_age = |line: String| match line.split_once(" s ago") {
            Some((start, end)) => format!("{}{end}", start.rsplit_once(' ').unwrap().0),
            None => line,
        };
        Vec::from_iter(listing.lines().map(words).map(without_age))
    };
    node.write("", "d/a", "\u{1b}");
    assert_eq!(shown(&["d/a"]), ["version when change", r#"1 + d/a "\u001b""#]);

    let write = |key| json!({"op": "write", "key": key, "value": 2});
    let then = [json!({"op": "delete", "key": "d/a"}), write("d/\n"), write("other")];
    node.post("/txn", &json!({"then": then})).unwrap().ok();
    let expected = ["version transaction when change", r#"3 2-4 + "d/\n" 2"#, r#"2 2-4 - d/a "\u001b""#];
    assert_eq!(shown(&["--prefix", "d/", "--limit", "2"]), expected);
    let page: Value = serde_json::from_str(&done(node, &["history", "--json"], "")).unwrap();
    assert_eq!(page["changes"].as_array().unwrap().len(), 4);

    let revert = ["revert", "--prefix", "d/", "--before", "4"];
    let listed = "- \"d/\\n\"\n+ d/a\n--before 4 undoes 1 transaction\n";
    assert_eq!(remarks(node, &[&revert[..], &["--dry-run"]].concat(), ""), listed);
    fails(node, &[&revert[..], &["--max-deletes", "0"]].concat(), "", (4, "- \"d/\\n\""));
    fails(node, &["revert", "--all", "--before", "6"], "", (2, "only at version 4"));
    fails(node, &["revert", "--prefix", "", "--before", "1"], "", (2, "--all"));
    assert_eq!(done(node, &revert, ""), "reverted 2 keys\n");
    assert_eq!(done(node, &revert, ""), "reverted 0 keys\n");
    assert_eq!(done(node, &["ls"], ""), "d/a\nother\n");
}

#[test]
fn bytes_flags_and_ttls_return_but_nothing_that_was_held_or_has_expired() {
    in_both_modes(&[("CONSUL_API", "1")], |leader, follower| {
        for from_backup in [false, true] {
            remarks(leader, &["put", "d/bytes", "-", "--binary"], b"\xff\0");
            consul::done(leader, "PUT /v1/kv/d/flags?flags=42", "8080");
            leader.write("?ttl=1h", "d/ttl", 1);
            let expected = below(leader, "d/");
            hold_keys(leader);
            leader.write("?ttl=1s", "d/expired", 1);
            let before = mark(leader);
            let backup = done(leader, &["backup", "-"], "");

            leader.write("", "d/lease", "data");
            leader.write("?ttl=1s", "d/flags", "short-lived");
            leader.write("?ttl=1m", "d/ttl", "short-lived");
            leader.write("?ttl=1s", "d/expired", 2);
            wait_for_expiry(leader, "d/expired");
            leader.post("/delete_prefix", &json!({"prefix": "d/"})).unwrap().ok();
            done(leader, &["put", "d/new-lock", LOCK, "--ttl", "1h"], "");
            leader.write("", "d/lease", "data");
            leader.write("", "d/new", 1);

            let args = if from_backup { &FROM_BACKUP[..] } else { &["revert", "--prefix", "d/", &before] };
            let summary = done(follower, args, &backup);
            assert!(summary.starts_with("reverted 4 keys; 1 held and left alone; "), "{summary}");
            let mut reverted = below(leader, "d/");
            assert_eq!(
                [reverted.remove("new-lock").unwrap(), reverted.remove("lease").unwrap()],
                [LOCK, "\"data\""]
            );
            assert_eq!(reverted, expected);
            assert!(
                leader.get("/read?key=d/ttl").unwrap().ok()["expires_in_ms"].as_u64().unwrap() > 3_500_000
            );
            done(leader, &["delete", "--all"], "");
        }
    });
}

#[test]
fn a_backup_or_an_export_reverts_only_the_selected_keys_unless_it_is_unfit() {
    let cluster = Cluster::start(1, 1, &[("KEY_HISTORY_BYTES", "0")]);
    let node = &cluster.nodes[0];
    for dump in [&["backup", "-"][..], &["export"]] {
        done(node, &["import", "-"], "d/a=1\nd/ab=1\nother=1");
        let file = done(node, dump, "");
        done(node, &["import", "-"], "d/a=2\nd/ab=2\nd/new=2\nother=2");
        let values = || Vec::from_iter(contents(node).into_values()).concat().replace('"', "");

        fails(node, &FROM_BACKUP, &file[..file.trim_end().rfind('\n').unwrap()], (2, "nothing was written"));
        fails(node, &["revert", "--prefix", "d/n", "--backup", "-"], &file, (2, "none of these keys"));
        fails(node, &FROM_BACKUP, r#"{"d/a":1}"#, (2, "neither a backup nor an export"));
        fails(node, &["revert", "d/a", "--before", "1"], "", (1, "KEY_HISTORY_BYTES is 0"));
        assert_eq!(values(), "2222");

        assert_eq!(done(node, &["revert", "d/a", "--backup", "-"], &file), "reverted 1 key\n");
        assert_eq!(values(), "1222");
        assert!(remarks(node, &FROM_BACKUP, &file).starts_with("- d/new\nonly a backup can undo this: "));
        assert_eq!(values(), "112");
    }
}

/// Keeps out a short history that is taken for a whole one.
#[test]
fn a_revert_writes_nothing_if_the_history_is_too_short_or_shrinks_while_it_is_read() {
    let cluster = Cluster::start(1, 1, &[("KEY_HISTORY_BYTES", "4MiB")]);
    let node = &cluster.nodes[0];
    let large = json!("x".repeat(600_000)).to_string();
    // Two pages.
    done(node, &["import", "-"], &lines(numbered("d/", 3).keys().map(|key| (key, &large))));

    let addr = node.addr();
    let flush = move |request: &[u8], response| {
        if request.starts_with(b"GET /history") {
            for number in 0..6 {
                Client::new(addr, DEADLINE).send("PUT", &format!("/kv/{number}"), Some(&large)).unwrap().ok();
            }
        }
        response
    };
    let proxies = Proxies::new();
    for url in [format!("http://{}", proxies.rewriting(addr, Arc::new(flush))), node.url()] {
        let (code, _, stderr) = ask(&url, &["revert", "--prefix", "d/", "--before", "1"], b"");
        assert!(code == 1 && stderr.contains("begins at version") && stderr.contains("--backup"), "{stderr}");
        assert_eq!(below(node, "d/").len(), 3);
    }
}

/// Keeps out the loss of the values that a revert has pushed out of the history, but not written.
#[test]
fn a_revert_that_stops_midway_leaves_its_values_in_a_file() {
    let cluster = Cluster::start(1, 1, &[("KEY_HISTORY_BYTES", "32KiB"), ("TXN_OPS_MAX", "8")]);
    let node = &cluster.nodes[0];
    let keys = numbered("d/", 240);
    done(node, &["import", "-"], &lines(&keys));

    let writes = AtomicUsize::new(0);
    let fail_later = move |request: &[u8], response| {
        if is_write(request) && writes.fetch_add(1, Ordering::Relaxed) >= 12 {
            let body = json!({"status": "error", "error": "forbidden", "message": "", "node_id": "leader"})
                .to_string();
            return format!("HTTP/1.1 403 Forbidden\r\ncontent-length: {}\r\n\r\n{body}", body.len())
                .into_bytes();
        }
        response
    };
    let proxies = Proxies::new();
    let failing = format!("http://{}", proxies.rewriting(node.addr(), Arc::new(fail_later)));
    let directory = Folder::new();
    let delete_and_revert = |url: &str| {
        let before = mark(node);
        done(node, &["delete", "--prefix", "d/"], "");
        let args = ["revert", "--prefix", "d/", &before, "--url", url];
        run(&args, &[("TMPDIR", directory.path().to_str().unwrap())])
    };

    assert_eq!(delete_and_revert(&node.url()).0, 0);
    assert!(files_in(directory.path()).is_empty());

    let (code, _, stderr) = delete_and_revert(&failing);
    assert!(code != 0 && contents(node).len() < keys.len(), "{stderr}");
    let file = stderr.split_once("`quorate import ").unwrap().1.split_once('`').unwrap().0;
    fails(node, &["revert", "--prefix", "d/", "--backup", file], "", (2, "the export is partial"));
    assert!(stderr.contains("to undo: ") && !stderr.contains("run again"), "{stderr}");
    assert!(stderr.ends_with(&format!("\nquorate import {file} --url {failing}\n")), "{stderr}");
    done(node, &["import", file], "");
    assert_eq!(contents(node), keys);
}

/// Keeps out an export of one directory that deletes the rest of its parent.
#[test]
fn an_export_reverts_no_more_than_its_prefix() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    done(node, &["import", "-"], "d/db/a=1\nd/db/b=1\nd/web/a=1");
    let [db, web] = ["d/db/", "d/web/"].map(|prefix| done(node, &["export", "--prefix", prefix], ""));
    done(node, &["import", "-"], "d/db/new=1");

    fails(node, &FROM_BACKUP, &db, (2, r#"has only the keys below ["d/db/"]"#));
    fails(node, &["revert", "--all", "--backup", "-"], &(db.clone() + &web), (2, "has only the keys below"));
    assert_eq!(contents(node).len(), 4);

    let older = db.replace(r#","prefix":"d/db/""#, "");
    let warning = remarks(node, &[&FROM_BACKUP[..], &["--dry-run"]].concat(), &older);
    assert!(warning.contains(r#"below "d/db/". The revert deletes 1 key outside"#), "{warning}");
    let narrow = ["revert", "--prefix", "d/db/", "--backup", "-"];
    assert_eq!(remarks(node, &[&narrow[..], &["--dry-run"]].concat(), &older), "- d/db/new\n");
    assert_eq!(done(node, &narrow, &(web + &db)), "reverted 1 key\n");

    let renamed = db.replace(r#""key":"d/db/"#, r#""key":"copy/"#);
    assert_eq!(done(node, &["revert", "--prefix", "copy/", "--backup", "-"], &renamed), "reverted 2 keys\n");
}

#[test]
fn before_says_how_much_it_undoes_and_leaves_out_a_key_that_expired_after_keep_ttl() {
    in_both_modes(&[], |leader, follower| {
        leader.write("", "d/a", 1);
        leader.write("", "d/b", 1);
        let before = format!("--before={}", leader.write("?ttl=2s", "d/session", 1) + 1);
        leader.write("?keep_ttl=true&ttl=1s", "d/session", 2);
        leader.write("", "d/a", 2);
        leader.write("", "d/b", 2);
        wait_for_expiry(leader, "d/session");

        let said = remarks(follower, &["revert", "--prefix", "d/", &before], "");
        assert!(said.contains("\"d/session\": left out") && said.contains("~ d/a\n~ d/b\n"), "{said}");
        assert!(said.contains("undoes 2 transactions"), "{said}");
        assert_eq!(Vec::from_iter(below(leader, "d/").into_keys()), ["a", "b"]);
        change::paste(&said, "to undo: ");
        assert_eq!(below(leader, "d/")["a"], "2");
    });
}

#[test]
fn deleted_keys_return_after_the_leader_is_killed() {
    let mut members = Members::started(3, &[]);
    let leader = members.leader();
    let survivor = (leader + 1) % 3;
    let keys = numbered("d/", size(2_000, 20_000));
    done(&members.nodes[leader], &["import", "-"], &lines(&keys));

    let before = mark(&members.nodes[leader]);
    done(&members.nodes[leader], &["delete", "--prefix", "d/"], "");
    members.kill(&[leader]);

    let node = &members.nodes[survivor];
    let summary = done(node, &["revert", "--prefix", "d/", &before, "--timeout", "30s"], "");
    assert_eq!(summary, format!("reverted {} keys\n", keys.len()));
    assert_eq!(contents(node), keys);
}
