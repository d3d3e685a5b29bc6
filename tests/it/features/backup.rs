//! Backup, restore and lost quorum with the real binary: busy clusters saved at any node, restored into either mode,
//! damaged files, folders that hold data already, and a cluster of one made of what is left.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::support::command::run_as_admin;
use crate::support::files::Folder;
use crate::support::members::Members;
use crate::support::processes::{Client, Cluster, Process, TIME_LIMIT, knob, until};
use crate::support::raw::post_as_peer;
use crate::support::raw::send_with_key;
use crate::support::turns;

fn text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

/// Saves a node, and gives the version of the backup.
pub(crate) fn save(node: &Process, file: &Path) -> u64 {
    let output = run_as_admin(&["backup", &file.to_string_lossy(), "--url", &node.url(), "--json"]);
    assert!(output.status.success(), "{}", text(&output));
    let summary: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(std::fs::read_dir(file.parent().unwrap()).unwrap().filter(is_part).count(), 0);
    summary["version"].as_u64().unwrap()
}

fn is_part(entry: &std::io::Result<std::fs::DirEntry>) -> bool {
    entry.as_ref().unwrap().file_name().to_string_lossy().contains(".part")
}

/// The lines between head and tail: what two backups of the same state have in common, byte for byte.
pub(crate) fn keys_of(file: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(file).unwrap();
    let lines: Vec<&str> = text.lines().collect();
    lines[1..lines.len() - 1].iter().map(|line| (*line).to_owned()).collect()
}

/// Everything that was acknowledged: by version, the key, and the text of its value or none.
type Told = BTreeMap<u64, (String, Option<String>)>;

/// What a backup at `version` must have between head and tail.
fn expected(told: &Told, version: u64) -> Vec<String> {
    let mut keys: BTreeMap<&str, (u64, Option<&str>)> = BTreeMap::new();
    for (at, (key, value)) in told.range(..=version) {
        keys.insert(key, (*at, value.as_deref()));
    }
    let live = keys.into_iter().filter_map(|(key, (at, value))| Some((key, at, value?)));
    live.map(|(key, at, value)| {
        let key = Value::from(key);
        match value.contains(['\n', '\r']) {
            true => format!("{{\"key\":{key},\"version\":{at},\"value_text\":{}}}", Value::from(value)),
            false => format!("{{\"key\":{key},\"version\":{at},\"value\":{value}}}"),
        }
    })
    .collect()
}

/// A value of its own for each write, in all the forms that JSON text has.
fn value_text(rng: &mut fastrand::Rng, number: u64) -> String {
    match rng.u8(..6) {
        0 => format!("{{\n  \"n\" : {number},\r\n\t\"a\": [ ]\n}}"),
        1 => format!("[{number}.0, \"\\ud83d\\ude00\\n\", null ]"),
        2 => format!("\"{number}: {}\"", "x".repeat(rng.usize(..2000))),
        3 => format!("{number}e-7"),
        4 => format!("{{\"\":{{\"{number}\":[[[true]]]}}}}"),
        _ => format!("{number}"),
    }
}

/// Writes and deletes of one client until it is told to stop. Nothing is killed: everything has to be acknowledged.
fn write_until(
    stop: &AtomicBool,
    addrs: &[SocketAddr],
    mut rng: fastrand::Rng,
    count: &AtomicU64,
    told: &Mutex<Told>,
) {
    let mut clients: Vec<Client> = addrs.iter().map(|addr| Client::new(*addr, TIME_LIMIT)).collect();
    while !stop.load(Ordering::Relaxed) {
        let number = count.fetch_add(1, Ordering::Relaxed);
        let key = format!("k\u{fc}{}\n", rng.u8(..60));
        let value = (rng.u8(..5) > 0).then(|| value_text(&mut rng, number));
        let (path, body) = match &value {
            Some(value) => ("/write", format!("{{\"key\":{},\"value\":{value}}}", Value::from(key.as_str()))),
            None => ("/delete", json!({"key": key}).to_string()),
        };
        let client = &mut clients[rng.usize(..addrs.len())];
        let answer = client.send("POST", path, Some(&body)).unwrap_or_else(|silence| panic!("{silence}"));
        match answer.status {
            200 => {
                told.lock().insert(answer.body["version"].as_u64().unwrap(), (key, value));
            }
            404 if value.is_none() => {}
            _ => panic!("{answer:?}"),
        }
    }
}

/// Saves each node `rounds` times while clients write, and checks every backup against what the clients were told.
fn save_amid_writes(
    nodes: &[Process],
    writable: &[SocketAddr],
    folder: &Folder,
    rounds: usize,
) -> (PathBuf, Told) {
    let (stop, count, told) = (AtomicBool::new(false), AtomicU64::new(1), Mutex::new(Told::new()));
    let mut backups = Vec::new();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            let rng = fastrand::Rng::with_seed(fastrand::u64(..));
            let (stop, count, told) = (&stop, &count, &told);
            scope.spawn(move || write_until(stop, writable, rng, count, told));
        }
        until("writes go on", || if told.lock().len() > 200 { Ok(()) } else { Err("few".into()) });
        for round in 0..rounds {
            for (nth, node) in nodes.iter().enumerate() {
                let file = folder.file(&format!("{nth}-{round}.backup"));
                let version = save(node, &file);
                backups.push((nth, version, file));
            }
        }
        stop.store(true, Ordering::Relaxed);
    });
    let told = told.into_inner();
    assert_eq!(told.len() as u64, *told.last_key_value().unwrap().0, "every version is known");
    for (nth, version, file) in &backups {
        assert!(
            *version > 0 && keys_of(file) == expected(&told, *version),
            "node {nth} at version {version}"
        );
    }
    (backups.pop().unwrap().2, told)
}

/// Writes go on from this version.
fn check_next_version(node: &Process, version: u64) {
    let answer = node.post("/write", &json!({"key": "next", "value": [1]})).unwrap();
    assert_eq!((answer.status, answer.body["version"].as_u64()), (200, Some(version + 1)), "{answer:?}");
}

/// A leader with followers that is not started yet: it can be given a backup first.
fn unstarted_quorum(followers: usize) -> Cluster {
    let mut cluster = Cluster::start(1, 1, &[]);
    cluster.kill(&[0, 1]);
    let added: Vec<usize> = (0..followers).map(|_| cluster.add_follower(&[])).collect();
    cluster.configure_leader(0, &added, 1);
    cluster
}

/// Shows G6, G7.
#[test]
fn a_busy_quorum_cluster_is_saved_at_any_node_and_restored() {
    turns::take_a_core();
    let folder = Folder::new();
    // Long delays: entries overtake one another by far.
    let mut cluster = Cluster::start(3, 2, &[("MIN_DELAY", "1us"), ("MAX_DELAY", "40ms")]);
    let addrs = [cluster.nodes[0].addr()];
    let (file, _) = save_amid_writes(&cluster.nodes, &addrs, &folder, 4);
    let refused = cluster.nodes[1].get("/backup").unwrap();
    assert_eq!(refused.status, 401, "without the token: {refused:?}");
    cluster.kill(&[0, 1, 2, 3]);
    drop(cluster);

    let name = file.to_string_lossy().into_owned();
    let mut restored = unstarted_quorum(2);
    restored.nodes[0].set("RESTORE_FROM", &name);
    restored.nodes[0].start();
    restored.wait_whole(0);
    let copy = folder.file("copy.backup");
    let version = save(&restored.nodes[2], &copy);
    assert_eq!(keys_of(&copy), keys_of(&file));
    check_next_version(&restored.nodes[0], version);

    // The leader's restart: the same file goes on, another one is refused, and so is one that was damaged.
    restored.kill(&[0]);
    restored.nodes[0].start();
    restored.wait_whole(0);
    assert_eq!(restored.nodes[0].get("/read?key=next").unwrap().status, 200, "what came after is kept");
    restored.nodes[0].wait_for_log("began from that backup");
    let other = folder.file("other.backup");
    save(&restored.nodes[0], &other);
    for refused in [&other, &damaged(&file, &folder)] {
        restored.kill(&[0]);
        restored.nodes[0].set("RESTORE_FROM", &refused.to_string_lossy());
        restored.nodes[0].start();
        assert!(!restored.nodes[0].exit().success());
        assert!(restored.nodes[0].log().contains("RESTORE_FROM"), "{}", restored.nodes[0].log());
        restored.nodes[0].unset("RESTORE_FROM");
        restored.nodes[0].start();
        restored.wait_whole(0);
        assert_eq!(restored.nodes[0].get("/read?key=next").unwrap().status, 200);
    }

    // The other mode: one member is restored, another gets it from that one.
    drop(restored);
    let mut members = Members::new(2, &[]);
    members.nodes[0].set("RESTORE_FROM", &name);
    let members = members.start();
    let copy = folder.file("raft.backup");
    let later = save(&members.nodes[1], &copy);
    assert!(later > version, "each restore begins a history of its own");
    assert_eq!(keys_of(&copy), keys_of(&file));
    check_next_version(&members.nodes[1], later);
}

fn damaged(file: &Path, folder: &Folder) -> PathBuf {
    let mut bytes = std::fs::read(file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    let bad = folder.file("damaged");
    std::fs::write(&bad, bytes).unwrap();
    bad
}

/// Shows G7.
#[test]
fn a_busy_raft_cluster_is_saved_at_any_member_and_restored() {
    turns::take_a_core();
    let folder = Folder::new();
    let members = Members::started(3, &[("SNAPSHOT_EVERY", "200")]);
    let addrs: Vec<SocketAddr> = members.nodes.iter().map(Process::addr).collect();
    let (file, _) = save_amid_writes(&members.nodes, &addrs, &folder, 4);
    drop(members);
    let name = file.to_string_lossy().into_owned();

    let mut members = Members::new(3, &[]);
    members.nodes[0].set("RESTORE_FROM", &name);
    let mut members = members.start();
    let copy = folder.file("copy.backup");
    let version = save(&members.nodes[2], &copy);
    assert_eq!(keys_of(&copy), keys_of(&file));
    check_next_version(&members.nodes[1], version);

    // A restart goes on with what came after; another file, and a folder with other data, are refused.
    members.kill(&[0, 1, 2]);
    members.restart(&[0, 1, 2]);
    members.wait_voters(3);
    until("what came after is there", || {
        let read = members.nodes[0].get("/read?key=next&consistency=linearizable")?;
        if read.status == 200 { Ok(()) } else { Err(format!("{read:?}")) }
    });
    let other = folder.file("other.backup");
    save(&members.nodes[0], &other);
    let data_dirs = [members.folder().join("n0"), members.folder().join("n1")];
    for (node, file) in [(0, &other), (1, &other), (1, &file), (0, &damaged(&file, &folder))] {
        members.kill(&[node]);
        let before = std::fs::read(data_dirs[node].join("snapshot")).ok();
        members.nodes[node].set("RESTORE_FROM", &file.to_string_lossy());
        members.nodes[node].set("BOOTSTRAP", "1");
        members.nodes[node].start();
        assert!(!members.nodes[node].exit().success());
        assert!(members.nodes[node].log().contains("RESTORE_FROM"), "{}", members.nodes[node].log());
        assert_eq!(std::fs::read(data_dirs[node].join("snapshot")).ok(), before, "nothing was changed");
        members.nodes[node].unset("RESTORE_FROM");
        members.nodes[node].start();
        members.wait_voters(3);
    }
    drop(members);

    let mut restored = unstarted_quorum(2);
    restored.nodes[0].set("RESTORE_FROM", &name);
    restored.nodes[0].start();
    restored.wait_whole(0);
    let copy = folder.file("quorum.backup");
    assert!(save(&restored.nodes[2], &copy) > version, "each restore begins a history of its own");
    assert_eq!(keys_of(&copy), keys_of(&file));
}

/// Keeps out a second cluster that begins with the old backup, because the node that once restored it has lost its disk.
/// Shows R41.
#[test]
fn a_node_that_lost_its_disk_restores_nothing_beside_its_cluster() {
    let folder = Folder::new();
    let file = folder.file("old.backup");
    let first = Members::started(1, &[]);
    assert_eq!(first.nodes[0].post("/write", &json!({"key": "old", "value": [1]})).unwrap().status, 200);
    save(&first.nodes[0], &file);
    drop(first);
    let mut members = Members::new(3, &[]);
    let peers = members.nodes.iter().map(Process::url).collect::<Vec<_>>().join(",");
    for (name, value) in [("RESTORE_FROM", &*file.to_string_lossy()), ("PEERS", &peers), ("BOOTSTRAP", "1")] {
        members.nodes[0].set(name, value);
    }
    let mut members = members.start();
    assert_eq!(members.nodes[1].post("/write", &json!({"key": "new", "value": [2]})).unwrap().status, 200);
    let before = members.converged(&members.all());
    assert_eq!(before.len(), 2);
    members.kill(&[0]);
    std::fs::remove_dir_all(members.folder().join("n0")).unwrap();
    // The setting stays, and the folder remembers that it was not used.
    for starts in 1..=2 {
        members.restart(&[0]);
        members.wait_voters(3);
        assert_eq!(members.converged(&members.all()), before);
        until("each start says so once", || {
            let log = members.nodes[0].log();
            if log.matches("RESTORE_FROM is not used").count() == starts { Ok(()) } else { Err(log) }
        });
        members.kill(&[0]);
    }
}

/// Shows G6.
#[test]
fn two_hundred_damaged_files_are_refused() {
    let folder = Folder::new();
    let members = Members::started(1, &[]);
    for n in 0..20 {
        let answer = members.nodes[0].post("/write", &json!({"key": format!("k{n}"), "value": [n]})).unwrap();
        assert_eq!(answer.status, 200);
    }
    let file = folder.file("good.backup");
    save(&members.nodes[0], &file);
    let verify = |file: &Path| run_as_admin(&["backup", "verify", &file.to_string_lossy()]);
    assert!(verify(&file).status.success());
    let good = std::fs::read(&file).unwrap();
    let lines: Vec<&[u8]> = good.split_inclusive(|byte| *byte == b'\n').collect();
    let mut rng = fastrand::Rng::with_seed(18);
    for n in 0..200 {
        let mut bad = good.clone();
        let at = rng.usize(..good.len());
        let what = match n % 6 {
            0 => {
                bad[at] ^= 1 << rng.u8(..8);
                "flip"
            }
            1 => {
                // The last line break is optional.
                bad.truncate(at.min(good.len() - 2));
                "cut"
            }
            2 => {
                let line = rng.usize(..lines.len());
                bad = [&lines[..=line], &lines[line..]].concat().concat();
                "a line twice"
            }
            3 => {
                let (one, other) = (rng.usize(1..lines.len() - 1), rng.usize(1..lines.len() - 1));
                let mut moved = lines.clone();
                moved.swap(one, if one == other { 0 } else { other });
                bad = moved.concat();
                "two lines swapped"
            }
            4 => {
                let line = rng.usize(..lines.len());
                bad = [&lines[..line], &lines[line + 1..]].concat().concat();
                "a line missing"
            }
            _ => {
                bad.extend_from_slice(&good[..=at]);
                "something after the end"
            }
        };
        let path = folder.file("bad.backup");
        std::fs::write(&path, &bad).unwrap();
        let output = verify(&path);
        assert_eq!(output.status.code(), Some(1), "{what} at {at}: {}", text(&output));
    }
    assert_eq!(verify(&folder.file("missing")).status.code(), Some(1));
    // A backup that fails leaves the file of that name alone, and nothing beside it.
    let output = run_as_admin(&["backup", &file.to_string_lossy(), "--url", "http://127.0.0.1:1"]);
    assert_eq!(output.status.code(), Some(7), "{}", text(&output));
    assert_eq!(std::fs::read(&file).unwrap(), good);
}

#[test]
fn the_leader_writes_backups_by_the_clock() {
    let folder = Folder::new();
    let saved = folder.file("saved");
    let settings = [("BACKUP_DIR", saved.to_str().unwrap()), ("BACKUP_EVERY", "1s"), ("BACKUP_KEEP", "2")];
    let members = Members::started(3, &settings);
    let names = || -> Vec<String> {
        let Ok(files) = std::fs::read_dir(&saved) else { return Vec::new() };
        let mut names: Vec<String> =
            files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect();
        names.retain(|name| !name.starts_with(".quorate-history"));
        names.sort();
        names
    };
    let mut seen = std::collections::BTreeSet::new();
    for n in 1..=4 {
        let answer = members.nodes[0].post("/write", &json!({"key": "k", "value": [n]})).unwrap();
        assert_eq!(answer.status, 200);
        let version = answer.body["version"].as_u64().unwrap();
        until("it is saved", || {
            let names = names();
            seen.extend(names.iter().cloned());
            match names.last() {
                Some(last) if last.ends_with(&format!("-v{version}.backup")) => Ok(()),
                _ => Err(format!("{names:?}")),
            }
        });
    }
    until(
        "the old ones are gone",
        || if names().len() == 2 { Ok(()) } else { Err(format!("{:?}", names())) },
    );
    let newest = saved.join(names().pop().unwrap());
    let output = run_as_admin(&["backup", "verify", &newest.to_string_lossy()]);
    assert!(output.status.success(), "{}", text(&output));
    let leader = members.leader();
    until("the leader's health shows it", || {
        let backup = members.nodes[leader].health()["backup"].clone();
        match (backup["version"].as_u64(), backup["age_ms"].as_u64()) {
            (Some(4), Some(_)) => Ok(()),
            _ => Err(backup.to_string()),
        }
    });
}

/// Runs `quorate recover` on a folder.
fn recover(folder: &Path, more: &[&str]) -> Output {
    let name = folder.to_string_lossy();
    run_as_admin(&[&["recover", "--data-dir", &*name, "--json"], more].concat())
}

/// Shows R52.
#[test]
fn a_lost_quorum_is_recovered_from_the_better_survivor() {
    let mut members = Members::started(5, &[("SNAPSHOT_EVERY", "100")]);
    let (stop, count, told) = (AtomicBool::new(false), AtomicU64::new(1), Mutex::new(Told::new()));
    let addrs: Vec<SocketAddr> = members.nodes.iter().map(Process::addr).collect();
    std::thread::scope(|scope| {
        for _ in 0..3 {
            let rng = fastrand::Rng::with_seed(fastrand::u64(..));
            scope.spawn(|| write_until(&stop, &addrs, rng, &count, &told));
        }
        until("writes go on", || if told.lock().len() > 300 { Ok(()) } else { Err("few".into()) });
        stop.store(true, Ordering::Relaxed);
    });
    let told = told.into_inner();
    let dirs: Vec<PathBuf> = members.all().iter().map(|n| members.folder().join(format!("n{n}"))).collect();

    // Three are gone for good, and one of the others was behind.
    let leader = members.leader();
    let (good, bad) = ((leader + 1) % 5, (leader + 2) % 5);
    members.kill(&[bad]);
    for n in 0..20 {
        let answer =
            members.nodes[good].post("/write", &json!({"key": format!("late{n}"), "value": [n]})).unwrap();
        assert_eq!(answer.status, 200);
    }
    // The three others are a majority, so a write may be acknowledged before the survivor has it.
    members.nodes[good].get("/read?key=late19&consistency=linearizable").unwrap().ok();
    let lost: Vec<usize> = members.all().into_iter().filter(|n| *n != good && *n != bad).collect();
    members.kill(&lost);
    lost.iter().for_each(|n| std::fs::remove_dir_all(&dirs[*n]).unwrap());
    assert_eq!(members.nodes[good].get("/read?key=late1&consistency=linearizable").unwrap().status, 503);
    let cluster_id = members.nodes[good].health()["cluster_id"].as_str().unwrap().to_owned();

    // While it runs its folder is its own.
    let output = recover(&dirs[good], &["--accept-loss", &cluster_id]);
    assert!(!output.status.success() && text(&output).contains("in use"), "{}", text(&output));
    members.kill(&[good]);
    let looked_at = [good, bad].map(|n| {
        let output = recover(&dirs[n], &[]);
        let found: Value =
            serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", text(&output)));
        assert_eq!(
            (&found["recovered"], &found["survivor"]["cluster_id"]),
            (&json!(false), &json!(cluster_id))
        );
        let others = found["survivor"]["others"].as_array().unwrap();
        let names: Vec<&str> = others.iter().map(|other| other["node_id"].as_str().unwrap()).collect();
        assert!(names.len() == 4 && names.is_sorted(), "an operator looks for names: {names:?}");
        let number = |name: &str| found["survivor"][name].as_u64().unwrap();
        (number("last_term"), number("last_index"), number("version"))
    });
    assert!(looked_at[0] > looked_at[1], "{looked_at:?}");
    for (folder, id) in [(&dirs[good], "0123456789abcdef"), (&dirs[lost[0]], cluster_id.as_str())] {
        let output = recover(folder, &["--accept-loss", id]);
        assert_eq!(output.status.code(), Some(2), "{}", text(&output));
        assert!(text(&output).contains("nothing was changed"), "{}", text(&output));
    }
    let output = recover(&dirs[good], &["--accept-loss", &cluster_id]);
    assert!(output.status.success(), "{}", text(&output));
    let recovered: Value = serde_json::from_slice(&output.stdout).unwrap();
    let new_id = recovered["cluster_id"].as_str().unwrap().to_owned();
    assert_ne!(new_id, cluster_id);
    let again = recover(&dirs[good], &["--accept-loss", &cluster_id]);
    assert!(again.status.success(), "{}", text(&again));
    let again: Value = serde_json::from_slice(&again.stdout).unwrap();
    assert_eq!(again, json!({"recovered": true, "cluster_id": new_id}), "nothing is done twice");

    // It goes on, alone; the others join it with empty folders, and the left-over of the old cluster is refused.
    members.nodes[good].set("PEERS", "");
    members.restart(&[good]);
    members.nodes[good].wait_ready();
    assert_eq!(members.nodes[good].health()["cluster_id"], json!(new_id));
    let url = members.nodes[good].url();
    members.nodes[bad].set("PEERS", &url);
    members.nodes[bad].start();
    until("the left-over is refused", || {
        let members = members.nodes[good].get("/cluster/members")?.body["members"].as_array().unwrap().len();
        let log = &*leftover_log(&url, &cluster_id);
        if members == 1 && log.contains("wrong_cluster") { Ok(()) } else { Err(format!("{members} {log}")) }
    });
    members.kill(&[bad]);
    std::fs::remove_dir_all(&dirs[bad]).unwrap();
    let others: Vec<usize> = members.all().into_iter().filter(|n| *n != good).collect();
    for n in &others {
        members.nodes[*n].set("PEERS", &url);
    }
    members.restart(&others);
    members.wait_voters(5);
    let written = members.nodes[bad].post("/write", &json!({"key": "next", "value": 1})).unwrap();
    assert!(
        written.body["version"].as_u64().unwrap() > looked_at[0].2 + 1,
        "the lost members may have given more"
    );

    // Everything that was acknowledged up to the survivor's version is there.
    let folder = Folder::new();
    let file = folder.file("after.backup");
    save(&members.nodes[others[0]], &file);
    let there = keys_of(&file);
    let survivor_version = told.last_key_value().unwrap().0.min(&looked_at[0].2);
    for line in expected(&told, *survivor_version) {
        assert!(there.contains(&line), "missing: {line}");
    }
    assert_eq!(there.iter().filter(|line| line.contains("late")).count(), 20);
}

/// What the new cluster says to a message of the old one.
fn leftover_log(url: &str, cluster_id: &str) -> String {
    let addr: SocketAddr = url.trim_start_matches("http://").parse().unwrap();
    let header = json!({"cluster_id": cluster_id, "from": 3, "to": 1});
    let sender = json!({"url": "http://127.0.0.1:1", "start": {"number": 1, "id": 1}});
    post_as_peer(addr, "/raft/read_index", &json!({"header": header, "sender": sender, "body": {}})).body
}

/// A large store: what a backup adds to the node, and to the time that writers wait. `BACKUP_MB=1000` for the real size.
#[test]
fn a_backup_of_a_large_store_costs_little_memory() {
    turns::take_a_core();
    let megabytes = knob("BACKUP_MB").unwrap_or(40);
    let folder = Folder::new();
    // A long history of changes takes more memory with many small ones than with a few large ones, which would look as if the backup took it.
    let settings = [("MAX_DELAY", "100us"), ("WORKER_THREADS", "2"), ("WATCH_HISTORY_BYTES", "4MiB")];
    let cluster = Cluster::start(1, 1, &settings);
    let leader = &cluster.nodes[0];
    let filler = "x".repeat(100_000);
    let mut client = Client::new(leader.addr(), TIME_LIMIT);
    for n in 0..megabytes * 10 {
        let body = format!(r#"{{"key":"fill{n:08}","value":"{filler}{n}"}}"#);
        assert_eq!(client.send("POST", "/write", Some(&body)).unwrap().status, 200);
    }
    let measure = |stop: &AtomicBool| {
        let mut times = Vec::new();
        let mut client = Client::new(leader.addr(), TIME_LIMIT);
        while !stop.load(Ordering::Relaxed) || times.len() < 500 {
            let body = json!({"key": format!("w{}", fastrand::u16(..5000)), "value": [1]});
            let began = std::time::Instant::now();
            assert_eq!(client.send("POST", "/write", Some(&body.to_string())).unwrap().status, 200);
            times.push(began.elapsed().as_secs_f64() * 1e3);
        }
        times.sort_by(f64::total_cmp);
        (times[times.len() / 2], times[times.len() * 99 / 100], times.len())
    };
    let alone = measure(&AtomicBool::new(true));
    let before = leader.memory_mb("VmRSS");
    let stop = AtomicBool::new(false);
    let file = folder.file("large.backup");
    let (most, during, took) = std::thread::scope(|scope| {
        let writer = scope.spawn(|| measure(&stop));
        let watcher = scope.spawn(|| {
            let mut most: f64 = 0.0;
            while !stop.load(Ordering::Relaxed) {
                most = most.max(leader.memory_mb("VmRSS"));
                std::thread::sleep(std::time::Duration::from_millis(5));
            }
            most
        });
        let began = std::time::Instant::now();
        save(leader, &file);
        let took = began.elapsed();
        stop.store(true, Ordering::Relaxed);
        (watcher.join().unwrap(), writer.join().unwrap(), took)
    });
    crate::support::processes::say(&format!(
        "backup of {megabytes} MB in {took:.2?}: memory {before:.0} MB, at most {most:.0}; writes p50/p99 {:.2}/{:.2} ms alone, {:.2}/{:.2} ms meanwhile ({} of them)",
        alone.0, alone.1, during.0, during.1, during.2
    ));
    assert!(most - before < 64.0, "{before:.1} MB before, {most:.1} MB while it was saved");
}

/// Keeps out a backup that the settings which made it reject: the keys of records are longer than those of clients.
#[test]
fn a_leased_key_of_the_greatest_length_is_restored() {
    let (folder, key) = (Folder::new(), "k".repeat(16));
    let file = folder.file("backup");
    let members = Members::started(1, &[("MAX_KEY_BYTES", "16")]);
    let lease = members.nodes[0].post("/lease", &json!({"ttl": "1h"})).unwrap().body;
    let target = format!("/kv/{key}?lease={}", lease["lease"].as_str().unwrap());
    assert_eq!(send_with_key(&members.nodes[0], "PUT", &target, "once", "7").status, 200);
    save(&members.nodes[0], &file);
    drop(members);
    let settings = [("MAX_KEY_BYTES", "16"), ("RESTORE_FROM", file.to_str().unwrap())];
    let read = |node: &Process| assert_eq!(node.text("GET", &format!("/kv/{key}"), None), (200, "7".into()));
    read(&Members::started(1, &settings).nodes[0]);
    read(&Cluster::start(1, 1, &settings).nodes[0]);
}

#[test]
fn a_backup_goes_through_links_and_pipes_and_is_private() {
    use std::os::unix::fs::{FileTypeExt, MetadataExt, symlink};
    let (folder, scheduled) = (Folder::new(), Folder::new());
    let cluster = Cluster::start(1, 1, &[("BACKUP_DIR", scheduled.path().to_str().unwrap())]);
    let node = &cluster.nodes[0];
    assert_eq!(node.text("PUT", "/kv/k", Some("1")).0, 200);
    let [file, link, pipe, copy] = ["file", "link", "pipe", "copy"].map(|name| folder.file(name));
    symlink("file", &link).unwrap();
    // Its target is missing the first time.
    for _ in 0..2 {
        assert_eq!(save(node, &link), 1);
        assert!(link.is_symlink() && keys_of(&file).len() == 1);
    }
    let by_the_clock = until("a scheduled backup", || {
        node.health()["backup"]["file"].as_str().map(PathBuf::from).ok_or_else(String::new)
    });
    for file in [&file, &by_the_clock] {
        assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);
    }

    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let read = pipe.clone();
    let reader = std::thread::spawn(move || std::fs::read(read).unwrap());
    save(node, &pipe);
    assert!(pipe.metadata().unwrap().file_type().is_fifo());
    let printed =
        ["-", "/dev/stdout"].map(|name| run_as_admin(&["backup", name, "--url", &node.url()]).stdout);
    for bytes in printed.into_iter().chain([reader.join().unwrap()]) {
        std::fs::write(&copy, bytes).unwrap();
        let mut verify = Command::new(env!("CARGO_BIN_EXE_quorate"));
        let verified = verify
            .args(["backup", "verify", "-"])
            .stdin(std::fs::File::open(&copy).unwrap())
            .output()
            .unwrap();
        assert!(verified.status.success(), "{}", text(&verified));
        assert_eq!(keys_of(&copy), keys_of(&file));
    }
}

/// Checks that a node without a quorum is saved only on request.
fn check_stale_backup(node: &Process, folder: &Folder) {
    let file = folder.file("stale.backup");
    let args = ["backup", file.to_str().unwrap(), "--url", &node.url()];
    let rejected = run_as_admin(&args);
    assert_eq!(rejected.status.code(), Some(5), "{}", text(&rejected));
    assert!(text(&rejected).contains("may be stale") && text(&rejected).contains("--allow-stale"));
    assert!(!file.exists());
    let saved = run_as_admin(&[&args[..], &["--allow-stale"]].concat());
    assert!(saved.status.success(), "{}", text(&saved));
    assert_eq!(keys_of(&file).len(), 1);
    std::fs::remove_file(file).unwrap();
}

/// Keeps out exit code 0 for the backup of a node that may lack acknowledged writes.
/// Shows G7.
#[test]
fn a_node_without_a_quorum_is_saved_only_on_request() {
    let folder = Folder::new();
    let quick = ("READ_TIMEOUT", "1s");
    let write = |node: &Process| {
        assert_eq!(node.post("/write?quorum=2", &json!({"key": "k", "value": [1]})).unwrap().status, 200);
    };
    let cluster = Cluster::start(2, 1, &[quick]);
    write(&cluster.nodes[0]);
    cluster.nodes[0].freeze();
    check_stale_backup(&cluster.nodes[1], &folder);
    cluster.nodes[0].thaw();
    cluster.nodes[1..].iter().for_each(Process::freeze);
    check_stale_backup(&cluster.nodes[0], &folder);
    drop(cluster);

    let mut members = Members::started(3, &[quick]);
    let leader = members.leader();
    write(&members.nodes[leader]);
    members.kill(&[(leader + 1) % 3, (leader + 2) % 3]);
    check_stale_backup(&members.nodes[leader], &folder);
}

/// Keeps out a leader without a quorum that reported its backups as current.
#[test]
fn a_scheduled_backup_without_a_quorum_is_kept_and_reported() {
    let folder = Folder::new();
    let saved = folder.file("saved");
    let settings = [("BACKUP_DIR", saved.to_str().unwrap()), ("BACKUP_EVERY", "1s"), ("READ_TIMEOUT", "1s")];
    let mut cluster = Cluster::start(1, 1, &settings);
    let written = cluster.nodes[0].post("/write", &json!({"key": "k", "value": [1]})).unwrap();
    cluster.kill(&[1]);
    until("it is reported", || {
        let backup = cluster.nodes[0].health()["backup"].clone();
        let is_reported = backup["problem"].as_str().is_some_and(|problem| problem.contains("may be stale"));
        if is_reported && backup["version"] == written.body["version"] {
            Ok(())
        } else {
            Err(backup.to_string())
        }
    });
}
