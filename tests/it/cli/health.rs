//! `quorate health` and `quorate status` with the URLs of all nodes.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use crate::support::command::{Guard, exit_code, quorate, run};
use crate::support::processes::{Cluster, until};

/// Keeps out a gate that passes for a dead node, because another one responds.
#[test]
fn with_sync_no_node_stands_in_for_another() {
    let mut cluster = Cluster::start(2, 1, &[]);
    let [leader, live, dead] = [0, 1, 2].map(|node| cluster.nodes[node].url());
    let health =
        |options: &[&str], urls: &str| run(&[&["health"], options].concat(), &[("QUORATE_URL", urls)]);
    let (gate, all) = (["--sync=5s", "--wait=30s"], format!("{dead},{leader},{live}"));
    assert_eq!(health(&gate, &all).1, "ready\n");
    assert_eq!(health(&["--json", gate[0], gate[1]], &all).1.lines().count(), 1);

    cluster.nodes[2].kill();
    for urls in [&all, &format!("{leader},{live},{dead}")] {
        let (code, stdout, stderr) = health(&["--sync=5s"], urls);
        assert!(code != 0 && stdout.is_empty(), "{stdout}{stderr}");
    }
    assert_eq!(health(&["--wait=30s"], &all).0, 0);
    assert_eq!(health(&["--ready", "--wait=30s"], &all).0, 0);
    // One node, as clients list it while the cluster changes to TLS.
    assert_eq!(health(&gate, &format!("{},{live}", live.replace("http:", "https:"))).0, 0);
}

/// Keeps out a wait that never ends, or that does not say what it waits for.
#[test]
fn wait_ends_when_the_node_is_back_or_the_time_is_over() {
    let mut cluster = Cluster::start(1, 1, &[]);
    let url = cluster.nodes[1].url();
    cluster.nodes[1].kill();
    let (code, _, stderr) = run(&["health", "--sync=1s", "--wait=300ms", "--url", &url], &[]);
    assert!(code == 7 && stderr.contains(&url), "{stderr}");

    let mut command = quorate(&["health", "--sync=1s", "--wait=1m", "--url", &url], &[]);
    let mut waiting = Guard(command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap());
    let mut said = BufReader::new(waiting.0.stderr.take().unwrap()).lines();
    let first = said.next().unwrap().unwrap();
    assert!(first.starts_with("waiting: ") && first.contains(&url), "{first}");
    cluster.restart(&[1]);
    assert_eq!(exit_code(&mut waiting.0), 0);
}

/// Keeps out "start the leader" from an empty follower, although the leader is listed too.
#[test]
fn status_passes_a_node_that_knows_of_no_leader() {
    let mut cluster = Cluster::start(1, 1, &[]);
    let empty = cluster.add_follower(&[]);
    until("it listens", || cluster.nodes[empty].get("/health"));
    let [leader, empty] = [0, empty].map(|node| cluster.nodes[node].url());
    let (code, stdout, stderr) = run(&["status", "--url", &format!("{empty},{leader}")], &[]);
    assert!(code == 0 && stdout.contains(&leader), "{stdout}{stderr}");

    cluster.nodes[1].freeze();
    cluster.nodes[0].wait_for_log("down: heartbeats");
    assert!(run(&["status", "--timeout=1h", "--url", &leader], &[]).1.contains("down, no response"));

    cluster.nodes[0].freeze();
    let (code, stdout, stderr) = run(&["status", "--timeout=1h", "--url", &format!("{empty},{leader}")], &[]);
    assert!(code == 0 && stdout.contains(&empty), "{stdout}{stderr}");
}
