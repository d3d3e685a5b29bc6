//! A follower on a simulated disk, whose power is cut right after a response.

use std::time::Duration;

use futures::FutureExt;
use serde_json::{Value as Json, json};
use tokio::time::sleep;

use super::super::FollowerNode;
use super::*;
use crate::config::Limits;
use crate::replication::quorum::leader::tests::recovering;
use crate::storage::disk::SimulatedDisk;
use crate::storage::testing::Folder;
use crate::store::{Change, Checksum, Entry, Value};
use crate::tasks::Tasks;
use crate::wire::{PeerPath, WireEntry};

/// Long enough for the background sync and a checkpoint.
const SETTLED: Duration = Duration::from_secs(1);

struct Rig {
    folder: Folder,
    node: Arc<FollowerNode>,
    tasks: Tasks,
    latency_ms: Arc<AtomicU64>,
    checkpoint_every_bytes: u64,
}

fn entry(key: &str, version: Version, is_live: bool) -> Entry {
    Entry { key: key.into(), version, change: Change::from(is_live.then(|| Value::from_json_text("1"))) }
}

fn wire(entries: &[Entry]) -> Vec<WireEntry> {
    entries.iter().cloned().map(WireEntry::from).collect()
}

fn epoch(number: u64) -> String {
    Epoch { number, leader: Incarnation(1) }.to_string()
}

fn membership(write_quorum: usize, disk: &Json) -> Json {
    json!({"followers": ["http://f:1"], "write_quorum": write_quorum, "max_tail": 9, "revision": write_quorum, "disk": disk})
}

impl Rig {
    async fn start(folder: Folder, checkpoint_every_bytes: u64) -> Rig {
        let (tasks, latency_ms) = (Tasks::new(), Arc::new(AtomicU64::new(10)));
        let drawn = latency_ms.clone();
        let latency = Arc::new(move || Duration::from_millis(drawn.load(Ordering::Relaxed)));
        let disk = Disk::Simulated(SimulatedDisk { latency, tasks: tasks.clone() });
        let env =
            Environment { tasks: tasks.clone(), seed: fastrand::u64(..), ..recovering(1, 1, 9).env.clone() };
        let settings = DiskSettings::new(folder.path().to_owned(), checkpoint_every_bytes, disk);
        let node = Arc::new(FollowerNode::open(Limits::default(), env, settings).await.unwrap());
        let kept = node.clone();
        tasks.spawn_until_stopped("disk", async move { kept.keep_disk().await });
        Rig { folder, node, tasks, latency_ms, checkpoint_every_bytes }
    }

    /// Holds `a` at version 1, in epoch 1.
    async fn complete(checkpoint_every_bytes: u64) -> Rig {
        let rig = Rig::start(Folder::new(), checkpoint_every_bytes).await;
        rig.promise(1).await.unwrap();
        let end = rig.stage(1, &json!({"cluster": "c1"}), &[entry("a", 1, true)]).await;
        rig.send(PeerPath::Snapshot, 1, end).await.unwrap();
        rig
    }

    async fn cut_power(self) -> Rig {
        self.tasks.cancel();
        self.tasks.join(Duration::ZERO).await;
        drop(self.node);
        Rig::start(self.folder, self.checkpoint_every_bytes).await
    }

    async fn stop_cleanly(self) -> Rig {
        self.node.close().await;
        self.cut_power().await
    }

    async fn send(&self, path: PeerPath, number: u64, mut body: Json) -> Result<Json, Refusal> {
        body["header"] = json!({"epoch": epoch(number), "to": self.node.incarnation()});
        let reply = self.node.handle(path, &encode(&body)).await?;
        Ok(serde_json::from_slice(&reply).unwrap())
    }

    async fn promise(&self, number: u64) -> Result<Json, Refusal> {
        self.send(PeerPath::Promise, number, json!({"epoch": epoch(number), "leader": "http://l:1"})).await
    }

    /// Sends a snapshot but for its end, which it returns.
    async fn stage(&self, number: u64, disk: &Json, entries: &[Entry]) -> Json {
        let (through, mut checksum) = (entries.iter().map(|entry| entry.version).max(), Checksum::default());
        entries.iter().for_each(|entry| checksum.add(entry));
        let begin = json!({"begin": {"through": through, "memberships": [membership(1, disk)]}});
        for part in [begin, json!({"page": {"number": 0, "entries": wire(entries)}})] {
            self.send(PeerPath::Snapshot, number, json!({"snapshot": 1, "part": part})).await.unwrap();
        }
        json!({"snapshot": 1, "part": {"end": {"count": entries.len(), "checksum": checksum.finish()}}})
    }

    async fn replicate(&self, floor: Version, entries: &[Entry]) -> Result<Json, Refusal> {
        self.send(PeerPath::Replicate, 1, json!({"floor": floor, "entries": wire(entries)})).await
    }

    /// What a new leader finds: the keys that exist, and the rest of the state.
    async fn found(&self) -> (Vec<String>, Json) {
        let state = self.promise(9).await.unwrap()["complete"].take();
        let page = self.send(PeerPath::Pull, 9, json!({"above": 0})).await.unwrap();
        let live = page["entries"].as_array().unwrap().iter().filter(|entry| entry["deleted"].is_null());
        (live.map(|entry| entry["key"].as_str().unwrap().to_owned()).collect(), state)
    }
}

/// Shows Q23.
#[tokio::test(start_paused = true)]
async fn a_promise_is_on_disk_before_the_response_even_to_a_duplicate() {
    let rig = Rig::complete(u64::MAX / 2).await;
    let _unanswered = rig.promise(5).now_or_never();
    rig.promise(5).await.unwrap();
    let rejected = rig.cut_power().await.promise(4).await.unwrap_err();
    assert_eq!(rejected.reason, RefusalReason::StaleEpoch);
}

/// Shows Q23.
#[tokio::test(start_paused = true)]
async fn a_changed_membership_is_on_disk_before_the_response() {
    let rig = Rig::complete(u64::MAX / 2).await;
    let beat =
        json!({"leader": "http://l:1", "membership": membership(2, &json!({})), "floor": 1, "serving": true});
    rig.send(PeerPath::Heartbeat, 1, beat).await.unwrap();
    assert_eq!(rig.cut_power().await.found().await.1["memberships"][0]["write_quorum"], 2);
}

/// Shows Q23.
#[tokio::test(start_paused = true)]
async fn a_snapshot_is_on_disk_before_the_response_to_its_end() {
    let rig = Rig::complete(u64::MAX / 2).await;
    rig.promise(2).await.unwrap();
    let end = rig.stage(2, &json!({}), &[entry("b", 20, true)]).await;
    rig.send(PeerPath::Snapshot, 2, end).await.unwrap();
    let (keys, state) = rig.cut_power().await.found().await;
    assert_eq!((keys, &state["data_epoch"]), (vec!["b".to_owned()], &json!(epoch(2))));
}

/// Shows Q23.
#[tokio::test(start_paused = true)]
async fn the_old_store_stays_while_a_snapshot_is_staged_with_or_without_a_checkpoint() {
    for checkpoint_every_bytes in [1, u64::MAX / 2] {
        let rig = Rig::complete(checkpoint_every_bytes).await;
        rig.promise(2).await.unwrap();
        rig.stage(2, &json!({}), &[entry("b", 20, true)]).await;
        sleep(SETTLED).await;
        assert_eq!(rig.folder.path().join(checkpoint::FILE).exists(), checkpoint_every_bytes == 1);
        assert_eq!(rig.cut_power().await.found().await.0, ["a"]);
    }
}

/// Keeps out a checkpoint that waits for a snapshot whose leader has died, and one that hides the clean stop.
/// Shows G26.
#[tokio::test(start_paused = true)]
async fn a_deleted_checkpoint_is_written_again_while_a_snapshot_is_staged() {
    let rig = Rig::complete(1).await;
    rig.promise(2).await.unwrap();
    rig.stage(2, &json!({}), &[entry("b", 20, true)]).await;
    for _ in 0..2 {
        sleep(SETTLED).await;
        std::fs::remove_file(rig.folder.path().join(checkpoint::FILE)).unwrap();
    }
    let (keys, state) = rig.stop_cleanly().await.found().await;
    assert_eq!((keys, &state["is_stale"]), (vec!["a".to_owned()], &Json::Null));
}

/// Shows Q24.
#[tokio::test(start_paused = true)]
async fn a_crash_makes_a_store_stale_and_a_clean_stop_does_not_undo_that() {
    for checkpoint_every_bytes in [1, u64::MAX / 2] {
        for (is_crash, expected, is_stale) in
            [(false, vec!["a", "b"], Json::Null), (true, vec!["a"], json!(true))]
        {
            let rig = Rig::complete(checkpoint_every_bytes).await;
            rig.replicate(1, &[entry("b", 2, true)]).await.unwrap();
            let rig = if is_crash { rig.cut_power().await } else { rig.stop_cleanly().await };
            assert!(rig.node.read_own_copy("a").is_err(), "no client reads it before a leader has");
            sleep(SETTLED).await;
            let (keys, state) = rig.stop_cleanly().await.found().await;
            assert_eq!(
                (keys.iter().map(String::as_str).collect(), &state["is_stale"]),
                (expected, &is_stale)
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn entries_are_synced_within_100_ms_and_a_request_for_a_sync_waits_for_a_new_one() {
    let rig = Rig::complete(u64::MAX / 2).await;
    let reply = rig.replicate(1, &[entry("b", 2, true), entry("d", 4, true)]).await.unwrap();
    assert_eq!(reply["synced_through"], 1);
    sleep(Duration::from_millis(100)).await;
    let known = json!({"floor": 0, "sync_through": 3, "synced_above": [[4, 4]], "entries": []});
    let sync = rig.send(PeerPath::Replicate, 1, known);
    let late = async {
        sleep(Duration::from_millis(5)).await;
        rig.replicate(1, &[entry("c", 3, true)]).await.unwrap()
    };
    let (synced, late) = tokio::join!(sync, late);
    assert_eq!((&late["synced_through"], &synced.unwrap()["synced_through"]), (&json!(2), &json!(4)));
    assert_eq!(rig.cut_power().await.found().await.0, ["a", "b", "c", "d"]);
}

/// Shows Q21.
#[tokio::test(start_paused = true)]
async fn a_version_above_a_gap_is_reported_only_if_it_was_here_before_the_fsync() {
    let rig = Rig::complete(u64::MAX / 2).await;
    rig.replicate(1, &[entry("c", 3, true)]).await.unwrap();
    let sync = rig.send(PeerPath::Replicate, 1, json!({"floor": 0, "sync_through": 2, "entries": []}));
    let during_fsync = async {
        sleep(Duration::from_millis(5)).await;
        rig.replicate(1, &[entry("e", 5, true)]).await.unwrap()
    };

    let synced = tokio::join!(sync, during_fsync).0.unwrap();
    assert_eq!((&synced["synced_through"], &synced["synced_above"]), (&json!(1), &json!([[3, 3]])));
    assert_eq!(rig.cut_power().await.found().await.0, ["a", "c"]);
}

/// Shows Q2.
#[tokio::test(start_paused = true)]
async fn a_write_that_fills_a_gap_during_a_checkpoint_brings_no_deleted_key_back() {
    let rig = Rig::complete(1).await;
    sleep(SETTLED).await;
    rig.latency_ms.store(500, Ordering::Relaxed);
    // Large enough to make the next checkpoint due.
    rig.replicate(1, &[entry("b", 3, false), entry(&"c".repeat(1_000), 4, false)]).await.unwrap();
    // The checkpoint has its head now, and reads the store later.
    sleep(Duration::from_millis(200)).await;
    rig.replicate(9, &[entry("b", 2, true)]).await.unwrap();
    sleep(SETTLED * 3).await;
    assert_eq!(rig.cut_power().await.found().await.0, ["a"]);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_disk_rejects_entries_and_says_so() {
    let rig = Rig::complete(u64::MAX / 2).await;
    rig.latency_ms.store(10_000, Ordering::Relaxed);
    rig.replicate(1, &[entry("b", 2, true)]).await.unwrap();
    sleep(Duration::from_secs(3)).await;
    let rejected = rig.replicate(1, &[entry("c", 3, true)]).await.unwrap_err();
    assert!(rejected.message.contains("has not finished a sync"), "{rejected}");
    sleep(Duration::from_secs(8)).await;
    assert_eq!(rig.replicate(1, &[entry("c", 3, true)]).await.unwrap()["synced_through"], 2);
}

#[tokio::test(start_paused = true)]
async fn what_was_given_up_is_kept_as_a_backup_even_after_a_crash() {
    let rig = Rig::complete(1).await;
    rig.promise(3).await.unwrap();
    let end = rig.stage(3, &json!({"loss_accepted_in": epoch(2)}), &[entry("b", 20, true)]).await;
    rig.send(PeerPath::Snapshot, 3, end).await.unwrap();
    let rig = rig.cut_power().await;
    sleep(SETTLED).await;
    let backup =
        std::fs::read_to_string(rig.folder.path().join(format!("given-up-{}.backup", epoch(1)))).unwrap();
    assert!(backup.contains(r#"{"key":"a","version":1,"value":1}"#) && backup.contains("sha256"), "{backup}");
    let rig = rig.stop_cleanly().await;
    sleep(SETTLED).await;
    std::fs::remove_file(&rig.node.given_up_files()[0]).unwrap();
    sleep(SETTLED * 3).await;
    assert!(rig.node.given_up_files().is_empty());
    assert_eq!(rig.found().await.0, ["b"]);
}

/// Keeps out: a key that was deleted while the follower was away was taken for lost.
/// Shows Q26.
#[tokio::test(start_paused = true)]
async fn nothing_is_set_aside_within_a_history() {
    let rig = Rig::complete(1).await;
    rig.promise(3).await.unwrap();
    let end = rig.stage(3, &json!({"cluster": "c1"}), &[entry("b", 20, true)]).await;
    rig.send(PeerPath::Snapshot, 3, end).await.unwrap();
    sleep(SETTLED).await;
    assert!(rig.node.given_up_files().is_empty());
    assert_eq!(rig.found().await.0, ["b"]);
}

#[tokio::test(start_paused = true)]
async fn a_newer_journal_is_called_newer() {
    let rig = Rig::complete(u64::MAX / 2).await;
    rig.tasks.cancel();
    rig.tasks.join(Duration::ZERO).await;
    drop(rig.node);
    let settings = || DiskSettings::new(rig.folder.path().to_owned(), 1, Disk::Threads);
    let blank = || Follower::new("f".into(), Incarnation(1), recovering(1, 1, 9).machine.clone());
    let (disk, _) =
        FollowerDisk::open(settings(), &Limits::default(), blank(), Incarnation(1)).await.unwrap();
    disk.journal.append("start", br#"{"format":3}"#, None);
    disk.journal.flush().await.unwrap();
    drop(disk);
    let error =
        FollowerDisk::open(settings(), &Limits::default(), blank(), Incarnation(1)).await.err().unwrap();
    assert!(error.contains("the journal has format 3, which is newer"), "{error}");
}
