//! Every start and every fault that can happen next, and what must hold when it does.

use super::super::claim::Answers;
use super::super::cluster::Cluster;
use super::super::decide::{Adoption, decide};
use super::super::plan::Plan;
use super::Search;
use super::world::{
    Frozen, Held, Leader, MAX_TAIL, Node, Set, Settings, URLS, World, directories, place, snapshot,
};
use crate::mode::Durability;
use crate::replication::quorum::record::{Record, Shortfall};
use crate::store::Version;
use crate::wire::{CompleteState, DiskTerms, Epoch, Incarnation, Membership, Origin};

/// Younger than every epoch of this cluster.
const NEIGHBOUR: Epoch = Epoch { number: 999, leader: Incarnation(999) };
const NEIGHBOURS_OWN: [usize; 2] = [5, 6];

#[derive(Clone, Copy, Debug)]
#[expect(dead_code, reason = "the fields are for the reader of a failure")]
pub(super) enum Event {
    Start { settings: Settings, up: Set, is_forced: bool },
    InstalledBy(Set),
    ForcedLate { installed: Set },
    LeaderStops,
    Heartbeat(Set),
    Promise(Set),
    Snapshot(Set),
    Write(Set, Held),
    CatchesUp(Set),
    MemoryIsAnnounced,
    ChangeBegins(usize),
    ChangeIsFinished,
    ChangeIsAbandoned,
    Empty { at: Set, has_disk: bool },
    Returns { at: Set, id: u64 },
    Exchange(Set),
    Crash(Set),
    Foreign { at: Set, is_at_home: bool },
}

/// A leader that has its store, and does not serve yet.
#[derive(Clone)]
struct Begun {
    epoch: Epoch,
    settings: Settings,
    record: Record,
    version: Version,
    has_write: bool,
    /// The address of each link.
    places: Vec<usize>,
    /// The nodes that may get its snapshot.
    members: Set,
}

impl Begun {
    /// Its record, if it serves once these nodes have installed its snapshot.
    fn serving_with(&self, installed: Set) -> Option<Record> {
        let mut record = self.record.clone();
        record.try_serve(|link| installed.has(self.places[link])).map(|_| record)
    }
}

impl Search {
    /// Every start with these settings: whoever responds, forced or not, and whoever installs its snapshot.
    pub(super) fn starts(&mut self, world: &World, settings: Settings) {
        let all = Set::of(0..world.nodes.len());
        let new = membership(settings, self.durability);
        for up in all.subsets().filter(|up| Set(up.0 & settings.0.0).len() >= settings.1) {
            let mut answers: Answers =
                up.iter().map(|at| (URLS[at].clone(), world.nodes[at].claim())).collect();
            for at in NEIGHBOURS_OWN.into_iter().filter(|_| world.neighbour.is_some()) {
                let node =
                    Node { id: 900 + at as u64, state: world.neighbour.clone(), ..world.nodes[0].clone() };
                answers.insert(URLS[at].clone(), node.claim());
            }
            self.decisions += 1;
            self.trail.push(Event::Start { settings, up, is_forced: false });
            let cluster = Cluster::of(&new, answers);
            match cluster.as_ref().map_err(Clone::clone).and_then(|cluster| decide(&new, cluster, true, None))
            {
                Ok(adoption) => self.begin(world, (settings, up), &adoption, &cluster.unwrap().answers),
                Err(wait) => {
                    self.require(
                        !wait.why.cause.contains("had been replaced") || world.beyond_limit == (true, true),
                        "a start is said to have overlooked writes",
                    );
                    self.require(
                        up != all || !needs_nobody(world, settings, self.settings.len() == 1),
                        &format!("an operator is needed: {}", wait.why),
                    );
                    if let (Ok(cluster), true) = (cluster, wait.is_loss && world.left.forces > 0)
                        && let Ok(adoption) = decide(&new, &cluster, true, Some(wait.data_epoch))
                    {
                        *self.trail.last_mut().unwrap() = Event::Start { settings, up, is_forced: true };
                        self.begin(world, (settings, up), &adoption, &cluster.answers);
                    }
                }
            }
            self.trail.pop();
        }
    }

    fn begin(
        &mut self,
        world: &World,
        (settings, up): (Settings, Set),
        adoption: &Adoption,
        answers: &Answers,
    ) {
        let epoch = Epoch { number: world.epochs + 1, leader: Incarnation(world.epochs + 1) };
        let start = Plan::new(&membership(settings, self.durability), epoch, adoption, answers, epoch.number);
        let origin = start.own.disk.origin;
        if world.epochs > 0 && origin.cluster != world.last.1.cluster {
            // With nothing of its own among `FOLLOWERS`, a leader cannot know its cluster. That ends this life.
            let listed = settings.0.iter().filter(|at| !adoption.loss_accepted || up.has(*at));
            let mut states = listed.filter_map(|at| world.nodes[at].state.as_ref());
            return self
                .require(states.all(|state| state.data_epoch == NEIGHBOUR), "it leads another cluster");
        }
        let is_own = |url| world.nodes.get(place(url)).is_some_and(|node| node.accepts(&origin));
        self.require(answers.keys().all(is_own), "it takes a promise from another cluster");
        let has_write = adoption
            .base
            .iter()
            .chain(&adoption.others)
            .any(|url| world.nodes[place(url)].write != Held::Not);
        let is_lost = world.write.is_some_and(|write| {
            let is_reported = write.held == Held::InMemory
                && adoption.memory_lost_above.is_some_and(|above| above < write.version);
            let is_in_reach = Set(up.0 & settings.0.0).iter().any(|at| world.nodes[at].write != Held::Not);
            let is_given_up = Some(write.epoch) <= origin.given_up;
            !has_write && !is_reported && (!origin.differs(&write.origin) || is_in_reach && !is_given_up)
        });
        let mut given = world
            .highest
            .iter()
            .filter(|(history, _)| adoption.loss_accepted || **history == origin.history());
        let is_reused = given.any(|(_, highest)| *highest > start.version);
        if world.beyond_limit == (true, true) && (is_lost || is_reused) {
            self.beyond_limit += 1;
            return;
        }
        self.require(!is_lost, "an acknowledged write is lost");
        self.require(!is_reused, "a version is given twice");
        if world.left.starts == 0 {
            return;
        }

        let links = start.links.iter().map(|(url, member)| (place(url), member));
        let members = Set::of(links.filter_map(|(at, member)| {
            let node = &world.nodes[at];
            (node.accepts(&origin) && member.as_ref()?.is(node.directory())).then_some(at)
        }));
        let mut record = Record::default();
        record.begin(start.own, start.earlier, start.requirements);
        let places = start.links.iter().map(|(url, _)| place(url)).collect();
        let begun = Begun { epoch, settings, record, version: start.version, has_write, places, members };
        self.require(begun.serving_with(Set(members.0 & up.0)).is_some(), "it never serves");

        let mut world = world.clone();
        world.note_limit();
        world.epochs = epoch.number;
        world.left.starts -= 1;
        world.put_in_effect(settings);
        if adoption.loss_accepted {
            world.force(epoch);
        }
        self.spread(&world, &begun);
        if world.left.forces > 0 {
            self.force_late(&world, &begun);
        }
    }

    /// Any of the members install the snapshot of a new epoch. If they are enough, it serves.
    fn spread(&mut self, world: &World, begun: &Begun) {
        let Begun { epoch, settings, version, has_write, members, .. } = *begun;
        let origin = begun.record.origin();
        members.iter().for_each(|at| self.check_set_aside(&world.nodes[at], &origin, world.forced));

        // The first start is cut short only where the bounds ask for it.
        let is_whole = epoch.number == 1 && !self.has_infancy;
        let recorded = if is_whole { &begun.serving_with(members).unwrap() } else { &begun.record };
        let state = snapshot(epoch, recorded.memberships(), version);

        for installed in members.subsets().filter(|installed| !is_whole || *installed == members) {
            self.step(world, Event::InstalledBy(installed), |next| {
                next.last = (settings, origin);
                installed.iter().for_each(|at| next.nodes[at].install(state.clone(), has_write));
                let Some(record) = begun.serving_with(installed) else { return };

                next.write.take_if(|write| !has_write && !origin.differs(&write.origin));
                next.highest.insert(origin.history(), version + MAX_TAIL);
                let complete = Set(installed.0 & settings.0.0);
                next.leader = Some(Leader {
                    epoch,
                    list: settings.0,
                    version,
                    has_write,
                    allows_memory: record.allows_memory_writes(&[]),
                    promised: complete,
                    complete,
                    confirmed: Default::default(),
                    counted: directories(&record),
                    record: Frozen::new(record),
                });
            });
        }
    }

    /// Followers of an earlier membership fail after their promise, and an operator gives them up. Any members
    /// that are too few to serve may have installed the epoch by then.
    fn force_late(&mut self, world: &World, begun: &Begun) {
        let shortfall = |left: Set| begun.record.shortfall(|link| left.has(begun.places[link]));
        if !begun.members.subsets().any(|left| matches!(shortfall(left), Some(Shortfall::Earlier(_)))) {
            return;
        }

        let state = snapshot(begun.epoch, begun.record.memberships(), begun.version);
        let mut forced = begun.clone();
        let _ = forced.record.give_up_earlier(begun.epoch);

        let too_few = begun.members.subsets().filter(|installed| shortfall(*installed).is_some());
        for installed in too_few.chain([Set::default()]) {
            let mut world = world.clone();
            installed.iter().for_each(|at| world.nodes[at].install(state.clone(), begun.has_write));
            world.force(begun.epoch);

            self.trail.push(Event::ForcedLate { installed });
            self.spread(&world, &forced);
            self.trail.pop();
        }
    }

    /// `node` takes a snapshot of `origin`. It may set its data aside only if an operator has accepted a loss since.
    pub(super) fn check_set_aside(&self, node: &Node, origin: &Origin, forced: Option<Epoch>) {
        let set_aside =
            node.state.as_ref().filter(|state| origin.has_left(&state.origin(), state.data_epoch));
        // An epoch that is forced late has data from before that, too.
        let is_older = |state: &Frozen<CompleteState>| {
            forced >= Some(state.data_epoch) && forced != state.origin().loss_accepted_in
        };
        self.require(set_aside.is_none_or(is_older), "data is set aside, and nothing was lost");
    }

    /// What happens to machines and volumes, whether a leader runs or not.
    pub(super) fn faults(&mut self, world: &World) {
        let left = world.left;
        for (at, node) in world.nodes.iter().enumerate() {
            let one = Set::of([at]);
            for has_disk in self.kinds.iter().copied().filter(|_| left.losses > 0) {
                self.step(world, Event::Empty { at: one, has_disk }, |next| {
                    next.left.losses -= 1;
                    next.mount(at, Node { id: 200 + u64::from(left.losses), has_disk, ..Node::default() });
                });
            }
            for (nth, old) in world.shelf.iter().enumerate() {
                self.step(world, Event::Returns { at: one, id: old.id }, |next| {
                    (next.left.returns, next.beyond_limit.1) = (left.returns - 1, true);
                    let old = next.shelf.remove(nth);
                    next.mount(at, old);
                });
            }
            for other in
                (0..at).filter(|other| left.moves > 0 && node.has_disk && world.nodes[*other].has_disk)
            {
                self.step(world, Event::Exchange(Set::of([other, at])), |next| {
                    next.left.moves -= 1;
                    next.nodes.swap(other, at);
                    // At an address that a record does not name, a directory is out of its reach.
                    next.lost +=
                        usize::from(world.in_effect.iter().any(|each| each.0.has(other) != each.0.has(at)));
                    [other, at].into_iter().for_each(|at| next.restart(at));
                });
            }
            if left.crashes > 0 && node.has_disk && node.state.as_ref().is_some_and(|state| !state.is_stale) {
                self.step(world, Event::Crash(one), |next| {
                    next.left.crashes -= 1;
                    let forgets = node.write == Held::InMemory;
                    next.nodes[at].write = if forgets { Held::Not } else { node.write };
                    next.nodes[at].state.as_mut().unwrap().edit(|state| {
                        (state.is_stale, state.applied_through) =
                            (true, state.applied_through - u64::from(forgets));
                    });
                    next.restart(at);
                });
            }
            for is_at_home in [true, false].into_iter().filter(|_| left.foreign > 0) {
                self.step(world, Event::Foreign { at: one, is_at_home }, |next| {
                    let list = Set::of(NEIGHBOURS_OWN.into_iter().chain(is_at_home.then_some(at)));
                    let mut own = membership(Settings(list, 2), Durability::Memory);
                    own.disk.origin = Origin { cluster: Some(NEIGHBOUR.leader), ..Origin::default() };
                    (next.neighbour, next.left.foreign) = (Some(snapshot(NEIGHBOUR, vec![own], 0)), 0);
                    next.mount(
                        at,
                        Node {
                            id: 900,
                            has_disk: node.has_disk,
                            state: next.neighbour.clone(),
                            ..Node::default()
                        },
                    );
                });
            }
        }
    }
}

fn membership(Settings(list, write_quorum): Settings, durability: Durability) -> Membership {
    let (followers, disk) =
        (list.iter().map(|at| URLS[at].clone()).collect(), DiskTerms { durability, ..DiskTerms::default() });
    Membership { followers, write_quorum, max_tail: MAX_TAIL, disk, ..Membership::default() }
}

/// Returns true if a leader with these settings must serve once all nodes respond. A node of another history is not "back". Nor is
/// a neighbour's, but a list that never changes must outvote that one.
fn needs_nobody(world: &World, settings: Settings, is_list_fixed: bool) -> bool {
    let is_neighbour = |node: &Node| node.state.as_ref().is_some_and(|state| state.data_epoch == NEIGHBOUR);
    settings == world.last.0
        && world.in_effect.iter().all(|each| world.lost <= each.tolerated())
        && world.nodes.iter().all(|node| node.accepts(&world.last.1) || is_neighbour(node) && is_list_fixed)
}
