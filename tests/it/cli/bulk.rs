//! Data in and out: `export`, `import`, `ls`, `delete --in-parts`, and values that are bytes or literal.

use std::collections::BTreeMap;
use std::io::Write;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::channel;
use std::thread;

use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::json_text;
use crate::support::command::{quorate, run};
use crate::support::files::Folder;
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, TOKEN, until};
use crate::support::proxy::{Mischief, Proxies};

/// Keys and the text of their values.
type Contents = BTreeMap<String, String>;

/// Runs a command at `url` with this on its standard input.
pub(super) fn ask(url: &str, args: &[&str], input: &[u8]) -> (i32, Vec<u8>, String) {
    let mut command = quorate(args, &[("QUORATE_URL", url), ("CLUSTER_TOKEN", TOKEN)]);
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // A command that rejects its input does not read all of it.
    let _ = child.stdin.take().unwrap().write_all(input);
    let output = child.wait_with_output().unwrap();
    (output.status.code().unwrap(), output.stdout, String::from_utf8(output.stderr).unwrap())
}

#[track_caller]
pub(super) fn done(node: &Process, args: &[&str], input: &str) -> String {
    let (code, stdout, stderr) = ask(&node.url(), args, input.as_bytes());
    assert_eq!(code, 0, "{args:?}: {stderr}");
    String::from_utf8(stdout).unwrap()
}

#[track_caller]
pub(super) fn fails(node: &Process, args: &[&str], input: &str, expected: (i32, &str)) {
    let (code, _, stderr) = ask(&node.url(), args, input.as_bytes());
    assert!(code == expected.0 && stderr.contains(expected.1), "{args:?}, not {expected:?}: {code} {stderr}");
}

/// What a leader holds.
pub(super) fn contents(leader: &Process) -> Contents {
    #[derive(Deserialize)]
    struct Listing {
        data: BTreeMap<String, BTreeMap<String, Box<RawValue>>>,
    }
    let listing: Listing = serde_json::from_str(&leader.text("GET", "/data", None).1).unwrap();
    listing.data.into_iter().map(|(key, entry)| (key, entry["value"].get().to_owned())).collect()
}

pub(super) fn lines<'a>(records: impl IntoIterator<Item = (&'a String, &'a String)>) -> String {
    records
        .into_iter()
        .map(|(key, value)| format!("{{\"key\":{},\"value\":{value}}}\n", json!(key)))
        .collect()
}

pub(super) fn numbered(prefix: &str, count: usize) -> Contents {
    (0..count).map(|n| (format!("{prefix}{n:04}"), n.to_string())).collect()
}

/// Calls `test` with the leader and a follower of each mode.
pub(crate) fn in_both_modes(settings: &[(&str, &str)], test: impl Fn(&Process, &Process)) {
    let cluster = Cluster::start(1, 1, settings);
    test(&cluster.nodes[0], &cluster.nodes[1]);
    drop(cluster);
    let members = Members::started(2, settings);
    let leader = members.leader();
    test(&members.nodes[leader], &members.nodes[1 - leader]);
}

#[test]
fn an_export_and_a_backup_carry_every_value_and_ttl_to_the_other_mode_but_no_lease() {
    let (members, mut rng) = (Members::started(1, &[]), fastrand::Rng::with_seed(47));
    let source = &members.nodes[0];
    let drawn = (0..300)
        .map(|n| (format!("{n}{}", json_text::key(&mut rng)), json_text::value(&mut rng).trim().to_owned()));
    let mut expected: Contents = drawn.collect();
    done(source, &["import", "-"], &lines(&expected));
    assert_eq!(ask(&source.url(), &["put", "der", "-", "--binary"], b"\x30\x82\0\xff").0, 0);
    done(source, &["put", "session", "1", "--ttl", "1h", "--retry-key", "once"], "");
    expected.extend([("der".into(), r#"{"$base64" :"MIIA/w=="}"#.into()), ("session".into(), "1".into())]);
    let lease = source.post("/lease", &json!({"ttl": "1h"})).unwrap().ok();
    // One sorts before the records of leases, and one after them.
    for key in ["Leased", "leased"] {
        source.write(&format!("?lease={}", lease["lease"].as_str().unwrap()), key, 1);
    }
    let left_ms =
        |node: &Process| node.get("/read?key=session").unwrap().body["expires_in_ms"].as_u64().unwrap();
    let before_ms = left_ms(source);

    let (code, export, stderr) = ask(&source.url(), &["export"], b"");
    assert!(code == 0 && stderr.contains("\"Leased\", \"leased\": left out"), "{stderr}");
    let (export, backup) = (String::from_utf8(export).unwrap(), done(source, &["backup", "-"], ""));
    // Neither the lease nor the idempotency records count as keys.
    let verified = done(source, &["backup", "verify", "-"], &backup);
    assert!(verified.contains(": 304 keys at version"), "{verified}");
    for (file, format, ttl_ms_max) in [(export, "export", before_ms), (backup, "backup", 3_600_000)] {
        let cluster = Cluster::start(1, 1, &[]);
        assert_eq!(
            done(&cluster.nodes[1], &["import", "-"], &file),
            format!(
                "imported 302 keys (format {format}){}\n",
                if format == "backup" { "; 2 left out" } else { "" }
            )
        );
        assert_eq!(contents(&cluster.nodes[0]), expected);
        // Not more than its TTL, apart from the rounding of a deadline.
        assert!((3_000_000..ttl_ms_max + 1_000).contains(&left_ms(&cluster.nodes[0])));
        let part = "{\"quorate_export\":1,\"prefix\":\"de\"}\n{\"key\":\"der\",\"value_base64\":\"MIIA/w==\"}\n{\"count\":1}\n";
        assert_eq!(done(&cluster.nodes[1], &["export", "--prefix", "de"], ""), part);
    }
    assert_eq!(
        done(source, &["export", "--prefix", "_quorate"], ""),
        "{\"quorate_export\":1,\"prefix\":\"_quorate\"}\n{\"count\":0}\n"
    );
}

#[test]
fn an_import_overwrites_or_keeps_and_the_last_value_of_a_key_counts() {
    in_both_modes(&[("TXN_OPS_MAX", "4")], |leader, follower| {
        let file = String::from_iter((0..60).map(|n| format!("K{}={n}\n", n % 10)));
        let mut expected =
            Contents::from_iter((50..60).map(|n| (format!("app/K{}", n % 10), format!("\"{n}\""))));
        let import = |options: &[&str], file: &str| {
            done(follower, &[&["import", "-", "--prefix", "app/"], options].concat(), file)
        };
        leader.write("", "app/K3", Value::Null);
        assert_eq!(import(&["--dry-run"], "K2=a\nK3=b"), "would import 2 keys (format env), overwriting 1\n");
        assert_eq!(contents(leader).len(), 1);
        let summary: Value = serde_json::from_str(&import(&["--keep-existing", "--json"], &file)).unwrap();
        assert_eq!(summary["written"], 9, "{summary}");
        let last = expected.insert("app/K3".into(), "null".into()).unwrap();
        assert_eq!(contents(leader), expected);
        assert_eq!(
            import(&["--keep-existing"], "K3=b"),
            "imported 0 keys (format env), and kept 1 existing\n"
        );
        import(&[], &file);
        expected.insert("app/K3".into(), last);
        assert_eq!(contents(leader), expected);
    });
}

#[test]
fn nothing_is_written_unless_the_whole_file_is_within_the_cluster_s_limits() {
    let limits = [
        ("MAX_KEY_BYTES", "32"),
        ("MAX_BODY_BYTES", "4KiB"),
        ("MAX_JSON_DEPTH", "8"),
        ("MAX_NUMBER_CHARS", "30"),
    ];
    in_both_modes(&limits, |leader, follower| {
        let mut good = numbered("k", 200);
        let (text, nested) =
            (|bytes| format!("\"{}\"", "x".repeat(bytes)), |depth| "[".repeat(depth) + &"]".repeat(depth));
        let invalid = [
            ("k".repeat(33), "1".into(), "MAX_KEY_BYTES"),
            (String::new(), "1".into(), "the key is empty"),
            ("_quorate/lease/x".into(), "1".into(), "reserved"),
            ("w".into(), text(4095), "MAX_BODY_BYTES is 4KiB"),
            ("x".into(), nested(9), "MAX_JSON_DEPTH"),
            ("y".into(), "1".repeat(31), "MAX_NUMBER_CHARS"),
            ("z".into(), r#""\ud800""#.into(), "surrogate"),
        ];
        // The most that `/write` takes, which is more than a transaction does.
        good.extend([("a".into(), text(4074)), ("k0100x".into(), nested(7))]);
        let file = lines(&good) + &lines(invalid.iter().map(|(key, value, _)| (key, value)));
        let (code, _, stderr) = ask(&follower.url(), &["import", "-"], file.as_bytes());
        assert!(code == 2 && stderr.contains("--skip-invalid"), "{stderr}");
        for (key, _, cause) in &invalid {
            let is_named = |line: &str| line.starts_with(&format!("key {key:?}")) && line.contains(cause);
            assert!(stderr.lines().any(is_named), "{key}: {stderr}");
        }
        assert_eq!(contents(leader), Contents::new());
        let summary = done(follower, &["import", "-", "--skip-invalid"], &file);
        assert_eq!(summary, "imported 202 keys (format jsonl); 7 invalid and skipped\n");
        assert_eq!(contents(leader), good);
    });
}

#[test]
fn an_import_that_does_not_fit_writes_nothing_and_one_that_fits_can_be_repeated() {
    let cluster = Cluster::start(1, 1, &[("MAX_STORE_BYTES", "4MiB")]);
    let leader = &cluster.nodes[0];
    let value = format!("\"{}\"", "x".repeat(100_000));
    let large =
        |prefix| Contents::from_iter(numbered(prefix, 24).into_keys().map(|key| (key, value.clone())));
    done(leader, &["import", "-"], &lines(&large("a")).repeat(2));
    fails(leader, &["import", "-"], &lines(&large("b")), (5, "MAX_STORE_BYTES is 4MiB"));
    done(leader, &["import", "-"], &lines(&large("a")));
    // Their values are more than one transaction may read.
    let kept = done(leader, &["import", "-", "--keep-existing"], &lines(&numbered("a", 25)));
    assert_eq!(kept, "imported 1 key (format jsonl), and kept 24 existing\n");
    assert_eq!(contents(leader).len(), 25);
}

#[test]
fn a_token_with_prefixes_imports_exports_and_deletes_only_its_keys() {
    let folder = Folder::new();
    let tokens = folder.file("tokens").to_string_lossy().into_owned();
    let token = |args: &[&str]| {
        run(&[&["token", "new"], args].concat(), &[("AUTH_FILE", &tokens)]).1.trim().to_owned()
    };
    let all = token(&["--name", "all", "--role", "write"]);
    let writer = token(&["--name", "writer", "--role", "write", "--prefix", "app/"]);
    let reader = token(&["--name", "reader", "--role", "read", "--prefix", "app/"]);
    let cluster = Cluster::start(1, 1, &[("AUTH_FILE", &tokens)]);
    let node = &cluster.nodes[1];
    done(node, &["import", "-", "--token", &all], "other=1");
    fails(node, &["import", "-", "--token", &writer], "app/a=1\nb=2", (2, "only keys that begin with"));
    fails(node, &["import", "-", "--token", &reader], "app/a=1", (1, "the role read"));
    done(node, &["import", "-", "--token", &writer, "--prefix", "app/"], "b=2\nc=3");
    fails(node, &["delete", "--all", "--in-parts", "--token", &writer], "", (1, "forbidden"));
    for (prefix, is_partial, is_empty) in [("", true, false), ("app/", false, false), ("app/x", false, true)]
    {
        let (code, _, stderr) = ask(&node.url(), &["export", "--token", &reader, "--prefix", prefix], b"");
        assert_eq!(
            (code, stderr.contains("is partial"), stderr.contains("is empty")),
            (0, is_partial, is_empty)
        );
    }
    let records = "{\"key\":\"app/b\",\"value\":\"2\"}\n{\"key\":\"app/c\",\"value\":\"3\"}\n";
    let export = done(node, &["export", "--token", &reader], "");
    let header = r#"{"quorate_export":1,"prefix":"","partial":true,"covers":["app/"]}"#;
    assert_eq!(export, format!("{header}\n{records}{{\"count\":2}}\n"));

    // A revert must not delete what the token could not see.
    fails(
        node,
        &["revert", "--all", "--backup", "-", "--token", &all],
        &export,
        (2, r#"only the keys below ["app/"]"#),
    );
    done(node, &["revert", "--all", "--backup", "-", "--token", &writer], &export);
    done(node, &["revert", "--prefix", "app/", "--backup", "-", "--token", &all], &export);
}

pub(super) fn is_write(request: &[u8]) -> bool {
    String::from_utf8_lossy(request).contains("idempotency-key")
}

/// Runs a command through a proxy before `node`, and calls `fault` instead of passing on the response to its
/// `nth` write.
pub(super) fn done_through_fault(
    cluster: &mut Cluster,
    node: usize,
    args: &[&str],
    file: &str,
    nth: usize,
    fault: impl FnOnce(&mut Cluster),
) -> String {
    let (proxies, responses) = (Proxies::new(), AtomicUsize::new(0));
    let ((reached, is_reached), (resume, is_resumed)) = (channel(), channel::<()>());
    let is_resumed = Mutex::new(is_resumed);
    let hold = move |request: &[u8], response| {
        if is_write(request) && responses.fetch_add(1, Ordering::Relaxed) == nth {
            reached.send(()).unwrap();
            let _ = is_resumed.lock().recv();
            // The write is stored, and its client does not hear of it.
            return b"HTTP/1.1 502 Bad Gateway\r\ncontent-length: 0\r\n\r\n".to_vec();
        }
        response
    };
    let url = format!("http://{}", proxies.rewriting(cluster.nodes[node].addr(), Arc::new(hold)));

    let (code, stdout, stderr) = thread::scope(|scope| {
        let command = scope.spawn(|| ask(&url, &[args, &["--timeout", "20s"]].concat(), file.as_bytes()));
        is_reached.recv_timeout(crate::support::command::DEADLINE).unwrap();
        fault(cluster);
        drop(resume);
        command.join().unwrap()
    });
    assert_eq!(code, 0, "{stderr}");
    String::from_utf8(stdout).unwrap()
}

/// Imports every key twice, and calls `fault` while batches are in flight. Returns what must be stored.
fn import_through_fault(cluster: &mut Cluster, node: usize, fault: impl FnOnce(&mut Cluster)) -> Contents {
    let (expected, old) = (numbered("k", 200), "null".to_owned());
    let file = lines(expected.keys().map(|key| (key, &old))) + &lines(&expected);
    done_through_fault(cluster, node, &["import", "-"], &file, 7, fault);
    expected
}

#[test]
fn an_import_outlasts_the_crash_of_the_leader() {
    let settings = [("TXN_OPS_MAX", "8")];
    let mut cluster = Cluster::start(2, 2, &settings);
    let expected = import_through_fault(&mut cluster, 0, |cluster| {
        cluster.kill(&[0]);
        cluster.nodes[0].start();
    });
    assert_eq!(contents(&cluster.nodes[0]), expected);
    drop(cluster);

    let mut members = Members::started(3, &settings);
    let leader = members.leader();
    let expected = import_through_fault(&mut members, (leader + 1) % 3, |cluster| cluster.kill(&[leader]));
    let node = &members.nodes[(leader + 1) % 3];
    until("the member has all writes", || (contents(node) == expected).then_some(()).ok_or_else(String::new));
}

/// Keeps out a batch that is stored again after a later one with the same keys.
#[test]
fn a_batch_that_a_proxy_repeats_is_stored_once() {
    let (cluster, proxies) = (Cluster::start(1, 1, &[("TXN_OPS_MAX", "4")]), Proxies::new());
    let proxy = proxies.before(cluster.nodes[0].addr(), Mischief { repeats: 1_000, answers: 0, drops: 0 });
    let file = String::from_iter((0..200).map(|n| format!("K{}={n}\n", n % 4 + n / 4 % 2 * 4)));
    let (code, _, stderr) = ask(&format!("http://{proxy}"), &["import", "-"], file.as_bytes());
    assert_eq!(code, 0, "{stderr}");
    let expected = Contents::from_iter((192..200).map(|n| (format!("K{}", n % 8), format!("\"{n}\""))));
    assert_eq!(contents(&cluster.nodes[0]), expected);
    // Four keys and an idempotency record in each of 50 batches.
    assert_eq!(cluster.nodes[0].health()["version"], 250);
}

#[test]
fn a_prefix_that_is_too_large_for_one_delete_goes_in_parts() {
    in_both_modes(&[("MAX_BODY_BYTES", "8KiB"), ("TXN_OPS_MAX", "100")], |leader, follower| {
        let others = numbered("jobs", 2);
        done(follower, &["import", "-"], &lines(numbered("jobs/", 1_100).iter().chain(&others)));
        fails(leader, &["delete", "--prefix", "jobs/"], "", (2, "--in-parts"));
        assert_eq!(done(follower, &["delete", "--prefix", "jobs/", "--in-parts"], ""), "deleted 1100 keys\n");
        assert_eq!(contents(leader), others);
        assert_eq!(done(follower, &["delete", "--all", "--in-parts"], ""), "deleted 2 keys\n");
    });
}

#[test]
fn scripts_get_keys_and_values_as_they_are() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    for value in ["-", "@/etc/passwd", "@@x", "--json", ""] {
        done(node, &["put", "--text", "--literal", "--", "a \"b\"", value], "not this");
        assert_eq!(done(node, &["get", "--text", "a \"b\""], ""), value);
    }
    let every_byte = Vec::from_iter(0..=u8::MAX);
    for bytes in [&every_byte[..], b"\xff\xfea\0", "\u{feff}text\r\n".as_bytes(), b""] {
        assert_eq!(ask(&node.url(), &["put", "--binary", "dir/bytes", "-"], bytes).0, 0);
        assert_eq!(ask(&node.url(), &["get", "--binary", "dir/bytes"], b"").1, bytes);
        let (code, text, _) = ask(&node.url(), &["get", "--text", "dir/bytes"], b"");
        assert_eq!((code, &text[..]), str::from_utf8(bytes).map_or((1, &[][..]), |_| (0, bytes)));
    }
    let why = "1200015 bytes, not 900000, because base64";
    fails(node, &["put", "--binary", "large", "-"], &"\0".repeat(900_000), (1, why));
    for (json, printed) in [(r#""a\n""#, "a\n"), (r#"{"$base64":"AAEC"}"#, r#"{"$base64":"AAEC"}"#)] {
        done(node, &["put", "e", json], "");
        assert_eq!(done(node, &["get", "--binary", "e"], ""), printed);
    }
    fails(node, &["get", "--binary", "missing"], "", (3, "key_not_found"));

    assert_eq!(done(node, &["ls"], ""), "a \"b\"\ndir/bytes\ne\n");
    assert_eq!(done(node, &["data", "--keys-only", "--raw"], ""), "a \"b\"\ndir/bytes\ne\n");
    done(node, &["import", "-"], &lines(&numbered("dir/sub/", 1_100)));
    assert_eq!(done(node, &["ls", "dir/"], "").lines().count(), 1_101);
    assert_eq!(done(node, &["ls", "-d", "/"], ""), "a \"b\"\ndir/\ne\n");
    assert_eq!(done(node, &["ls", "dir/", "-d", "/"], ""), "dir/bytes\ndir/sub/\n");
    node.write("", "e\nf", 1);
    fails(node, &["ls", "e"], "", (1, "--null"));
    assert_eq!(done(node, &["ls", "e", "-0"], ""), "e\0e\nf\0");
    assert_eq!(done(node, &["ls", "e", "--json"], ""), "\"e\"\n\"e\\nf\"\n");
}
