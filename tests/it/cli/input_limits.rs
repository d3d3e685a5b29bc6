//! A file beyond a limit is rejected before it fills the memory.

use std::io::Write;
use std::process::{Command, Stdio};

use super::bulk::done;
use crate::support::processes::{Cluster, PROGRAM, Process};
use crate::support::size;

/// Runs the command with 512 MB of memory. Its input is `head`, `filler` that many times, and `tail`.
fn run_capped(
    node: &Process,
    args: &str,
    head: &str,
    filler: (&str, usize),
    tail: &str,
) -> (Option<i32>, String) {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", &format!("ulimit -d 500000; exec \"$0\" {args}"), PROGRAM]).env_clear();
    shell.env("QUORATE_URL", node.url()).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = shell.spawn().unwrap();

    // A command that rejects its input does not read all of it.
    let mut input = child.stdin.take().unwrap();
    let mut parts = [head].into_iter().chain(std::iter::repeat_n(filler.0, filler.1)).chain([tail]);
    let _ = parts.try_for_each(|part| input.write_all(part.as_bytes()));
    drop(input);

    let output = child.wait_with_output().unwrap();
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

/// Keeps out an abort on a record that no node would take anyway.
#[test]
fn a_record_is_limited_by_what_the_cluster_takes() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    let mebibyte = "x".repeat(1 << 20);
    let backup_head = done(node, &["backup", "-"], "").lines().next().unwrap().to_owned();

    for (args, head, mebibytes) in [
        ("import -", r#"{"k":""#.to_owned(), 600),
        ("import -", r#"{"key":"k","value_base64":""#.to_owned(), 60),
        ("import - --format consul", r#"{"key":"k","value":""#.to_owned(), 60),
        ("import -", "k=".to_owned(), 60),
        ("revert --all --backup -", "{\"quorate_export\":1}\n{\"key\":\"k\",\"value\":\"".to_owned(), 600),
        ("revert --all --backup -", format!("{backup_head}\n{{\"key\":\"k\",\"version\":1,\"value\":\""), 4),
    ] {
        let (code, said) = run_capped(node, args, &head, (&mebibyte, mebibytes), "\"}\n");
        assert!(code == Some(2) && said.contains("one record has more than"), "{args}: {code:?} {said}");
    }

    let (code, said) = run_capped(node, "import -", r#"{"k":""#, (&mebibyte, 3), "\"}");
    assert!(code == Some(2) && said.contains("MAX_BODY_BYTES is 1MiB"), "{code:?} {said}");
}

/// Keeps out a list of their numbers that fills the memory.
#[test]
fn lines_with_only_a_name_are_counted() {
    let cluster = Cluster::start(1, 1, &[]);
    let names = "A\n".repeat(1 << 19);
    let mebibytes: usize = size(4, 60);

    let (code, said) = run_capped(&cluster.nodes[0], "import -", "k=1\n", (&names, mebibytes), "");
    assert_eq!(code, Some(0), "{said}");
    assert!(said.contains(&format!("20, 21 and {} more", (mebibytes << 19) - 20)), "{said}");
}

#[test]
fn the_other_fields_of_a_listing_or_a_dump_take_no_more_memory_than_a_record() {
    let cluster = Cluster::start(1, 1, &[]);
    let arrays = "[],".repeat(1 << 18);
    for (format, head) in [
        ("data", r#"{"data":{"k":{"value":1}},"more":["#),
        ("etcd", r#"{"kvs":[{"key":"aw==","value":"MQ=="}],"header":["#),
    ] {
        let args = format!("import - --format {format}");
        let (code, said) = run_capped(&cluster.nodes[0], &args, head, (&arrays, 3), "[]]}");
        assert_eq!(code, Some(0), "{format}: {said}");
    }
}

#[test]
fn toml_has_512_kib_at_most() {
    let cluster = Cluster::start(1, 1, &[]);
    let toml = |bytes: usize| {
        let mut file = String::new();
        while file.len() < bytes {
            file += &format!("k{}{}=1\n", file.len(), ".a".repeat(60));
        }
        run_capped(&cluster.nodes[0], "import - --tree --format toml --dry-run", &file, ("", 0), "")
    };

    let (code, said) = toml(511 << 10);
    assert_eq!(code, Some(0), "{said}");
    let (code, said) = toml(513 << 10);
    assert!(code == Some(2) && said.contains("512 KiB"), "{code:?} {said}");
}
