//! Every message and request that can reach a serving leader next. Its `Record` decides what follows.

use super::super::lineage::is_overlooked;
use super::Search;
use super::events::Event;
use super::world::{Held, Leader, Set, Settings, World, Write, fingerprint, snapshot};
use crate::wire::Incarnation;

impl Search {
    /// What the links do, one message at a time.
    pub(super) fn links(&mut self, world: &World, leader: &Leader) {
        let unchanged = fingerprint(world);
        let mut is_stuck = leader.complete != leader.list;

        for at in leader.list.iter() {
            let node = &world.nodes[at];
            let next = if leader.complete.has(at) {
                self.heartbeat(world, leader, at)
            } else if self.is_barred(world, leader, at) {
                is_stuck = false;
                continue;
            } else if leader.has_member(at, node) {
                self.check_set_aside(node, &leader.record.origin(), world.forced);
                self.snapshot(world, leader, at)
            } else {
                self.promise(world, at)
            };
            is_stuck &= next == unchanged;
        }

        self.require(!is_stuck, "a follower is never refilled");
        self.check_progress(world, leader);
    }

    /// Returns true if the node at this address rejects the leader, or makes it stop.
    fn is_barred(&self, world: &World, leader: &Leader, at: usize) -> bool {
        let node = &world.nodes[at];
        let origin = leader.record.origin();

        let claim = node.state.as_ref().filter(|state| !origin.differs(&state.origin()));
        let stops = claim.is_some_and(|claim| is_overlooked(claim, leader.record.lineage(), leader.epoch));
        self.require(!stops || world.beyond_limit == (true, true), "the leader stops");
        stops || !node.accepts(&origin)
    }

    /// A node that is no member promises. If it has already, this stands for its response to a heartbeat.
    fn promise(&mut self, world: &World, at: usize) -> u64 {
        self.step(world, Event::Promise(Set::of([at])), |next| {
            next.leader().promised.0 |= 1 << at;
            next.respond();
        })
    }

    /// A member promises and installs a snapshot, and responds to a heartbeat meanwhile.
    fn snapshot(&mut self, world: &World, leader: &Leader, at: usize) -> u64 {
        self.step(world, Event::Snapshot(Set::of([at])), |next| {
            let state = snapshot(leader.epoch, leader.record.memberships(), leader.version);
            next.nodes[at].install(state, leader.has_write);

            next.leader().promised.0 |= 1 << at;
            next.leader().complete.0 |= 1 << at;
            next.leader().confirmed[at] = leader.record.round();
            next.respond();
        })
    }

    fn heartbeat(&mut self, world: &World, leader: &Leader, at: usize) -> u64 {
        let has_record = world.nodes[at].record().revision >= leader.record.membership().revision;
        if has_record && leader.confirmed[at] == leader.record.round() {
            return fingerprint(world);
        }

        self.step(world, Event::Heartbeat(Set::of([at])), |next| {
            let state = next.nodes[at].state.as_mut().unwrap();
            state.edit(|state| state.memberships = leader.record.memberships());

            next.leader().confirmed[at] = leader.record.round();
            next.respond();
        })
    }

    /// Any W members must get the data and count while the others are down, whatever else has run at their
    /// addresses.
    fn check_progress(&self, world: &World, leader: &Leader) {
        let counts = |at: &usize| leader.counted.contains(&Incarnation(world.nodes[*at].id));
        let members = Set::of(leader.list.iter().filter(counts));

        for up in members.subsets().filter(|up| up.len() == leader.record.membership().write_quorum) {
            let mut leader = leader.clone();
            for at in up.iter() {
                if !leader.has_member(at, &world.nodes[at]) {
                    leader.promised.0 |= 1 << at;
                    leader.update_roster(&world.nodes, up);
                }
            }

            let all_count = up.iter().all(|at| leader.has_member(at, &world.nodes[at]));
            self.require(all_count, "W members are up, and no write succeeds");
        }
    }

    /// The write, and `PUT /config`.
    pub(super) fn requests(&mut self, world: &World, leader: &Leader) {
        if world.left.writes > 0 {
            self.write(world, leader, Held::Synced);
        }
        // Only a crash tells memory from disk.
        if world.left.writes > 0 && world.left.crashes > 0 {
            self.write_from_memory(world, leader);
        }

        if leader.record.membership().larger_quorum.is_some() {
            self.end_change(world, leader);
        } else if world.left.changes > 0 {
            self.begin_change(world, leader);
        }
    }

    fn write_from_memory(&mut self, world: &World, leader: &Leader) {
        if leader.allows_memory {
            return self.write(world, leader, Held::InMemory);
        }
        self.step(world, Event::MemoryIsAnnounced, |next| {
            next.leader().record.edit(|record| _ = record.announce_memory_writes());
        });
    }

    /// Any W followers acknowledge the write.
    fn write(&mut self, world: &World, leader: &Leader, held: Held) {
        let origin = leader.record.origin();
        let version = leader.version + 1;

        for holders in
            leader.complete.subsets().filter(|holders| holders.len() == leader.record.write_quorum())
        {
            self.step(world, Event::Write(holders, held), |next| {
                next.leader().version = version;
                next.leader().has_write = true;
                holders.iter().for_each(|at| store(next, at, held));

                next.left.writes = 0;
                next.write = Some(Write { epoch: leader.epoch, origin, version, held });
                *next.highest.get_mut(&origin.history()).unwrap() += u64::from(held == Held::Synced);
            });
        }
    }

    fn begin_change(&mut self, world: &World, leader: &Leader) {
        let from = leader.record.write_quorum();
        for to in (1..=leader.complete.len()).filter(|to| *to != from) {
            self.step(world, Event::ChangeBegins(to), |next| {
                next.leader().record.edit(|record| _ = record.begin_change(to, leader.version));

                next.left.changes -= 1;
                (from.min(to)..=from.max(to))
                    .for_each(|each| next.put_in_effect(Settings(leader.list, each)));
            });
        }
    }

    fn end_change(&mut self, world: &World, leader: &Leader) {
        let lacks_write = |at: &usize| leader.has_write && world.nodes[*at].write != Held::Synced;
        for at in leader.complete.iter().filter(lacks_write) {
            self.step(world, Event::CatchesUp(Set::of([at])), |next| store(next, at, Held::Synced));
        }

        if leader.record.is_change_ready(&leader.views(&world.nodes, leader.list)) {
            self.step(world, Event::ChangeIsFinished, |next| {
                next.leader().record.edit(|record| _ = record.finish_change());
            });
        }
        self.step(world, Event::ChangeIsAbandoned, |next| {
            next.leader().record.edit(|record| _ = record.abandon_change());
        });
    }
}

/// The follower at this address stores the write.
fn store(world: &mut World, at: usize, held: Held) {
    let version = world.leader().version;
    let node = &mut world.nodes[at];
    node.write = if node.has_disk { held } else { Held::Synced };
    node.state.as_mut().unwrap().edit(|state| state.applied_through = version);
}
