//! A cluster between two events: its nodes, its leader, and what the checks remember.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hash, Hasher};
use std::ops::Deref;
use std::rc::Rc;
use std::sync::LazyLock;

use super::super::claim::PromiseResponse;
use super::Budget;
use crate::address::PeerUrl;
use crate::replication::quorum::record::{FollowerView, Record};
use crate::store::Version;
use crate::wire::{CompleteState, Epoch, HeldState, Incarnation, Member, Membership, Origin, Roster};

pub(super) const MAX_TAIL: u64 = 10;

/// The addresses `a` to `g`. The last two are of the neighbouring cluster.
pub(super) static URLS: LazyLock<Vec<PeerUrl>> =
    LazyLock::new(|| ('a'..='g').map(|name| PeerUrl::parse(&format!("{name}:1")).unwrap()).collect());

pub(super) fn place(url: &PeerUrl) -> usize {
    URLS.iter().position(|other| other == url).unwrap()
}

/// A set of addresses.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Set(pub u8);

impl Set {
    pub(super) fn of(places: impl IntoIterator<Item = usize>) -> Set {
        Set(places.into_iter().fold(0, |set, at| set | 1 << at))
    }

    pub(super) fn has(self, at: usize) -> bool {
        self.0 >> at & 1 == 1
    }

    pub(super) fn len(self) -> usize {
        self.iter().count()
    }

    pub(super) fn iter(self) -> impl Iterator<Item = usize> {
        (0..8).filter(move |at| self.has(*at))
    }

    /// All but the empty one.
    pub(super) fn subsets(self) -> impl Iterator<Item = Set> {
        (1..=self.0).filter(move |set| set & !self.0 == 0).map(Set)
    }
}

impl std::fmt::Debug for Set {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.iter().try_for_each(|at| write!(f, "{}", char::from(b'a' + at as u8)))
    }
}

/// `FOLLOWERS` and W.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Settings(pub Set, pub usize);

impl Settings {
    /// The followers that may lose their data without an operator being needed, as docs/promises.md gives them.
    pub(super) fn tolerated(self) -> usize {
        if self.1 < self.0.len() { self.1 - 1 } else { (self.1 - 1) / 2 }
    }
}

/// The same in every run, so that the search repeats itself.
pub(super) fn fingerprint(value: &impl Hash) -> u64 {
    BuildHasher::hash_one(&ahash::RandomState::with_seeds(1, 2, 3, 4), value)
}

/// A value that many worlds share, and that is hashed once.
#[derive(Clone)]
pub(super) struct Frozen<T>(u64, Rc<T>);

impl<T: Hash + Clone> Frozen<T> {
    pub(super) fn new(value: T) -> Frozen<T> {
        Frozen(fingerprint(&value), Rc::new(value))
    }

    pub(super) fn edit(&mut self, change: impl FnOnce(&mut T)) {
        change(Rc::make_mut(&mut self.1));
        self.0 = fingerprint(&self.1);
    }
}

impl<T> Deref for Frozen<T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.1
    }
}

impl<T> Hash for Frozen<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

/// How a node holds the write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Held {
    #[default]
    Not,
    InMemory,
    Synced,
}

/// A directory, or a process without one.
#[derive(Clone, Default, Hash)]
pub(super) struct Node {
    pub id: u64,
    pub has_disk: bool,
    pub state: Option<Frozen<CompleteState>>,
    pub write: Held,
    /// A leader has filled it since it was mounted.
    pub is_in_use: bool,
}

impl Node {
    pub(super) fn directory(&self) -> Option<Incarnation> {
        self.has_disk.then_some(Incarnation(self.id))
    }

    fn member(&self) -> Member {
        Member::new(Incarnation(self.id), self.directory())
    }

    pub(super) fn claim(&self) -> PromiseResponse {
        let (incarnation, complete) = (Incarnation(self.id), self.state.as_deref().cloned());
        PromiseResponse { incarnation, directory: self.directory(), complete, withholds: false }
    }

    pub(super) fn accepts(&self, leaders: &Origin) -> bool {
        self.state.as_ref().is_none_or(|state| state.check(leaders).is_ok())
    }

    pub(super) fn install(&mut self, state: Frozen<CompleteState>, has_write: bool) {
        (self.state, self.is_in_use) = (Some(state), true);
        self.write = if has_write { Held::Synced } else { Held::Not };
    }

    pub(super) fn record(&self) -> &Membership {
        self.state.as_ref().unwrap().memberships.last().unwrap()
    }
}

pub(super) fn snapshot(
    data_epoch: Epoch,
    memberships: Vec<Membership>,
    through: Version,
) -> Frozen<CompleteState> {
    Frozen::new(CompleteState {
        data_epoch,
        memberships,
        applied_through: through,
        forgotten_through: Some(0),
        is_stale: false,
    })
}

fn roster(record: &Record) -> &Roster {
    record.membership().roster.as_ref().unwrap()
}

pub(super) fn directories(record: &Record) -> Vec<Incarnation> {
    let members = roster(record).members.values();
    members.filter(|member| member.has_disk).map(|member| member.id).collect()
}

/// A leader that serves: the product's own record, and what its links have achieved.
#[derive(Clone, Hash)]
pub(super) struct Leader {
    pub epoch: Epoch,
    pub list: Set,
    pub record: Frozen<Record>,
    pub version: Version,
    pub has_write: bool,
    pub allows_memory: bool,
    pub promised: Set,
    pub complete: Set,
    /// The round that each address has confirmed.
    pub confirmed: [u64; 5],
    /// The directories that were members at its start or its last commit.
    pub counted: Vec<Incarnation>,
}

impl Leader {
    /// Its followers, of which those in `up` are reachable.
    pub(super) fn views(&self, nodes: &[Node], up: Set) -> Vec<FollowerView> {
        let view = |at: usize| {
            let node = &nodes[at];
            let held = node.state.as_ref().map_or(0, |state| state.applied_through);
            FollowerView {
                node: self.promised.has(at).then(|| node.member()),
                is_reachable: up.has(at),
                is_in_sync: self.complete.has(at),
                confirmed: self.confirmed[at],
                held,
                kept: held - u64::from(node.write == Held::InMemory),
            }
        };
        self.list.iter().map(view).collect()
    }

    pub(super) fn update_roster(&mut self, nodes: &[Node], up: Set) {
        let followers = self.views(nodes, up);
        let now = HeldState { data_epoch: self.epoch, applied_through: self.version };
        self.record.edit(|record| _ = record.update_roster(&followers, now));
    }

    /// Returns true if `node` counts at this address.
    pub(super) fn has_member(&self, at: usize, node: &Node) -> bool {
        self.record.settled(&URLS[at]).is_some_and(|member| member.is(node.directory()))
    }
}

/// The acknowledged write. One for each life is enough, because a life that loses any write also loses it if it is the only one.
#[derive(Clone, Copy, Hash)]
pub(super) struct Write {
    pub epoch: Epoch,
    pub origin: Origin,
    pub version: Version,
    pub held: Held,
}

#[derive(Clone, Default, Hash)]
pub(super) struct World {
    /// By address.
    pub nodes: Vec<Node>,
    /// Directories that were taken out.
    pub shelf: Vec<Node>,
    /// What the neighbour's own two followers hold, once it has touched this cluster.
    pub neighbour: Option<Frozen<CompleteState>>,
    pub leader: Option<Leader>,
    pub left: Budget,
    pub epochs: u64,
    /// The last epoch that an operator has forced.
    pub forced: Option<Epoch>,
    pub write: Option<Write>,
    /// For each history, the highest version that may have been given.
    pub highest: BTreeMap<Option<Incarnation>, Version>,
    /// Of the last start that has left a record.
    pub last: (Settings, Origin),
    /// The settings that were in effect, and the followers that have lost their data, since the cluster was last whole.
    pub in_effect: Vec<Settings>,
    pub lost: usize,
    /// The limit in `members.rs`: a directory was filled while too few others were in use, and one that was taken out has returned.
    pub beyond_limit: (bool, bool),
}

impl World {
    pub(super) fn put_in_effect(&mut self, settings: Settings) {
        if let Err(at) = self.in_effect.binary_search(&settings) {
            self.in_effect.insert(at, settings);
        }
    }

    pub(super) fn force(&mut self, epoch: Epoch) {
        self.forced = Some(epoch);
        self.left.forces -= 1;
    }

    /// Notes whether enough directories are in use to record a new one.
    pub(super) fn note_limit(&mut self) {
        let in_use = |settings: &Settings| settings.0.iter().filter(|at| self.nodes[*at].is_in_use).count();
        self.beyond_limit.0 |= self.in_effect.iter().any(|settings| in_use(settings) <= settings.tolerated());
    }

    /// Replaces the node at an address.
    pub(super) fn mount(&mut self, at: usize, node: Node) {
        let old = std::mem::replace(&mut self.nodes[at], Node { is_in_use: false, ..node });
        self.shelf.push(old);
        self.shelf.retain(|old| old.has_disk && self.left.returns > 0);
        self.lost += 1;
        self.restart(at);
    }

    pub(super) fn restart(&mut self, at: usize) {
        if let Some(leader) = &mut self.leader {
            leader.promised.0 &= !(1 << at);
            leader.complete.0 &= !(1 << at);
            leader.confirmed[at] = 0;
        }
    }

    pub(super) fn leader(&mut self) -> &mut Leader {
        self.leader.as_mut().unwrap()
    }

    /// The leader has a response. Notes for the checks what it makes of that.
    pub(super) fn respond(&mut self) {
        let leader = self.leader.as_mut().unwrap();
        let before = leader.record.clone();
        leader.update_roster(&self.nodes, leader.list);
        leader.allows_memory |= leader.record.allows_memory_writes(&leader.views(&self.nodes, leader.list));

        // A directory that is replaced before the leader finds it at its new address is lost like any other.
        let is_in = |record: &Record, node: &Node| {
            roster(record).members.values().any(|member| member.id.0 == node.id)
        };
        for node in self.nodes.iter_mut().filter(|node| is_in(&before, node) && !is_in(&leader.record, node))
        {
            self.lost += usize::from(std::mem::take(&mut node.is_in_use));
        }

        if roster(&leader.record).committed > roster(&before).committed {
            leader.counted = directories(&leader.record);
            self.note_limit();
        }
    }

    /// Forgets earlier losses and settings once every follower is in sync, and has the newest record.
    pub(super) fn note_if_whole(&mut self) {
        let Some(leader) = &self.leader else { return };
        let own = leader.record.membership();
        let is_current = |at| leader.complete.has(at) && self.nodes[at].record().revision >= own.revision;
        if own.larger_quorum.is_none() && leader.list.iter().all(is_current) {
            self.in_effect = vec![Settings(leader.list, own.write_quorum)];
            self.lost = 0;
        }
    }
}
