//! The client commands through the real binary: values from every source, every option, and every exit code with the
//! situation that it stands for. Answers that a healthy node does not give come from a listener made up for the test.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Stdio};
use std::sync::mpsc::channel;

use serde_json::Value;

use crate::support::command::{exit_code, pid_of, quorate, run, text_of, wait_until};
use crate::support::files::Folder;
use crate::support::local::LocalCluster;
use crate::support::processes::dead_url;

/// Runs a command with this on its standard input.
fn run_with_input(args: &[&str], url: &str, input: &[u8]) -> (i32, String, String) {
    let mut child = quorate(args, &[("QUORATE_URL", url)])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    // A few lines at most: they fit into the pipes.
    let code = exit_code(&mut child);
    (code, text_of(&mut child.stdout.take().unwrap()), text_of(&mut child.stderr.take().unwrap()))
}

/// What a listener does with each request.
#[derive(Clone, Copy)]
enum FakeResponse {
    /// Answers with this status and body.
    With(u16, &'static str),
    /// Closes the connection without an answer.
    Close,
    /// Keeps the connection open without an answer.
    Hang,
}

/// Listens for as long as the test runs, and returns its URL.
fn listener(answer: FakeResponse) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let mut open = Vec::new();
        for stream in listener.incoming().map_while(Result::ok) {
            if let Some(stream) = answer_one(stream, answer) {
                open.push(stream);
            }
        }
    });
    url
}

fn answer_one(mut stream: TcpStream, answer: FakeResponse) -> Option<TcpStream> {
    let mut bytes = Vec::new();
    let is_whole = |bytes: &[u8]| {
        let text = String::from_utf8_lossy(bytes).to_ascii_lowercase();
        let Some((head, body)) = text.split_once("\r\n\r\n") else { return false };
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        body.len() >= length.unwrap_or(0)
    };
    while !is_whole(&bytes) {
        let mut buffer = [0; 4096];
        match stream.read(&mut buffer) {
            Ok(count) if count > 0 => bytes.extend_from_slice(&buffer[..count]),
            _ => return None,
        }
    }
    match answer {
        FakeResponse::With(status, body) => {
            let length = body.len();
            let head =
                format!("HTTP/1.1 {status} X\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n");
            let _ = stream.write_all(format!("{head}{body}").as_bytes());
            None
        }
        FakeResponse::Close => None,
        FakeResponse::Hang => Some(stream),
    }
}

fn ok(answer: (i32, String, String)) -> String {
    assert_eq!((answer.0, answer.2.as_str()), (0, ""), "{}", answer.1);
    answer.1
}

#[track_caller]
fn fails(answer: (i32, String, String), code: i32, part: &str) {
    assert_eq!((answer.0, answer.1.as_str()), (code, ""), "{}", answer.2);
    assert!(answer.2.contains(part), "{part:?} is not in {}", answer.2);
}

#[test]
fn values_come_from_the_argument_standard_input_or_a_file() {
    let cluster = LocalCluster::start(&["--followers", "1"]);
    let url = cluster.nodes[0].1.clone();
    let folder = Folder::new();
    let json = folder.put("value.json", b"{\n  \"b\": 1.0,\n  \"a\": []\n}\n");
    let text = folder.put("value.txt", b"line 1\nline \"2\"\n");
    let (json, text) = (format!("@{json}"), format!("@{text}"));
    for (args, input, stored) in [
        (&["hello", "--text"][..], "", r#""hello""#),
        (&["1", "--text"], "", r#""1""#),
        (&["1"], "", "1"),
        (&["-1"], "", "-1"),
        (&["", "--text"], "", r#""""#),
        (&["@@home", "--text"], "", r#""@home""#),
        (&["-"], "{\"from\": \"stdin\"}\n", r#"{"from": "stdin"}"#),
        (&["-", "--text"], "two\nlines\n", r#""two\nlines\n""#),
        (&[&json], "", "{\n  \"b\": 1.0,\n  \"a\": []\n}"),
        (&[&text, "--text"], "", r#""line 1\nline \"2\"\n""#),
    ] {
        let args = [&["put", "k"], args].concat();
        let printed = ok(run_with_input(&args, &url, input.as_bytes()));
        assert!(printed.starts_with("stored as version "), "{args:?}: {printed}");
        assert_eq!(ok(cluster.ask(0, &["get", "k"])), format!("{stored}\n"), "{args:?}");
    }
    assert_eq!(ok(cluster.ask(0, &["get", "k", "--text"])), "line 1\nline \"2\"\n");
    ok(cluster.ask(0, &["put", "k", "[1]"]));
    fails(cluster.ask(0, &["get", "k", "--text"]), 1, "not a JSON string");

    // What cannot be a value is a usage error, and nothing is stored.
    let before = ok(cluster.ask(0, &["get", "k", "--json"]));
    let binary = format!("@{}", folder.put("binary", b"\xff\xfd"));
    for (args, input, part) in [
        (&["hello"][..], "", "--text"),
        (&["-"], "", "--text"),
        (&["-"], "no json", "--text"),
        (&["-", "--text"], "\u{0}", ""),
        (&["@/no/such/file"], "", "/no/such/file"),
        (&["@"], "", "@FILE"),
        (&[&binary, "--text"], "", "UTF-8"),
        (&["1", "--timeout", "0.5"], "", "0.5s"),
        (&["1", "--timeout", "0s"], "", "above 0"),
        (&["1", "--quorum", "0"], "", "--quorum"),
    ] {
        let args = [&["put", "k"], args].concat();
        if part.is_empty() {
            // A NUL is a character like others.
            ok(run_with_input(&args, &url, input.as_bytes()));
            ok(cluster.ask(0, &["put", "k", "[1]"]));
            continue;
        }
        fails(run_with_input(&args, &url, input.as_bytes()), 2, part);
    }
    let after = ok(cluster.ask(0, &["get", "k", "--json"]));
    let version = |text: &str| serde_json::from_str::<Value>(text).unwrap()["version"].as_u64().unwrap();
    assert_eq!(version(&after), version(&before) + 2);

    // A transaction is an argument, a file by its name, or on standard input.
    let write = |key: &str| format!(r#"{{"then":[{{"op":"write","key":"{key}","value":1}}]}}"#);
    let file = folder.put("transaction.json", write("of-file").as_bytes());
    for (argument, input, key) in [
        (&*write("of-argument"), "", "of-argument"),
        (&file, "", "of-file"),
        ("-", &write("of-input"), "of-input"),
    ] {
        let printed = ok(run_with_input(&["txn", argument], &url, input.as_bytes()));
        assert!(printed.starts_with(&format!("write\t{key}\t")), "{argument}: {printed}");
        assert_eq!(ok(cluster.ask(0, &["get", key])), "1\n");
    }
    fails(run_with_input(&["txn", "/no/such/file"], &url, b""), 2, "/no/such/file");
}

#[test]
fn each_exit_code_stands_for_its_situation() {
    let cluster = LocalCluster::start(&["--followers", "2"]);
    let not_sent = dead_url();
    // 2, 3, 4 and 5 as a healthy cluster answers.
    ok(cluster.ask(0, &["put", "k", "1"]));
    fails(cluster.ask(0, &["put", "k", "2", "--quorum", "3"]), 2, "invalid_request");
    fails(cluster.ask(0, &["get", "k", "--linearizable", "--local"]), 2, "cannot be used");
    fails(cluster.ask(0, &["get", "nobody"]), 3, "key_not_found");
    fails(cluster.ask(0, &["delete", "nobody"]), 3, "key_not_found");
    fails(cluster.ask(0, &["put", "k", "2", "--if-version", "9"]), 4, "version_mismatch");
    fails(cluster.ask(0, &["delete", "k", "--if-version", "9"]), 4, "version_mismatch");
    fails(cluster.ask(1, &["put", "k", "2"]), 5, &cluster.nodes[0].1);
    fails(cluster.ask(1, &["get", "k", "--min-acks", "1"]), 5, "not_leader");
    fails(cluster.ask(0, &["members"]), 5, "fixed");
    fails(cluster.ask(0, &["transfer", "follower1"]), 1, "--token");
    fails(cluster.ask(0, &["transfer", "follower1", "--token", &cluster.token]), 5, "fixed");
    ok(cluster.ask(0, &["delete", "k", "--if-version", "1", "--quorum", "2"]));
    // With --json, the node's answer is the output, and the code is the same.
    let (code, stdout, stderr) = cluster.ask(0, &["get", "k", "--json"]);
    assert_eq!((code, stderr.as_str()), (3, ""));
    assert!(stdout.contains(r#""error":"key_not_found""#), "{stdout}");

    // Whatever is not known to be refused may have been stored.
    let node_504 = r#"{"status":"error","error":"quorum_timeout","message":"m","node_id":"n"}"#;
    let node_503 = r#"{"status":"error","error":"unavailable","message":"m","node_id":"n"}"#;
    for (answer, args, code) in [
        (FakeResponse::With(504, node_504), &["put", "k", "1"][..], 6),
        (FakeResponse::With(504, node_504), &["delete", "k"], 6),
        (FakeResponse::With(504, node_504), &["recover", "--accept-loss", "8-0000000000000001"], 6),
        (FakeResponse::With(504, node_504), &["members", "remove", "n", "--timeout", "300ms"], 6),
        (FakeResponse::With(504, node_504), &["members", "join", "a:1", "--timeout", "300ms"], 6),
        (FakeResponse::With(504, node_504), &["transfer", "n", "--timeout", "300ms"], 6),
        (FakeResponse::With(504, node_504), &["get", "k"], 5),
        (FakeResponse::With(503, node_503), &["put", "k", "1"], 5),
        (FakeResponse::With(503, node_503), &["health", "--ready"], 5),
        // A gateway that answers by itself promises nothing.
        (FakeResponse::With(503, "busy"), &["put", "k", "1"], 6),
        (FakeResponse::With(502, "<html>"), &["put", "k", "1"], 6),
        (FakeResponse::With(200, "<html>"), &["get", "k"], 1),
        (FakeResponse::With(404, "<html>"), &["get", "k"], 1),
        (FakeResponse::Close, &["put", "k", "1"], 6),
        (FakeResponse::Close, &["get", "k"], 7),
        (FakeResponse::Hang, &["put", "k", "1", "--timeout", "200ms"], 6),
        (FakeResponse::Hang, &["get", "k", "--timeout", "200ms"], 7),
        (FakeResponse::Hang, &["log", "--timeout", "200ms"], 7),
        (FakeResponse::Hang, &["members", "--timeout", "200ms"], 7),
    ] {
        let (got, stdout, stderr) = run(args, &[("QUORATE_URL", &listener(answer))]);
        assert_eq!((got, stdout.as_str()), (code, ""), "{args:?}: {stderr}");
        assert!(!stderr.is_empty(), "{args:?}");
    }
    for args in [
        &["get", "k"][..],
        &["put", "k", "1"],
        &["delete", "k"],
        &["data"],
        &["status"],
        &["health"],
        &["log"],
        &["members"],
        &["members", "join", "a:1"],
        &["transfer", "n"],
    ] {
        fails(run(args, &[("QUORATE_URL", &not_sent)]), 7, "quorate cluster");
    }
}

/// Shows G8.
#[test]
fn the_next_url_is_tried_only_if_nothing_was_stored() {
    let cluster = LocalCluster::start(&["--followers", "1"]);
    let (leader, follower, dead) = (&cluster.nodes[0].1, &cluster.nodes[1].1, &dead_url());
    let put = |urls: &[&String]| {
        let urls: Vec<&str> = urls.iter().map(|url| url.as_str()).collect();
        run(&["put", "k", "1", "--url", &urls.join(",")], &[])
    };
    let (code, stdout, stderr) = put(&[dead, follower, leader]);
    assert_eq!(code, 0, "{stderr}");
    assert!(stdout.starts_with("stored as version 1"), "{stdout}");
    assert!(stderr.contains("refused") && stderr.contains(&format!("trying {follower}")), "{stderr}");

    // The one that answered says more than the one that was not there.
    fails(put(&[follower, dead]), 5, "not_leader");
    fails(put(&[dead]), 7, "refused");
    // Closed without an answer: it may be stored, and is not sent again.
    let closing = listener(FakeResponse::Close);
    fails(put(&[&closing, leader]), 6, "may have been made");
    // With a name it is. A node that has not done it says nothing of the one that may have.
    let too_large = r#"{"error":"too_large","message":"nothing was stored","node_id":"n"}"#;
    let not_leader = r#"{"error":"not_leader","message":"nothing was stored","node_id":"n"}"#;
    let rejecting = [(421, not_leader), (413, too_large)]
        .map(|(status, body)| listener(FakeResponse::With(status, body)));
    for other in rejecting.iter().chain([dead]) {
        let urls = [closing.as_str(), other, dead].join(",");
        let ended = run(&["put", "k", "1", "--retry-key", "r", "--timeout", "700ms", "--url", &urls], &[]);
        assert!(!ended.2.contains("nothing was stored"), "{}", ended.2);
        fails(ended, 6, "may have been made");
    }
    let (code, stdout, _) = run(&["get", "k", "--url", &closing, "--url", leader, "--json"], &[]);
    assert_eq!(code, 0);
    assert!(stdout.contains(r#""version":1"#), "{stdout}");
}

#[test]
fn a_listing_says_when_it_was_cut_and_goes_on_after_a_key() {
    let cluster = LocalCluster::start(&["--followers", "1"]);
    let keys = ["a", "b c", "it's", "x\u{1b}[2Jy", "z"];
    for key in keys {
        ok(cluster.ask(0, &["put", key, "{\n \"n\": 1}"]));
    }
    let all = ok(cluster.ask(0, &["data"]));
    let lines: Vec<&str> = all.lines().collect();
    assert_eq!(lines.len(), keys.len(), "{all}");
    assert!(lines[3].starts_with(r#""x\u001b[2Jy""#) && !all.contains('\u{1b}'), "{all}");

    // The line on stderr is read back by a shell.
    let mut after: Vec<String> = Vec::new();
    for line in &lines[..lines.len() - 1] {
        let args: Vec<&str> =
            ["data", "--limit", "1"].into_iter().chain(after.iter().map(String::as_str)).collect();
        let (code, stdout, stderr) = cluster.ask(0, &args);
        assert_eq!((code, stdout.trim_end()), (0, *line), "{stderr}");
        let (_, words) = stderr.trim_end().split_once("continue with ").unwrap();
        after = shell_words(words);
    }
    let args: Vec<&str> =
        ["data", "--limit", "1"].into_iter().chain(after.iter().map(String::as_str)).collect();
    assert_eq!(ok(cluster.ask(0, &args)).trim_end(), lines[4]);
    assert_eq!(ok(cluster.ask(0, &["data", "--after", "z"])), "");
    let (_, _, stderr) = cluster.ask(0, &["data", "--prefix", "", "--limit", "2", "--after", "a"]);
    assert!(stderr.contains("--prefix '' --after 'it'\\''s'"), "{stderr}");
    let json = ok(cluster.ask(0, &["data", "--limit", "1", "--after", "a", "--json"]));
    assert!(json.contains(r#""next":"b c""#), "{json}");
}

/// What a shell makes of these words.
fn shell_words(words: &str) -> Vec<String> {
    let script = format!("printf '%s\\0' {words}");
    let output = std::process::Command::new("bash").args(["-c", &script]).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    text.split_terminator('\0').map(str::to_owned).collect()
}

#[test]
fn a_closed_pipe_is_no_error_and_a_full_disk_is() {
    let cluster = LocalCluster::start(&["--followers", "1"]);
    // More than a page of `data`, which no pipe takes at once.
    let body = "x".repeat(100);
    let value = format!("\"{body}\"");
    for nth in 0..40 {
        ok(cluster.ask(0, &["put", &format!("key{nth}"), &value]));
    }
    let url = cluster.nodes[0].1.clone();
    for args in [
        &["data"][..],
        &["get", "key1"],
        &["status"],
        &["log"],
        &["log", "--follow"],
        &["put", "k", "1"],
        &["--help"],
        &["completions", "bash"],
        &["man"],
    ] {
        let mut child = quorate(args, &[("QUORATE_URL", &url)])
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        drop(child.stdout.take());
        let code = exit_code(&mut child);
        assert_eq!((code, text_of(&mut child.stderr.take().unwrap()).as_str()), (0, ""), "{args:?}");

        let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
        let mut child =
            quorate(args, &[("QUORATE_URL", &url)]).stdout(full).stderr(Stdio::piped()).spawn().unwrap();
        let code = exit_code(&mut child);
        let stderr = text_of(&mut child.stderr.take().unwrap());
        assert_eq!(code, 1, "{args:?}: {stderr}");
        assert!(stderr.contains("cannot write the output: No space left"), "{args:?}: {stderr}");
        assert!(!stderr.contains("panicked"), "{args:?}: {stderr}");
        // What was stored is not said to have failed.
        assert_eq!(stderr.contains("the change was made"), args[0] == "put", "{stderr}");
    }
}

/// A raft node that belongs to no cluster, and waits to be asked to join one.
struct Newcomer {
    child: Child,
    url: String,
}

impl Newcomer {
    fn start(token: &str, data: &str) -> Newcomer {
        let env = [
            ("MODE", "raft"),
            ("NODE_ID", "newcomer"),
            ("PORT", "0"),
            ("PEERS", &dead_url()),
            ("DATA_DIR", data),
            ("CLUSTER_TOKEN", token),
        ];
        let mut child = quorate(&["serve"], &env).stderr(Stdio::piped()).spawn().unwrap();
        let stderr = child.stderr.take().unwrap();
        let (send, lines) = channel();
        std::thread::spawn(move || {
            use std::io::BufRead;
            for line in std::io::BufReader::new(stderr).lines().map_while(Result::ok) {
                let _ = send.send(line);
            }
        });
        let url = loop {
            let line = lines.recv_timeout(crate::cli::DEADLINE).expect("it says where it listens");
            if let Some((_, address)) = line.split_once("listening on http://") {
                break format!("http://{}", address.split_whitespace().next().unwrap());
            }
        };
        Newcomer { child, url }
    }
}

impl Drop for Newcomer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn members_and_transfer_commands_change_the_cluster() {
    let folder = Folder::new();
    let data = |name: &str| folder.path().join(name).to_string_lossy().into_owned();
    let cluster = LocalCluster::start(&["--mode", "raft", "--nodes", "3", "--data", &data("cluster")]);
    let env = |nth: usize| [("QUORATE_URL", &*cluster.nodes[nth].1), ("CLUSTER_TOKEN", &*cluster.token)];
    let leader = || {
        let (_, stdout, _) = run(&["members"], &env(0));
        let line = stdout.lines().find(|line| line.contains(" yes "))?;
        line.split_whitespace().next().map(str::to_owned)
    };
    let mut first = None;
    assert!(wait_until(|| {
        let table = run(&["members"], &env(1)).1;
        first = leader();
        first.is_some() && table.matches(" voter ").count() == 3
    }));
    let first = first.unwrap();
    let json: Value = serde_json::from_str(&ok(run(&["members", "list", "--json"], &env(0)))).unwrap();
    assert_eq!(json["members"].as_array().unwrap().len(), 3);

    // Asked of any member. Without the token nothing happens.
    let newcomer = Newcomer::start(&cluster.token, &data("newcomer"));
    fails(run(&["members", "join", &newcomer.url], &env(0)[..1]), 1, "unauthorized");
    for nth in 0..2 {
        let (code, stdout, stderr) = run(&["members", "join", &newcomer.url], &env(nth));
        match nth {
            0 => {
                assert_eq!(code, 0, "{stderr}");
                assert!(stdout.starts_with("newcomer is a member and votes"), "{stdout}");
                assert!(stderr.contains("asking the leader to add"), "{stderr}");
            }
            _ => {
                assert_eq!((code, stdout.as_str()), (1, ""), "{stderr}");
                assert!(stderr.contains("already_member"), "{stderr}");
            }
        }
    }
    fails(run(&["members", "join", &dead_url()], &env(0)), 5, "cannot be reached");

    let next = cluster.nodes.iter().map(|node| node.0.clone()).find(|name| *name != first).unwrap();
    for nth in 0..2 {
        let (code, stdout, stderr) = run(&["transfer", &next], &env(nth));
        assert_eq!((code, stdout), (0, format!("{next} is the leader\n")), "{stderr}");
    }
    assert_eq!(leader().as_deref(), Some(&*next));

    for nth in [1, 2] {
        let (code, stdout, stderr) = run(&["members", "remove", "newcomer"], &env(nth));
        match nth {
            1 => {
                assert_eq!(code, 0, "{stderr}");
                assert!(stdout.starts_with("newcomer is no longer a member"), "{stdout}");
            }
            _ => assert_eq!((code, stdout.as_str()), (3, ""), "{stderr}"),
        }
    }
    fails(run(&["transfer", "nobody"], &env(0)), 3, "nobody");
    let table = ok(run(&["members"], &env(0)));
    assert!(!table.contains("newcomer"), "{table}");

    // A removed member's last word was an answer, not a crash.
    rustix::process::kill_process(pid_of(newcomer.child.id()), rustix::process::Signal::TERM).unwrap();
}

#[test]
fn get_is_linearizable_on_request_and_log_shows_all() {
    let folder = Folder::new();
    let data = folder.path().join("cluster").to_string_lossy().into_owned();
    let cluster = LocalCluster::start(&["--mode", "raft", "--nodes", "3", "--data", &data]);
    ok(cluster.ask(0, &["put", "k", "{\n\"n\": 1}"]));
    for nth in 0..3 {
        let (code, stdout, stderr) = cluster.ask(nth, &["get", "k", "--linearizable", "--timeout", "5s"]);
        assert_eq!((code, stdout.as_str()), (0, "{\n\"n\": 1}\n"), "{stderr}");
    }
    fails(cluster.ask(0, &["get", "k", "--min-acks", "1"]), 2, "--linearizable");
    for wrong in [&["get", "k", "--linearizable", "--quorum", "2"][..], &["log", "--follow", "--limit", "1"]]
    {
        assert_eq!(cluster.ask(0, wrong).0, 2, "{wrong:?}");
    }
    let log = ok(cluster.ask(1, &["log"]));
    let last = log.lines().last().unwrap();
    let columns: Vec<&str> = last.split('\t').collect();
    assert_eq!(columns.len(), 7, "{log}");
    assert_eq!(columns[4..], ["write", "k", r#"{ "n": 1}"#], "{log}");
    assert!(log.lines().count() > 1 && log.contains("\tmembership\t-\t["), "{log}");

    // A cut page names the index to go on from.
    let first = log.lines().next().unwrap().split('\t').next().unwrap();
    let (code, stdout, stderr) = cluster.ask(1, &["log", "--from", first, "--limit", "1"]);
    assert_eq!((code, stdout.lines().next()), (0, log.lines().next()), "{stderr}");
    let (_, next) = stderr.trim_end().split_once("--from ").unwrap();
    let rest = ok(cluster.ask(1, &["log", "--from", next]));
    assert_eq!(format!("{stdout}{rest}"), log);
    assert_eq!(ok(cluster.ask(1, &["log", "--limit", "1"])).trim_end(), last);
    let json: Value = serde_json::from_str(&ok(cluster.ask(1, &["log", "--limit", "1", "--json"]))).unwrap();
    assert_eq!(json["entries"][0]["key"], "k");

    // What is added is printed while it comes.
    let env = [("QUORATE_URL", &*cluster.nodes[2].1)];
    let mut child = quorate(&["log", "--follow"], &env).stdout(Stdio::piped()).spawn().unwrap();
    let stdout = child.stdout.take().unwrap();
    let (send, lines) = channel();
    std::thread::spawn(move || {
        use std::io::BufRead;
        for line in std::io::BufReader::new(stdout).lines().map_while(Result::ok) {
            let _ = send.send(line);
        }
    });
    let expect = |key: &str| {
        let end = format!("\twrite\t{key}\t");
        while !lines.recv_timeout(crate::cli::DEADLINE).expect("the entry is printed").contains(&end) {}
    };
    expect("k");
    ok(cluster.ask(0, &["put", "later", "2"]));
    expect("later");
    child.kill().unwrap();
    child.wait().unwrap();
}

#[test]
fn every_node_shows_the_leader_s_log_in_quorum_mode() {
    let cluster = LocalCluster::start(&["--followers", "1"]);
    ok(cluster.ask(0, &["put", "a\u{7}", "null"]));
    ok(cluster.ask(0, &["delete", "a\u{7}"]));
    let log = ok(cluster.ask(0, &["log"]));
    let lines: Vec<Vec<&str>> = log.lines().map(|line| line.split('\t').collect()).collect();
    assert_eq!(lines[0][2..], ["1", "committed", "write", r#""a\u0007""#, "null"], "{log}");
    assert_eq!(lines[1][2..], ["2", "committed", "delete", r#""a\u0007""#, "-"], "{log}");
    let (code, stdout, stderr) = cluster.ask(1, &["log"]);
    assert_eq!((code, stdout, &*stderr), (0, log, ""));
}

/// A health check that is a usage error calls every container unhealthy.
#[test]
fn health_checks_of_containers_are_commands() {
    for file in ["docker-compose.yml", "docker-compose.raft.yml"] {
        let text = std::fs::read_to_string(format!("{}/{file}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        let checks = Vec::from_iter(text.split("test: [CMD, quorate, ").skip(1));
        assert!(!checks.is_empty(), "{file} has no health check");

        for check in checks {
            let (check, _) = check.split_once(']').unwrap();
            let args: Vec<&str> = check.split(", ").map(|arg| arg.trim_matches('"')).collect();
            let (code, _, stderr) = run(&args, &[("QUORATE_URL", &dead_url())]);
            assert_eq!(code, 7, "{file}: {args:?}: {stderr}");
        }
    }
}

#[test]
fn help_completions_and_manual_pages_are_complete() {
    let help = ok(run(&["--help"], &[]));
    for code in 0..=7 {
        assert!(help.contains(&format!("\n  {code}  ")), "{code} is not in\n{help}");
    }
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/cli.md")).unwrap();
    for code in 0..=7 {
        assert!(page.contains(&format!("\n  {code}  ")), "{code} is not in the reference");
    }
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        assert!(ok(run(&["completions", shell], &[])).contains("transfer"), "{shell}");
    }
    assert!(ok(run(&["man"], &[])).contains(".SH NAME"));
    let page = ok(run(&["man", "put"], &[]));
    assert!(page.contains("quorate\\-put") && page.contains("text"), "{page}");
    let folder = Folder::new();
    ok(run(&["man", "--dir", &folder.path().to_string_lossy()], &[]));
    for page in ["quorate.1", "quorate-get.1", "quorate-members.1"] {
        assert!(folder.path().join(page).exists(), "{page}");
    }
    fails(run(&["man", "--dir", "/no/such/folder"], &[]), 1, "/no/such/folder");
    fails(run(&["man", "dance"], &[]), 2, "dance");
    fails(run(&["completions", "cobol"], &[]), 2, "cobol");
}
