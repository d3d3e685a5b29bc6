//! Carries the time that keys have left across restarts, snapshots and absences of a member.
//!
//! A member saves the [`Ages`] of its keys in its [`AgesFile`], and asks the others for theirs. The first covers a
//! restart of all members, the second the time for which one was away.
//!
//! The time for which all were down is added by a member that leads before it has caught up since its start, if a
//! majority of the voters has only just started too. It serves nobody until the keys that expired meanwhile are
//! gone. The others learn the ages from that leader.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::SetOnce;
use tokio::time::{Instant, sleep, timeout};

use crate::machine::ages_file::{AgesFile, AgesOf, SAVE_INTERVAL, SavedAges};
use crate::machine::hash_check::PeekOrHash;
use crate::reason::{Reason, Unavailable};
use crate::replication::outcome::MemberView;
use crate::replication::raft::Environment;
use crate::replication::raft::applier::Reader;
use crate::replication::raft::cluster::{Cluster, poll_until};
use crate::store::{AgeReport, Ages, Downtime};
use crate::wire::PeerPath;

/// The others are asked before one in that many saves.
const SAVES_PER_QUESTION: usize = 8;
/// The pause before a member that has started looks again whether it has caught up.
const START_PAUSE: Duration = Duration::from_millis(20);

/// The response to a peek that wants ages.
#[derive(Serialize, Deserialize)]
pub(crate) struct AgesReply {
    pub ages: AgeReport,
    /// Only until the member has caught up since its start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    downtime: Option<Downtime>,
}

/// Keeps a member's ages.
pub(crate) struct AgeKeeper {
    cluster: Arc<Cluster>,
    reader: Reader,
    file: AgesFile,
    /// The wall clock.
    unix_ms: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// What the file said at the start.
    saved: SavedAges,
    /// The wall time by which the member had the data that it has started with.
    stored_before: Option<u64>,
    /// The saved ages are in effect, with the downtime if this member had to add it.
    is_loaded: SetOnce<()>,
}

impl AgeKeeper {
    /// Reads the member's file. Blocks.
    pub(crate) fn open(cluster: Arc<Cluster>, reader: Reader, env: &Environment) -> AgeKeeper {
        let file = AgesFile::new(cluster.database.directory().clone(), env.disk.clone());
        let saved = file.load(&data_of(&cluster));
        let stored_before = cluster.database.stored_by.get();
        let unix_ms = env.unix_ms.clone();
        AgeKeeper { cluster, reader, file, unix_ms, saved, stored_before, is_loaded: SetOnce::new() }
    }

    /// Returns true if the member has started with data, of which some may have expired.
    fn has_past(&self) -> bool {
        self.stored_before.is_some() || !self.saved.ages.is_empty()
    }

    /// Fails while this member may hold keys that expired in a downtime, and may be the one to delete them.
    pub(crate) fn check_expired(&self) -> Result<(), Unavailable> {
        if self.has_past() && !self.is_loaded.initialized() && self.cluster.known_leader()?.is_self {
            let message =
                "this leader has just started, and has yet to delete the keys that have expired: try again";
            return Err(Unavailable::new(Reason::Incomplete, message));
        }
        Ok(())
    }

    /// The same check, for which it waits up to `time_limit`.
    pub(crate) async fn wait_for_expired(&self, time_limit: Duration) -> Result<(), Unavailable> {
        if self.check_expired().is_ok() {
            return Ok(());
        }
        _ = Box::pin(timeout(time_limit, poll_until(|| self.check_expired().is_ok()))).await;
        self.check_expired()
    }

    /// What this member tells another that asks for its ages.
    pub(crate) fn reply(&self) -> AgesReply {
        let ages = self.reader.machine.expirations.ages().report(Instant::now());

        // The leader has all data, and needs only a second clock. So what this member has missed does not count.
        let stored_before = self.stored_before.or(Some(0));
        let downtime =
            (!self.is_loaded.initialized()).then(|| self.saved.downtime(stored_before, (self.unix_ms)()));
        AgesReply { ages, downtime }
    }

    /// This member's downtime, which covers all data that it has now.
    fn downtime(&self) -> Downtime {
        self.saved.downtime(self.cluster.database.stored_by.get(), (self.unix_ms)())
    }

    /// Loads the saved ages, then exchanges and saves them while any key or idempotency record expires. Never ends.
    pub(crate) async fn run(self: Arc<Self>) {
        self.load().await;

        // A member that has joined needs the ages of deletes and of forgotten records, even if nothing is left to
        // expire.
        let expirations = &self.reader.machine.expirations;
        let is_new = |saves| saves <= 2 * SAVES_PER_QUESTION && expirations.newest_aged() > 0;
        let mut saves = 0;
        let mut saved_through = 0;
        loop {
            let is_due =
                !expirations.is_empty() || is_new(saves) || expirations.newest_aged() > saved_through;
            let is_due = is_due && self.cluster.database.directory().lost().is_none();
            if is_due && saves % SAVES_PER_QUESTION == 0 {
                self.ask_all().await;
            }
            _ = self.cluster.has_ages.set(());

            if is_due {
                saves += 1;
                saved_through = expirations.newest_aged();
                self.save().await;
            }
            sleep(SAVE_INTERVAL).await;
        }
    }

    /// Saves the ages of the last writes before a stop. A file that was not taken up yet stays as it is.
    pub(crate) async fn close(&self) {
        if self.is_loaded.initialized() && !self.reader.machine.expirations.is_empty() {
            self.save().await;
        }
    }

    /// Takes up the saved ages, once this member has caught up.
    async fn load(&self) {
        // Ages count only for versions that this member has applied: a power cut may have taken back later ones.
        let started_at = Instant::now();
        while !self.cluster.peers.is_current() {
            sleep(START_PAUSE).await;
        }

        // Whoever adds the downtime, this member may lead before the leases could be renewed.
        let expirations = &self.reader.machine.expirations;
        if let Some(outage) = self.downtime().duration() {
            expirations.spare_leases(outage, self.saved.graces.as_ref());
        }
        expirations.learn(&Ages::of(&self.saved.ages, started_at), self.reader.applied().version, true).await;

        if self.has_past() && self.cluster.is_leader() && expirations.newest_aged() > 0 {
            self.add_downtime().await;
            expirations.delete_overdue();
            expirations.wait_for_overdue().await;
        }
        _ = self.is_loaded.set(());
    }

    /// Adds the time for which a majority of the voters was down. No other leader can have run meanwhile.
    async fn add_downtime(&self) {
        let mut downtimes = self.ask_all().await;
        downtimes.push(Some(self.downtime()));

        let voters = self.cluster.members().iter().filter(|member| member.is_voter).count();
        if downtimes.len() > voters / 2 {
            let version = self.reader.applied().version;
            let ages = Ages::after_outage(&downtimes, version, Instant::now());
            self.reader.machine.expirations.learn(&ages, version, true).await;
        }
    }

    /// Learns the ages that the other members know. Returns the downtime of each voter that has responded.
    async fn ask_all(&self) -> Vec<Option<Downtime>> {
        let peers = &self.cluster.peers;
        let ask = async |to: MemberView| {
            // One that does not respond is asked again next time.
            let request = PeekOrHash { key: String::new(), state_hash: None, wants_ages: true };
            let reply =
                peers.send(to.storage_id, &to.url, PeerPath::RaftPeek, request, peers.rpc_timeout).await;
            let AgesReply { ages, downtime } = reply.ok()?;

            // The others may have counted through an outage that a restarted leader knows nothing of, and in which
            // no lease could be renewed.
            let follows = self.cluster.leader().is_some_and(|leader| !leader.is_self);
            let ages = Ages::of(&ages, Instant::now());
            self.reader.machine.expirations.learn(&ages, self.reader.applied().version, follows).await;
            to.is_voter.then_some(downtime)
        };

        let others =
            self.cluster.members().into_iter().filter(|member| member.storage_id != peers.storage_id);
        join_all(others.map(ask)).await.into_iter().flatten().collect()
    }

    async fn save(&self) {
        let expirations = &self.reader.machine.expirations;
        let ages = expirations.ages().report(Instant::now());
        let mut saved = SavedAges::new(data_of(&self.cluster), ages, (self.unix_ms)());
        saved.graces = expirations.graces();
        self.file.save(saved).await;
    }
}

fn data_of(cluster: &Cluster) -> AgesOf {
    AgesOf { cluster_id: cluster.peers.cluster_id(), epoch: None }
}
