//! Nodes that are given nothing but their addresses keep what they acknowledge.

use rustix::process::Signal;
use serde_json::json;

use crate::support::command::{exit_code, quorate, run};
use crate::support::durable::Durable;
use crate::support::files::Folder;
use crate::support::local::LocalCluster;
use crate::support::processes::{Cluster, Port, until};

#[test]
fn a_kill_of_all_nodes_loses_no_write_and_repeats_no_version() {
    let mut durable = Durable::by_default(3, 2);
    durable.start_all();
    let leader = durable.leader();
    let versions = std::thread::scope(|scope| {
        let write =
            |writer| Vec::from_iter((0..15).map(|nth| leader.write("", &format!("{writer}/{nth}"), [1])));
        let writers = Vec::from_iter((0..10).map(|writer| scope.spawn(move || write(writer))));
        Vec::from_iter(writers.into_iter().flat_map(|writer| writer.join().unwrap()))
    });

    leader.write("?durability=memory", "_quorate/probe/load/0", [1]);
    durable.kill_all();
    durable.start_all();
    assert_eq!(durable.cluster.converged(&durable.all()).len(), versions.len());
    assert!(durable.leader().write("", "next", [1]) > *versions.iter().max().unwrap());
    let health = durable.leader().health();
    assert_eq!(health["durability"]["possible_loss"], json!(null), "{health}");

    let port = durable.cluster.nodes[1].addr().port();
    assert!(durable.folder.path().join(format!("data/follower-{port}/quorum.sqlite")).exists());
}

#[test]
fn followers_without_a_directory_need_memory_as_the_leaders_durability() {
    let mut cluster = Cluster::start(1, 1, &[]);
    cluster.kill(&[0]);
    cluster.nodes[0].set("DURABILITY", "");
    cluster.restart(&[0]);
    until("it serves reads", || cluster.nodes[0].data());
    let rejected = cluster.nodes[0].try_write("", "k", 1);
    assert_eq!(rejected.status, 503, "{rejected:?}");
    assert!(rejected.body["message"].as_str().unwrap().contains("DURABILITY=memory"), "{rejected:?}");
    assert_eq!(cluster.nodes[0].get("/read?key=k").unwrap().status, 404);
}

#[test]
fn a_node_without_a_usable_directory_does_not_start() {
    let leader = [("ROLE", "leader"), ("FOLLOWERS", "127.0.0.1:1"), ("WRITE_QUORUM", "1")];
    for (settings, directory, code, words) in [
        (&leader[..], "/dev/null/data", 1, "cannot be used"),
        (&[("ROLE", "follower")], "/dev/null/data", 1, "cannot be used"),
        (&[("MODE", "raft")], ":memory:", 2, "needs a directory"),
    ] {
        let (found, _, stderr) =
            run(&["serve"], &[settings, &[("PORT", "0"), ("DATA_DIR", directory)]].concat());
        assert!(found == code && stderr.contains(words), "{settings:?}: {found}: {stderr}");
    }
}

#[test]
fn a_local_cluster_keeps_its_data_unless_it_is_temporary() {
    let ports = Port::take_pair();
    let base = ports[0].number.to_string();
    for (mode, two_nodes) in [("quorum", ["--followers", "1"]), ("raft", ["--nodes", "2"])] {
        let folder = Folder::new();
        let command = |more: &[&str]| {
            let mut command =
                quorate(&[&["cluster", "--mode", mode, "--base-port", &base], more].concat(), &[]);
            command.current_dir(folder.path());
            command
        };
        let stop = |mut cluster: LocalCluster| {
            cluster.signal(Signal::INT);
            assert_eq!(exit_code(&mut cluster.child), 0);
        };

        let data = format!("{}/data/{mode}-{base}", folder.path().canonicalize().unwrap().display());
        let cluster = LocalCluster::run(command(&two_nodes));
        assert!(cluster.printed.contains(&format!("This cluster is new. The data is kept in {data}")));
        assert_eq!(cluster.ask(0, &["put", "k", "1"]).0, 0);
        stop(cluster);

        let cluster = LocalCluster::run(command(&[two_nodes[0], two_nodes[1], "--temporary"]));
        assert!(cluster.printed.iter().any(|line| line.contains("Ctrl-C discards it")));
        assert_ne!(cluster.ask(0, &["get", "k"]).0, 0);
        stop(cluster);

        let cluster = LocalCluster::run(command(&[]));
        assert!(cluster.printed.contains(&format!("This cluster was resumed. The data is kept in {data}")));
        assert_eq!((cluster.nodes.len(), cluster.ask(0, &["get", "k"]).1.trim()), (2, "1"));
        stop(cluster);

        if mode == "raft" {
            let output = command(&["--nodes", "1"]).output().unwrap();
            let advice = format!("To begin afresh, delete {data}");
            assert!(String::from_utf8_lossy(&output.stderr).contains(&advice), "{output:?}");
        }
    }
}
