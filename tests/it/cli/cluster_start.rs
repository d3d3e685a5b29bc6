//! The start of `quorate cluster` and `quorate bench`: the variables that they take, and a cluster that waits.

use std::net::TcpListener;

use quorate::config::parse_duration;
use rustix::process::Signal;
use serde_json::Value;

use crate::support::command::{DEADLINE, exit_code, quorate, run};
use crate::support::local::LocalCluster;
use crate::support::processes::Client;
use crate::support::turns;

const BENCH: &str = "bench --writes 1 --repeats 1 --warmup 0";

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn start(options: &str, env: &[(&str, &str)]) -> LocalCluster {
    LocalCluster::run(quorate(&words(&format!("cluster --base-port 0 {options}")), env))
}

fn stop(mut cluster: LocalCluster) -> i32 {
    cluster.signal(Signal::INT);
    exit_code(&mut cluster.child)
}

fn config_of(cluster: &LocalCluster) -> Value {
    let address = cluster.nodes[0].1.trim_start_matches("http://").parse().unwrap();
    let (_, text) = Client::new(address, DEADLINE).send_text("GET", "/config", None).unwrap();
    serde_json::from_str(&text).unwrap()
}

/// Keeps out a cluster that runs with 3 and 1 ms, whatever the variables say.
#[test]
fn a_cluster_takes_its_variables_unless_an_option_is_given() {
    let env = [("WRITE_QUORUM", "1"), ("MIN_DELAY", "1ms"), ("MAX_DELAY", "2s"), ("DURABILITY", "Memory")];
    let beaten = [("WRITE_QUORUM", "1"), ("MIN_DELAY", ""), ("MAX_DELAY", "wrong"), ("DURABILITY", "memory")];
    let options = "--write-quorum 2 --max-delay 0 --durability disk";

    for (env, options, expected, place) in [
        (env, "", (1, "1ms", "2s"), "have it in memory"),
        (beaten, options, (2, "0s", "0s"), "have it on disk"),
    ] {
        let cluster = start(&format!("--followers 2 {options}"), &env);
        let config = config_of(&cluster);
        let delay = |name: &str| parse_duration(config[name].as_str().unwrap());

        assert_eq!(config["write_quorum"], expected.0);
        assert_eq!(delay("min_delay"), parse_duration(expected.1));
        assert_eq!(delay("max_delay"), parse_duration(expected.2));
        let printed = cluster.printed.join("\n");
        assert!(printed.contains(place) && !printed.contains("is ignored"), "{printed}");
    }
}

#[test]
fn bench_takes_its_variables_only_for_a_cluster_of_its_own() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("results.json");
    let env = [("MIN_DELAY", "2ms"), ("MAX_DELAY", "4ms"), ("DURABILITY", "disk")];
    let cluster = start("--followers 1", &[]);

    for (options, delays_us, durability) in [
        ("--follower-count 1".to_owned(), [2000.0, 4000.0], "disk"),
        ("--follower-count 1 --max-delay 3ms --durability memory".to_owned(), [2000.0, 3000.0], "memory"),
        (format!("--leader {}", cluster.nodes[0].1), [100.0, 1000.0], "memory"),
    ] {
        let (code, _, stderr) = run(&words(&format!("{BENCH} {options} --json {}", path.display())), &env);
        assert!(code == 0 && !stderr.contains("is ignored"), "{options}: {stderr}");

        let results: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        let settings = &results["settings"];
        let delay = |name: &str| settings[name].as_f64();
        assert_eq!([delay("min_delay_us"), delay("max_delay_us")], delays_us.map(Some), "{settings}");
        assert_eq!(settings["durability"], durability, "{settings}");
        let command = results["command"].as_str().unwrap();
        assert_eq!(
            command.starts_with("MIN_DELAY=2ms MAX_DELAY=4ms "),
            !options.contains("--leader"),
            "{command}"
        );
    }
}

#[test]
fn a_wrong_variable_or_a_missing_protection_is_named_and_ends_with_code_2() {
    let cluster = "cluster --base-port 0";
    let of_both = [
        ("MIN_DELAY", "5"),
        ("MAX_DELAY", "soon"),
        ("DURABILITY", "tape"),
        ("AUTH_FILE", "tokens"),
        ("TLS_CERT", "node.pem"),
    ];
    let others = [
        (cluster, ("WRITE_QUORUM", "many")),
        (cluster, ("WRITE_QUORUM", "0")),
        (cluster, ("WRITE_QUORUM", "6")),
        ("cluster --base-port 0 --max-delay 1ms", ("MIN_DELAY", "2ms")),
        ("cluster --base-port 0 --mode raft", ("AUTH_FILE", "tokens")),
        ("bench --mode raft", ("TLS_CERT", "node.pem")),
    ];

    let of_both = of_both.into_iter().flat_map(|variable| [(cluster, variable), (BENCH, variable)]);
    for (command, variable) in of_both.chain(others) {
        let (code, _, stderr) = run(&words(command), &[variable]);
        assert!(code == 2 && stderr.contains(variable.0), "{command} with {variable:?}: {code}: {stderr}");
    }
}

/// Keeps out a sweep of `WRITE_QUORUM` that measures one quorum.
#[test]
fn cluster_and_bench_name_the_variables_that_they_ignore() {
    let env = [
        ("WRITE_QUORUM", "1"),
        ("MAX_DELAY", "2ms"),
        ("READ_TIMEOUT", "9s"),
        ("AUTH_FILE", "tokens"),
        ("CLUSTER_TOKEN", "a"),
        ("LOG", ""),
    ];
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let cluster = format!("cluster --base-port {}", taken.local_addr().unwrap().port());
    let delay = "MAX_DELAY is ignored: it is for quorum mode";
    let of_serve = [
        "READ_TIMEOUT is ignored: it is for `quorate serve`",
        "AUTH_FILE is ignored: it is for `quorate serve`",
    ];

    turns::take_one();
    for (command, remarks) in [
        (cluster.clone(), &[][..]),
        (format!("{cluster} --mode raft"), &["WRITE_QUORUM is ignored: use --write-quorum", delay]),
        (format!("{BENCH} --follower-count 1"), &["WRITE_QUORUM is ignored: use --quorums"]),
        (format!("{BENCH} --mode raft --nodes 2"), &["WRITE_QUORUM is ignored: use --quorums", delay]),
    ] {
        let (_, _, stderr) = run(&words(&format!("{command} --tls")), &env);
        let printed = Vec::from_iter(stderr.lines().filter_map(|line| line.strip_prefix("the variable ")));
        assert_eq!(printed, [remarks, &of_serve].concat(), "{command}");
    }
}

/// Keeps out a `bench` that fails in the lesson's read-only container.
#[test]
fn bench_needs_no_directory_for_the_variable_memory() {
    turns::take_one();
    for (durability, expected) in [("memory", 0), ("disk", 1)] {
        let env = [("DURABILITY", durability), ("TMPDIR", "/dev/null/absent")];
        let (code, _, stderr) = run(&words(&format!("{BENCH} --follower-count 1")), &env);
        assert_eq!((code, stderr.contains("set TMPDIR")), (expected, expected == 1), "{stderr}");
    }
}

/// Keeps out "resumed" after a start that has failed, and "new" for data whose record was removed.
#[test]
fn directories_without_their_record_are_neither_new_nor_resumed() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::create_dir(directory.path().join("follower1")).unwrap();
    let cluster = start(&format!("--followers 1 --data {}", directory.path().display()), &[]);
    assert!(cluster.printed.iter().any(|line| line.contains("an earlier start")), "{:?}", cluster.printed);
}

/// Keeps out a start that is silent for 30 s, blames an intact node, and never shows the token for `recover`.
fn check_forced_recovery(more: &str) {
    let directory = tempfile::tempdir().unwrap();
    let options = format!("--followers 2 --write-quorum 1 {more} --data {}", directory.path().display());
    assert_eq!(stop(start(&options, &[])), 0);
    std::fs::remove_dir_all(directory.path().join("follower2")).unwrap();

    let mut cluster = LocalCluster::spawn(quorate(&words(&format!("cluster {options}")), &[]));
    let reason = loop {
        let line = cluster.read_to("leader is not ready: ").pop().unwrap();
        if line.contains("--accept-loss") {
            break line;
        }
    };
    let (_, recover) = reason.rsplit_once(" quorate ").unwrap();
    let access = cluster.read_to("commands reach the cluster with ").pop().unwrap();
    let (_, access) = access.split_once(" with ").unwrap();

    let (code, _, stderr) = run(&words(&format!("{recover} {access}")), &[]);
    assert_eq!(code, 0, "{stderr}");
    cluster.read_to("This cluster was resumed");
    assert_eq!(run(&words(&format!("put k 1 {access}")), &[]).0, 0);
    assert_eq!(stop(cluster), 0);
}

#[test]
fn a_cluster_that_waits_prints_what_recovers_it() {
    check_forced_recovery("");
}

#[test]
fn a_secured_cluster_that_waits_prints_what_recovers_it() {
    check_forced_recovery("--tls");
}
