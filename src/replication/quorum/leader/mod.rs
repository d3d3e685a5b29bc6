//! The leader: admission, versions, the backlog, the tally, and what all links share.
//!
//! Everything that must change together is in [`Core`], behind one lock that is held briefly and never across an await.
//! Under it, a write is checked, gets its version, and is added to the backlog, the store and the tally. Then the links
//! ([`super::link`]) are woken and send the entry, while the client waits on its tally.

mod acks;
mod begin;
mod capacity;
mod contact;
mod durability;
mod expiry;
mod hash_check;
mod leases;
mod loss;
mod members;
mod node;
mod probe;
mod quorum_change;
mod read;
mod starting;
mod status;
mod wait;
mod write;

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::backlog::Backlog;
use super::delay::{DelayRange, Delays};
use super::progress::Progress;
use super::record::{Record, Wanted};
use super::recovery::Wait;
use super::syncs::Syncs;
use super::tally::Tally;
use super::{Environment, LeaderSettings};
use crate::address::PeerUrl;
use crate::config::{FOLLOWERS_MAX, MemoryConfig};
use crate::machine::Machine;
use crate::mode::{Durability, Mode};
use crate::observe::Sampler;
use crate::reason::{Reason, Unavailable};
use crate::replication::flow::waiting::WaitingReads;
use crate::store::{Store, Version};
use crate::wire::{DiskTerms, Epoch, Incarnation, Membership, Versions};
pub(super) use begin::{Adopted, Findings};
use leases::Leftovers;

/// The stages of a leader's life.
#[derive(Clone, Debug)]
pub(super) enum Phase {
    /// Asking the followers, or bringing enough of them up to date.
    Recovering,
    /// Taking requests.
    Serving,
    /// A follower has shown that this leader must not go on, for this reason. This is final.
    Deposed(String),
}

/// The state of the leader that changes together, under one lock.
pub(crate) struct Core {
    pub(super) phase: Phase,
    pub(super) epoch: Epoch,
    /// What the followers record for the next leader.
    pub(super) record: Record,

    /// The last version assigned.
    pub(super) version: Version,
    /// The recent entries, from which the links send.
    pub(super) backlog: Backlog,
    /// The writes that wait for acknowledgements.
    pub(super) tally: Tally<oneshot::Sender<usize>>,
    /// The requests that wait for fsyncs.
    pub(super) syncs: Syncs<oneshot::Sender<usize>>,
    /// What remains to be deleted of leases.
    leftovers: Leftovers,

    /// What each link's follower holds: first those of `FOLLOWERS`, then those of earlier lists.
    pub(super) progress: Vec<Progress>,
    /// The number of snapshots begun.
    pub(super) snapshots: u64,
    pub(super) delays: Delays,

    /// Selects the writes whose acknowledgements are timed.
    sampler: Sampler,

    /// The reason why a starting leader waits; `None` once it has its store.
    waiting_for: Option<Wait>,
    /// The epoch that an operator has given up to end that wait.
    accepted_loss: Option<Epoch>,
    pub(super) findings: Findings,
}

/// The leader's handle of a link: its follower's address, and how its tasks are woken.
pub(super) struct LinkHandle {
    pub(super) url: PeerUrl,
    /// There are entries to send, or the link's state has changed.
    pub(super) stream: Notify,
    /// A confirmation is wanted now.
    pub(super) beat: Notify,
    /// A snapshot is needed, or no more.
    pub(super) snapshot: Notify,
    /// A sync is wanted.
    pub(super) sync: Notify,
}

/// The leader: the state that its tasks and requests share.
pub struct Leader {
    /// The builds of the followers.
    pub(crate) versions: Versions,
    pub(super) settings: LeaderSettings,
    /// `CLUSTER_NAME`.
    pub(super) cluster_name: Option<String>,
    pub(super) env: Environment,
    pub(crate) incarnation: Incarnation,
    pub(super) core: Mutex<Core>,
    pub(crate) machine: Machine,
    /// The machine's store, which a leader never replaces.
    pub(super) store: Arc<Store>,
    memory: MemoryConfig,
    /// The current followers, and the W that this leader began with.
    pub(super) membership: Membership,
    /// True while the phase is `Serving`, for reads, which then take no lock. It changes together with the phase.
    is_serving: AtomicBool,
    /// From then on, no request waits for this start.
    start_wait_ends: Instant,
    /// A copy of the record's W, for those who take no lock. It changes together with the record.
    write_quorum: AtomicUsize,
    /// Writes may be acknowledged from memory: it is the default, or W followers have recorded it.
    allows_memory: AtomicBool,
    /// The newest version that a client was told of with `durability=memory`. Later `disk` writes save it, and
    /// all before it.
    acknowledged_in_memory: AtomicU64,
    /// Held while W changes.
    quorum_turn: tokio::sync::Mutex<()>,
    /// In the order of `FOLLOWERS`, then those of earlier lists. Made once, when recovery has a store.
    links: OnceLock<Vec<LinkHandle>>,
    /// Something has changed that a waiting read may depend on.
    pub(super) changed: Notify,
    pub(super) waiting_reads: WaitingReads,
    /// An operator has accepted a loss.
    pub(super) accepted: Notify,
    /// There are [`Leftovers`].
    sweep_wanted: Notify,
    /// The leader could serve, but its file does not name its history yet.
    save_wanted: Notify,
}

impl LinkHandle {
    fn new(url: PeerUrl) -> LinkHandle {
        LinkHandle {
            url,
            stream: Notify::new(),
            beat: Notify::new(),
            snapshot: Notify::new(),
            sync: Notify::new(),
        }
    }

    fn wake_all(&self) {
        // `notify_one` leaves a permit for a task that is not waiting yet. `notify_waiters` would miss it.
        self.stream.notify_one();
        self.beat.notify_one();
        self.snapshot.notify_one();
        self.sync.notify_one();
    }
}

impl Leader {
    /// A leader that recovers and has no store yet.
    pub(super) fn new(
        settings: LeaderSettings,
        durability: Durability,
        memory: MemoryConfig,
        env: Environment,
    ) -> Leader {
        let mut rng = fastrand::Rng::with_seed(env.seed);
        let incarnation = Incarnation(rng.u64(1..));
        let membership = Membership {
            followers: settings.leader.followers.clone(),
            write_quorum: settings.leader.write_quorum,
            max_tail: settings.limits.max_tail,
            disk: DiskTerms { durability, ..DiskTerms::default() },
            ..Membership::default()
        };

        let progress =
            settings.leader.followers.iter().map(|_| Progress::new(settings.limits.max_missed_heartbeats));
        let core = Core {
            phase: Phase::Recovering,
            epoch: Epoch { number: 0, leader: incarnation },
            version: 0,
            backlog: Backlog::new(1, settings.limits.backlog_max_bytes),
            tally: Tally::new(1, settings.tally_slots()),
            syncs: Syncs::new(),
            record: Record::default(),
            progress: progress.collect(),
            snapshots: 0,
            waiting_for: None,
            accepted_loss: None,
            findings: Findings::default(),
            delays: Delays::new(
                DelayRange { min: settings.leader.min_delay, max: settings.leader.max_delay },
                rng,
            ),
            sampler: env.observer.sampler(),
            leftovers: Leftovers::default(),
        };

        let machine = Machine::new(Mode::Quorum, &settings.limits, memory.key_history_bytes);
        Leader {
            versions: env.transport.versions(),
            waiting_reads: WaitingReads::new(settings.limits.max_waiting_reads),
            settings,
            cluster_name: None,
            env,
            incarnation,
            core: Mutex::new(core),
            store: machine.store(),
            machine,
            memory,
            is_serving: AtomicBool::new(false),
            start_wait_ends: Instant::now() + starting::START_WAIT,
            write_quorum: AtomicUsize::new(membership.write_quorum),
            allows_memory: AtomicBool::new(durability == Durability::Memory),
            acknowledged_in_memory: AtomicU64::new(0),
            quorum_turn: tokio::sync::Mutex::default(),
            membership,
            links: OnceLock::new(),
            changed: Notify::new(),
            accepted: Notify::new(),
            sweep_wanted: Notify::new(),
            save_wanted: Notify::new(),
        }
    }

    /// All links (none before recovery has made them).
    pub(super) fn links(&self) -> &[LinkHandle] {
        self.links.get().map_or(&[], Vec::as_slice)
    }

    /// W: as many followers a write waits for unless it asks for another number.
    pub(crate) fn write_quorum(&self) -> usize {
        // Relaxed: whoever must not miss a change holds the lock under which it is made.
        self.write_quorum.load(Ordering::Relaxed)
    }

    /// F.
    pub(crate) fn follower_count(&self) -> usize {
        self.membership.followers.len()
    }

    /// Progress of the current followers.
    pub(super) fn members<'a>(&self, core: &'a Core) -> &'a [Progress] {
        &core.progress[..self.follower_count()]
    }

    /// The version up to which W complete followers hold everything. No change of leaders can lose a write at or below
    /// it.
    pub(super) fn stable(&self, core: &Core) -> Version {
        self.reached_by_quorum(core, |progress| progress.held().through())
    }

    /// The version that W complete followers have reached, by this measure.
    fn reached_by_quorum(&self, core: &Core, reached: impl Fn(&Progress) -> Version) -> Version {
        let mut through = [0; FOLLOWERS_MAX];
        assert!(
            (1..=self.follower_count()).contains(&self.write_quorum()),
            "Q9: W is not one of the followers"
        );

        // Called for every write, so it reads only as many elements as there are followers.
        let through = &mut through[..self.follower_count()];
        let complete = self.members(core).iter().filter(|p| p.is_complete());
        for (slot, progress) in through.iter_mut().zip(complete) {
            *slot = reached(progress);
        }

        // The W-th highest: W followers hold everything up to it. The next leader needs the answers of F + 1 - W
        // followers, and at least one of them is among these W.
        *through.select_nth_unstable_by(self.write_quorum() - 1, |a, b| b.cmp(a)).1
    }

    /// Refuses unless the leader serves.
    pub(super) fn check_serving(&self, core: &Core) -> Result<(), Unavailable> {
        match &core.phase {
            Phase::Serving => self.machine.hash_check.check_trusted(),
            Phase::Recovering => Err(Unavailable::new(Reason::Recovering, self.recovery_message(core))),
            Phase::Deposed(why) => Err(Unavailable::new(Reason::Deposed, why.clone())),
        }
    }

    pub(super) fn recovery_message(&self, core: &Core) -> String {
        match self.waits_for(core) {
            Some(wait) => format!("the leader is recovering: {}", wait.why),
            None => "the leader is recovering: bringing enough followers up to date".into(),
        }
    }

    /// Refuses unless `quorum` complete followers are up.
    pub(super) fn check_followers(&self, core: &Core, quorum: usize) -> Result<(), Unavailable> {
        let up = self.members(core).iter().filter(|p| p.is_serving()).count();
        if up >= quorum {
            return Ok(());
        }
        Err(Unavailable::new(
            Reason::FollowersDown,
            format!(
                "{up} of {} followers are up and in sync, {quorum} are needed: nothing was stored, try again",
                self.follower_count()
            ),
        ))
    }

    /// Has the links send what a step of the record wants.
    fn wake_links(&self, wanted: Wanted) {
        match wanted {
            Wanted::Nothing => {}
            Wanted::Heartbeats => self.links().iter().for_each(|link| link.beat.notify_one()),
            Wanted::Everything => self.links().iter().for_each(LinkHandle::wake_all),
        }
    }

    /// Wakes all links to send. The task of each goes on in `Link::next_batch` (`link/stream.rs`), whose
    /// outbox takes the new entries from the backlog and draws their delays (`Outbox::take_in`).
    fn wake_streams(&self) {
        for link in self.links() {
            link.stream.notify_one();
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
