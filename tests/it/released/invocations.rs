//! Command lines and requests that work with the last release, beyond those in its recorded conversations.

use serde_json::{Value, json};

use super::nodes::{Nodes, quorate};

#[test]
fn a_timeout_without_a_unit_is_in_seconds_for_every_command() {
    let nodes = Nodes::start("quorum", None);
    let exit = |command: &str, timeout: &str| {
        let output =
            quorate().args(command.split(' ')).args(["--url", &nodes.urls[0], "--timeout", timeout]).output();
        output.unwrap().status.code().unwrap()
    };
    for timeout in ["30", "+30", "86400", "30s"] {
        for command in ["put k 1", "get k", "data", "delete k", "status", "health"] {
            assert_eq!(exit(command, timeout), 0, "{command} --timeout {timeout}");
        }
        assert_eq!(
            exit("recover --accept-loss 1-0000000000000001", timeout),
            5,
            "the leader is not recovering"
        );
    }
    assert_eq!([exit("health", "0"), exit("health", "86401")], [2, 2]);
}

#[test]
fn a_readiness_probe_may_add_parameters() {
    let nodes = Nodes::start("quorum", None);
    for (query, status) in [
        ("_=1798190350", 200),
        ("_=417d", 200),
        ("verbose&from=0", 200),
        ("_=1&sync=5s", 200),
        ("_=1&sync=x", 400),
        ("wait=5s", 400),
    ] {
        assert_eq!(nodes.get(0, &format!("/ready?{query}")).status, status, "{query}");
    }
}

#[test]
fn a_bench_of_a_duration_reports_null_writes() {
    let nodes = Nodes::start("quorum", None);
    let file = nodes.directory.path().join("results.json");
    let args = "bench --duration 500ms --repeats 1 --warmup 5 --writers 1 --quorums 1 --min-delay 0.1ms --max-delay 1ms --json";
    let output =
        quorate().args(args.split(' ')).arg(&file).args(["--leader", &nodes.urls[0]]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let results: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    let fields = ["writes", "duration_s", "min_delay_us", "max_delay_us"]
        .map(|name| results["settings"].get(name).unwrap());
    assert_eq!(json!(fields), json!([null, 0.5, 100.0, 1000.0]));
}
