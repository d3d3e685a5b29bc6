//! Clusters of the released binaries, upgraded node by node under load. `scripts/upgrade_test.sh` builds the binaries and runs these.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;

use super::disks::save_backup;
use super::versions::{use_features, wait_for_conflict};
use crate::support::consul::{Consul, ask, done, session};
use crate::support::durable::Durable;
use crate::support::files::{Folder, files_in};
use crate::support::members::Members;
use crate::support::processes::{
    Client, Cluster, PROGRAM, Process, Silence, TIME_LIMIT, TOKEN, say, text_knob, until,
};
use crate::support::raw::send_with_key;

const WRITERS: usize = 16;
/// Writes that must be acknowledged between two steps.
const WRITES_PER_STEP: usize = 500;

fn released(commit: &str) -> String {
    format!("{}/quorate-{commit}", text_knob("RELEASED_BINARIES").expect("run scripts/upgrade_test.sh"))
}

/// What the writers were told. Every write has a key of its own, and is sent once.
#[derive(Default)]
struct Told {
    acknowledged: BTreeMap<String, u64>,
    unknown: BTreeSet<String>,
}

struct Writers {
    told: Arc<Mutex<Told>>,
    is_over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Writers {
    fn start(nodes: &[Process]) -> Writers {
        let (told, is_over) = <(Arc<Mutex<Told>>, Arc<AtomicBool>)>::default();
        let spawn = |writer: usize| {
            let (addr, told, is_over) = (nodes[writer % nodes.len()].addr(), told.clone(), is_over.clone());
            thread::spawn(move || keep_writing(writer, addr, &told, &is_over))
        };
        Writers { threads: (0..WRITERS).map(spawn).collect(), told, is_over }
    }

    fn wait_for_progress(&self) {
        let count = || self.told.lock().acknowledged.len();
        let goal = count() + WRITES_PER_STEP;
        until(
            "writes succeed",
            || if count() >= goal { Ok(()) } else { Err(format!("{} of {goal}", count())) },
        );
    }

    /// Stops, and checks every node against what the writers were told. Returns the versions that their keys have.
    fn check(mut self, cluster: &Cluster, what: &str) -> BTreeSet<u64> {
        self.is_over.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| thread.join().unwrap());
        let Told { acknowledged, unknown } = &*self.told.lock();
        let data = cluster.converged(&Vec::from_iter(0..cluster.nodes.len()));
        for (key, version) in acknowledged {
            assert_eq!(
                data.get(key).map(|held| held.0),
                Some(*version),
                "{what}: {key} was lost or applied again"
            );
        }
        let written = || data.iter().filter(|(key, _)| key.starts_with("w/"));
        for (key, _) in written() {
            assert!(
                acknowledged.contains_key(key) || unknown.contains(key),
                "{what}: {key} was rejected, and is stored"
            );
        }
        let versions: BTreeSet<u64> = written().map(|(_, held)| held.0).collect();
        assert_eq!(versions.len(), written().count(), "{what}: a version was used twice");
        say(&format!(
            "upgrade: {what}: {} writes acknowledged, {} unknown",
            acknowledged.len(),
            unknown.len()
        ));
        versions
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

fn keep_writing(writer: usize, addr: SocketAddr, told: &Mutex<Told>, is_over: &AtomicBool) {
    let mut client = Client::new(addr, TIME_LIMIT);
    for number in (0..50_000).take_while(|_| !is_over.load(Ordering::Relaxed)) {
        let key = format!("w/{writer}/{number}");
        match client.send("POST", "/write", Some(&format!(r#"{{"key":"{key}","value":{number}}}"#))) {
            Ok(response) if response.status == 200 => {
                told.lock().acknowledged.insert(key, response.body["version"].as_u64().unwrap());
                continue;
            }
            Ok(response) if response.status == 503 => {}
            Err(Silence::NotSent(_)) => {}
            _ => drop(told.lock().unknown.insert(key)),
        }
        thread::sleep(Duration::from_millis(20));
    }
}

fn replace(node: &mut Process, program: &str) {
    node.stop();
    node.program = program.into();
    node.start();
}

/// Replaces every node. `between` is called with each one that was just started.
fn roll(
    cluster: &mut Cluster,
    writers: &Writers,
    order: &[usize],
    program: &str,
    between: impl Fn(&Cluster, usize),
) {
    writers.wait_for_progress();
    for node in order {
        replace(&mut cluster.nodes[*node], program);
        between(cluster, *node);
        writers.wait_for_progress();
    }
}

fn order(count: usize, leader: usize, is_leader_first: bool) -> Vec<usize> {
    let mut order = Vec::from_iter(0..count);
    order.sort_by_key(|node| (*node == leader) != is_leader_first);
    order
}

fn quorum_cluster(commit: &str) -> Cluster {
    let mut cluster = Cluster::start(3, 2, &[("CLUSTER_TOKEN", "")]);
    cluster.kill(&[0, 1, 2, 3]);
    cluster.nodes.iter_mut().for_each(|node| node.program = released(commit));
    cluster.restart(&[3, 2, 1, 0]);
    cluster.wait_whole(0);
    cluster
}

fn raft_cluster(commit: &str) -> Members {
    let mut members = Members::new(3, &[("SNAPSHOT_EVERY", "100")]);
    members.nodes.iter_mut().for_each(|node| node.program = released(commit));
    members.start()
}

/// In raft mode versions have no gaps, so a write that was applied twice leaves one.
fn assert_consecutive(versions: &BTreeSet<u64>) {
    assert_eq!(versions.last().unwrap() - versions.first().unwrap() + 1, versions.len() as u64);
}

/// Sends the same idempotent write with a TTL, which is the first write of its cluster.
fn assert_applied_once(node: &Process) {
    // A node that has just started may still wait for a leader, or catch up.
    let (written, read) = until("the node serves", || {
        let written = send_with_key(node, "PUT", "/kv/first?ttl=1h", "first", "1");
        let read = node.get("/read?key=first&min_version=1")?;
        match (written.status, read.status) {
            (503 | 504, _) | (_, 503 | 504) => Err(format!("{written:?}, {read:?}")),
            _ => Ok((written.json(), read.body)),
        }
    });
    assert!(written["version"] == 1 && read["expires_in_ms"].is_u64(), "{written}, {read}");
}

/// A write with `keep_ttl` needs only its node and the leader to be upgraded, and every release stores it.
fn assert_ttl_is_kept(cluster: &Cluster, node: usize, leader: impl Fn() -> usize) {
    let (written, leader) = until("one leader decides", || {
        let before = leader();
        match cluster.nodes[node].try_write("?keep_ttl=true", "first", 1) {
            written if written.status < 500 && leader() == before => Ok((written, before)),
            written => Err(format!("{written:?}")),
        }
    });
    let with_feature = ["572aca6d", "746307cc", "a3f452bd", "e41c6999", "625937ec"].map(released);
    let is_upgraded = [node, leader]
        .map(|nth| &cluster.nodes[nth].program)
        .iter()
        .all(|program| *program == PROGRAM || with_feature.contains(program));
    assert_eq!(written.status, if is_upgraded { 200 } else { 400 }, "{written:?}");
    let read = format!("/read?key=first&min_version={}", written.body["version"].as_u64().unwrap_or(1));
    for node in &cluster.nodes {
        assert!(node.get(&read).unwrap().ok()["expires_in_ms"].is_u64());
    }
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn keep_ttl_is_gated_at_every_step_from_7a9db291_and_back() {
    let mut members = raft_cluster("7a9db291");
    assert_applied_once(&members.nodes[0]);
    for program in [PROGRAM, &released("7a9db291")] {
        for node in order(3, members.leader(), false) {
            replace(&mut members.nodes[node], program);
            members.nodes.iter().for_each(Process::wait_ready);
            (0..3).for_each(|node| assert_ttl_is_kept(&members, node, || members.leader()));
        }
    }
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn idempotency_keys_mean_the_same_to_nodes_of_2e27b1b() {
    let version = |node: &Process, name: &str| {
        let response = send_with_key(node, "PUT", "/kv/k", name, "1");
        assert_eq!(response.status, 200, "{name}: {response:?}");
        response.json()["version"].clone()
    };
    let (released_names, spaced) = ([r#""a\"b""#, r#"a"b"#, r#""a\\b""#, r"a\b"], r#""order \"7\"""#);
    let check = |cluster: &mut Cluster, upgraded: usize| {
        let before = released_names.map(|name| version(&cluster.nodes[upgraded], name));
        let mut first = None;
        // The second time it has the record from a node of 2e27b1b, in quorum mode.
        for _ in 0..2 {
            replace(&mut cluster.nodes[upgraded], PROGRAM);
            let node = &cluster.nodes[upgraded];
            until("it takes writes", || {
                match node.post("/write", &serde_json::json!({"key": "x", "value": 1}))? {
                    response if response.status == 200 => Ok(()),
                    response => Err(format!("{response:?}")),
                }
            });
            assert_eq!(released_names.map(|name| version(node, name)), before);
            let now = version(node, spaced);
            assert_eq!(*first.get_or_insert(now.clone()), now);
            cluster.converged(&Vec::from_iter(0..cluster.nodes.len()));
        }
    };
    check(&mut quorum_cluster("2e27b1b"), 0);
    check(&mut raft_cluster("2e27b1b"), 0);
}

/// Upgrades a cluster of quorum mode that runs `commit`, and rolls it back. Followers with disks go back into empty directories below `empty`.
fn upgrade_and_roll_back(cluster: &mut Cluster, commit: &str, is_leader_first: bool, empty: Option<&Path>) {
    assert_applied_once(&cluster.nodes[0]);
    let writers = Writers::start(&cluster.nodes[..1]);
    for program in [PROGRAM, &released(commit)] {
        roll(cluster, &writers, &order(4, 0, is_leader_first), program, |cluster, node| {
            cluster.nodes[node].wait_ready();
            cluster.wait_whole(0);
            assert_applied_once(&cluster.nodes[0]);
            assert_ttl_is_kept(cluster, 0, || 0);
        });
        if let Some(empty) = empty {
            (1..4).for_each(|nth| {
                cluster.nodes[nth].set("DATA_DIR", &empty.join(nth.to_string()).to_string_lossy())
            });
        }
    }
    writers.check(cluster, &format!("quorum, {commit}, leader first: {is_leader_first}"));
}

/// Without disks and with them. `reads_directories`: that release opens what this build has written.
fn check_quorum_mode(commit: &str, reads_directories: bool) {
    for is_leader_first in [true, false] {
        upgrade_and_roll_back(&mut quorum_cluster(commit), commit, is_leader_first, None);
        let mut durable = Durable::new(3, 2, &[("DURABILITY", "disk")]);
        durable.cluster.nodes.iter_mut().for_each(|node| node.program = released(commit));
        durable.start_all();
        let empty = (!reads_directories).then(|| durable.folder.path());
        upgrade_and_roll_back(&mut durable.cluster, commit, is_leader_first, empty);
    }
}

fn check_raft_mode(commit: &str) {
    for is_leader_first in [true, false] {
        let mut members = raft_cluster(commit);
        assert_applied_once(&members.nodes[0]);
        let writers = Writers::start(&members.nodes);
        for program in [PROGRAM, &released(commit)] {
            let order = order(3, members.leader(), is_leader_first);
            roll(&mut members, &writers, &order, program, |cluster, node| {
                cluster.nodes[node].wait_ready();
                assert_applied_once(&cluster.nodes[node]);
            });
        }
        assert_consecutive(
            &writers.check(&members, &format!("raft, {commit}, leader first: {is_leader_first}")),
        );
    }
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn quorum_mode_is_upgraded_from_572aca6d_and_rolled_back() {
    check_quorum_mode("572aca6d", true);
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn raft_mode_is_upgraded_from_572aca6d_and_rolled_back() {
    check_raft_mode("572aca6d");
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn quorum_mode_is_upgraded_from_746307cc_and_rolled_back() {
    check_quorum_mode("746307cc", true);
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn raft_mode_is_upgraded_from_746307cc_and_rolled_back() {
    check_raft_mode("746307cc");
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn quorum_mode_is_upgraded_from_a3f452bd_and_rolled_back() {
    check_quorum_mode("a3f452bd", true);
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn raft_mode_is_upgraded_from_a3f452bd_and_rolled_back() {
    check_raft_mode("a3f452bd");
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn quorum_mode_is_upgraded_from_e41c6999_and_rolled_back() {
    check_quorum_mode("e41c6999", true);
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn raft_mode_is_upgraded_from_e41c6999_and_rolled_back() {
    check_raft_mode("e41c6999");
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn quorum_mode_is_upgraded_from_625937ec_and_rolled_back() {
    check_quorum_mode("625937ec", true);
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn raft_mode_is_upgraded_from_625937ec_and_rolled_back() {
    check_raft_mode("625937ec");
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn quorum_mode_is_upgraded_from_7a9db291_and_rolled_back() {
    check_quorum_mode("7a9db291", true);
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn raft_mode_is_upgraded_from_7a9db291_and_rolled_back() {
    check_raft_mode("7a9db291");
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn quorum_mode_is_upgraded_from_d15c8fc9_and_rolled_back() {
    check_quorum_mode("d15c8fc9", true);
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn raft_mode_is_upgraded_from_d15c8fc9_and_rolled_back() {
    check_raft_mode("d15c8fc9");
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn quorum_mode_is_upgraded_from_238556a_and_rolled_back() {
    check_quorum_mode("238556a", false);
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn raft_mode_is_upgraded_from_238556a_and_rolled_back() {
    check_raft_mode("238556a");
}

/// Each node ends a session that another one has filled, whichever of them are upgraded.
/// `upgraded_locks`: the locks of that session once all are.
fn check_consuls_api(commit: &str, upgraded_locks: usize) {
    let use_api = |cluster: &Cluster, locks: usize| {
        for (node, other) in cluster.nodes.iter().zip(cluster.nodes.iter().cycle().skip(1)) {
            let id = session(node, r#"{"Behavior":"delete","LockDelay":"1ms"}"#);
            for nth in 0..locks {
                assert_eq!(done(node, &format!("PUT /v1/kv/locks/{nth}?acquire={id}"), ""), true);
            }
            assert_eq!(done(other, &format!("PUT /v1/session/renew/{id}"), "")[0]["ID"], id);
            assert_eq!(done(other, "PUT /v1/kv/locks/0?cas=0", ""), false);
            done(other, "PUT /v1/txn", r#"[{"KV":{"Verb":"delete-tree","Key":"locks/0"}}]"#);
            assert_eq!(done(other, "DELETE /v1/kv/locks/2?recurse", ""), true);
            assert_eq!(done(node, "GET /v1/kv/locks/?keys", "").as_array().unwrap().len(), locks - 2);
            assert_eq!(done(other, &format!("PUT /v1/session/destroy/{id}"), ""), true);
            assert_eq!(ask(node, "GET /v1/kv/locks/?keys", "").status, 404);
        }
    };
    let check = |cluster: &mut Cluster, order: &[usize]| {
        let old = released(commit);
        for (round, program) in [&*old, PROGRAM, &*old].into_iter().enumerate() {
            for node in order {
                cluster.nodes[*node].set("CONSUL_API", "1");
                replace(&mut cluster.nodes[*node], program);
                cluster.nodes.iter().for_each(Process::wait_ready);
                cluster.wait_whole(0);
                if round > 0 {
                    let has_old = cluster.nodes.iter().any(|node| node.program == old);
                    use_api(cluster, if has_old { 20 } else { upgraded_locks });
                }
            }
        }
    };
    for is_leader_first in [true, false] {
        check(&mut quorum_cluster(commit), &order(4, 0, is_leader_first));
        let mut members = raft_cluster(commit);
        let order = order(3, members.leader(), is_leader_first);
        check(&mut members, &order);
    }
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn consuls_api_works_at_every_step_from_572aca6d_and_back() {
    check_consuls_api("572aca6d", 20);
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn consuls_api_works_at_every_step_from_746307cc_and_back() {
    check_consuls_api("746307cc", 20);
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn consuls_api_works_at_every_step_from_a3f452bd_and_back() {
    check_consuls_api("a3f452bd", 20);
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn consuls_api_works_at_every_step_from_e41c6999_and_back() {
    check_consuls_api("e41c6999", 20);
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn consuls_api_works_at_every_step_from_625937ec_and_back() {
    check_consuls_api("625937ec", 20);
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn consuls_api_works_at_every_step_from_7a9db291_and_back() {
    check_consuls_api("7a9db291", 20);
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn consuls_api_works_at_every_step_from_d15c8fc9_and_back() {
    // A larger session would bring a feature into use that bars the way back.
    check_consuls_api("d15c8fc9", 16);
}

/// The gate of a rolling restart must stop the rollback while the others can still write.
#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn a_member_that_is_rolled_back_too_far_to_d15c8fc9_is_not_ready() {
    let mut consul = Consul::start("raft", &[]);
    let (leader, member) = (consul.leader(), (consul.leader() + 1) % 3);
    consul.hold_17_locks();
    let nodes = &mut consul.cluster.nodes;
    replace(&mut nodes[member], &released("d15c8fc9"));
    nodes[leader].wait_for_log("unlisted_sessions");
    // The read gives the member time to become ready. No write comes before, so it lacks no entry.
    for target in ["/read?key=lock0&consistency=linearizable", "/ready"] {
        let response = until("the member listens", || nodes[member].get(target));
        assert!(response.status >= 500, "{target}: {response:?}");
    }
    let version = nodes[leader].write("", "k", 1);
    replace(&mut nodes[member], PROGRAM);
    nodes[member].wait_ready();
    assert_eq!(nodes[member].get(&format!("/read?key=k&min_version={version}")).unwrap().ok()["value"], 1);
}

/// That release sends the first line of `CLUSTER_TOKEN_FILE` even if it is a comment, which proves nothing.
#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn an_upgrade_from_7a9db291_waits_until_the_token_comes_before_its_comment() {
    let check = |cluster: &mut Cluster, folder: &Path| {
        let (file, old) = (folder.join("token"), released("7a9db291"));
        fs::write(&file, format!("#production\n{TOKEN}\n")).unwrap();
        for node in &mut cluster.nodes {
            node.unset("CLUSTER_TOKEN");
            node.set("CLUSTER_TOKEN_FILE", &file.to_string_lossy());
            node.program.clone_from(&old);
            node.start();
        }
        let leader = cluster.leader_of_all();
        let (order, writers) = (order(3, leader, false), Writers::start(&cluster.nodes[leader..=leader]));
        replace(&mut cluster.nodes[order[0]], PROGRAM);
        cluster.nodes[order[0]].wait_for_log("move the comments to the end");
        writers.wait_for_progress();

        fs::write(&file, format!("{TOKEN}\n#production\n")).unwrap();
        cluster.nodes[order[0]].wait_ready();
        roll(cluster, &writers, &order[1..], PROGRAM, |cluster, node| cluster.nodes[node].wait_ready());
        writers.check(cluster, "a comment in the token file");
    };
    let folder = Folder::new();
    check(&mut Cluster::with_disks(2, 1, folder.path(), &[]), folder.path());
    check(&mut Cluster::members(3, folder.path(), &[]), folder.path());
}

/// That release ignores the variable, so it may be set for another program.
#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn a_cluster_name_is_not_expected_of_d15c8fc9() {
    let (old, named) = (released("d15c8fc9"), [("CLUSTER_NAME", "prod")]);
    for older in [0, 1] {
        let mut members = Members::new(2, &named);
        members.nodes[older].program.clone_from(&old);
        members.restart(&[0, 1]);
        members.wait_voters(2);
    }
    // The leader is rolled back first, and then meets an empty follower.
    let mut cluster = Cluster::start(2, 1, &named);
    for (node, program) in [(0, old.as_str()), (1, PROGRAM), (0, PROGRAM)] {
        replace(&mut cluster.nodes[node], program);
        cluster.nodes[node].wait_ready();
        cluster.wait_whole(0);
    }
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn sessions_wait_for_the_last_node_of_238556a_and_their_keys_survive_a_rollback() {
    let roll_to = |cluster: &mut Cluster, nodes: &[usize], program: &str| {
        for node in nodes {
            cluster.nodes[*node].set("CONSUL_API", "1");
            replace(&mut cluster.nodes[*node], program);
            cluster.nodes[*node].wait_ready();
            cluster.wait_whole(0);
        }
    };
    let check = |cluster: &mut Cluster, order: &[usize]| {
        let (others, last) = order.split_at(order.len() - 1);
        roll_to(cluster, others, PROGRAM);
        for node in others.iter().map(|node| &cluster.nodes[*node]) {
            let response = ask(node, "PUT /v1/session/create", "");
            let causes = ["needs the feature `sessions`", "does not serve Consul's API"];
            let is_explained = causes.iter().any(|cause| response.body.contains(cause));
            assert!(response.status == 500 && is_explained, "{response:?}");
        }
        roll_to(cluster, last, PROGRAM);
        let node = &cluster.nodes[others[0]];
        let id = session(node, "");
        assert_eq!(done(node, &format!("PUT /v1/kv/lock?acquire={id}&flags=7"), "held"), true);
        assert_eq!(done(node, &format!("PUT /v1/session/destroy/{id}"), ""), true);
        let entry = done(node, "GET /v1/kv/lock", "");

        // A leader that has had a session takes no node without them, until it restarts.
        roll_to(cluster, order, PROGRAM);
        roll_to(cluster, order, &released("238556a"));
        roll_to(cluster, order, PROGRAM);
        cluster.nodes.iter().for_each(|node| assert_eq!(done(node, "GET /v1/kv/lock", ""), entry));
    };
    for is_leader_first in [true, false] {
        check(&mut quorum_cluster("238556a"), &order(4, 0, is_leader_first));
        let mut members = raft_cluster("238556a");
        let order = order(3, members.leader(), is_leader_first);
        check(&mut members, &order);
    }
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn quorum_mode_is_upgraded_from_2e27b1b_and_rolled_back() {
    for is_leader_first in [true, false] {
        upgrade_and_roll_back(&mut quorum_cluster("2e27b1b"), "2e27b1b", is_leader_first, None);
    }
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn raft_mode_is_upgraded_from_2e27b1b_and_rolled_back_through_a_backup() {
    for is_leader_first in [true, false] {
        let mut members = raft_cluster("2e27b1b");
        assert_applied_once(&members.nodes[0]);
        let (writers, order) = (Writers::start(&members.nodes), order(3, members.leader(), is_leader_first));
        roll(&mut members, &writers, &order, PROGRAM, |cluster, node| {
            cluster.nodes[node].wait_ready();
            assert_applied_once(&cluster.nodes[node]);
        });
        assert_consecutive(
            &writers.check(&members, &format!("raft, 2e27b1b, leader first: {is_leader_first}")),
        );

        let (data, backup) = (members.converged(&members.all()), members.folder().join("rollback.backup"));
        save_backup(&members.nodes[members.leader()], &backup);
        members.kill(&[0, 1, 2]);
        for node in members.all() {
            fs::remove_dir_all(members.folder().join(format!("n{node}"))).unwrap();
            members.nodes[node].program = released("2e27b1b");
        }
        members.nodes[0].set("RESTORE_FROM", backup.to_str().unwrap());
        let members = members.start();
        assert_eq!(members.converged(&members.all()), data);
        assert_applied_once(&members.nodes[0]);
    }
}

/// 2e27b1b cannot open a migrated directory, so the member is replaced.
#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn an_unfinished_raft_upgrade_from_2e27b1b_is_rolled_back_member_by_member() {
    let mut members = raft_cluster("2e27b1b");
    assert_applied_once(&members.nodes[0]);
    let writers = Writers::start(&members.nodes);
    roll(&mut members, &writers, &[1, 2], PROGRAM, |cluster, node| cluster.nodes[node].wait_ready());
    for nth in [1, 2] {
        let directory = members.folder().join(format!("n{nth}"));
        let node = &mut members.nodes[nth];
        node.stop();
        let migrated = files_in(&directory);
        node.program = released("2e27b1b");
        node.start();
        assert!(!node.exit().success());
        node.wait_for_log("its layout is 2");
        assert!(files_in(&directory) == migrated, "2e27b1b has changed a file");
        fs::remove_dir_all(directory).unwrap();
        node.start();
        node.wait_ready();
        members.wait_voters(3);
        writers.wait_for_progress();
    }
    assert_applied_once(&members.nodes[1]);
    assert_consecutive(&writers.check(&members, "raft, 2e27b1b, rolled back"));
}

#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn quorum_mode_is_upgraded_from_3ea0dad() {
    for is_leader_first in [true, false] {
        let mut cluster = quorum_cluster("3ea0dad");
        let writers = Writers::start(&cluster.nodes[..1]);
        roll(&mut cluster, &writers, &order(4, 0, is_leader_first), PROGRAM, |cluster, node| {
            cluster.nodes[node].wait_ready();
            cluster.wait_whole(0);
            if cluster.nodes[0].program == PROGRAM {
                let is_done = cluster.nodes.iter().all(|node| node.program == PROGRAM);
                for (feature, (status, body)) in use_features(&cluster.nodes[0]) {
                    assert_eq!(status, if is_done { 200 } else { 503 }, "{feature}: {body}");
                }
            }
        });
        writers.check(&cluster, &format!("quorum, 3ea0dad, leader first: {is_leader_first}"));
    }
}

/// The two versions reject each other, so whichever has the majority serves.
#[test]
#[ignore = "needs the released binaries: run scripts/upgrade_test.sh"]
fn raft_mode_is_upgraded_from_3ea0dad() {
    for is_leader_first in [true, false] {
        let mut members = raft_cluster("3ea0dad");
        let (writers, order) = (Writers::start(&members.nodes), order(3, members.leader(), is_leader_first));
        roll(&mut members, &writers, &order, PROGRAM, |cluster, node| {
            if node == order[0] {
                wait_for_conflict(&cluster.nodes[node], &["0.1.0 (protocol 1)", "Stop all members"]);
                assert_eq!(cluster.nodes[node].text("PUT", "/kv/w/rejected", Some("1")).0, 503);
            } else {
                cluster.nodes[node].wait_ready();
            }
        });
        assert_consecutive(
            &writers.check(&members, &format!("raft, 3ea0dad, leader first: {is_leader_first}")),
        );
    }
}
