//! Power cuts at any moment, syncs that fail, and damaged files.

mod damage;
mod flips;
mod migration;

use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::json;

use crate::json_text;
use crate::support::members::Members;
use crate::support::processes::{
    Answer, Client, Data, PROGRAM, Process, Silence, TIME_LIMIT, TOKEN, knob, say, until,
};
use crate::support::size;
use crate::support::turns;

/// After so many lives a node starts with an empty directory.
const LIVES_OF_A_FOLDER: usize = 8;
/// A life ends at one of that many of its changes and syncs.
const CHANGES: u64 = 400;
/// Or, at the latest, after that many writes.
const WRITES_OF_A_LIFE: usize = 100;
const KEYS: u64 = 5;
/// Memory that a node may take while disks hang.
const HANG_GROWTH_MB: f64 = 64.0;

pub(crate) fn save_backup(node: &Process, file: &Path) {
    let mut backup = Command::new(PROGRAM);
    backup.arg("backup").arg(file).args(["--url", &node.url()]).env_clear().env("CLUSTER_TOKEN", TOKEN);
    let output = backup.output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// What the client of a node that loses its power again and again was told, and must find.
#[derive(Default)]
struct Ledger {
    number: u64,
    version: u64,
    held: Data,
    /// A write without an answer, in the place of `held` if it took effect.
    unknown: Option<(String, u64)>,
    acknowledged: usize,
}

impl Ledger {
    /// The node holds what was acknowledged, and beyond it at most the write that had no answer.
    fn check(&mut self, data: Data) {
        if let Some((key, number)) = self.unknown.take()
            && let Some((version, there)) = data.get(&key)
            && *there == number
        {
            assert!(*version > self.version, "version {version} was given twice");
            self.version = *version;
            self.held.insert(key, (*version, number));
        }
        assert_eq!(data, self.held);
    }

    /// Writes until the node is gone; gives false if that was not waited for.
    fn write(&mut self, node: &mut Process) -> bool {
        let mut client = Client::new(node.addr(), TIME_LIMIT);
        for _ in 0..WRITES_OF_A_LIFE {
            self.number += 1;
            let (key, number) = (format!("k{}", self.number % KEYS), self.number);
            let body = json_text::write_body(&key, number);
            match client.send("POST", "/write", Some(&body)) {
                Ok(Answer { status: 200, body }) => {
                    let version = body["version"].as_u64().unwrap();
                    assert!(version > self.version, "version {version} was given twice");
                    self.version = version;
                    self.held.insert(key, (version, number));
                    self.acknowledged += 1;
                }
                Err(Silence::NotSent(_)) => return true,
                Err(Silence::Unknown(_)) => {
                    self.unknown = Some((key, number));
                    return true;
                }
                Ok(answer) => panic!("{answer:?}"),
            }
        }
        false
    }
}

/// Waits until the node is ready, or gone with the power: a node that does not start has lost its data as well.
fn is_ready(node: &mut Process) -> bool {
    let deadline = Instant::now() + TIME_LIMIT;
    loop {
        if let Some(status) = node.has_ended() {
            let cut = status.signal() == Some(Signal::KILL.as_raw());
            assert!(cut, "it has ended ({status}):\n{}", node.log());
            return false;
        }
        if node.get("/ready").is_ok_and(|answer| answer.status == 200) {
            return true;
        }
        assert!(Instant::now() < deadline, "neither ready nor gone:\n{}", node.log());
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// All that the node holds once it has applied what is committed: its copy alone may still be behind its log.
fn current_data(node: &Process) -> Result<Data, String> {
    match node.get("/read?key=k&consistency=linearizable")? {
        Answer { status: 200 | 404, .. } => node.data(),
        answer => Err(format!("{answer:?}")),
    }
}

/// One node, whose power is cut again and again, at any of the changes that it makes to its disk. Returns the number of
/// writes that were acknowledged.
fn cut_power_again_and_again(
    lives: u64,
    rng: &mut fastrand::Rng,
    ends: &mut BTreeMap<&'static str, u64>,
) -> usize {
    let mut members = Members::on_forgetful_disks(1, &[("SNAPSHOT_EVERY", "20")]);
    let mut ledger = Ledger::default();
    for _ in 0..lives {
        let node = &mut members.nodes[0];
        node.set("DISK_CUT_AT", &rng.u64(1..=CHANGES).to_string());
        node.start();
        let mut end = "at its start";
        if is_ready(node) {
            end = "while it served";
            if let Ok(data) = current_data(node) {
                ledger.check(data);
                if !ledger.write(node) {
                    end = "at rest";
                }
            }
            node.kill();
        }
        members.cut_power(&[0], rng);
        *ends.entry(end).or_default() += 1;
    }
    let node = &mut members.nodes[0];
    node.unset("DISK_CUT_AT");
    node.start();
    assert!(is_ready(node), "nobody has cut its power");
    ledger.check(current_data(node).unwrap());
    ledger.acknowledged
}

/// Shows R24.
#[test]
fn a_power_cut_at_any_disk_write_loses_nothing() {
    let lives = knob("POWER_CUTS").unwrap_or(size(16, 40));
    let seed = knob("POWER_SEED").unwrap_or_else(|| fastrand::u64(..));
    let mut rng = fastrand::Rng::with_seed(seed);
    let (mut acknowledged, mut ends) = (0, BTreeMap::new());
    for first in (0..lives).step_by(LIVES_OF_A_FOLDER) {
        let lives = (lives - first).min(LIVES_OF_A_FOLDER as u64);
        acknowledged += cut_power_again_and_again(lives, &mut rng, &mut ends);
    }
    say(&format!(
        "disks: seed {seed}: the power was cut {lives} times: {ends:?}; {acknowledged} writes acknowledged, none lost"
    ));
    assert!(acknowledged as u64 > 5 * lives, "it hardly ever served");
}

/// The changes of a disk at which to cut, without end: all at full size, and otherwise every `step`th from a random one on.
fn cuts(rng: &mut fastrand::Rng, step: usize) -> impl Iterator<Item = usize> + use<> {
    let step = size(step, 1);
    (rng.usize(1..=step)..).step_by(step)
}

/// Shows R25.
#[test]
fn a_half_made_data_folder_is_completed() {
    let mut rng = fastrand::Rng::new();
    for cut_at in cuts(&mut rng, 8) {
        let mut was_made = false;
        for is_power_cut in [false, true] {
            let mut members = Members::on_forgetful_disks(1, &[]);
            members.nodes[0].set("DISK_CUT_AT", &cut_at.to_string());
            members.nodes[0].start();
            was_made = is_ready(&mut members.nodes[0]);
            if was_made {
                members.kill(&[0]);
            }
            if is_power_cut {
                members.cut_power(&[0], &mut rng);
            }
            let node = &mut members.nodes[0];
            node.unset("DISK_CUT_AT");
            node.start();
            assert!(is_ready(node), "cut at {cut_at}: it has ended:\n{}", node.log());
            let answer = node.post("/write", &json!({"key": "k", "value": [1]})).unwrap();
            assert_eq!((answer.status, &answer.body["version"]), (200, &json!(1)), "{answer:?}");
        }
        if was_made {
            say(&format!("disks: a folder is whole after {cut_at} changes and syncs"));
            return;
        }
    }
}

/// Shows R26.
#[test]
fn a_member_whose_sync_fails_stops_and_names_the_folder() {
    let mut members = Members::on_forgetful_disks(3, &[("WRITE_TIMEOUT", "5s")]).start();
    let write = |members: &Members, node: usize, key: &str, number: u64| {
        members.nodes[node].post("/write", &json!({"key": key, "value": [number]}))
    };
    assert_eq!(write(&members, 0, "k", 1).unwrap().status, 200);
    for round in 0..2 {
        // The one that leads, then one that follows.
        let victim = (members.leader() + round) % 3;
        members.disks[victim].fail_syncs(true);
        let other = (victim + 1) % 3;
        // Nobody can say whether the others got it: it may be stored, and may not be.
        let answer = write(&members, other, "j", round as u64);
        assert!(!members.nodes[victim].exit().success(), "{answer:?}");
        let log = members.nodes[victim].log();
        let folder = members.folder().join(format!("n{victim}"));
        let says = format!("the database in {} can no longer be written", folder.display());
        assert!(log.contains(&says), "{log}");
        let number = 10 + round as u64;
        until("the others take writes", || match write(&members, other, "k", number)? {
            Answer { status: 200, .. } => Ok(()),
            answer => Err(format!("{answer:?}")),
        });
        // What it could not sync is gone with the power; it comes back without having forgotten what it promised.
        members.disks[victim].fail_syncs(false);
        members.disks[victim].cut_power(None);
        members.restart(&[victim]);
        members.wait_voters(3);
        assert_eq!(members.converged(&members.all())["k"].1, number);
    }
}

/// Keeps out a leader that goes on acknowledging writes, its disk hanging, until its memory is full.
/// Shows R47.
#[test]
fn a_hanging_disk_costs_a_leader_its_leadership() {
    let mut members =
        Members::on_forgetful_disks(3, &[("UNSYNCED_MAX_BYTES", "1MiB"), ("WRITE_TIMEOUT", "5s")]).start();
    let hung = members.leader();
    let other = (hung + 1) % 3;
    let padding = "x".repeat(64 << 10);
    let write =
        |node: &Process, number: u64| node.post("/write", &json!({"key": "k", "value": [number, padding]}));
    assert_eq!(write(&members.nodes[hung], 0).unwrap().status, 200);
    members.disks[hung].hang_syncs(true);
    let (mut taken, mut refused, before) = (0, 0, members.nodes[hung].memory_mb("VmRSS"));
    for number in 1..=300 {
        match write(&members.nodes[hung], number).unwrap() {
            Answer { status: 200, .. } => taken += 1,
            Answer { status: 503, .. } => refused += 1,
            // It has lost the leadership meanwhile, and can store nothing to say so.
            Answer { status: 504, .. } => break,
            answer => panic!("{answer:?}"),
        }
    }
    let grown = members.nodes[hung].memory_mb("VmRSS") - before;
    say(&format!(
        "disks: a leader with a hanging disk took {taken} writes of 64 KiB, refused {refused}, grew by {grown:.1} MB"
    ));
    assert!(taken < 100, "{taken} writes of 64 KiB were taken");
    until("another one leads", || match write(&members.nodes[other], 1000)? {
        Answer { status: 200, body } if body["node_id"] != json!(format!("n{hung}")) => Ok(()),
        answer => Err(format!("{answer:?}")),
    });
    let health = members.nodes[hung].health();
    let says = health["message"].as_str().is_some_and(|text| text.contains("has not finished a write"));
    assert!(says, "it blames its disk and not the others: {health}");
    members.disks[hung].hang_syncs(false);
    until("it follows", || match write(&members.nodes[hung], 1001)? {
        Answer { status: 200, .. } => Ok(()),
        answer => Err(format!("{answer:?}")),
    });
    assert_eq!(members.converged(&members.all())["k"].1, 1001);
    members.kill(&[0, 1, 2]);
}

/// Writes that the others store while a member is away: enough for a snapshot and a purge.
const MISSED: u64 = 45;

/// An old leader has an entry that nobody else has, and is sent a snapshot in its place. It is killed at every change of its disk on
/// the way: between the snapshot that is in place and the log that is purged, its files contradict each other.
///
/// A snapshot that ends *within* such a tail is not reached from outside, because a leader without followers takes too few
/// entries: the tests of `folder.rs` begin with such files.
#[test]
fn a_kill_while_a_snapshot_replaces_the_log_is_survived() {
    let mut rng = fastrand::Rng::new();
    for is_power_cut in [false, true] {
        let mut members = Members::on_forgetful_disks(3, &[("SNAPSHOT_EVERY", "20")]).start();
        let old = members.leader();
        let others: Vec<usize> = members.all().into_iter().filter(|node| *node != old).collect();
        let last_index = |members: &Members, node: usize| {
            members.nodes[node].get("/api/status").unwrap().body["last_index"].as_u64().unwrap()
        };
        let common = last_index(&members, old);
        // Frozen, they would take the entry from their sockets when they wake up.
        members.kill(&others);
        let _unanswered = members.nodes[old].begin_write(&json_text::write_body("tail", 1));
        until("the write is in the log", || match last_index(&members, old) {
            last if last > common => Ok(()),
            last => Err(format!("{last}, as before")),
        });
        members.kill(&[old]);
        members.restart(&others);
        let leader = members.leader_of(&others);
        for number in 0..MISSED {
            let body = json!({"key": format!("k{number}"), "value": [number]});
            assert_eq!(members.nodes[leader].post("/write", &body).unwrap().status, 200);
        }
        until("only a snapshot can bring it up to date", || {
            match members.nodes[leader].get(&format!("/api/logs?from={}", common + 1))? {
                Answer { status: 410, .. } => Ok(()),
                answer => Err(format!("{answer:?}")),
            }
        });

        let mut lives = 0;
        for cut_at in cuts(&mut rng, 3) {
            members.nodes[old].set("DISK_CUT_AT", &cut_at.to_string());
            members.restart(&[old]);
            if is_ready(&mut members.nodes[old]) {
                break;
            }
            if is_power_cut {
                members.cut_power(&[old], &mut rng);
            }
            lives = cut_at;
        }
        assert!(lives > 10, "it was killed {lives} times only");
        say(&format!("disks: killed {lives} times on its way to a snapshot (power cut: {is_power_cut})"));
        members.kill(&[old]);
        members.nodes[old].unset("DISK_CUT_AT");
        members.restart(&[old]);
        assert_eq!(members.converged(&members.all()).len() as u64, MISSED);
    }
}

/// Entries that are sent again to a member whose disk hangs must not pile up there, nor at the leader.
#[test]
fn followers_whose_disks_hang_take_little_memory_and_catch_up() {
    turns::take_a_core();
    let members = Members::on_forgetful_disks(3, &[("WRITE_TIMEOUT", "1s")]).start();
    let leader = members.leader();
    let (one, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let padding = "x".repeat(64 << 10);
    let write = |members: &Members, number: u64| {
        let body = format!(r#"{{"key":"k","value":[{number},"{padding}"]}}"#);
        Client::new(members.nodes[leader].addr(), TIME_LIMIT).send("POST", "/write", Some(&body)).unwrap()
    };
    let hang = Duration::from_secs(size(2, 4));
    // The log's cache fills in any case.
    for number in 0..1_000 {
        assert_eq!(write(&members, number).status, 200);
    }
    let memory =
        |members: &Members| members.nodes.iter().map(|node| node.memory_mb("VmRSS")).collect::<Vec<_>>();
    let (before, begun) = (memory(&members), Instant::now());
    members.disks[one].hang_syncs(true);
    let mut number = 1_000;
    while begun.elapsed() < hang {
        number += 1;
        assert_eq!(write(&members, number).status, 200, "a majority has disks that work");
    }
    members.disks[other].hang_syncs(true);
    let (begun, mut refused) = (Instant::now(), 0);
    while begun.elapsed() < hang {
        number += 1;
        match write(&members, number) {
            Answer { status: 503 | 504, .. } => refused += 1,
            // One may be under way to a disk that still worked.
            answer => assert!(answer.status == 200 && refused == 0, "{answer:?}"),
        }
    }
    let after = memory(&members);
    say(&format!(
        "disks: two followers hung: {number} writes of 64 KiB; memory in MB from {before:.0?} to {after:.0?}"
    ));
    for (before, after) in before.iter().zip(&after) {
        assert!(after - before < HANG_GROWTH_MB, "{before} MB, then {after} MB");
    }
    members.disks[one].hang_syncs(false);
    members.disks[other].hang_syncs(false);
    until("writes go on", || match write(&members, number + 1) {
        Answer { status: 200, .. } => Ok(()),
        answer => Err(format!("{answer:?}")),
    });
    assert_eq!(members.converged(&members.all())["k"].1, number + 1);
}

/// Shows R27.
#[test]
fn what_is_synced_is_what_was_asked_for() {
    for (synchronous, least, most) in [("full", 20, usize::MAX), ("normal", 0, 19), ("off", 0, 0)] {
        let mut members = Members::on_forgetful_disks(1, &[("SYNCHRONOUS", synchronous)]).start();
        let before = members.disks[0].syncs();
        for number in 0..20 {
            let body = json!({"key": "k", "value": [number]});
            assert_eq!(members.nodes[0].post("/write", &body).unwrap().status, 200);
        }
        members.kill(&[0]);
        let synced = members.disks[0].syncs() - before;
        assert!((least..=most).contains(&synced), "{synchronous}: {synced} syncs for 20 writes");
    }
}

/// Shows R26.
#[test]
fn a_node_alone_whose_sync_fails_acknowledges_nothing() {
    let mut members = Members::on_forgetful_disks(1, &[("WRITE_TIMEOUT", "5s")]).start();
    let body = json!({"key": "k", "value": [1]});
    assert_eq!(members.nodes[0].post("/write", &body).unwrap().status, 200);
    members.disks[0].fail_syncs(true);
    let answer = members.nodes[0].post("/write", &json!({"key": "k", "value": [2]}));
    assert!(answer.as_ref().map_or(true, |answer| answer.status >= 500), "{answer:?}");
    assert!(!members.nodes[0].exit().success());
    members.disks[0].fail_syncs(false);
    members.disks[0].cut_power(None);
    members.restart(&[0]);
    members.nodes[0].wait_ready();
    assert_eq!(current_data(&members.nodes[0]).unwrap()["k"], (1, 1));
}
