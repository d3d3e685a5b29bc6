//! Compares the states of all nodes in the background, in both modes.
//!
//! # The problem
//!
//! Nodes that have applied the same writes should hold the same data. Faulty memory, a bug, or a file that was changed without a checksum
//! noticing makes one of them differ, and replication never looks at old data again.
//!
//! # The protocol
//!
//! The leader holds one round after another ([`rounds`]):
//!
//! 1. *Begin.* Every node starts to record what writes replace, and returns the highest version that it holds.
//! 2. *Hash.* The highest of these is the common version. Every node hashes its state at that version, while writes continue.
//! 3. *Verdict.* The leader tells all of them who differs ([`verdict`]).
//!
//! Messages may be lost, late or doubled. That can cost a round, but cannot cause a false alarm: a hash is always that of the version that
//! it is asked for, and a node accepts a verdict only on a hash that it holds.
//!
//! A node that a majority contradicts is *outvoted*: it rejects clients and passes its data on to no other node. It still replicates and
//! votes, and serves again once its hash is that of a majority, or a snapshot has replaced a follower's store. A node with a data directory
//! keeps the verdict through a restart ([`stored`]).
//!
//! # Caveats
//!
//! A node serves what it has until a round has found it out. A majority may be wrong.

mod message;
mod rounds;
mod stored;
mod verdict;

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::mode::Mode;
use crate::observe::REPEATED;
use crate::reason::{Reason, Unavailable};
use crate::storage::Directory;
use crate::storage::disk::Disk;
use crate::store::{HashProgress, Store, Version};
use crate::wire::{Epoch, Refusal, RefusalReason};
use message::Step;
pub(crate) use message::{HashReply, HashRequest, PeekOrHash};
use stored::StoredVerdict;
pub(crate) use stored::outvoted_at;
pub(crate) use verdict::{Mismatch, Participant};
use verdict::{Verdict, describe};

/// The pause between two pages of the scan, which leaves the store and the CPU to clients.
const PAGE_PAUSE: Duration = Duration::from_millis(1);
/// The pause before a node looks again whether it holds every version up to the common one.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(10);
/// A node that does not reach the common version in this time is left out of the round.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before a verdict that could not be stored is tried again.
const SAVE_PAUSE: Duration = Duration::from_secs(1);

/// What the check needs of a mode. A node that never leads needs only the first two methods.
pub(crate) trait Replica: Send + Sync + 'static {
    /// This node's part in the check.
    fn hash_check(&self) -> &HashCheck;

    /// What this node holds, even if it is outvoted. `None` if it has no complete store.
    fn held(&self) -> Option<Held>;

    /// All nodes of the cluster, this one included. `None` unless this node leads.
    fn participants(&self) -> Option<Vec<Participant>> {
        None
    }

    /// Sends a request to another node. `None` if it does not respond.
    fn ask(
        &self,
        _to: &Participant,
        _request: HashRequest,
    ) -> impl Future<Output = Option<HashReply>> + Send {
        async { None }
    }

    /// Transfers the leadership, if this mode can.
    fn hand_over(&self, _to: &Participant) -> impl Future<Output = ()> + Send {
        async {}
    }
}

/// A store, and how much of the history it holds.
pub(crate) struct Held {
    /// The store.
    pub store: Arc<Store>,
    /// It holds every version up to this one.
    pub through: Version,
    /// Quorum mode: stores of different epochs may differ at one version.
    pub epoch: Option<Epoch>,
}

/// What the rounds have found, as far as this node was told.
#[derive(Clone, Default)]
pub(crate) struct Findings {
    /// The last round in which this node took part and all hashes were equal.
    pub agreement: Option<Agreement>,
    /// The nodes that differ.
    pub mismatches: Vec<Mismatch>,
    /// This node is among them.
    pub differs: bool,
    /// The version at which a majority has contradicted it.
    outvoted_at: Option<Version>,
}

/// A round without a difference.
#[derive(Clone)]
pub(crate) struct Agreement {
    /// The common version.
    pub version: Version,
    /// When this node learned of it.
    pub at: Instant,
    /// The names of the nodes that took part.
    pub nodes: Vec<String>,
}

/// A node's part in the check.
pub(crate) struct HashCheck {
    mode: Mode,
    /// Every request of a client reads this, so it is not behind the lock.
    is_outvoted: AtomicBool,
    findings: Mutex<Findings>,
    /// The store may have a version to hash.
    has_work: Notify,
    stored: OnceLock<StoredVerdict>,
    has_verdict: Notify,
}

impl HashCheck {
    /// The part of a node that was never compared.
    pub(crate) fn new(mode: Mode) -> HashCheck {
        HashCheck {
            mode,
            is_outvoted: AtomicBool::new(false),
            findings: Mutex::default(),
            has_work: Notify::new(),
            stored: OnceLock::new(),
            has_verdict: Notify::new(),
        }
    }

    /// Takes up the verdict in this directory, and keeps later ones there. The node has this [`Participant::id`], name and address. Blocks.
    pub(crate) fn keep_in(
        &self,
        directory: &Directory,
        disk: &Disk,
        (id, node_id, url): (u64, String, String),
    ) -> io::Result<()> {
        let outvoted_at = outvoted_at(directory.path())?;
        let stored = StoredVerdict::new(directory.clone(), disk.clone(), outvoted_at.is_some())?;
        self.stored.get_or_init(|| stored);
        if let Some(version) = outvoted_at {
            let findings = &mut self.findings.lock();
            self.set_mismatches(findings, vec![Mismatch { id, node_id, url, version, is_outvoted: true }]);
            findings.differs = true;
            self.set_outvoted(findings, outvoted_at);
        }
        Ok(())
    }

    /// Forgets what was found about this node: the store that differed is gone, also from its disk.
    pub(crate) fn clear(&self) {
        let findings = &mut self.findings.lock();
        if std::mem::take(&mut findings.differs) {
            self.set_mismatches(findings, Vec::new());
            self.set_outvoted(findings, None);
        }
    }

    /// Waits until the data directory, if there is one, says whether this node is outvoted.
    pub(crate) async fn save(&self) -> io::Result<()> {
        let Some(stored) = self.stored.get() else { return Ok(()) };
        stored.save(|| self.findings.lock().outvoted_at).await
    }

    /// What the rounds have found.
    pub(crate) fn findings(&self) -> Findings {
        self.findings.lock().clone()
    }

    /// Returns true if a majority contradicts this node.
    pub(crate) fn is_outvoted(&self) -> bool {
        self.is_outvoted.load(Ordering::Relaxed)
    }

    /// Rejects a request if a majority contradicts this node.
    pub(crate) fn check_trusted(&self) -> Result<(), Unavailable> {
        match self.is_outvoted() {
            true => Err(Unavailable::new(
                Reason::Incomplete,
                describe(&self.findings.lock().mismatches, self.mode),
            )),
            false => Ok(()),
        }
    }

    /// The same for a message of another node.
    pub(crate) fn check_trusted_by_peers(&self) -> Result<(), Refusal> {
        self.check_trusted().map_err(|outvoted| Refusal::new(RefusalReason::Unavailable, outvoted.message))
    }

    /// The warning about divergence, which the leader and the nodes that differ show in their status.
    pub(crate) fn warning(&self, is_leader: bool) -> Option<String> {
        let findings = self.findings.lock();
        let is_shown = !findings.mismatches.is_empty() && (is_leader || findings.differs);
        is_shown.then(|| describe(&findings.mismatches, self.mode))
    }

    /// Handles a request of the leader, which sends them to itself too.
    pub(crate) fn handle(&self, held: Option<Held>, request: HashRequest) -> HashReply {
        let Some(Held { store, through, .. }) = held.filter(|held| held.epoch == request.epoch) else {
            return HashReply::Progress(HashProgress::Unavailable);
        };
        match request.step {
            Step::Begin => HashReply::Recording { since: store.begin_hash(through) },
            Step::Hash { version } => {
                let progress = store.fix_hash(version);
                if progress == HashProgress::Waiting {
                    self.has_work.notify_one();
                }
                HashReply::Progress(progress)
            }
            Step::Verdict { to, verdict } => {
                let progress = store.hash_progress(verdict.version);
                if let HashProgress::Done(hash) = progress {
                    self.accept(verdict, to, hash);
                }
                HashReply::Progress(progress)
            }
        }
    }

    /// Records a verdict on the round in which this node, which the leader calls `id`, had this hash.
    fn accept(&self, verdict: Verdict, id: u64, hash: u64) {
        let Verdict { version, majority, agreed, mismatches } = verdict;
        let mut findings = self.findings.lock();
        let own = mismatches.iter().find(|mismatch| mismatch.id == id);
        // Without a majority, a new leader or a restarted node goes by what the other one knows.
        let is_outvoted = match majority {
            Some(majority) => hash != majority,
            None => self.is_outvoted() || own.is_some_and(|own| own.is_outvoted),
        };
        // A leader that knows nothing of this node's mismatch, and has found no majority, cannot clear it.
        if is_outvoted && own.is_none() {
            return;
        }
        findings.differs = own.is_some();
        if !agreed.is_empty() {
            findings.agreement = Some(Agreement { version, at: Instant::now(), nodes: agreed });
        }
        self.set_mismatches(&mut findings, mismatches);
        self.set_outvoted(&mut findings, is_outvoted.then_some(version));
    }

    fn set_outvoted(&self, findings: &mut Findings, at: Option<Version>) {
        findings.outvoted_at = at;
        if self.is_outvoted.swap(at.is_some(), Ordering::Relaxed) != at.is_some() {
            self.has_verdict.notify_one();
        }
    }

    /// Forgets the mismatches of nodes that have left the cluster, or have started again without their data.
    fn retain_members(&self, participants: &[Participant]) {
        let mut findings = self.findings.lock();
        let mut mismatches = findings.mismatches.clone();
        mismatches.retain(|mismatch| participants.iter().any(|node| node.id == mismatch.id));
        self.set_mismatches(&mut findings, mismatches);
    }

    fn set_mismatches(&self, findings: &mut Findings, mismatches: Vec<Mismatch>) {
        // The version changes with every round, and is no news.
        let news = |mismatch: &Mismatch| (mismatch.id, mismatch.is_outvoted);
        if !findings.mismatches.iter().map(news).eq(mismatches.iter().map(news)) {
            match mismatches.is_empty() {
                true => tracing::info!("state mismatch cleared"),
                false => tracing::error!("{}", describe(&mismatches, self.mode)),
            }
        }
        findings.mismatches = mismatches;
    }
}

/// The task of every node: computes its hashes, stores its verdict, and holds the rounds while it leads.
pub(crate) async fn compare_states(replica: Arc<impl Replica>) {
    let replica = &*replica;
    let saving = save_verdicts(replica.hash_check());
    tokio::join!(biased; compute(replica), saving, rounds::hold(replica), rounds::yield_if_outvoted(replica));
}

async fn save_verdicts(check: &HashCheck) {
    loop {
        // Also without a new verdict, because its file may have been deleted.
        let _ = timeout(SAVE_PAUSE, check.has_verdict.notified()).await;
        while let Err(error) = check.save().await {
            tracing::error!(target: REPEATED, "{error}: empty DATA_DIR before this node is started again");
            sleep(SAVE_PAUSE).await;
        }
    }
}

async fn compute(replica: &impl Replica) {
    loop {
        replica.hash_check().has_work.notified().await;
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        // The store is not kept over a pause: a snapshot may replace it, and its memory must be freed then.
        let step = |Held { store, through, .. }| match store.advance_hash(through) {
            HashProgress::Scanning => Some(PAGE_PAUSE),
            HashProgress::Waiting if Instant::now() < deadline => Some(CATCH_UP_PAUSE),
            HashProgress::Waiting => {
                store.cancel_hash();
                None
            }
            HashProgress::Done(_) | HashProgress::Unavailable => None,
        };
        while let Some(pause) = replica.held().and_then(step) {
            sleep(pause).await;
        }
    }
}
