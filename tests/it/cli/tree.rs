//! Nested files into keys and back, and the list of a dry run.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use super::bulk::{ask, contents, done, fails, in_both_modes, lines, numbered};
use crate::json_text;
use crate::support::consul;
use crate::support::files::Folder;
use crate::support::processes::{Cluster, PROGRAM, Process};
use crate::support::size;

const IMPORT: [&str; 3] = ["import", "-", "--tree"];
const YAML: &str = "# a=b\ndb:\n  host: db.internal\n  port: 5432\nfeatures: [search, gifts]\n";
const TOML: &str = "features = ['search', 'gifts']\n[db]\nhost = 'db.internal'\nport = 5432\n";
const JSON: &str = r#"{
  "db": {
    "host": "db.internal",
    "port": 5432
  },
  "features": ["search","gifts"]
}
"#;

/// The standard error of a command that succeeds.
#[track_caller]
pub(super) fn remarks(node: &Process, args: &[&str], input: impl AsRef<[u8]>) -> String {
    let (code, _, stderr) = ask(&node.url(), args, input.as_ref());
    assert_eq!(code, 0, "{stderr}");
    stderr
}

pub(super) fn below(node: &Process, prefix: &str) -> BTreeMap<String, String> {
    let all = contents(node).into_iter();
    all.filter_map(|(key, value)| Some((key.strip_prefix(prefix)?.to_owned(), value))).collect()
}

#[test]
fn each_format_gives_the_same_keys_also_as_windows_saves_it() {
    in_both_modes(&[("CONSUL_API", "1")], |leader, follower| {
        for (format, text) in [("yaml", YAML), ("toml", TOML), ("json", JSON)] {
            let prefix = format!("--prefix={format}/");
            let import = ["import", "-", "--tree", &prefix];
            assert_eq!(done(follower, &import, text), format!("imported 3 keys (format {format})\n"));
            assert_eq!(done(follower, &["export", "--tree", &prefix], ""), JSON);

            let marked = format!("\u{feff}{}", text.replace('\n', "\r\n"));
            let utf16 = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes));
            for bytes in [utf16, marked.into_bytes()] {
                assert_eq!(remarks(leader, &[&import[..], &["--dry-run"]].concat(), bytes), "");
            }
        }

        let entries = consul::done(leader, "GET /v1/kv/yaml/db/?recurse", "");
        assert_eq!([&entries[0], &entries[1]].map(consul::text_of), ["db.internal", "5432"]);
    });
}

#[test]
fn values_stay_as_they_were_typed() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    let cases = [
        ("a: [NO, on, 12:30, 0755, 2001-02-03, nan]", r#"a=["NO","on","12:30","0755","2001-02-03","nan"]"#),
        ("a: 1.10\nb: 123456789012345678901234567890", "a=1.10 b=123456789012345678901234567890"),
        ("a: ['1', !!str 2, True, ~]\nb:\nc: {}", r#"a=["1","2",true,null] b=null c={}"#),
        ("1.10: 1\n007: 2\n'<<': 3\nx/y: 4", "007=2 1.10=1 <<=3 x/y=4"),
        ("a: |\r\n  x\r\n  y", r#"a="x\ny""#),
        ("a: &a {x: 1, y: {z: 2}}\nb:\n  y: 3\n  <<: [*a, {x: 4, w: 5}]", "a/x=1 a/y/z=2 b/w=5 b/x=1 b/y=3"),
        ("a: &a {x: 1}\nb:\n  !!merge <<: *a", "a/x=1 b/x=1"),
        ("---\n# header\n---\na: 1\n---\n", "a=1"),
        (
            "a = [1.10, +1_000, 0xff, 2001-02-03 04:05:06.10Z]",
            r#"a=[1.10,1000,255,"2001-02-03 04:05:06.10Z"]"#,
        ),
        ("[[a]]\nz = 1\ny = '''x\r\ny'''\n[b]", r#"a=[{"z":1,"y":"x\ny"}] b={}"#),
        ("{\"key\": 1.10, \"value\": [\n  \" x \",\n  1e3\n]}", r#"key=1.10 value=[" x ",1e3]"#),
    ];
    for (index, (file, expected)) in cases.into_iter().enumerate() {
        let prefix = format!("{index}/");
        let stderr = remarks(node, &["import", "-", "--tree", "--prefix", &prefix], file);
        assert_eq!(stderr.contains("stay as typed"), file.contains("0755"), "{stderr}");
        assert_eq!(stderr.contains("has a slash"), file.contains("x/y"), "{stderr}");

        let stored = Vec::from_iter(below(node, &prefix).iter().map(|(key, value)| format!("{key}={value}")));
        assert_eq!(stored.join(" "), expected);
    }
}

#[test]
fn a_flattened_tree_has_only_scalars() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    let flatten = ["import", "-", "--tree", "--flatten", "--prune", "--max-deletes=99", "--prefix", "t/"];
    let stored =
        || Vec::from_iter(below(node, "t/").iter().map(|(key, value)| format!("{key}={value}"))).join(" ");

    done(node, &flatten, "a: [{url: x}, [1.10, ~]]\nb: {}\nc:\nd: []\ne: '[1]'");
    assert_eq!(stored(), r#"a/0/url="x" a/1/0=1.10 a/1/1="" b="" c="" d="" e="[1]""#);
    done(node, &flatten, r#"{"a": [ {"url": "x"} ], "b": { }, "d": [ ]}"#);
    assert_eq!(stored(), r#"a/0/url="x" b="" d="""#);

    let stderr = remarks(node, &flatten, format!("a: {:?}", [1; 10]));
    assert!(stderr.starts_with("- t/a/0/url\n- t/b\n- t/d\nto undo: "), "{stderr}");
    assert!(remarks(node, &flatten, format!("a: {:?}", [1; 11])).contains(r#""a/10": Traefik sorts"#));
    let warnings = remarks(node, &flatten, "http:\n  middlewares:\n  # a: 1\n  tls: {}\nb: ~");
    assert!(warnings.contains(r#"keys "http/middlewares", "b": null is stored"#), "{warnings}");

    fails(node, &flatten, "a: [1]\na/0: 2", (2, "defined twice"));
    let deep = format!(r#"{{"a":{}{}}}"#, "[".repeat(20_000), "]".repeat(20_000));
    fails(node, &flatten, &deep, (2, "deeper than 64"));
    fails(node, &["import", "-", "--flatten"], "a=1", (2, "--tree"));
}

#[test]
fn no_message_shows_a_value_unless_at_a_terminal() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    for start in ["a: ", "a: !", "a: !!", "a: !x!", "a: *", "a: |", "a: '", "a = ", "a = '", "{\"a\": "] {
        let (_, _, stderr) =
            ask(&node.url(), &["import", "-", "--tree", "--dry-run"], format!("{start}plum").as_bytes());
        assert!(!stderr.is_empty() && !stderr.contains("plum"), "{stderr}");
    }
    assert_eq!(remarks(node, &["import", "-", "--dry-run"], "PASSWORD=plum"), "+ PASSWORD\n");
}

#[test]
fn a_faulty_tree_is_rejected_with_its_place_before_any_write() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    for (file, cause) in [
        ("a: {b: 1}\na/b: 2", r#""a/b" is defined twice"#),
        ("1: a\n'1': b", r#"line 2: "1" is defined twice"#),
        (r#"{"a":{"b":1},"a":{"c":1}}"#, r#""a" is defined twice"#),
        ("a = 1\na = 2", "line 2: it is not valid TOML: duplicate"),
        ("a: 1\n---\nb: 2", "line 2: a second document"),
        ("{\"a\":1}\n{\"b\":1}", "at line 2"),
        ("a: 1\nb: !Ref c", "line 2: a tag is not"),
        ("a: !If [b]", "line 1: a tag is not"),
        ("a: 1\nb: [-.inf]", "line 2: JSON cannot hold"),
        ("a: 1234e567", "line 1: JSON cannot hold"),
        ("a = 1\nb = nan", "line 2: JSON cannot hold"),
        ("a: {{ b }}", "cannot be a name"),
        ("a: &a [*a]", "inside its own anchor"),
        ("<<: 1", "<< takes a map"),
        ("a: 1\nb: [", "line 2: it is not valid YAML"),
        ("a: 1\n\0b: 2", "line 2: it is not text"),
        ("a: 1\n: 2", "a name is missing"),
        ("- a", "top level"),
        ("[1]", "top level"),
        ("# nothing", "it is empty"),
        ("---\n---\n", "it is empty"),
        (r#"{"error":"no","code":3,"message":"no"}"#, "a dump or a response"),
        (&format!("a: 1\nb: {}", "1".repeat(1001)), "--skip-invalid"),
    ] {
        fails(node, &IMPORT, file, (2, cause));
    }
    fails(node, &["import", "-", "--tree", "--format", "env"], "a=1", (2, "takes only --format"));
    assert_eq!(contents(node).len(), 0);
}

#[test]
fn a_tree_may_nest_and_expand_only_up_to_its_limits() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    for (format, start, open) in [("json", "", "{\"a\":"), ("yaml", "", "{a: "), ("toml", "a=", "{a=")] {
        let nested = |depth: usize| {
            let braces = depth - usize::from(!start.is_empty());
            format!("{start}{}1{}", open.repeat(braces), "}".repeat(braces))
        };
        let import = ["import", "-", "--tree", "--format", format];
        done(node, &import, &nested(64));
        fails(node, &import, &nested(65), (2, "deeper than 64 levels"));
        fails(node, &import, &nested(20_000), (2, "nothing was written"));
    }

    // Braces in a list or a string are no levels of the tree.
    let deep = format!("{}1{}", r#"{"a":"#.repeat(70), "}".repeat(70));
    done(node, &IMPORT, &format!(r#"{{"list":[{deep}],"string":"\"{}","z":1}}"#, "{".repeat(70)));

    let dotted = format!("{{{}a=", "a.".repeat(78));
    fails(node, &IMPORT, &format!("a={}1{}", dotted.repeat(79), "}".repeat(79)), (2, "deeper than 64"));

    let doubling = String::from_iter((0..60).map(|n| format!("a{0}: &a{0} [*a{n}, *a{n}]\n", n + 1)));
    let long_name = json!({"x".repeat(1 << 20): numbered("", 20)}).to_string();
    for file in [format!("a0: &a0 x\n{doubling}"), long_name, "#".repeat(17 << 20)] {
        fails(node, &IMPORT, &file, (2, "more than 16 MiB"));
    }
}

#[test]
fn a_nested_file_gets_a_hint_and_its_extension_decides() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    for file in [YAML, TOML, "[db]\na = 1"] {
        fails(node, &["import", "-"], file, (2, "--tree"));
    }
    assert!(remarks(node, &["import", "-"], JSON).contains("--tree"));
    assert_eq!(remarks(node, &["import", "-"], r#"{"a":[{"b":1}],"c":{}}"#), "");

    let directory = Folder::new();
    fails(node, &IMPORT, "{e: 1}", (2, "--format yaml"));
    fails(node, &["import", "-"], "{e: 1}", (2, "--tree --format yaml"));
    done(node, &["import", &directory.put("flow.YML", b"{e: 1}"), "--tree"], "");
    assert_eq!(done(node, &["ls"], ""), "a\nc\ndb\ne\nfeatures\n");
}

#[test]
fn a_dry_run_lists_the_first_new_and_changed_keys() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    let dry_run = ["import", "-", "--dry-run"];
    done(node, &IMPORT, "same: 1\nold: 1");

    let file = json!({"same": 1, "old": "\u{9b}", "\n": "é".repeat(99)}).to_string();
    assert_eq!(remarks(node, &dry_run, &file), "+ \"\\n\"\n~ old\n");
    assert_eq!(remarks(node, &["import", "-", "--dry-run", "--json"], &file), "");

    let directory = Folder::new();
    let mut terminal = Command::new("script");
    terminal.args(["-qec", r#""$PROGRAM" import "$FILE" --dry-run"#, "/dev/null"]).stdin(Stdio::null());
    terminal.envs([("SHELL", "/bin/sh"), ("PROGRAM", PROGRAM), ("QUORATE_URL", &node.url())]);
    terminal.env_remove("CI");
    let screen = terminal.env("FILE", directory.put("file.json", file.as_bytes())).output().unwrap().stdout;
    let screen = String::from_utf8(screen).unwrap();
    let expected = format!("+ \"\\n\"  \"{}…\r\n~ old   1 -> \"\\u009b\"\r\n", "é".repeat(59));
    assert!(screen.contains(&expected), "{screen}");

    let list = remarks(node, &dry_run, lines(&numbered("k", 600)));
    assert!(list.starts_with("+ k0000\n") && list.ends_with("+ k0049\nand 550 more\n"), "{list}");
    assert_eq!(contents(node).len(), 2);
}

#[test]
fn an_export_names_the_keys_that_a_tree_cannot_hold_or_bring_back() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    done(node, &IMPORT, &format!("both/a: {{}}\nboth/a-: 1\nboth/a/b: 1\ndeep{}: 1", "/a".repeat(65)));
    remarks(node, &["put", "bytes/a", "-", "--binary"], b"\xff");
    for (prefix, cause) in [
        ("both/", r#""both/a/b": a tree cannot hold it next to "both/a""#),
        ("bytes/", r#""bytes/a": a tree cannot hold bytes"#),
        ("deep/", "deeper than 64"),
    ] {
        let (code, stdout, stderr) = ask(&node.url(), &["export", "--tree", "--prefix", prefix], b"");
        assert!(code == 1 && stdout.is_empty() && stderr.contains(cause), "{stderr}");
    }

    done(node, &["put", "x/text/a", "-", "--binary"], "\"é");
    assert_eq!(done(node, &["export", "--tree", "--prefix", "x/text/"], ""), "{\n  \"a\": \"\\\"é\"\n}\n");

    node.write("?ttl=1h", "x/ttl", 1);
    done(node, &["import", "-"], "{\"x/map\":{\"a\":1},\"x/list\":[\n1]}");
    let stderr = remarks(node, &["export", "--tree", "--prefix", "x"], "");
    for note in [
        "a\": a tree has no bytes",
        "ttl\": a tree has no TTL",
        "map\": the value is a map",
        "list\": the JSON has",
        "not end in /",
    ] {
        assert!(stderr.contains(note), "{stderr}");
    }
}

/// Adds random leaves, whose names may be empty and whose JSON has any spelling on one line.
pub(super) fn grow(leaves: &mut BTreeMap<String, String>, prefix: &str, depth: u32, rng: &mut fastrand::Rng) {
    for index in rng.usize(..2)..rng.usize(2..6) {
        let name = String::from_iter(json_text::key(rng).chars().filter(|c| *c != '/').take(8));
        let key = if index == 0 { prefix.to_owned() } else { format!("{prefix}{name}{index}") };
        if depth > 0 && rng.bool() {
            grow(leaves, &(key + "/"), depth - 1, rng);
            continue;
        }

        let value = json_text::value(rng).trim().replace(['\n', '\r'], " ");
        let is_empty = serde_json::from_str::<Value>(&value).is_ok_and(|value| value == json!({}));
        leaves.insert(key, if value.starts_with('{') && !is_empty { format!("[{value}]") } else { value });
    }
}

#[test]
fn any_tree_is_copied_byte_for_byte() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    for seed in 0..size(12, 100) {
        let mut leaves = BTreeMap::new();
        grow(&mut leaves, "", 5, &mut fastrand::Rng::with_seed(seed));
        let source = format!("a{seed}/");
        done(node, &["import", "-", "--format", "jsonl", "--prefix", &source], &lines(&leaves));

        let copy = format!("b{seed}/");
        let tree = done(node, &["export", "--tree", "--prefix", &source], "");
        done(node, &["import", "-", "--tree", "--prefix", &copy], &tree);
        assert_eq!(below(node, &copy), leaves, "seed {seed}");
    }
}

#[test]
fn what_a_paste_or_a_slip_does_to_a_tree_is_named() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    for (file, cause) in [
        ("db:\n\u{a0}\u{a0}host: a", "line 2: a name begins with the space U+00A0"),
        ("\u{3000}db: 1", "U+3000"),
        ("{\"a\": {\"b\": 1,\n}}", "line 1: strict JSON allows no trailing comma"),
        ("{\"a\": [1, ]}", "remove the comma. For YAML, add --format yaml"),
        ("{a: 1}", "For YAML, add --format yaml"),
    ] {
        fails(node, &IMPORT, file, (2, cause));
    }
    fails(node, &["import", "-"], r#"{"a": {"b": 1,}}"#, (2, "trailing comma"));
    assert_eq!(done(node, &["ls"], ""), "");

    assert_eq!(remarks(node, &IMPORT, "'\u{a0}a': \u{a0}b\nsize: 1.5e3"), "");
    assert!(
        remarks(node, &IMPORT, "a: 1\ntag: 8421e37")
            .contains("exponent, unless it has quotes; the first is at line 2")
    );
}
