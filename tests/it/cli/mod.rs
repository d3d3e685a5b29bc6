//! The program as a person meets it: the real binary, its output, its exit codes, and the processes it leaves behind
//! (none). Ports are always the system's choice; every wait is for a condition and has a deadline.

pub(crate) mod bulk;
pub(crate) mod cluster_input;
mod cluster_start;
pub(crate) mod commands;
mod deletes;
pub(crate) mod doctor;
pub(crate) mod etcd;
pub(crate) mod gate;
pub(crate) mod gateways;
mod health;
mod hints;
mod history;
pub(crate) mod import;
mod input_limits;
pub(crate) mod lock;
pub(crate) mod notify;
pub(crate) mod operator;
mod outages;
mod prune;
mod revert;
mod rollback;
mod tree;
pub(crate) mod watchers;

use std::collections::HashSet;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::{Output, Stdio};

use quorate::config::SETTINGS;
use rustix::process::{Signal, kill_process};

use crate::support::command::{DEADLINE, exit_code, pid_of, quorate, run, wait_until};
use crate::support::local::LocalCluster;
use crate::support::processes::Client;
use crate::support::turns;

/// Whether the process is there and is one of ours: its number may belong to another by now.
fn is_running(pid: u32) -> bool {
    std::fs::read(format!("/proc/{pid}/cmdline"))
        .is_ok_and(|line| line.windows(b"--die-with-parent".len()).any(|part| part == b"--die-with-parent"))
}

#[test]
fn a_cluster_prints_its_dashboard_first_and_it_answers() {
    let raft = ["--mode", "raft", "--nodes", "3"];
    for args in [&["--followers", "2"][..], &raft] {
        let cluster = LocalCluster::start(args);
        // What the nodes log has their names in front.
        let is_its_own = |line: &&String| !line.trim().is_empty() && !line.contains(" | ");
        let first = cluster.printed.iter().find(is_its_own).unwrap();
        let url = first.trim().strip_prefix("Dashboard: http://").expect(first);
        let addr = url.strip_suffix(&format!("/#token={}", cluster.token)).expect(url).parse().unwrap();
        let (status, page) = Client::new(addr, DEADLINE).send_text("GET", "/", None).unwrap();
        assert!(status == 200 && page.contains("<p id=\"verdict\"><strong>"), "{status}: {page}");
    }
}

#[test]
fn a_healthy_cluster_prints_only_its_summary_and_then_warnings() {
    for args in [&["--followers", "2"][..], &["--mode", "raft", "--nodes", "3"]] {
        let mut cluster = LocalCluster::start(args);
        kill_process(pid_of(cluster.nodes[2].2), Signal::KILL).unwrap();
        // A node's log is in order, so the lines of its start would have come by now.
        let lines = [cluster.printed.clone(), cluster.read_to(" WARN ")].concat();
        assert!(!lines.iter().any(|line| line.contains(" INFO ")), "{lines:#?}");
    }
}

#[test]
fn wrong_settings_stop_the_start_with_every_error_at_once() {
    let leader = [("ROLE", "leader"), ("FOLLOWERS", "a:1,b:2,c:3,d:4,e:5")];
    let follower = [("ROLE", "follower"), ("PORT", "0")];
    let both =
        |base: &[(&'static str, &'static str)], more: &[(&'static str, &'static str)]| [base, more].concat();
    for (env, errors) in [
        (vec![], vec!["ROLE: it is not set"]),
        (both(&leader, &[("WRITE_QUORUM", "6")]), vec!["WRITE_QUORUM=6: there are 5 followers"]),
        (both(&leader, &[("MIN_DELAY", "2ms")]), vec!["MIN_DELAY=2ms: it is above MAX_DELAY, which is 1ms"]),
        (both(&leader, &[("MAX_DELAY", "5")]), vec!["MAX_DELAY=5: the number has no unit"]),
        (both(&follower, &[("FOLLOWERS", "a:1")]), vec!["FOLLOWERS=a:1: only a leader has followers"]),
        (
            both(&leader, &[("FOLLOWERS", "a:1,b:2,a:1,c:3")]),
            vec!["FOLLOWERS=a:1: http://a:1 is listed twice"],
        ),
        (both(&leader, &[("FOLLOWERS", "a:1,b:2,c:3,http://:x")]), vec!["FOLLOWERS=http://:x: follower 4:"]),
        (both(&follower, &[("HOST", "0.0.0.0")]), vec!["CLUSTER_TOKEN: it is not set, and HOST=0.0.0.0"]),
        (
            both(&leader, &[("WRITE_QUORUM", "0"), ("RECOVERY_WAIT", "2"), ("PORT", "x"), ("MODE", "grpc")]),
            vec!["4 settings are wrong", "WRITE_QUORUM=0:", "RECOVERY_WAIT=2:", "PORT=x:", "MODE=grpc:"],
        ),
    ] {
        let (code, stdout, stderr) = run(&["serve"], &env);
        assert_eq!((code, stdout.as_str()), (2, ""), "{env:?}: {stderr}");
        for error in errors {
            assert!(stderr.contains(error), "{env:?}: {error:?} is not in\n{stderr}");
        }
        assert!(stderr.contains("(for example "), "{env:?}: no example in\n{stderr}");
    }
}

#[test]
fn a_wrong_value_of_any_setting_ends_with_code_2() {
    // No number, keyword or address. Its control character is wrong in a name, its space in a token, its
    // scheme in a directory, and its PEM header in place of a file.
    const WRONG: &str = "x://-----BEGIN \u{1}.";
    let directory = tempfile::tempdir().unwrap();
    let shared = [("PORT", "0"), ("DATA_DIR", directory.path().to_str().unwrap())];

    // A follower opens no backup and writes none, so any path will do there.
    let roles = [(("MODE", "raft"), &[][..]), (("ROLE", "follower"), &["BACKUP_DIR", "RESTORE_FROM"])];
    for (role, unused) in roles {
        for name in SETTINGS.iter().map(|setting| setting.name).filter(|name| !unused.contains(name)) {
            let (code, _, stderr) = run(&["serve"], &[&shared[..], &[role, (name, WRONG)]].concat());
            let is_named = [':', '='].iter().any(|next| stderr.contains(&format!(" {name}{next}")));
            assert!(code == 2 && is_named, "{name} with {role:?} ends with {code}: {stderr}");
        }
    }
}

#[test]
fn a_port_in_use_is_named_and_ends_with_code_2() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let (code, _, stderr) = run(&["serve"], &[("ROLE", "follower"), ("PORT", &port)]);
    assert_eq!(code, 2, "{stderr}");
    assert!(stderr.contains(&format!("port {port} is already in use")), "{stderr}");
}

#[test]
fn a_cluster_on_taken_ports_starts_nothing() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let (code, stdout, stderr) = run(&["cluster", "--base-port", &port], &[]);
    assert_eq!((code, stdout.as_str()), (2, ""), "{stderr}");
    assert!(stderr.contains(&format!("port {port} is already in use")), "{stderr}");
}

#[test]
fn arguments_that_make_no_sense_end_with_code_2() {
    for args in [
        &["dance"][..],
        &["cluster", "--followers", "0"],
        &["cluster", "--followers", "2", "--write-quorum", "3"],
        &["cluster", "--mode", "paxos"],
        &["cluster", "--mode", "raft", "--nodes", "0"],
        &["cluster", "--min-delay", "5"],
        &["cluster", "--temporary", "--base-port", "65531"],
        &["cluster", "--min-delay", "2ms", "--max-delay", "1ms"],
        &["put", "k", "hello"],
        &["put", "k", "1", "--quorum", "-1"],
        &["get", "k", "--url", "ftp://localhost"],
        &["bench", "--report", "/proc/quorate"],
        &["recover"],
        &["recover", "--accept-loss", "7"],
    ] {
        let (code, stdout, stderr) = run(args, &[]);
        assert_eq!((code, stdout.as_str()), (2, ""), "{args:?}: {stderr}");
    }
}

#[test]
fn help_and_version_are_no_errors_and_help_names_every_setting() {
    assert_eq!(run(&["--version"], &[]).1, format!("quorate {}\n", env!("CARGO_PKG_VERSION")));
    let (code, stdout, _) = run(&["serve", "--help"], &[]);
    assert_eq!(code, 0);
    for setting in SETTINGS {
        assert!(stdout.contains(setting.name), "{} is not in\n{stdout}", setting.name);
    }
    assert!(!stdout.contains("die-with-parent"), "{stdout}");
    // Lines that clap had to break went on below the names, and read like settings of their own.
    let (_, settings) = stdout.split_once("Environment variables").unwrap();
    for line in settings.lines().filter(|line| line.starts_with("  ")) {
        let is_setting = SETTINGS.iter().any(|setting| line[2..].starts_with(setting.name));
        assert!(is_setting || line.starts_with(&" ".repeat(25)), "{line:?} in\n{stdout}");
        assert!(line.chars().count() <= 80, "{line:?}");
    }
}

#[test]
fn a_node_stops_in_order_on_sigterm_and_sigint() {
    for signal in [Signal::TERM, Signal::INT] {
        let env = [("ROLE", "follower"), ("PORT", "0"), ("LOG", "info"), ("DATA_DIR", ":memory:")];
        let mut child = quorate(&["serve"], &env).stderr(Stdio::piped()).spawn().unwrap();
        let mut log = BufReader::new(child.stderr.take().unwrap()).lines().map_while(Result::ok);
        let listening = log.find(|line| line.contains("listening on http://127.0.0.1:"));
        assert!(listening.is_some(), "it never said that it listens");
        kill_process(pid_of(child.id()), signal).unwrap();
        let rest: Vec<String> = log.collect();
        assert_eq!(exit_code(&mut child), 0, "{rest:?}");
    }
}

#[test]
fn a_cluster_becomes_ready_and_leaves_no_process_behind() {
    // SIGUSR1 ended it without a word, and left the data of a temporary cluster behind.
    for signal in [Signal::TERM, Signal::INT, Signal::USR1] {
        let mut cluster = LocalCluster::start(&["--followers", "2"]);
        let pids = cluster.pids();
        assert_eq!(pids.len(), 3);
        assert!(pids.iter().all(|pid| is_running(*pid)));
        cluster.signal(signal);
        assert_eq!(exit_code(&mut cluster.child), 0);
        // At once, not some time later: the cluster ends after its nodes.
        assert!(!pids.iter().any(|pid| is_running(*pid)));
    }
}

#[test]
fn a_raft_cluster_keeps_its_data_where_it_is_told_to() {
    let folder =
        std::env::temp_dir().join(format!("quorate-cli-{}-{:x}", std::process::id(), fastrand::u64(..)));
    let data = folder.to_string_lossy().into_owned();
    let mut cluster = LocalCluster::start(&["--mode", "raft", "--nodes", "3", "--data", &data]);
    let url = cluster.nodes[2].1.clone();
    let (code, _, stderr) = run(&["put", "k", "7", "--url", &url], &[]);
    assert_eq!(code, 0, "{stderr}");
    let (code, stdout, _) = run(&["status", "--url", &url], &[]);
    assert_eq!(code, 0);
    for name in ["node1", "node2", "node3", "leader"] {
        assert!(stdout.contains(name), "{stdout}");
    }
    let pids = cluster.pids();
    cluster.signal(Signal::TERM);
    assert_eq!(exit_code(&mut cluster.child), 0);
    assert!(!pids.iter().any(|pid| is_running(*pid)));
    assert!(folder.join("node3").join("raft.sqlite").exists());
    std::fs::remove_dir_all(&folder).unwrap();
}

#[test]
fn a_quorum_cluster_comes_back_with_its_data_its_followers_and_its_ports() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().to_string_lossy().into_owned();
    let mut cluster = LocalCluster::start(&["--followers", "2", "--write-quorum", "2", "--data", &data]);
    let url = cluster.nodes[0].1.clone();
    assert_eq!(run(&["put", "k", "7", "--url", &url], &[]).0, 0);
    cluster.signal(Signal::TERM);
    assert_eq!(exit_code(&mut cluster.child), 0);
    for (wrong, expected) in [(["--followers", "1"], "holds 2"), (["--mode", "raft"], "--mode quorum")] {
        let (code, _, stderr) = run(&["cluster", wrong[0], wrong[1], "--data", &data], &[]);
        assert!(code == 2 && stderr.contains(expected), "{code} {stderr}");
    }
    let cluster = LocalCluster::start(&["--write-quorum", "2", "--data", &data]);
    assert_eq!((cluster.nodes.len(), &cluster.nodes[0].1), (3, &url));
    assert_eq!(run(&["get", "k", "--url", &url], &[]).1, "7\n");
}

#[test]
fn no_node_outlives_a_killed_cluster_command() {
    let mut cluster = LocalCluster::start(&["--followers", "1"]);
    let pids = cluster.pids();
    kill_process(pid_of(pids[1]), Signal::STOP).unwrap();
    cluster.signal(Signal::KILL);
    exit_code(&mut cluster.child);
    assert!(wait_until(|| !pids.iter().any(|pid| is_running(*pid))), "a node outlived its cluster");

    let mut cluster = LocalCluster::start(&["--followers", "1"]);
    let pids = cluster.pids();
    kill_process(pid_of(pids[1]), Signal::STOP).unwrap();
    cluster.signal(Signal::TERM);
    assert_eq!(exit_code(&mut cluster.child), 0);
    assert!(!pids.iter().any(|pid| is_running(*pid)));
}

#[test]
fn dead_nodes_are_reported_until_none_is_left() {
    let mut cluster = LocalCluster::start(&["--followers", "2"]);
    let pids = cluster.pids();
    kill_process(pid_of(pids[2]), Signal::KILL).unwrap();
    let line = cluster.read_to("has ended").pop().unwrap();
    assert!(line.contains("follower2 has ended (signal: 9 (SIGKILL)): 2 others still run"), "{line}");
    assert!(is_running(pids[0]) && is_running(pids[1]));

    kill_process(pid_of(pids[0]), Signal::KILL).unwrap();
    let line = cluster.read_to("leader has ended").pop().unwrap();
    assert!(line.contains("does not accept writes"), "{line}");

    kill_process(pid_of(pids[1]), Signal::KILL).unwrap();
    cluster.read_to("no node is left");
    assert_eq!(exit_code(&mut cluster.child), 1);
}

#[test]
fn settings_of_the_shell_do_not_reach_the_nodes_of_a_cluster() {
    let Output { status, stderr, .. } = quorate(
        &["cluster", "--base-port", "0", "--followers", "1", "--log", "nonsense"],
        &[
            ("ROLE", "boss"),
            ("PORT", "x"),
            ("FOLLOWERS", "?"),
            ("MAX_TAIL", "0"),
            ("LOG", "info"),
            ("READ_TIMEOUT_IF_UNSET", "x"),
        ],
    )
    .output()
    .unwrap();
    let stderr = String::from_utf8_lossy(&stderr);
    assert_eq!(status.code(), Some(1), "{stderr}");
    assert!(stderr.contains("LOG=nonsense") && stderr.contains("a setting is wrong"), "{stderr}");
    assert!(!stderr.contains("settings are wrong"), "{stderr}");
}

#[test]
fn the_commands_for_people_do_what_they_say() {
    let cluster = LocalCluster::start(&["--followers", "2"]);
    let ok = |answer: (i32, String, String)| {
        assert_eq!((answer.0, answer.2.as_str()), (0, ""), "{}", answer.1);
        answer.1
    };
    let refused = |answer: (i32, String, String), exit: i32, code: &str| {
        assert_eq!((answer.0, answer.1.as_str()), (exit, ""), "{}", answer.2);
        assert!(answer.2.contains(code), "{code} is not in {}", answer.2);
    };
    let value = r#"{"b": 1.0,"a":[null, -0]}"#;
    let put = ok(cluster.ask(0, &["put", "user:1", value, "--quorum", "2", "--if-version", "0"]));
    assert!(put.starts_with("stored as version 1, acknowledged by 2 followers (quorum 2)"), "{put}");
    assert_eq!(ok(cluster.ask(0, &["get", "user:1"])), format!("{value}\n"));
    for option in ["--quorum", "--min-acks"] {
        assert_eq!(ok(cluster.ask(0, &["get", "user:1", option, "2"])), format!("{value}\n"));
    }
    assert_eq!(ok(cluster.ask(1, &["get", "user:1", "--min-version", "1"])), format!("{value}\n"));
    ok(cluster.ask(0, &["put", "odd key", "-1", "--quorum", "2"]));
    assert_eq!(ok(cluster.ask(2, &["data"])), format!("\"odd key\"\t2\t-1\nuser:1\t1\t{value}\n"));
    assert_eq!(ok(cluster.ask(0, &["data", "--prefix", "user:"])), format!("user:1\t1\t{value}\n"));
    let json = ok(cluster.ask(0, &["get", "odd key", "--json"]));
    assert!(json.contains(r#""version":2"#), "{json}");

    refused(cluster.ask(0, &["put", "user:1", "2", "--if-version", "9"]), 4, "version_mismatch");
    refused(cluster.ask(0, &["put", "user:1", "2", "--quorum", "3"]), 2, "invalid_request");
    refused(cluster.ask(1, &["put", "user:1", "2"]), 5, &cluster.nodes[0].1);
    refused(cluster.ask(0, &["get", "nobody"]), 3, "key_not_found");
    refused(cluster.ask(0, &["delete", "nobody"]), 3, "key_not_found");

    ok(cluster.ask(0, &["delete", "user:1"]));
    refused(cluster.ask(0, &["get", "user:1"]), 3, "key_not_found");

    assert_eq!(ok(cluster.ask(0, &["health"])), "healthy\n");
    assert_eq!(ok(cluster.ask(2, &["health", "--ready"])), "ready\n");
    // Asked at a follower, the table is the leader's.
    for nth in [0, 1] {
        let table = ok(cluster.ask(nth, &["status"]));
        for (id, url, _) in &cluster.nodes {
            assert!(table.contains(id) && table.contains(url), "{id} is not in\n{table}");
        }
        assert!(table.contains("acknowledged by 2 of 2 followers"), "{table}");
    }
}

#[test]
fn a_bench_writes_its_report_to_a_folder() {
    turns::take_one();
    let scratch = std::env::temp_dir().join(format!("quorate-cli-report-{}", std::process::id()));
    let folder = scratch.join("made/by the bench");
    let bench = |folder: &std::path::Path| {
        let args = [
            "bench",
            "--writes",
            "300",
            "--writers",
            "4",
            "--follower-count",
            "3",
            "--quorums",
            "1,3",
            "--repeats",
            "2",
            "--report",
        ];
        let args = [&args[..], &[folder.to_str().unwrap()]].concat();
        run(&args, &[])
    };
    let (code, stdout, stderr) = bench(&folder);
    assert_eq!(code, 0, "{stderr}");
    assert!(stdout.contains("every follower equals the leader after each quorum"), "{stdout}");
    let page = folder.join("report.html");
    assert!(stdout.ends_with(&format!("\nreport: {}\n", page.display())), "{stdout}");

    let read = |name: &str| std::fs::read_to_string(folder.join(name)).unwrap();
    let results: serde_json::Value = serde_json::from_str(&read("results.json")).unwrap();
    let rows = results["quorums"].as_array().unwrap();
    assert_eq!(rows.iter().map(|row| row["quorum"].as_u64()).collect::<Vec<_>>(), [Some(1), Some(3)]);
    for row in rows {
        assert_eq!((&row["latency"]["count"], &row["errors"]["count"]), (&600.into(), &0.into()), "{row}");
        let delay = |name: &str| row["delay"][name].as_f64().unwrap();
        assert!((400.0..700.0).contains(&delay("asked_mean_us")), "{row}");
        assert!(delay("injected_mean_us") >= delay("asked_mean_us"), "{row}");
        assert_eq!(row["convergence"]["outcome"], "equal");
    }
    assert!(results["machine"]["cores"].as_u64().is_some_and(|cores| cores > 0), "{results}");

    let page = read("report.html");
    assert!(page.starts_with("<!DOCTYPE html>") && page.ends_with("</html>"), "{page}");
    let kernel = results["machine"]["kernel"].as_str().unwrap();
    for told in [
        "Half of the writes took at most",
        "quorum 1 and",
        kernel,
        "0.1 to 1 ms",
        "No write that was measured",
    ] {
        assert!(page.contains(told), "{told} is not in\n{page}");
    }
    for name in ["latency", "percentiles", "distribution", "tail", "throughput", "delay"] {
        let picture = read(&format!("{name}.svg"));
        assert!(picture.starts_with("<svg ") && picture.trim_end().ends_with("</svg>"), "{picture}");
        assert!(!picture.contains("no figures"), "{name} is empty:\n{picture}");
        assert!(page.contains(picture.trim_end()), "{name} is not on the page");
    }

    // Found out before anything is measured or started.
    let (code, stdout, stderr) = bench(&folder.join("report.html"));
    assert_eq!((code, stdout.as_str()), (2, ""), "{stderr}");
    assert!(stderr.contains("--report ") && stderr.contains("report.html"), "{stderr}");
    std::fs::remove_dir_all(&scratch).unwrap();
}

/// Keeps out hours of silence, and a Ctrl-C that replaces a report with an empty one.
#[test]
fn a_long_bench_says_so_and_its_interruption_keeps_the_earlier_report() {
    turns::take_one();
    let directory = tempfile::tempdir().unwrap();
    let page = directory.path().join("report.html");
    std::fs::write(&page, "earlier").unwrap();
    let line = "bench --follower-count 1 --writers 1 --max-delay 1s --writes 10000 --report . --json new";
    let mut command = quorate(&Vec::from_iter(line.split(' ')), &[]);
    let mut bench = command.current_dir(&directory).stderr(Stdio::piped()).spawn().unwrap();
    let mut said = BufReader::new(bench.stderr.take().unwrap()).lines();
    let first = said.next();
    kill_process(pid_of(bench.id()), Signal::INT).unwrap();
    assert_eq!(exit_code(&mut bench), 1);
    assert_eq!(first.unwrap().unwrap(), "measuring for about 4 hours; Ctrl-C ends it early");
    assert_eq!(std::fs::read_to_string(page).unwrap(), "earlier");
    assert!(std::fs::read_to_string(directory.path().join("new")).unwrap().contains("interrupted"));
}

/// Keeps out a report without any quorum, and an interruption that discards the measured ones.
#[test]
fn an_interrupted_bench_writes_a_report_only_if_it_has_measured_a_quorum() {
    let cluster = LocalCluster::start(&["--followers", "1", "--min-delay", "50ms", "--max-delay", "60ms"]);
    assert!(wait_until(|| cluster.ask(0, &["put", "ready", "1"]).0 == 0));

    for (writes, has_report) in [("1", true), ("10000", false)] {
        let directory = tempfile::tempdir().unwrap();
        let line = "bench --keys 1 --writers 1 --warmup 0 --repeats 1000 --report .".split(' ');
        let more = ["--writes", writes, "--leader", &cluster.nodes[0].1];
        let mut command = quorate(&Vec::from_iter(line.chain(more)), &[]);
        command.current_dir(&directory).stdout(Stdio::piped()).stderr(Stdio::piped());
        let probes = || cluster.ask(0, &["data", "--prefix", "_quorate/probe/"]).1;
        let mut states = HashSet::from([probes()]);
        let mut bench = command.spawn().unwrap();

        // By the second write, a turn of one write is complete.
        let has_written_twice = wait_until(|| {
            states.insert(probes());
            states.len() > 2
        });
        kill_process(pid_of(bench.id()), Signal::TERM).unwrap();
        assert_eq!(exit_code(&mut bench), 1);
        assert!(has_written_twice);

        let stdout = std::io::read_to_string(bench.stdout.take().unwrap()).unwrap();
        assert_eq!(stdout.contains("report.html"), has_report, "{stdout}");
        assert_eq!(std::fs::read_dir(&directory).unwrap().next().is_some(), has_report);
    }
}

/// Keeps out a bench that overwrites a user's key `bench-0`, one that fills the key history, and one that has no
/// ideal for a running cluster.
#[test]
fn a_bench_of_a_running_cluster_leaves_its_keys_as_they_were() {
    let directory = tempfile::tempdir().unwrap();
    let json = directory.path().join("results.json");
    let cluster = LocalCluster::start(&["--followers", "1", "--min-delay", "0.3ms"]);
    assert!(wait_until(|| cluster.ask(0, &["put", "bench-0", "7"]).0 == 0));
    let state = || {
        [&["data", "--prefix", "_quorate/probe/"][..], &["history"]].map(|args| {
            let (code, stdout, stderr) = cluster.ask(0, args);
            assert_eq!(code, 0, "{args:?}: {stderr}");
            stdout.lines().count()
        })
    };
    let lines_before: [usize; 2] = state();
    let before = cluster.ask(0, &["data"]).1;
    let bench = "bench --keys 1 --writes 20 --warmup 1 --writers 1 --repeats 1".split(' ');
    let more = ["--leader", &cluster.nodes[0].1, "--json", json.to_str().unwrap()];
    let (code, _, stderr) = run(&Vec::from_iter(bench.chain(more)), &[]);
    assert_eq!((code, cluster.ask(0, &["data"]).1), (0, before), "{stderr}");
    assert_eq!(state(), lines_before);
    let results: serde_json::Value = serde_json::from_slice(&std::fs::read(&json).unwrap()).unwrap();
    assert!(stderr.contains(results["settings"]["key_prefix"].as_str().unwrap()), "{stderr}");
    assert_eq!(results["quorums"][0]["convergence"]["keys"], 2, "its own key is compared too");
    assert_eq!(results["quorums"][0]["ideal"]["mean_us"].as_f64().map(f64::round), Some(650.0));
}

#[test]
fn a_secured_cluster_links_to_its_dashboard_with_the_admin_s_token() {
    let directory = tempfile::tempdir().unwrap();
    let cluster =
        LocalCluster::start(&["--followers", "1", "--tls", "--data", directory.path().to_str().unwrap()]);
    let (_, token) = cluster.printed.iter().find_map(|line| line.split_once("/#token=")).unwrap();
    assert!(cluster.printed.iter().any(|line| line.ends_with(&format!("QUORATE_TOKEN={token}"))));
    let ca = directory.path().join("secrets/ca.pem");
    let (code, _, stderr) =
        run(&["bench", "--leader", &cluster.nodes[0].1, "--ca", ca.to_str().unwrap()], &[]);
    assert!(code == 1 && stderr.contains("requires a token"), "{stderr}");
}

#[test]
fn the_raft_bench_measures_a_majority_and_cleans_up() {
    let scratch =
        std::env::temp_dir().join(format!("quorate-cli-{}-{:x}", std::process::id(), fastrand::u64(..)));
    std::fs::create_dir_all(&scratch).unwrap();
    let (json, place) = (scratch.join("results.json"), scratch.to_string_lossy().into_owned());
    let (code, stdout, stderr) = run(
        &[
            "bench",
            "--mode",
            "raft",
            "--nodes",
            "3",
            "--writes",
            "200",
            "--repeats",
            "1",
            "--warmup",
            "20",
            "--quorums",
            "1,2",
            "--json",
            &json.to_string_lossy(),
        ],
        &[("TMPDIR", &place)],
    );
    assert_eq!((code, stderr.lines().count()), (0, 1), "{stdout}{stderr}");
    assert!(stderr.starts_with("measuring for about "), "{stderr}");
    assert!(stdout.contains("a raft cluster of its own: 3 members, each with its log on disk"), "{stdout}");
    assert!(stdout.contains("every follower equals the leader after each quorum"), "{stdout}");
    assert!(!stdout.contains("delay"), "{stdout}");
    let results: serde_json::Value = serde_json::from_slice(&std::fs::read(&json).unwrap()).unwrap();
    assert_eq!(results["settings"]["mode"], "raft");
    let rows = results["quorums"].as_array().unwrap();
    assert_eq!(rows.iter().map(|row| row["quorum"].as_u64().unwrap()).collect::<Vec<_>>(), [1, 2]);
    for row in rows {
        assert_eq!((&row["latency"]["count"], &row["ideal"]), (&200.into(), &serde_json::Value::Null));
    }
    std::fs::remove_file(&json).unwrap();
    let left: Vec<_> = std::fs::read_dir(&scratch).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(left.is_empty(), "the members' data was left behind: {left:?}");
    std::fs::remove_dir(&scratch).unwrap();
}

#[test]
fn status_of_a_raft_cluster_shows_term_leader_index_and_lag() {
    // The cluster is killed at the end, so its data is the test's to remove.
    let data =
        std::env::temp_dir().join(format!("quorate-cli-{}-{:x}", std::process::id(), fastrand::u64(..)));
    let cluster = LocalCluster::start(&["--mode", "raft", "--nodes", "3", "--data", &data.to_string_lossy()]);
    let url = cluster.nodes[2].1.clone();
    let mut text = String::new();
    let is_whole = wait_until(|| {
        let (code, stdout, _) = run(&["status", "--url", &url], &[]);
        text = stdout;
        code == 0 && text.matches("  follower  up  ").count() == 2
    });
    assert!(is_whole, "{text}");
    for words in ["NODE", "LAG", "leader", "A write needs 2 of 3 members", "term ", "committed up to index "]
    {
        assert!(text.contains(words), "{words:?} is not in {text}");
    }
    assert!(!text.contains("of 2 followers"), "{text}");
    let pids: Vec<u32> = cluster.nodes.iter().map(|node| node.2).collect();
    drop(cluster);
    assert!(wait_until(|| pids.iter().all(|pid| !is_running(*pid))), "members outlive their cluster");
    std::fs::remove_dir_all(&data).unwrap();
}
