//! The second import of a tree: `--prune`, and changes that are one transaction.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};

use super::bulk::{ask, done, done_through_fault, fails, in_both_modes, is_write, lines, numbered};
use super::tree::{below, grow, remarks};
use crate::support::command::{DEADLINE, run};
use crate::support::files::Folder;
use crate::support::members::Members;
use crate::support::processes::{Client, Cluster, Process, until};
use crate::support::proxy::Proxies;
use crate::support::{consul, size};

/// Without the default cap on deletes, which its last argument lifts.
pub(super) const PRUNE: [&str; 7] =
    ["import", "-", "--tree", "--prune", "--prefix", "d/", "--max-deletes=999999"];
const EXPORT: [&str; 4] = ["export", "--tree", "--prefix", "d/"];
pub(super) const LOCK: &str = r#"{"holder":"h","id":"0123456789abcdef"}"#;

pub(super) fn prune_with<'a>(options: &[&'a str]) -> Vec<&'a str> {
    let has_cap = options.iter().any(|option| option.starts_with("--max-deletes"));
    [&PRUNE[..PRUNE.len() - usize::from(has_cap)], options].concat()
}

pub(super) fn yaml(leaves: &BTreeMap<String, String>) -> String {
    leaves.iter().map(|(name, value)| format!("{name}: {value}\n")).collect()
}

fn stored(leader: &Process) -> String {
    Vec::from_iter(below(leader, "d/").iter().map(|(key, value)| format!("{key}={value}"))).join(" ")
}

#[test]
fn a_directory_becomes_its_file_and_an_export_undoes_that() {
    in_both_modes(&[], |leader, follower| {
        leader.write("", "d", 1);
        leader.write("", "db/a", 1);
        done(follower, &PRUNE, "debug: true\nport: 1\nresources: {}\nsame: null");
        let before = done(follower, &EXPORT, "");

        let file = "port: 2\nresources: {cpu: 2}\nsame: null";
        let dry_run = prune_with(&["--dry-run"]);
        assert_eq!(
            remarks(leader, &dry_run, file),
            "- d/debug\n~ d/port\n- d/resources\n+ d/resources/cpu\n"
        );
        assert!(done(follower, &dry_run, file).ends_with(", overwriting 1; would delete 2\n"));
        assert_eq!(
            done(follower, &PRUNE, file),
            "imported 3 keys (format yaml), 1 of them unchanged; deleted 2\n"
        );
        assert_eq!(stored(leader), "port=2 resources/cpu=2 same=null");

        let summary: Value =
            serde_json::from_str(&done(follower, &prune_with(&["--json"]), &before)).unwrap();
        assert_eq!((&summary["written"], &summary["deleted"]), (&json!(4), &json!(1)));
        assert_eq!(done(follower, &EXPORT, ""), before);

        done(follower, &prune_with(&["--keep-existing"]), "port: 3\nnew: 1");
        assert_eq!(done(leader, &["ls"], ""), "d\nd/new\nd/port\ndb/a\n");
        assert_eq!(stored(leader), "new=1 port=1");
    });
}

#[test]
fn an_undo_leaves_the_maps_and_bytes_alone_that_have_not_changed() {
    in_both_modes(&[("CONSUL_API", "1")], |leader, follower| {
        let values = "{\"d/map\":{\"z\": 1.10,\n\"a/b\":{\"c\":[\n1]}},\"d/map0\":[\n1],\"d/map-\":1}";
        done(leader, &["import", "-"], values);
        consul::done(leader, "PUT /v1/kv/d/text?flags=42", "\"é");
        let rows = || leader.get("/data?prefix=d/").unwrap().ok()["data"].clone();
        let before = rows();
        let export = done(follower, &EXPORT, "");

        leader.write("", "d/new", 1);
        let summary = done(follower, &PRUNE, &export);
        assert_eq!(summary, "imported 4 keys (format json), 4 of them unchanged; deleted 1\n");
        assert_eq!(rows(), before);

        done(follower, &PRUNE, "text: other");
        assert_eq!(stored(leader), r#"text="other""#);
    });
}

#[test]
fn a_stored_map_is_split_unless_it_alone_has_the_leaves_of_the_file() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    let map = r#"{"d/m":{"a":1,"b":2}}"#;
    for (keys, file, option, expected) in [
        (map, "m: {b: 2, a: 1}", "--json", r#"m={"a":1,"b":2}"#),
        (map, "m: {a: 1, b: 2}", "--flatten", "m/a=1 m/b=2"),
        (map, "m: {a: 1, b: 3}", "--json", "m/a=1 m/b=3"),
        (map, "m: {a: 1}", "--json", "m/a=1"),
        (map, "m: {a: 1, b: 2, c: 3}", "--json", "m/a=1 m/b=2 m/c=3"),
        (map, "m: 0\nm/a: 1\nm/b: 2", "--json", "m=0 m/a=1 m/b=2"),
        (r#"{"d/m":{"a":1},"d/m/a":1}"#, "m: {a: 1}", "--json", "m/a=1"),
        (r#"{"d/m":{"a":1},"d/m/new":1}"#, "m: {a: 1}", "--json", r#"m={"a":1}"#),
        (r#"{"d/m":{"a":{"b":1}},"d/m/a":{}}"#, "m: {a: {b: 1}}", "--json", r#"m={"a":{"b":1}}"#),
    ] {
        done(node, &PRUNE, "other: 1");
        done(node, &["import", "-"], keys);

        let stderr = remarks(node, &prune_with(&[option]), file);
        assert_eq!(stored(node), expected, "{file}");
        assert_eq!(stderr.contains("stays one key"), expected.contains('{'), "{stderr}");
    }
}

#[test]
fn a_mistake_empties_no_directory() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    done(node, &PRUNE, "a: 1");

    for (file, cause) in [("", "empty"), ("# a: 1", "empty"), ("{}", "no keys"), ("null", "top level")] {
        fails(node, &PRUNE, file, (2, cause));
    }
    fails(node, &prune_with(&["--skip-invalid"]), &format!("b: {}", "1".repeat(1001)), (2, "no keys"));
    fails(node, &["import", "-", "--prune", "--prefix", "d/"], "b=1", (2, "--tree"));
    fails(node, &PRUNE[..4], "b: 1", (2, "--prefix"));
    for prefix in ["", "d"] {
        fails(node, &[&PRUNE[..5], &[prefix]].concat(), "b: 1", (2, "ends in /"));
    }
    assert_eq!(stored(node), "a=1");
}

#[test]
fn by_default_a_prune_deletes_neither_all_keys_nor_most_of_many() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    let by_default = &PRUNE[..6];
    for (stored, kept, is_allowed) in
        [(1, 0, false), (50, 0, false), (11, 1, true), (12, 1, false), (50, 25, true), (50, 24, false)]
    {
        done(node, &PRUNE, &yaml(&numbered("k", stored)));
        let file = yaml(&numbered("k", kept)) + "404: Not Found";
        if is_allowed {
            done(node, by_default, &file);
            continue;
        }

        let cap = format!("--max-deletes {}", stored - kept);
        fails(node, by_default, &file, (4, &format!("add {cap}")));
        assert_eq!(below(node, "d/"), numbered("k", stored));
        done(node, &[by_default, &Vec::from_iter(cap.split(' '))].concat(), &file);
    }

    // A lock stays in any case, so it does not count as a key that is left.
    done(node, &PRUNE, "a: 1");
    done(node, &["put", "d/lock", LOCK, "--ttl=1h"], "");
    for options in [&[][..], &["--dry-run"]] {
        fails(node, &[by_default, options].concat(), "404: Not Found", (4, "1 of the directory's 1 key"));
    }
}

#[test]
fn the_deletes_of_one_transaction_make_room_for_its_writes() {
    in_both_modes(&[("MAX_STORE_BYTES", "1MiB")], |leader, _| {
        for name in ["old", "new"] {
            done(leader, &PRUNE, &format!("{name}: {}", "x".repeat(600_000)));
        }
        assert_eq!(done(leader, &["ls"], ""), "d/new\n");
    });
}

#[test]
fn held_and_skipped_keys_are_not_pruned() {
    in_both_modes(&[("CONSUL_API", "1")], |leader, follower| {
        let session = consul::session(leader, "");
        consul::done(leader, &format!("PUT /v1/kv/d/session?acquire={session}"), "pg0");
        let lease = done(leader, &["lease", "grant", "1h"], "");
        leader.write(&format!("?lease={}", lease.trim()), "d/lease", 1);
        done(leader, &["put", "d/lock", LOCK, "--ttl", "1h"], "");
        leader.write("", "d/skipped", 1);
        leader.write("", "d/kept", 1);
        let spared = below(leader, "d/");

        // A large import finds the leases in another way.
        for count in [1, 600] {
            done(leader, &["import", "-"], &lines(&numbered("d/old", count)));
            leader.write("?ttl=1h", "d/expiring", 1);
            let file = format!("kept: 2\nskipped: {}", "1".repeat(1001));
            let summary = done(follower, &prune_with(&["--skip-invalid", "--keep-existing"]), &file);
            let end = format!("; deleted {}; 3 held and left alone; 1 invalid and skipped\n", count + 1);
            assert!(summary.ends_with(&end), "{summary}");
            assert_eq!(below(leader, "d/"), spared);
        }

        let own = ["import", "-", "--tree", "--prune", "--prefix", "_quorate/"];
        assert_eq!(done(follower, &own, "a: 1"), "imported 1 key (format yaml); deleted 0\n");
    });
}

#[test]
fn a_token_prunes_only_its_keys() {
    let directory = Folder::new();
    let tokens = directory.file("tokens").to_string_lossy().into_owned();
    let token = |name: &str| {
        let args = ["token", "new", "--name", &name.replace('/', "-"), "--role", "write", "--prefix", name];
        run(&args, &[("AUTH_FILE", &tokens)]).1.trim().to_owned()
    };
    let whole = token("d/");
    let part = token("d/a/");

    let settings = [("AUTH_FILE", &*tokens)];
    let cluster = Cluster::start(1, 1, &settings);
    // `Members::started` would ask for the members without a token.
    let mut members = Members::new(1, &settings);
    members.nodes[0].start();
    members.nodes[0].wait_ready();

    for leader in [&cluster.nodes[0], &members.nodes[0]] {
        done(leader, &prune_with(&["--token", &whole]), "a: {x: 1}\nb: 1\nc: 1");
        let stderr = remarks(leader, &prune_with(&["--token", &whole]), "a: {x: 1}\nb: 1");
        assert!(stderr.starts_with("- d/c\nto undo: ") && !stderr.contains(&whole), "{stderr}");
        let stderr = remarks(leader, &prune_with(&["--token", &part]), "a: {y: 1}");
        assert!(stderr.contains("may prune only"), "{stderr}");
        assert_eq!(done(leader, &["ls", "--token", &whole], ""), "d/a/y\nd/b\n");
    }
}

/// Prunes through a proxy that stores `value` in `d/raced` after each read of that key. Returns the exit code,
/// the standard error and the number of transactions that were stored.
fn prune_in_a_race(leader: &Process, file: &str, value: &'static str) -> (i32, String, usize) {
    let addr = leader.addr();
    let commits = Arc::new(AtomicUsize::new(0));
    let counted = commits.clone();
    let reads = AtomicUsize::new(0);
    let race = move |request: &[u8], response: Vec<u8>| {
        if String::from_utf8_lossy(request).contains(r#""read","key":"d/raced""#) {
            Client::new(addr, DEADLINE).send("PUT", "/kv/d/raced?ttl=1h", Some(value)).unwrap().ok();
            // Another key changes just before the first try that is forced.
            if reads.fetch_add(1, Ordering::Relaxed) == 49 {
                Client::new(addr, DEADLINE).send("PUT", "/kv/d/z", Some("3")).unwrap().ok();
            }
        }
        if is_write(request) && !String::from_utf8_lossy(&response).contains(r#""succeeded":false"#) {
            counted.fetch_add(1, Ordering::Relaxed);
        }
        response
    };

    let proxies = Proxies::new();
    let url = format!("http://{}", proxies.rewriting(addr, Arc::new(race)));
    let (code, _, stderr) = ask(&url, &PRUNE, file.as_bytes());
    (code, stderr, commits.load(Ordering::Relaxed))
}

#[test]
fn the_changes_of_a_large_file_are_one_transaction_also_next_to_a_writer() {
    in_both_modes(&[("TXN_OPS_MAX", "4")], |leader, _| {
        let same = yaml(&numbered("k", 20));
        for (line, value, expected, remark) in [
            ("raced: 2", "1", (0, "2"), "overwritten, although"),
            ("", "1", (1, "1"), "not deleted, because"),
            ("raced: 2", LOCK, (0, LOCK), "left alone"),
            ("", LOCK, (0, LOCK), "left alone"),
        ] {
            leader.write("", "d/raced", 1);
            done(leader, &PRUNE, &format!("a: 1\n{same}old: 1\nraced: 1\nz: 1"));

            let (code, stderr, commits) =
                prune_in_a_race(leader, &format!("a: 2\n{same}z: 2\n{line}"), value);
            let mut keys = below(leader, "d/");
            assert_eq!((code, &*keys.remove("raced").unwrap()), expected, "{stderr}");
            assert!(commits == 1 && stderr.contains(remark), "{commits}: {stderr}");
            assert_eq!(yaml(&keys), format!("a: 2\n{same}z: 2\n"));
        }
    });
}

#[test]
fn changes_that_need_several_steps_delete_last() {
    in_both_modes(&[("TXN_OPS_MAX", "4")], |leader, follower| {
        let is_announced =
            |file: &str| remarks(follower, &prune_with(&["--dry-run"]), file).contains("several steps");
        assert!(!is_announced(&yaml(&numbered("a", 4))) && is_announced(&yaml(&numbered("a", 5))));
        let large = "x".repeat(600_000);
        assert!(!is_announced(&format!("a: {large}")) && is_announced(&format!("a: {large}\nb: {large}")));

        for (name, option) in [("b", "--json"), ("c", "--keep-existing")] {
            done(follower, &PRUNE, &yaml(&numbered("a", 12)));
            done(follower, &prune_with(&[option]), &yaml(&numbered(name, 20)));
            assert_eq!(below(leader, "d/"), numbered(name, 20));

            // Each delete takes a version after the last write.
            let listing = leader.get("/data").unwrap().ok();
            let versions = listing["data"].as_object().unwrap().values().map(|row| row["version"].as_u64());
            assert!(leader.write("", "last", 1) > versions.max().flatten().unwrap() + 12);
            done(leader, &["delete", "last"], "");
        }
    });
}

#[test]
fn pruning_outlasts_the_crash_of_the_leader() {
    let settings = [("TXN_OPS_MAX", "8")];
    // In one transaction, and in several with the fault at the first delete.
    for (count, nth) in [(4, 0), (24, 3)] {
        let prune = |cluster: &mut Cluster, node: usize, fault: &dyn Fn(&mut Cluster)| {
            done(&cluster.nodes[node], &PRUNE, &yaml(&numbered("a", count)));
            let expected = numbered("b", count);
            let summary = done_through_fault(cluster, node, &PRUNE, &yaml(&expected), nth, fault);
            assert_eq!(summary, format!("imported {count} keys (format yaml); deleted {count}\n"));
            let is_equal = || (below(&cluster.nodes[node], "d/") == expected).then_some(());
            until("the node has the file's keys", || is_equal().ok_or_else(String::new));
        };

        prune(&mut Cluster::start(2, 2, &settings), 0, &|cluster| {
            cluster.kill(&[0]);
            cluster.nodes[0].start();
        });
        let mut members = Members::started(3, &settings);
        let leader = members.leader();
        prune(&mut members, (leader + 1) % 3, &|cluster| cluster.kill(&[leader]));
    }
}

#[test]
fn after_any_two_imports_the_export_equals_the_second_file() {
    in_both_modes(&[("TXN_OPS_MAX", "32")], |_, follower| {
        for seed in 0..size(5, 60) {
            // Trees of one seed share names, at which one may have a leaf and the other a map.
            let mut leaves = BTreeMap::new();
            grow(&mut leaves, "", 1 + seed as u32 % 3, &mut fastrand::Rng::with_seed(seed / 3));
            let source = format!("source{seed}/");
            done(follower, &["import", "-", "--format", "jsonl", "--prefix", &source], &lines(&leaves));
            let file = done(follower, &["export", "--tree", "--prefix", &source], "");

            done(follower, &PRUNE, &file);
            assert_eq!(done(follower, &EXPORT, ""), file, "seed {seed}");
        }
    });
}
