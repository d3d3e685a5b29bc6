//! A file that the next start needs is deleted, replaced or truncated while its node runs. Each cluster has a single disk.

use std::fs;
use std::path::Path;

use super::lost_directories::{SETTINGS, start, wait_degraded};
use crate::support::durable::Durable;
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, until};

/// Runs `test` on a cluster whose last node has the key `kept` in this snapshot or checkpoint, and writes no further one by itself.
fn in_both_modes(test: impl Fn(&mut Cluster, &Path)) {
    let run = |cluster: &mut Cluster, file: &Path| {
        cluster.nodes[0].write_eventually("kept", 7);
        cluster.nodes[0].write_eventually("large", "x".repeat(100_000));
        wait_written(file);
        stop(cluster);
        cluster.nodes.iter_mut().for_each(|node| node.unset("SNAPSHOT_EVERY_BYTES"));
        start(cluster);
        test(cluster, file);
    };
    let mut durable = Durable::started(1, 1, SETTINGS);
    let checkpoint = durable.directory(1).join("checkpoint");
    run(&mut durable.cluster, &checkpoint);
    drop(durable);
    let mut members = Members::started(1, SETTINGS);
    let snapshot = members.folder().join("n0/snapshot");
    run(&mut members, &snapshot);
}

fn stop(cluster: &mut Cluster) {
    cluster.nodes.iter_mut().for_each(Process::stop);
}

fn wait_written(file: &Path) {
    until("the file is written", || {
        let text = fs::read_to_string(file).map_err(|error| error.to_string())?;
        text.contains("kept").then_some(()).ok_or(text)
    });
}

fn assert_starts(cluster: &mut Cluster) {
    start(cluster);
    assert_eq!(cluster.nodes[0].get("/read?key=kept").unwrap().ok()["value"], 7);
}

/// Keeps out a healthy node that never starts again.
/// Shows G26.
#[test]
fn an_idle_node_writes_a_lost_file_again() {
    in_both_modes(|cluster, file| {
        fs::remove_file(file).unwrap();
        wait_written(file);
        fs::write(file, "").unwrap();
        wait_written(file);
        let other = file.with_extension("other");
        fs::write(&other, fs::read_to_string(file).unwrap().replace("kept", "lost")).unwrap();
        fs::rename(other, file).unwrap();
        wait_written(file);
        let node = cluster.nodes.last().unwrap();
        for event in ["was deleted", "was replaced or modified", "was written again"] {
            node.wait_for_log(event);
        }
        until("it is healthy", || {
            let health = node.health();
            (health["status"] == "healthy").then_some(()).ok_or_else(|| health.to_string())
        });
        cluster.kill(&cluster.all());
        assert_starts(cluster);
    });
}

/// Keeps out a stop that comes before the next check.
/// Shows G26.
#[test]
fn a_node_that_stops_writes_a_lost_file_first() {
    in_both_modes(|cluster, file| {
        fs::remove_file(file).unwrap();
        cluster.nodes.iter_mut().rev().for_each(Process::stop);
        assert!(file.exists());
        assert_starts(cluster);
    });
}

/// Keeps out a silent failure of the repair, and a stop that waits for it for ever.
/// Shows G26.
#[test]
fn a_node_is_degraded_while_it_cannot_write_a_lost_file() {
    in_both_modes(|cluster, file| {
        fs::create_dir(file.with_extension("new")).unwrap();
        fs::remove_file(file).unwrap();
        for text in [&format!("{} was deleted", file.display()), "can be written"] {
            wait_degraded(cluster.nodes.last().unwrap(), text);
        }
        stop(cluster);
        cluster.nodes.last().unwrap().wait_for_log("could not be written again");
    });
}

/// Keeps out a check that sees only whether the database is still the same file.
/// Shows G24.
#[test]
fn a_truncated_database_is_a_lost_directory() {
    in_both_modes(|cluster, file| {
        let name = if file.ends_with("snapshot") { "raft.sqlite" } else { "quorum.sqlite" };
        fs::write(file.with_file_name(name), "").unwrap();
        wait_degraded(cluster.nodes.last().unwrap(), &format!("has lost the end of its file {name}"));
    });
}
