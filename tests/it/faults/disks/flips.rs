//! Single bits flipped in the files of a real node. Each damaged copy is started in this process, on a paused clock.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use quorate::address::PeerUrl;
use quorate::config::{Limits, MemberConfig, MemoryConfig, Synchronous};
use quorate::observe::Observer;
use quorate::replication::Replication;
use quorate::replication::backup::Restore;
use quorate::replication::outcome::{ReadOptions, Write};
use quorate::replication::raft::storage::{Opened, open};
use quorate::replication::raft::{Disk, Environment, Joining, Raft, Settings, SimulatedDisk};
use quorate::store::Value;
use quorate::tasks::Tasks;
use quorate::wire::{Payload, PeerError, PeerPath, PeerResponse, Transport};

use super::save_backup;
use crate::support::files::{Files, files_in, put_files};
use crate::support::members::Members;
use crate::support::processes::{Process, knob, say};
use crate::support::size;

const BACKUP: &str = "saved.backup";

/// The files of a node at one moment, and what its clients were told until then.
#[derive(Clone, Default)]
struct Recording {
    files: Files,
    /// The version and the text of each key.
    data: BTreeMap<String, (u64, String)>,
    version: u64,
}

impl Recording {
    fn write(&mut self, node: &Process, count: u64) {
        for _ in 0..count {
            let key = format!("k{}", self.version % 37);
            // Some rows are longer than a page of the database.
            let padding = "x".repeat(if self.version % 50 == 15 { 5_000 } else { 0 });
            let value = format!("[{},\"{padding}\"]", self.version);
            assert_eq!(node.text("PUT", &format!("/kv/{key}"), Some(&value)).0, 200);
            self.version += 1;
            self.data.insert(key, (self.version, value));
        }
    }

    fn with_files(&self, directory: &Path) -> Recording {
        Recording { files: files_in(directory), ..self.clone() }
    }
}

/// A node that was stopped with only a log, then stopped with a snapshot and a purged log, then killed; and its backup.
fn record() -> [Recording; 4] {
    let mut members = Members::started(1, &[("SNAPSHOT_EVERY", "40"), ("SYNCHRONOUS", "off")]);
    let (directory, mut told) = (members.folder().join("n0"), Recording::default());
    let node = &mut members.nodes[0];
    let [log, snapshot] = [20, 110].map(|writes| {
        told.write(node, writes);
        node.stop();
        let recording = told.with_files(&directory);
        node.start();
        node.wait_ready();
        recording
    });
    told.write(node, 20);
    let backups = tempfile::tempdir().unwrap();
    save_backup(node, &backups.path().join(BACKUP));
    node.kill();
    [log, snapshot, told.with_files(&directory), told.with_files(backups.path())]
}

/// The transport of a cluster with one member.
struct Nobody;

impl Transport for Nobody {
    fn post(
        &self,
        _: &PeerUrl,
        _: PeerPath,
        _: Payload,
        _: Duration,
    ) -> BoxFuture<'static, Result<PeerResponse, PeerError>> {
        Box::pin(async { Err(PeerError::NotSent("there is no other node".into())) })
    }
}

/// The identity, the vote and the end of the log.
fn promises(directory: &Path) -> Result<String, String> {
    let Opened { identity, facts, .. } =
        open(directory, 7, Synchronous::Off, &Disk::Threads).map_err(|error| error.to_string())?;
    Ok(format!("{identity:?} {:?} {:?}", facts.vote, facts.last))
}

/// Starts a member, which must then hold all that was acknowledged and take a write. The error is that of the start.
async fn serve(directory: &Path, restore: Option<Restore>, told: &Recording) -> Result<(), String> {
    let disk = SimulatedDisk { latency: Arc::new(|| Duration::ZERO), tasks: Tasks::new() };
    let env = Environment {
        advertise: PeerUrl::parse("n0:1").unwrap(),
        transport: Arc::new(Nobody),
        disk: Disk::Simulated(disk),
        tasks: Tasks::new(),
        seed: 0,
        unix_ms: Arc::new(|| 0),
        observer: Observer::default(),
    };
    let member =
        MemberConfig { data_dir: directory.into(), synchronous: Synchronous::Off, ..MemberConfig::default() };
    let settings = Settings { node_id: "n0".into(), member, limits: Limits::default(), restore };
    let raft = Raft::start(settings, Joining::default(), MemoryConfig::UNLIMITED, env)
        .await
        .map_err(|error| error.to_string())?;
    while raft.read("k0", ReadOptions { is_linearizable: true, ..ReadOptions::default() }).await.is_err() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let node = Replication::Raft(raft);
    node.check_serving().unwrap();
    let held = node.machine().store().page("", None, 1_000).into_iter().map(|entry| {
        (entry.key.to_string(), (entry.version, entry.change.into_value().unwrap().as_str().to_owned()))
    });
    assert_eq!(BTreeMap::from_iter(held), told.data);
    let change = Some(Value::from_json_text("1")).into();
    let write = Write { key: "next".into(), change, quorum: None, if_version: None, is_traced: false };
    assert!(node.submit(write.into_request(None)).await.unwrap().written.version > told.version);
    Ok(())
}

/// Starts from these files. Returns what the member has promised, or the error that rejects them.
fn start(directory: &Path, files: &Files, told: &Recording) -> Result<String, String> {
    put_files(directory, files);
    // Both modes check RESTORE_FROM with this function.
    let restore =
        files.contains_key(BACKUP).then(|| Restore::open(&directory.join(BACKUP), 1 << 10, 1 << 20));
    let restore = restore.transpose()?;
    let promises = promises(directory)?;
    // A child that another test is just starting may have inherited the lock on the old files.
    put_files(directory, files);
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    let served =
        async { tokio::time::timeout(Duration::from_secs(60), serve(directory, restore, told)).await };
    runtime.block_on(served).expect("the member neither serves nor rejects its files")?;
    Ok(promises)
}

/// Says which flip has failed, and keeps the sound files: they differ from run to run in their ids and times.
struct Evidence<'a> {
    flip: String,
    files: &'a Files,
}

impl Drop for Evidence<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let kept = tempfile::tempdir().unwrap().keep();
            put_files(&kept, self.files);
            say(&format!("flips: {} has failed; the files without it are in {}", self.flip, kept.display()));
        }
    }
}

/// Shows R60.
#[test]
fn a_flipped_bit_in_any_file_is_harmless_or_detected() {
    let seed = knob("FLIP_SEED").unwrap_or_else(|| fastrand::u64(..));
    say(&format!("flips: FLIP_SEED={seed}"));
    let mut rng = fastrand::Rng::with_seed(seed);
    let [log, snapshot, killed, backup] = &record();
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let targets = [
        (log, "raft.sqlite"),
        (snapshot, "raft.sqlite"),
        (snapshot, "snapshot"),
        (killed, "raft.sqlite"),
        (killed, "raft.sqlite-wal"),
        (killed, "snapshot"),
        (killed, "mark"),
        (backup, BACKUP),
    ];
    // For each file: the flips that were harmless, and those that were detected.
    let mut counts = BTreeMap::<&str, (u64, u64)>::new();
    for (told, name) in targets {
        let (sound, bytes) = (start(directory, &told.files, told).unwrap(), &told.files[name]);
        // Free space is zeros in the database, and blanks in the mark.
        let in_use = Vec::from_iter((0..bytes.len()).filter(|at| !matches!(bytes[*at], 0 | b' ')));
        for _ in 0..knob("FLIPS").unwrap_or(size(160, 1_000)).div_ceil(targets.len() as u64) {
            let at = if rng.u8(..10) == 0 { rng.usize(..bytes.len()) } else { *rng.choice(&in_use).unwrap() };
            let (bit, mut files) = (rng.u8(..8), told.files.clone());
            files.get_mut(name).unwrap()[at] ^= 1 << bit;
            let _evidence =
                Evidence { flip: format!("bit {bit} of byte {at} of {name}"), files: &told.files };
            let (harmless, detected) = counts.entry(name).or_default();
            match start(directory, &files, told) {
                Ok(promises) => {
                    assert_eq!(promises, sound);
                    *harmless += 1;
                }
                Err(error) => {
                    // A flip in the number of a format may pass for a newer one.
                    let advice = ["join again", "use another backup", "wrote it"];
                    assert!(advice.iter().any(|advice| error.contains(advice)), "{error}");
                    assert!(error.contains(&*directory.to_string_lossy()), "{error}");
                    assert!(error.contains(name.trim_end_matches("-wal")), "{error}");
                    *detected += 1;
                }
            }
        }
    }
    let (harmless, detected) = counts.values().fold((0, 0), |sum, count| (sum.0 + count.0, sum.1 + count.1));
    say(&format!("flips: {harmless} harmless, {detected} detected: {counts:?}"));
    assert!(harmless > 0 && detected > 0);
}
