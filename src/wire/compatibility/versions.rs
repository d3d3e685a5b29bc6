//! The builds of the other nodes, and the conflicts with those that this one cannot work with.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;
use tokio::time::Instant;

use super::protocol::OLDEST_PEER;
use crate::mode::Mode;
use crate::wire::{Build, PeerUrl, Refusal, RefusalKind, RefusalReason, encode};

/// The time for which `/health` shows an incompatible node after the last contact with it.
const CONFLICT_SHOWN: Duration = Duration::from_secs(3);

/// The pause before a conflict that lasts is logged again.
const CONFLICT_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Addresses that are remembered: far more than a cluster has nodes.
const PEERS_MAX: usize = 1_024;

/// What a node knows about the versions in its cluster. Cheap to clone.
#[derive(Clone)]
pub struct Versions(Arc<VersionsShared>);

struct VersionsShared {
    mode: Mode,
    own: Arc<Build>,
    header: Bytes,
    state: RwLock<VersionsState>,
}

#[derive(Default)]
struct VersionsState {
    /// The build that responded last at each address.
    peers: BTreeMap<PeerUrl, Arc<Build>>,
    conflict: Option<VersionConflict>,
}

/// The last contact with an incompatible node.
struct VersionConflict {
    message: String,
    seen_at: Instant,
    logged_at: Instant,
}

impl Versions {
    /// Of a node that knows no other yet.
    pub fn new(mode: Mode) -> Versions {
        let own = Arc::new(Build::own());
        Versions(Arc::new(VersionsShared { mode, header: encode(&own), own, state: RwLock::default() }))
    }

    /// The mode of this node.
    pub(in crate::wire) fn mode(&self) -> Mode {
        self.0.mode
    }

    /// The build of this node.
    pub(crate) fn own(&self) -> &Arc<Build> {
        &self.0.own
    }

    /// The same, as the value of [`BUILD_HEADER`](crate::wire::BUILD_HEADER).
    pub(crate) fn header(&self) -> Bytes {
        self.0.header.clone()
    }

    /// The build that responded last at this address.
    pub(crate) fn of(&self, url: &PeerUrl) -> Option<Arc<Build>> {
        self.0.state.read().peers.get(url).cloned()
    }

    /// Records the build that has responded at this address.
    pub(in crate::wire) fn record(&self, url: &PeerUrl, build: &Arc<Build>) {
        // Nearly always the same allocation: a stream keeps the build of its upgrade.
        if self.0.state.read().peers.get(url) == Some(build) {
            return;
        }
        let peers = &mut self.0.state.write().peers;
        if peers.len() >= PEERS_MAX {
            peers.pop_first();
        }
        if peers.insert(url.clone(), build.clone()).is_some() || build != self.own() {
            tracing::info!("{url} runs {build}; this node runs {}", self.own());
        }
    }

    /// The same for a transport whose nodes all run this build.
    pub fn record_own(&self, url: &PeerUrl) {
        self.record(url, self.own());
    }

    /// Fails if the build that responded last at this address must get no writes.
    pub(in crate::wire) fn check_peer(&self, url: &PeerUrl) -> Result<(), Refusal> {
        match self.of(url) {
            Some(build) if build != *self.own() && !build.is_compatible() => {
                Err(self.conflict_with(&format!(
                    "{url} runs {build} and gets no writes from this node, {}. {}",
                    self.own(),
                    self.remedy(&build)
                )))
            }
            _ => Ok(()),
        }
    }

    /// Fails if the messages of this build must be rejected.
    pub(crate) fn check_sender(&self, build: &Build) -> Result<(), Refusal> {
        if build.is_compatible() {
            return Ok(());
        }
        // Both nodes show this text, so it calls neither of them "this node".
        let remedy = self.remedy(build);
        Err(self.conflict_with(&format!("{} rejects the messages of {build}. {remedy}", self.own())))
    }

    fn remedy(&self, other: &Build) -> String {
        let next = if other.is_too_old() { OLDEST_PEER } else { "the next release" };
        let steps = format!(
            "put the upgraded nodes back on the older version, and upgrade all nodes to {next} first"
        );
        let at_once =
            "stop all nodes, then start all of them with the newer version and their data directories";
        match self.0.mode {
            Mode::Quorum => format!(
                "Restart no follower without DATA_DIR, which loses its data: {steps}. If the followers have DATA_DIR, you can \
                 also {at_once}"
            ),
            Mode::Raft => format!("Either {steps}, or {at_once}"),
        }
    }

    fn conflict_with(&self, what: &str) -> Refusal {
        let (message, now) = (format!("incompatible versions: {what} (docs/upgrading.md)"), Instant::now());
        let conflict = &mut self.0.state.write().conflict;
        let logged_at = conflict.as_ref().map(|last| last.logged_at);
        let logged_at = logged_at.filter(|at| at.elapsed() < CONFLICT_LOG_INTERVAL).unwrap_or_else(|| {
            tracing::error!("{message}");
            now
        });
        *conflict = Some(VersionConflict { message: message.clone(), seen_at: now, logged_at });
        // Every release takes this reason to mean that no copy of the message had an effect.
        Refusal::new(RefusalReason::InvalidRequest, message).with_kind(RefusalKind::IncompatibleVersions)
    }

    /// Describes a recent contact with an incompatible node.
    pub(crate) fn conflict(&self) -> Option<String> {
        let state = self.0.state.read();
        let recent = state.conflict.as_ref().filter(|conflict| conflict.seen_at.elapsed() < CONFLICT_SHOWN);
        recent.map(|conflict| conflict.message.clone())
    }
}
