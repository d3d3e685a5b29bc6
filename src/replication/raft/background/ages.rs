//! Carries the time that keys have left across restarts, snapshots and absences of a member.
//!
//! A member saves the [`Ages`] of its keys in its [`AgesFile`], and asks the others for theirs. The first covers a
//! restart of all members, the second the time for which one was away.
//!
//! The time for which all were down is added by the member that leads without having heard of another leader
//! since its start. The others learn it from that one.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::machine::ages_file::{AgesFile, AgesOf, SAVE_INTERVAL, SavedAges};
use crate::machine::expiry::Expirations;
use crate::machine::hash_check::PeekOrHash;
use crate::replication::outcome::MemberView;
use crate::replication::raft::applier::Reader;
use crate::replication::raft::cluster::Cluster;
use crate::store::{AgeReport, Ages};
use crate::wire::PeerPath;

/// The others are asked before one in that many saves.
const SAVES_PER_QUESTION: usize = 8;
/// The pause before a member that has started looks again whether it has caught up.
const START_PAUSE: Duration = Duration::from_millis(20);

/// The response to a peek that wants ages.
#[derive(Serialize, Deserialize)]
pub(crate) struct AgesReply {
    pub ages: AgeReport,
}

/// Keeps a member's ages.
pub(crate) struct AgeKeeper {
    pub cluster: Arc<Cluster>,
    pub reader: Reader,
    pub file: AgesFile,
    /// The wall clock.
    pub unix_ms: Arc<dyn Fn() -> u64 + Send + Sync>,
}

impl AgeKeeper {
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

            // The first question may reach the leader before it has added the downtime.
            if is_due && (saves == 1 || saves % SAVES_PER_QUESTION == 0) {
                ask_all(&self.cluster, &self.reader, expirations).await;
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
        if self.cluster.has_ages.initialized() && self.reader.machine.expirations.has_keys() {
            self.save().await;
        }
    }

    /// Takes up the saved ages, once this member has caught up.
    async fn load(&self) {
        let started_at = Instant::now();
        let saved = self.file.load(self.data()).await;

        // Ages count only for versions that this member has applied: a power cut may have taken back later ones.
        while !self.cluster.peers.is_current() {
            sleep(START_PAUSE).await;
        }

        let expirations = &self.reader.machine.expirations;
        let mut ages = Ages::of(&saved.ages, started_at);
        if let Some(downtime) = saved.downtime((self.unix_ms)()) {
            // Whoever adds the downtime, this member may lead before the leases could be renewed.
            expirations.spare_leases(downtime);

            let is_first_leader =
                self.cluster.is_leader() && self.cluster.peers.time_since_contact().is_none();
            if is_first_leader && downtime > started_at.elapsed() {
                ages = Ages::after_downtime(&saved.ages, downtime, Instant::now());
            }
        }
        expirations.learn(&ages, self.reader.applied().version, true).await;
    }

    async fn save(&self) {
        let ages = self.reader.machine.expirations.ages().report(Instant::now());
        self.file.save(SavedAges::new(self.data(), ages, (self.unix_ms)())).await;
    }

    fn data(&self) -> AgesOf {
        AgesOf { cluster_id: self.cluster.peers.cluster_id(), epoch: None }
    }
}

async fn ask_all(cluster: &Cluster, reader: &Reader, expirations: &Expirations) {
    let peers = &cluster.peers;
    let ask = async |to: MemberView| {
        let request = PeekOrHash { key: String::new(), state_hash: None, wants_ages: true };
        let reply = peers.send(to.storage_id, &to.url, PeerPath::RaftPeek, request, peers.rpc_timeout).await;
        // One that does not respond is asked again next time.
        let Ok(AgesReply { ages }) = reply else { return };
        // The others may have counted through an outage that a restarted leader knows nothing of, and in which no lease could be renewed.
        let follows = cluster.leader().is_some_and(|leader| !leader.is_self);
        expirations.learn(&Ages::of(&ages, Instant::now()), reader.applied().version, follows).await;
    };
    let others = cluster.members().into_iter().filter(|member| member.storage_id != peers.storage_id);
    join_all(others.map(ask)).await;
}
