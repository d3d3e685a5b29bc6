//! What can happen next, and what must hold when it does.

use super::super::claim::Answers;
use super::super::cluster::Cluster;
use super::super::decide::{Adoption, decide};
use super::super::lineage::is_overlooked;
use super::super::members::Predecessors;
use super::super::record::Start;
use super::Search;
use super::world::{
    Frozen, Held, Leader, MAX_TAIL, Node, Set, Settings, URLS, World, Write, directories, place, snapshot,
};
use crate::mode::Durability;
use crate::wire::{DiskTerms, Epoch, Incarnation, Membership, Origin, Roster};

/// Younger than every epoch of this cluster.
const NEIGHBOUR: Epoch = Epoch { number: 999, leader: Incarnation(999) };
const NEIGHBOURS_OWN: [usize; 2] = [5, 6];

#[derive(Clone, Copy, Debug)]
#[expect(dead_code, reason = "the fields are for the reader of a failure")]
pub(super) enum Event {
    Start { settings: Settings, up: Set, is_forced: bool },
    InstalledBy(Set),
    LeaderStops,
    Heartbeat(Set),
    Enrolled(Set),
    Snapshot(Set),
    Write(Set, Held),
    CatchesUp(Set),
    MemoryIsAllowed,
    ChangeBegins(usize),
    ChangeEnds(usize),
    Empty { at: Set, has_disk: bool },
    Returns { at: Set, id: u64 },
    Exchange(Set),
    Crash(Set),
    Foreign { at: Set, is_at_home: bool },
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
        let start =
            Start::new(&membership(settings, self.durability), epoch, adoption, answers, epoch.number);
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
            (node.accepts(&origin) && member.as_ref()?.is(node.claim().directory)).then_some(at)
        }));
        let serves = |installed: Set| {
            start
                .requirements
                .iter()
                .all(|needed| needed.is_met(|link| installed.has(place(&start.links[link].0))))
        };
        self.require(serves(Set(members.0 & up.0)), "it never serves");
        let forced = adoption.loss_accepted.then_some(epoch).or(world.forced);
        members.iter().for_each(|at| self.check_set_aside(&world.nodes[at], &origin, forced));
        let state =
            snapshot(epoch, start.earlier.iter().chain([&start.own]).cloned().collect(), start.version);
        let disk = DiskTerms { memory_lost_above: None, ..start.own.disk };
        let own = Frozen::new(Membership { revision: 1, disk, ..start.own.clone() });
        // The first start is cut short only where the bounds ask for it.
        let is_whole = world.epochs == 0 && !self.has_infancy;
        for installed in members.subsets().filter(|installed| !is_whole || *installed == members) {
            self.step(world, Event::InstalledBy(installed), |next| {
                next.note_limit();
                (next.epochs, next.last) = (epoch.number, (settings, origin));
                next.left.starts -= 1;
                next.forced = forced;
                next.left.forces -= u8::from(adoption.loss_accepted);
                next.put_in_effect(settings);
                let state = if is_whole {
                    snapshot(epoch, vec![(*own).clone()], start.version)
                } else {
                    state.clone()
                };
                installed.iter().for_each(|at| next.nodes[at].install(state.clone(), has_write));
                if serves(installed) {
                    next.write.take_if(|write| !has_write && !origin.differs(&write.origin));
                    next.highest.insert(origin.history(), start.version + MAX_TAIL);
                    next.leader = Some(Leader {
                        epoch,
                        list: settings.0,
                        own: own.clone(),
                        version: start.version,
                        has_write,
                        complete: Set(installed.0 & settings.0.0),
                        predecessors: Predecessors::default(),
                        counted: directories(&own),
                        uncommitted: None,
                        change: None,
                    });
                }
            });
        }
    }

    /// What the links of a leader that serves do, one message at a time.
    pub(super) fn links(&mut self, world: &World, leader: &Leader) {
        let (own, origin) = (&*leader.own, leader.own.disk.origin);
        let mut is_stuck = leader.complete != leader.list;
        for at in leader.list.iter() {
            let (node, one) = (&world.nodes[at], Set::of([at]));
            if leader.complete.has(at) {
                if node.record().revision < own.revision {
                    is_stuck = false;
                    self.step(world, Event::Heartbeat(one), |next| {
                        next.nodes[at]
                            .state
                            .as_mut()
                            .unwrap()
                            .edit(|state| state.memberships = vec![own.clone()]);
                    });
                }
                continue;
            }
            let claim = node.state.as_ref().filter(|state| !origin.differs(&state.origin()));
            let stops = claim.is_some_and(|claim| is_overlooked(claim, &own.lineage, leader.epoch));
            self.require(!stops || world.beyond_limit == (true, true), "the leader stops");
            let mut roster = own.roster.clone().unwrap();
            let mut predecessors = leader.predecessors.clone();
            if stops || !node.accepts(&origin) {
                is_stuck = false;
            } else if roster.enrol(
                &URLS[at],
                node.claim().member(),
                (leader.epoch, own.revision + 1),
                &mut predecessors,
            ) {
                is_stuck = false;
                self.step(world, Event::Enrolled(one), |next| {
                    // A directory that is replaced before the leader finds it at its new address is lost like any other.
                    let is_in = |roster: &Roster, node: &Node| {
                        roster.members.values().any(|member| member.id.0 == node.id)
                    };
                    let before = own.roster.as_ref().unwrap();
                    for node in
                        next.nodes.iter_mut().filter(|node| is_in(before, node) && !is_in(&roster, node))
                    {
                        next.lost += usize::from(std::mem::take(&mut node.is_in_use));
                    }
                    next.leader().predecessors = predecessors;
                    next.leader().uncommitted = Some(next.revise(|own| own.roster = Some(roster)));
                });
            } else if roster.settled(&URLS[at]).is_some() {
                is_stuck = false;
                self.check_set_aside(node, &origin, world.forced);
                self.step(world, Event::Snapshot(one), |next| {
                    next.nodes[at]
                        .install(snapshot(leader.epoch, vec![own.clone()], leader.version), leader.has_write);
                    next.leader().complete.0 |= one.0;
                });
            }
        }
        self.require(!is_stuck, "a follower is never refilled");
        self.check_progress(world, leader);
    }

    /// Any W members must get the data and count while the others are down, whatever else has run at their addresses.
    fn check_progress(&self, world: &World, leader: &Leader) {
        let counts = |at: &usize| leader.counted.contains(&Incarnation(world.nodes[*at].id));
        let members = Set::of(leader.list.iter().filter(counts));
        for up in members.subsets().filter(|up| up.len() == leader.own.write_quorum) {
            let (mut roster, mut predecessors) =
                (leader.own.roster.clone().unwrap(), leader.predecessors.clone());
            for at in up.iter().filter(|at| !leader.complete.has(*at)) {
                let next = (leader.epoch, leader.own.revision + 1);
                roster.enrol(&URLS[at], world.nodes[at].claim().member(), next, &mut predecessors);
            }
            self.require(
                up.iter().all(|at| roster.settled(&URLS[at]).is_some()),
                "W members are up, and no write succeeds",
            );
        }
    }

    /// `node` takes a snapshot of `origin`. It may set its data aside only if an operator has accepted a loss since.
    fn check_set_aside(&self, node: &Node, origin: &Origin, forced: Option<Epoch>) {
        let set_aside =
            node.state.as_ref().filter(|state| origin.has_left(&state.origin(), state.data_epoch));
        self.require(
            set_aside.is_none_or(|state| forced > Some(state.data_epoch)),
            "data is set aside, and nothing was lost",
        );
    }

    /// The write, and `PUT /config` as `leader/quorum_change.rs` carries it out.
    pub(super) fn requests(&mut self, world: &World, leader: &Leader) {
        let (own, quorum) = (&*leader.own, leader.own.largest_quorum());
        let is_quorum = |wanted: &dyn Fn(&Node) -> bool| {
            leader.complete.iter().filter(|at| wanted(&world.nodes[*at])).count() >= quorum
        };
        let store = |next: &mut World, at: usize, held| {
            let version = next.leader().version;
            next.nodes[at].write = if next.nodes[at].has_disk { held } else { Held::Synced };
            next.nodes[at].state.as_mut().unwrap().edit(|state| state.applied_through = version);
        };
        if world.left.writes > 0 {
            let may_crash = world.left.crashes > 0;
            if may_crash && own.disk.is_all_synced() {
                self.step(world, Event::MemoryIsAllowed, |next| {
                    _ = next.revise(|own| own.disk.has_memory_writes = true)
                });
            }
            let in_memory = (may_crash && is_quorum(&|node| !node.record().disk.is_all_synced()))
                .then_some(Held::InMemory);
            for held in in_memory.into_iter().chain([Held::Synced]) {
                for holders in leader.complete.subsets().filter(|holders| holders.len() == quorum) {
                    self.step(world, Event::Write(holders, held), |next| {
                        let (origin, version) = (own.disk.origin, leader.version + 1);
                        (next.leader().version, next.leader().has_write, next.left.writes) =
                            (version, true, 0);
                        next.write = Some(Write { epoch: leader.epoch, origin, version, held });
                        *next.highest.get_mut(&origin.history()).unwrap() += u64::from(held == Held::Synced);
                        holders.iter().for_each(|at| store(next, at, held));
                    });
                }
            }
        }
        let Some((before, after, revision)) = leader.change else {
            for after in
                (1..=leader.complete.len()).filter(|after| *after != quorum && world.left.changes > 0)
            {
                self.step(world, Event::ChangeBegins(after), |next| {
                    next.left.changes -= 1;
                    (quorum.min(after)..=quorum.max(after))
                        .for_each(|each| next.put_in_effect(Settings(leader.list, each)));
                    let both = (quorum.min(after), Some(quorum.max(after)));
                    let revision = next.revise(|own| (own.write_quorum, own.larger_quorum) = both);
                    next.leader().change = Some((quorum, after, revision));
                });
            }
            return;
        };
        let has_all = |node: &Node| !leader.has_write || node.write == Held::Synced;
        for at in leader.complete.iter().filter(|at| !has_all(&world.nodes[*at])) {
            self.step(world, Event::CatchesUp(Set::of([at])), |next| store(next, at, Held::Synced));
        }
        let succeeds = is_quorum(&has_all) && is_quorum(&|node| node.record().revision >= revision);
        for now in succeeds.then_some(after).into_iter().chain([before]) {
            self.step(world, Event::ChangeEnds(now), |next| {
                next.revise(|own| (own.write_quorum, own.larger_quorum) = (now, None));
                next.leader().change = None;
            });
        }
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
