//! What users of etcdctl expect: `delete --prefix`, `data --keys-only` with guarantees, `watch --initial` and `lease`.

use super::watchers::Watcher;
use crate::support::command::{quorate, run};
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, until};

fn printed(url: &str, args: &[&str]) -> String {
    let (code, out, err) = run(args, &[("QUORATE_URL", url)]);
    assert_eq!(code, 0, "{args:?}: {err}");
    out
}

fn assert_fails(url: &str, args: &[&str], expected: i32, advice: &str) {
    let (code, out, err) = run(args, &[("QUORATE_URL", url)]);
    assert!(code == expected && out.is_empty() && err.contains(advice), "{args:?}: {code}, {out}, {err}");
}

#[test]
fn prefixes_are_listed_watched_and_deleted() {
    let mut cluster = Cluster::start(2, 1, &[]);
    let url = &cluster.nodes[0].url();
    for (key, value) in [("a&/2", "[1.0,\n2]"), ("a&/1", "null"), ("b", "3")] {
        printed(url, &["put", key, value, "--quorum", "2"]);
    }
    assert_eq!(printed(url, &["data", "--keys-only", "--min-acks", "2"]), "a&/1\na&/2\nb\n");
    assert_eq!(printed(url, &["data", "--keys-only", "--min-version", "3", "--after", "a&/2"]), "b\n");
    assert_eq!(printed(url, &["data", "--linearizable", "--keys-only", "--prefix", "b"]), "b\n");

    cluster.kill(&[1]);
    let urls = [1, 2].map(|node| cluster.nodes[node].url()).join(",");
    let watch = |args: &[&str]| {
        Watcher::start(quorate(&[&["watch", "--initial"], args].concat(), &[("QUORATE_URL", &urls)]))
    };
    let (mut text, mut json) = (watch(&["--prefix", "a&/"]), watch(&["--key", "b", "--json"]));
    assert_eq!(
        [(); 3].map(|()| text.line()),
        ["2\tput\ta&/1\tnull\n", "1\tput\ta&/2\t[1.0, 2]\n", "3\tsynced\t-\t-\n"]
    );
    assert_eq!(json.line(), "{\"event\":\"put\",\"key\":\"b\",\"value\":3,\"version\":3}\n");
    assert_eq!(json.line(), "{\"event\":\"synced\",\"version\":3}\n");
    assert_fails(url, &["watch", "--initial", "--from", "1"], 2, "--from");
    assert_fails(url, &["watch", "--initial", "--key", ""], 2, "the key is empty");

    assert_fails(url, &["delete"], 2, "required");
    assert_fails(url, &["delete", "--prefix", ""], 2, "--all");
    assert_fails(url, &["delete", "b", "--all"], 2, "cannot be used");
    assert_fails(url, &["delete", "--prefix", "b", "--if-version", "3"], 2, "cannot be used");
    assert!(
        printed(url, &["delete", "--prefix", "a&/"]).starts_with("deleted 2 keys, the last as version 5, ")
    );
    assert_eq!([(); 2].map(|()| text.line()), ["4\tdelete\ta&/1\t-\n", "5\tdelete\ta&/2\t-\n"]);
    assert_eq!(printed(url, &["delete", "--prefix", "a&/"]), "deleted 0 keys\n");
    for _ in 0..2 {
        assert!(
            printed(url, &["delete", "--all", "--retry-key", "x"])
                .starts_with("deleted 1 key as version 6, ")
        );
    }
}

#[test]
fn a_lease_is_kept_alive_through_a_failover_until_it_is_revoked() {
    let mut members = Members::started(3, &[]);
    let leader = members.leader();
    let urls = &[0, 1, 2].map(|nth| Process::url(&members.nodes[(leader + nth) % 3])).join(",");
    let lease = printed(urls, &["lease", "grant", "4s"]);
    let lease = lease.trim_end();
    let mut keeper = Watcher::start(quorate(&["lease", "keep-alive", lease], &[("QUORATE_URL", urls)]));
    let renewed = format!("renewed {lease} for 4s\n");
    assert_eq!(keeper.line(), renewed);
    assert_eq!(printed(urls, &["lease", "keep-alive", "--once", lease]), renewed);
    printed(urls, &["put", "kept", "1", "--lease", lease]);
    let shown = printed(urls, &["lease", "show", lease]);
    assert!(shown.starts_with("ttl\t4s\nleft\t") && shown.ends_with("\nkey\tkept\n"), "{shown}");
    let listed = printed(urls, &["lease", "list"]);
    assert!(listed.starts_with(&format!("{lease}\t4s\t")) && listed.lines().count() == 1, "{listed}");

    let unkept = printed(urls, &["lease", "grant", "6s"]);
    printed(urls, &["put", "unkept", "1", "--lease", unkept.trim_end()]);
    members.kill(&[leader]);
    let left = until("the longer lease has expired", || {
        let (code, out, err) = run(&["data", "--keys-only", "--linearizable"], &[("QUORATE_URL", urls)]);
        if code == 0 && !out.contains("unkept") { Ok(out) } else { Err(out + &err) }
    });
    assert_eq!(left, "kept\n");

    printed(urls, &["lease", "revoke", lease]);
    let (code, err) = keeper.end();
    assert!(code == 3 && err.contains("has ended"), "{code}: {err}");
    assert_eq!(printed(urls, &["data", "--linearizable"]), "");
    for command in ["show", "revoke", "keep-alive"] {
        assert_fails(urls, &["lease", command, lease], 3, "lease_not_found");
        assert_fails(urls, &["lease", command, "7"], 2, "quorate lease grant");
    }
    assert_fails(urls, &["lease", "grant", "1ms"], 2, "from 1s");
}

#[test]
fn lease_commands_go_on_from_a_follower_to_the_leader() {
    let cluster = Cluster::start(1, 1, &[]);
    let url = &cluster.nodes[1].url();
    let lease = printed(url, &["lease", "grant", "1h"]);
    let lease = lease.trim_end();
    let mut keeper = Watcher::start(quorate(&["lease", "keep-alive", lease], &[("QUORATE_URL", url)]));
    assert_eq!(keeper.line(), printed(url, &["lease", "keep-alive", "--once", lease]));
    printed(url, &["lease", "revoke", lease]);
    assert_fails(url, &["lease", "keep-alive", lease], 3, "lease_not_found");
}
