//! The builds of the other nodes, and what follows from them: which peers get writes, and which features may be used.
//!
//! One rule keeps a node from misreading a write: *a feature comes into use only if every node has it, and from then on a node without
//! it is incompatible.* Both halves are decided under one lock, so no older node can slip in between the check and the write.
//!
//! The features in use are not stored. A new leader knows only those that it finds in the data ([`Versions::inherit`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;
use tokio::time::Instant;

use crate::mode::Mode;
use crate::wire::{Build, Feature, PeerUrl, Refusal, RefusalReason, encode};

/// The beginning of every message about an incompatible node.
const INCOMPATIBLE: &str = "incompatible versions: ";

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
    /// Only grows.
    in_use: BTreeSet<Feature>,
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
        let own = Arc::new(Build::own(mode));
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
        let state = self.0.state.read();
        let Some(build) = state.peers.get(url) else { return Ok(()) };
        let remedy = match build.lacks(&state.in_use) {
            _ if !self.own().works_with(build) => self.remedy().to_owned(),
            Some(feature) => format!(
                "It lacks the feature `{}`, which the cluster uses: upgrade that node before you restart another",
                feature.name()
            ),
            None => return Ok(()),
        };
        let message =
            format!("{url} runs {build} and gets no writes from this node, {}. {remedy}", self.own());
        drop(state);
        Err(self.conflict_with(&message))
    }

    /// Fails if the messages of this build must be rejected.
    pub(crate) fn check_sender(&self, build: &Build) -> Result<(), Refusal> {
        if self.own().works_with(build) {
            return Ok(());
        }
        // Both nodes show this text, so it calls neither of them "this node".
        Err(self.conflict_with(&format!("{} rejects the messages of {build}. {}", self.own(), self.remedy())))
    }

    /// Fails if this build gets no writes for lack of a feature, and so must not be told that it is up to date.
    pub(crate) fn check_reader(&self, build: &Build) -> Result<(), Refusal> {
        let Some(feature) = build.lacks(&self.0.state.read().in_use) else { return Ok(()) };
        // The conflict is logged and shown with the member's address, by `check_peer`.
        let message = format!(
            "{INCOMPATIBLE}{build} lacks the feature `{}`, which the cluster uses: upgrade that node (docs/upgrading.md)",
            feature.name()
        );
        Err(Refusal::new(RefusalReason::InvalidRequest, message))
    }

    /// The features without which a node is incompatible, until this one restarts.
    pub(crate) fn in_use(&self) -> BTreeSet<Feature> {
        self.0.state.read().in_use.clone()
    }

    fn remedy(&self) -> &'static str {
        match self.0.mode {
            Mode::Quorum => {
                "Restart no node that holds data: put the upgraded nodes back on the older version, then upgrade one release at a \
                 time, followers first and the leader last"
            }
            Mode::Raft => {
                "Stop all members, then start all of them with the newer version and their data directories"
            }
        }
    }

    fn conflict_with(&self, what: &str) -> Refusal {
        let (message, now) = (format!("{INCOMPATIBLE}{what} (docs/upgrading.md)"), Instant::now());
        let conflict = &mut self.0.state.write().conflict;
        let logged_at = conflict.as_ref().map(|last| last.logged_at);
        let logged_at = logged_at.filter(|at| at.elapsed() < CONFLICT_LOG_INTERVAL).unwrap_or_else(|| {
            tracing::error!("{message}");
            now
        });
        *conflict = Some(VersionConflict { message: message.clone(), seen_at: now, logged_at });
        // Every release takes this reason to mean that no copy of the message had an effect.
        Refusal::new(RefusalReason::InvalidRequest, message)
    }

    /// Describes a recent contact with an incompatible node.
    pub(crate) fn conflict(&self) -> Option<String> {
        let state = self.0.state.read();
        let recent = state.conflict.as_ref().filter(|conflict| conflict.seen_at.elapsed() < CONFLICT_SHOWN);
        recent.map(|conflict| conflict.message.clone())
    }

    /// Returns true if a write may use these features without [`Versions::enable`].
    pub(crate) fn are_in_use(&self, features: &[Feature]) -> bool {
        features.iter().all(|feature| self.0.state.read().in_use.contains(feature))
    }

    /// Brings features into use if all of `nodes` have them. The error is for the client.
    ///
    /// A node that has not responded yet counts as protocol 2: one that is down blocks every newer feature, but none that release
    /// 2e27b1b offers in that situation. It does not block sessions either, which matter most while a node is down.
    pub(crate) fn enable<'a>(
        &self,
        features: &[Feature],
        nodes: impl IntoIterator<Item = &'a PeerUrl>,
    ) -> Result<(), String> {
        let mut assumed = Build::protocol_2();
        assumed.features.insert(Feature::Sessions.name().to_owned());
        let assumed = Arc::new(assumed);
        let mut state = self.0.state.write();
        for url in nodes {
            let known = state.peers.get(url);
            let build = known.unwrap_or(&assumed);
            let gets_writes = self.own().works_with(build) && build.lacks(&state.in_use).is_none();
            if let Some(feature) = build.lacks(features).filter(|_| gets_writes) {
                let node =
                    known.map_or_else(|| "has not responded yet".to_owned(), |build| format!("runs {build}"));
                return Err(format!(
                    "this request needs the feature `{}` on every node, but {url} {node}: nothing was stored; start that node with \
                     {} and try again",
                    feature.name(),
                    self.own()
                ));
            }
        }
        state.in_use.extend(features);
        Ok(())
    }

    /// Records features that the stored data uses already.
    pub(crate) fn inherit(&self, features: &[Feature]) {
        // A raft leader comes here at every turn of its expiry loop, and writes need the read lock.
        if self.are_in_use(features) {
            return;
        }
        self.0.state.write().in_use.extend(features);
    }
}

impl Refusal {
    /// Returns true if the versions of the two nodes are the reason.
    pub(crate) fn is_version_conflict(&self) -> bool {
        self.message.starts_with(INCOMPATIBLE)
    }
}
