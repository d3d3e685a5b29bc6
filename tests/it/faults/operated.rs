//! An operator changes real nodes as fast as `quorate health --sync` allows: see `tests/operator.rs`.

use std::fs;
use std::path::PathBuf;

use crate::operator::{MACHINES, MEMBERS_MIN, Step};
use crate::support::command::run;
use crate::support::durable::Durable;
use crate::support::members::Members;
use crate::support::processes::{Cluster, TOKEN, knob, say, until};
use crate::support::size;
use crate::support::writers::Writers;

/// Runs a command with the URLs of these nodes.
fn command(args: &[&str], cluster: &Cluster, nodes: &[usize]) -> Result<(), String> {
    let urls = Vec::from_iter(nodes.iter().map(|node| cluster.nodes[*node].url())).join(",");
    match run(args, &[("QUORATE_URL", &urls), ("CLUSTER_TOKEN", TOKEN)]) {
        (0, ..) => Ok(()),
        (_, _, stderr) => Err(stderr),
    }
}

fn wait_for_gate(cluster: &Cluster, nodes: &[usize]) {
    command(&["health", "--sync=2s", "--wait=40s"], cluster, nodes).unwrap();
}

/// The steps of this run, each with the members after it.
fn steps() -> Vec<(Step, Vec<usize>)> {
    let seed = knob("OPERATOR_SEED").unwrap_or(1);
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut members = Vec::from_iter(0..MEMBERS_MIN);
    let steps =
        Vec::from_iter((0..size(2, 12)).map(|_| (Step::draw(&mut rng, &mut members), members.clone())));
    say(&format!("OPERATOR_SEED={seed}: {:?}", Vec::from_iter(steps.iter().map(|(step, _)| step))));
    steps
}

/// `place` gives a machine's node and directory.
fn carry_out(step: Step, cluster: &mut Cluster, place: impl Fn(usize) -> (usize, PathBuf)) {
    if let Some((node, _)) = step.stopped().map(&place) {
        cluster.nodes[node].stop();
    }
    if let Some((node, directory)) = step.started().map(&place) {
        if !matches!(step, Step::Restart(_)) && directory.exists() {
            fs::remove_dir_all(directory).unwrap();
        }
        cluster.nodes[node].start();
    }
}

/// Shows G31.
#[test]
fn an_operator_who_waits_for_the_gate_stops_no_writes_in_raft_mode() {
    let mut cluster = Members::new(MACHINES, &[]);
    let folder = cluster.folder().to_owned();
    let mut members = Vec::from_iter(0..MEMBERS_MIN);
    cluster.restart(&members);
    wait_for_gate(&cluster, &members);
    let peers = Vec::from_iter(cluster.nodes.iter().map(|node| node.url())).join(",");
    cluster.nodes[0].set("PEERS", &peers);
    let writers = Writers::start(&cluster.nodes);

    for (step, after) in steps() {
        members = after;
        carry_out(step, &mut cluster, |machine| (machine, folder.join(format!("n{machine}"))));
        if let Some(old) = step.retired() {
            command(&["health", "--sync=200ms"], &cluster, &members).expect_err("a voter is gone");
            until("it is removed", || {
                command(&["members", "remove", &format!("n{old}")], &cluster, &members)
            });
        }
        wait_for_gate(&cluster, &members);
    }
    writers.wait_for_progress();
    writers.check(&cluster, &members, "raft with an operator");
}

/// Shows G31.
#[test]
fn an_operator_who_waits_for_the_gate_stops_no_writes_in_quorum_mode() {
    let mut durable = Durable::new(MACHINES, 2, &[("DURABILITY", ""), ("RECOVERY_WAIT", "200ms")]);
    let directories = Vec::from_iter((0..=MACHINES).map(|node| durable.directory(node)));
    let cluster = &mut durable.cluster;
    cluster.nodes[0].set("DATA_DIR", &directories[0].to_string_lossy());
    let mut nodes = Vec::from_iter(0..=MEMBERS_MIN);
    cluster.configure_leader(0, &nodes[1..], 2);
    cluster.restart(&nodes);
    wait_for_gate(cluster, &nodes);
    let writers = Writers::start(&cluster.nodes[..1]);

    for (step, after) in steps() {
        nodes = Vec::from_iter([0].into_iter().chain(after.iter().map(|machine| machine + 1)));
        carry_out(step, cluster, |machine| (machine + 1, directories[machine + 1].clone()));
        if !matches!(step, Step::Restart(_) | Step::Replace(_)) {
            command(&["health", "--sync=200ms"], cluster, &nodes).expect_err("the leader has another list");
            cluster.nodes[0].stop();
            cluster.configure_leader(0, &nodes[1..], 2);
            cluster.restart(&[0]);
        }
        wait_for_gate(cluster, &nodes);
    }
    writers.wait_for_progress();
    writers.check(cluster, &nodes, "quorum with an operator");
}
