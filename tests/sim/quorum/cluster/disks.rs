//! Followers with disks: crashes that leave a stale disk, lost disks, clean stops, and power cuts of all nodes.
//!
//! Under `DURABILITY=disk` the oracle's promises hold through a power cut as they are. `memory` writes have keys and a ledger of their
//! own: each that is missing in the end must lie among the versions that a leader has reported, and no `disk` write
//! of the ledger may have followed it at the same leader.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::node::Node as _;
use parking_lot::Mutex;
use quorate::address::PeerUrl;
use quorate::mode::Durability;
use quorate::replication::Replication;
use quorate::replication::outcome::{Committed, Write, WriteFailure};
use quorate::replication::quorum::{DiskSettings, FollowerNode, PossibleLoss};
use quorate::replication::raft::{Disk, SimulatedDisk};
use quorate::replication::status::Condition;
use quorate::store::{Change, Value, Version};
use quorate::tasks::Tasks;
use tokio::time::sleep;

use super::{LeaderHandle, Sim, limits};
use crate::disk;
use crate::intents::Workload;

const PREFIX: &str = "ledger/";

/// What is known of versions and of the ledger's writes.
#[derive(Default)]
pub(super) struct Ledger {
    /// The highest version of the leaders that have served and ended.
    pub assigned: Version,
    acknowledged: Vec<Acknowledged>,
    /// The version of its newest `disk` write.
    newest_on_disk: Version,
    reported: Vec<PossibleLoss>,
}

/// A write of the ledger that W followers have acknowledged.
struct Acknowledged {
    key: String,
    version: Version,
    leader: PeerUrl,
    /// It is a `disk` write, or one has followed it.
    is_saved: bool,
}

impl Ledger {
    fn note(&mut self, key: String, version: Version, leader: &PeerUrl, durability: Durability) {
        self.acknowledged.push(Acknowledged { key, version, leader: leader.clone(), is_saved: false });
        if durability == Durability::Disk {
            self.newest_on_disk = version;
            let earlier = self.acknowledged.iter_mut().rev().take_while(|write| write.leader == *leader);
            earlier.for_each(|write| write.is_saved = true);
        }
    }
}

impl Sim {
    pub(super) fn directory(&self, url: &PeerUrl) -> PathBuf {
        self.folder.path().join(url.authority())
    }

    /// Ends a follower at once. Its disk, if it has one, loses its power.
    pub(super) fn crash(&self, url: &PeerUrl) {
        self.network.remove(url);
        disk::cut_power(&self.directory(url));
        if let Some(tasks) = self.inner.lock().follower_tasks.get(url) {
            tasks.cancel();
        }
    }

    /// Finishes a power cut that has reached only one disk.
    pub(super) fn crash_failing(&self) {
        self.pool.iter().filter(|url| disk::is_failing(&self.directory(url))).for_each(|url| self.crash(url));
    }

    /// Crashes a follower, and waits until it has let go of its directory.
    async fn switch_off(&self, url: &PeerUrl) {
        self.crash(url);
        let tasks = self.inner.lock().follower_tasks.get(url).cloned();
        if let Some(tasks) = tasks {
            tasks.join(Duration::ZERO).await;
        }
    }

    pub(super) async fn start_on_disk(&self, url: &PeerUrl) {
        // A start may have been broken off.
        self.switch_off(url).await;
        let tasks = Tasks::new();
        let env = self.environment(url.as_str(), url, &tasks);
        let mut rng = self.inner.lock().rng.fork();
        let (slowest_ms, checkpoint_every_bytes) =
            ([3, 40][rng.usize(..2)], [2_000, 1 << 30][rng.usize(..2)]);
        let rng = Mutex::new(rng);
        let latency = Arc::new(move || Duration::from_millis(rng.lock().u64(1..=slowest_ms)));
        let disk = Disk::Simulated(SimulatedDisk { latency, tasks: tasks.clone() });
        disk::power_on(&self.directory(url), env.seed, &tasks);
        self.inner.lock().follower_tasks.insert(url.clone(), tasks);
        if self.directory(url).join("checkpoint").exists() {
            self.network.count("starts from a checkpoint");
        }
        let settings = DiskSettings::new(self.directory(url), checkpoint_every_bytes, disk);
        let follower =
            FollowerNode::start_with_disk(limits(), settings, None, env).await.map(Replication::Follower);
        self.network.put(url, follower.unwrap_or_else(|error| panic!("seed {}: {error}", self.plan.seed)));
    }

    /// Empties the disks of some of these followers, which are down. A power cut may follow, so fewer than `write_quorum`.
    pub(super) async fn lose_disks(&self, urls: impl Iterator<Item = &PeerUrl>, write_quorum: usize) {
        let mut left = write_quorum - 1;
        for url in urls.filter(|_| self.plan.disks.is_some()) {
            self.switch_off(url).await;
            if left > 0 && self.inner.lock().rng.u8(..3) == 0 {
                left -= 1;
                std::fs::remove_dir_all(self.directory(url)).expect("it had a disk");
                self.inner.lock().holders.retain(|holder| holder != url);
                self.network.count("lost disks");
                self.trace(format!("lose the disk of {url}"));
            } else {
                self.network.count("stale disks");
            }
        }
    }

    /// Ends all nodes at once, now and then cleanly, and brings them back one by one.
    pub(super) async fn cut_power(&self) {
        self.cut_power_once().await;
        // The new leader has other followers, and is still recording that.
        while self.plan.settings_change.is_some() && self.inner.lock().rng.bool() {
            let wait = self.inner.lock().rng.u64(0..200);
            sleep(Duration::from_millis(wait)).await;
            self.cut_power_once().await;
        }
        self.kill_while_recovering().await;
    }

    async fn cut_power_once(&self) {
        let Some(leader) = self.inner.lock().leader.clone() else { return };
        let is_clean = self.inner.lock().rng.u8(..5) == 0;
        if !is_clean && self.inner.lock().rng.u8(..3) > 0 {
            let first = self.inner.lock().rng.usize(..leader.members.len());
            disk::cut_power_during_fsync(&self.directory(&leader.members[first])).await;
        }
        if !is_clean
            && self.plan.settings_change.is_some()
            && !self.inner.lock().holders.is_empty()
            && leader.quorum.status().condition == Condition::Recovering
        {
            self.network.count("power cuts during a change of followers");
        }
        if !is_clean && self.is_acknowledged_above_gap(&leader) {
            self.network.count("power cuts with an acknowledged write above a gap");
        }
        let is_whole = self.whole_leader().is_some();
        let losable = is_whole.then(|| self.losable(&leader));
        self.trace(format!("power cut, clean {is_clean}, whole {is_whole}"));
        if is_clean {
            let nodes: Vec<Replication> = self.pool.iter().filter_map(|url| self.network.node(url)).collect();
            // If the hand is dropped meanwhile, a follower that is closed must not stay.
            self.pool.iter().for_each(|url| self.network.remove(url));
            futures::future::join_all(nodes.iter().map(Replication::close)).await;
        }
        self.network.count(if is_clean { "clean stops of all" } else { "power cuts" });
        self.pool.iter().for_each(|url| self.crash(url));
        let members = leader.members.clone();
        self.inner.lock().leader = None;
        self.kill_leader(leader).await;
        if let Some(losable) = losable {
            self.inner.lock().holders = members.clone();
            self.lose_disks(members.iter(), losable).await;
        } else {
            // That leader may have served, so the next list must share a follower with its list too.
            self.inner.lock().holders.retain(|holder| members.contains(holder));
        }
        let mut order: Vec<Option<&PeerUrl>> = self.pool.iter().map(Some).chain([None]).collect();
        self.inner.lock().rng.shuffle(&mut order);
        for node in order {
            let wait = self.inner.lock().rng.u64(0..60);
            sleep(Duration::from_millis(wait)).await;
            match node {
                Some(url) => self.start_on_disk(url).await,
                None => self.start_leader(),
            }
        }
    }

    /// Returns true if all followers are in sync, and none holds everything up to the ledger's newest `disk` write.
    fn is_acknowledged_above_gap(&self, leader: &LeaderHandle) -> bool {
        let newest = self.inner.lock().ledger.newest_on_disk;
        let status = leader.quorum.status();
        self.whole_leader().is_some() && status.followers().all(|follower| follower.position < Some(newest))
    }

    /// Writes keys of its own, in most seeds mainly from memory, as long as there are clients that write.
    pub(super) async fn keep_ledger(&self) {
        // Its keys stay, and must leave room in a small store.
        let (count, pause_ms) =
            if self.plan.workload == Workload::FullStore { (20, 300) } else { (u64::MAX, 7) };
        for number in 0..count {
            sleep(Duration::from_millis(pause_ms)).await;
            let leader = match &*self.inner.lock() {
                inner if inner.operations_left == 0 => return,
                inner => inner.leader.clone(),
            };
            let Some(leader) = leader else { continue };
            let (key, change) = (format!("{PREFIX}{number}"), Change::put(Value::from_json_text("0")));
            let write =
                Write { key: key.as_str().into(), change, quorum: None, if_version: None, is_traced: false };
            let is_disk = self.plan.seed.is_multiple_of(3) || number % 8 == 7;
            let durability = if is_disk { Durability::Disk } else { Durability::Memory };
            let request = write.into_request(Some(durability));
            let version = match leader.killed.run_until_cancelled(leader.quorum.submit(request)).await {
                Some(Ok(Committed { written, .. })) => {
                    if written.quorum >= leader.write_quorum.most() {
                        self.inner.lock().ledger.note(key, written.version, &leader.url, durability);
                    }
                    written.version
                }
                Some(Err(WriteFailure::Unknown { version, .. })) => version,
                _ => continue,
            };
            assert!(
                version > leader.assigned_before,
                "seed {}: version {version} is used twice",
                self.plan.seed
            );
        }
    }

    /// Records what a leader has assigned and reported.
    pub(super) fn note_leader(&self, leader: &LeaderHandle) {
        let (status, ledger) = (leader.quorum.status(), &mut self.inner.lock().ledger);
        if status.condition != Condition::Recovering && !super::is_deposed(&status) {
            ledger.assigned = ledger.assigned.max(status.version);
        }
        ledger.reported.extend(leader.quorum.as_leader().possible_loss());
    }

    /// The cluster is whole and quiet.
    pub(super) fn judge_ledger(&self, leader: &LeaderHandle) {
        self.note_leader(leader);
        let held = leader.quorum.page(PREFIX, None, usize::MAX).expect("it serves");
        let (seed, ledger) = (self.plan.seed, &self.inner.lock().ledger);
        let may_lose = self.plan.disks == Some(Durability::Disk) && !seed.is_multiple_of(3);
        assert!(
            may_lose || ledger.reported.is_empty(),
            "seed {seed}: a loss is reported: {:?}",
            ledger.reported
        );
        for Acknowledged { key, version, is_saved, .. } in &ledger.acknowledged {
            if *is_saved {
                self.network.count("writes that a disk write has saved");
            }
            if held.binary_search_by(|entry| (*entry.key).cmp(key)).is_err() {
                assert!(!is_saved, "seed {seed}: {key} of version {version} is lost after a disk write");
                let is_reported =
                    ledger.reported.iter().any(|loss| (loss.from..=loss.through).contains(version));
                assert!(
                    is_reported,
                    "seed {seed}: {key} of version {version} is lost, reported are {:?}",
                    ledger.reported
                );
                self.network.count("memory writes lost and reported");
            }
        }
    }
}
