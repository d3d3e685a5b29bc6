//! Searches all short lives of a cluster, on the product's own rules: `decide`, `Plan` and every step of `Record`.
//!
//! In no life is an acknowledged write lost, a version given twice, or another cluster touched, and no operator is needed once all nodes are
//! back. Any W members let a leader write, and data is set aside only after a forced recovery.
//! Messages, timeouts and two leaders at once are left to the simulation.

mod events;
mod serving;
mod world;

use std::collections::HashSet;

use events::Event;
use world::{Node, Set, Settings, World, fingerprint};

use crate::mode::Durability;
use crate::size::size;

/// How often each event may still happen in a life. Heartbeats, snapshots and a leader's end are not limited.
#[derive(Clone, Copy, Debug, Default, Hash)]
struct Budget {
    /// Starts that leave a record, the cluster's first included. One more is decided and checked.
    starts: u8,
    writes: u8,
    /// A follower restarts empty.
    losses: u8,
    /// A directory that was taken out is mounted again, at any address.
    returns: u8,
    /// Two directories exchange their addresses.
    moves: u8,
    /// A follower loses what it has not synced. With any, there are `memory` writes.
    crashes: u8,
    /// `PUT /config`.
    changes: u8,
    /// `--accept-loss`.
    forces: u8,
    /// A follower or a directory of another cluster takes an address.
    foreign: u8,
}

const fn starts(starts: u8) -> Budget {
    Budget {
        starts,
        writes: 1,
        losses: 0,
        returns: 0,
        moves: 0,
        crashes: 0,
        changes: 0,
        forces: 0,
        foreign: 0,
    }
}

/// Whether followers have disks. With both, they alternate at first, and one that restarts empty may be either.
const DISKS: &[bool] = &[true];
const NO_DISKS: &[bool] = &[false];
const MIXED: &[bool] = &[true, false];

#[derive(Default)]
struct Search {
    settings: Vec<Settings>,
    kinds: &'static [bool],
    durability: Durability,
    /// The cluster's first start may be cut short too.
    has_infancy: bool,
    /// Leaders end before their first heartbeat, which leaves room for more followers.
    is_brief: bool,
    seen: HashSet<u64>,
    trail: Vec<Event>,
    decisions: u64,
    /// Starts that went wrong beyond the limit in `members.rs`.
    beyond_limit: u64,
}

impl Search {
    /// `settings` are those that a leader may start with, such as `abc/2 abd/3`. The cluster begins with the first.
    fn new(settings: &str, kinds: &'static [bool]) -> Search {
        let parse = |text: &str| {
            let (list, quorum) = text.split_once('/').unwrap();
            Settings(Set::of(list.bytes().map(|name| usize::from(name - b'a'))), quorum.parse().unwrap())
        };
        let durability = if kinds == DISKS { Durability::Disk } else { Durability::Memory };
        Search { settings: settings.split(' ').map(parse).collect(), kinds, durability, ..Search::default() }
    }

    fn brief(self) -> Search {
        Search { is_brief: true, ..self }
    }

    /// Returns the number of states.
    fn run(mut self, left: Budget) -> usize {
        let last = self.settings.iter().flat_map(|settings| settings.0.iter()).max().unwrap();
        let node = |at: usize| Node {
            id: 100 + at as u64,
            has_disk: self.kinds[at % self.kinds.len()],
            ..Node::default()
        };
        self.starts(
            &World { nodes: (0..=last).map(node).collect(), left, ..World::default() },
            self.settings[0],
        );
        let Search { settings, seen, decisions, beyond_limit, .. } = self;
        println!(
            "{settings:?} {left:?}: {} states, {decisions} decisions, {beyond_limit} beyond the limit",
            seen.len()
        );
        assert!(seen.len() > 10, "the cluster never began");
        seen.len()
    }

    /// Visits the world after an event, unless it was seen before. Returns its fingerprint.
    fn step(&mut self, world: &World, event: Event, change: impl FnOnce(&mut World)) -> u64 {
        let mut world = world.clone();
        change(&mut world);
        world.note_if_whole();

        let id = fingerprint(&world);
        if self.seen.insert(id) {
            self.trail.push(event);
            self.visit(&world);
            self.trail.pop();
        }
        id
    }

    fn visit(&mut self, world: &World) {
        match &world.leader {
            Some(leader) => {
                self.step(world, Event::LeaderStops, |next| next.leader = None);
                if !self.is_brief {
                    self.links(world, leader);
                }
                self.requests(world, leader);
            }
            None => self.settings.clone().into_iter().for_each(|settings| self.starts(world, settings)),
        }
        self.faults(world);
    }

    fn require(&self, holds: bool, otherwise: &str) {
        let life = || self.trail.iter().map(|event| format!("{event:?}")).collect::<Vec<_>>().join("\n");
        assert!(holds, "{otherwise}, after\n{}", life());
    }
}

/// Shows Q27.
#[test]
fn no_life_with_a_neighbour_mixes_the_clusters() {
    for kinds in [NO_DISKS, DISKS] {
        Search::new("abc/2", kinds).run(Budget { foreign: 1, ..starts(2) });
    }
}

/// Shows Q29.
#[test]
fn no_directory_that_returns_vouches_for_its_replacement() {
    Search::new("abc/2", size(DISKS, MIXED)).run(Budget { losses: 1, returns: 1, ..starts(1) });
    Search::new("abc/2", DISKS).brief().run(Budget { losses: 1, returns: 1, ..starts(2) });
}

/// Shows Q11.
#[test]
fn no_series_of_starts_that_are_cut_short_needs_an_operator() {
    Search { has_infancy: true, ..Search::new("abc/2", DISKS) }.brief().run(starts(4));
}

/// Shows Q25.
#[test]
fn no_leader_with_an_old_list_overlooks_an_epoch() {
    Search::new("abc/3 abd/3", DISKS).brief().run(Budget { losses: 2, writes: size(0, 1), ..starts(2) });
}

#[test]
fn followers_may_be_added_before_they_run() {
    Search::new("abc/2 abcde/2", DISKS).brief().run(Budget { writes: 0, ..starts(2) });
}

/// Shows Q13.
#[test]
fn a_forced_start_gives_up_only_what_the_operator_has_named() {
    Search::new("abc/2 abc/1", DISKS).brief().run(Budget { forces: 1, ..starts(size(2, 3)) });
}

/// Shows Q10.
#[test]
fn no_crash_move_or_change_of_w_loses_a_write() {
    for left in [
        Budget { crashes: 2, ..starts(1) },
        Budget { moves: 1, ..starts(1) },
        Budget { changes: 1, ..starts(1) },
    ] {
        Search::new("abc/2", DISKS).run(left);
    }
    // From 2 to 3, the recovery quorum stays as it is. From 1 it shrinks, so older writes need more copies.
    Search::new("abc/1", DISKS).run(Budget { changes: 1, ..starts(1) });
}

/// docs/architecture/2-quorum.md gives these bounds.
#[test]
#[ignore = "needs an optimised build: scripts/release_check.sh search"]
fn millions_of_states() {
    let volumes = |count| Budget { losses: 1, returns: 1, ..starts(count) };
    let searches = [
        (Search::new("abc/2", DISKS), Budget { losses: 2, ..volumes(1) }),
        (Search::new("abc/2", DISKS), Budget { moves: 1, ..volumes(1) }),
        (Search::new("abc/2", DISKS), Budget { changes: 1, ..volumes(1) }),
        (Search::new("abc/2", MIXED), volumes(2)),
        (Search::new("ab/2 abc/2", DISKS), volumes(2)),
        (Search::new("abc/3 abd/3", DISKS), Budget { losses: 2, ..starts(2) }),
        (Search::new("abc/2 abc/1", DISKS), Budget { forces: 1, ..starts(3) }),
        (Search::new("abc/2", DISKS), Budget { crashes: 2, changes: 1, ..starts(1) }),
        (Search::new("abcde/3", DISKS).brief(), volumes(2)),
        (Search::new("abcde/4", DISKS), Budget { changes: 1, ..starts(1) }),
        (Search::new("abc/2 abd/2 ab/1 cd/2", DISKS).brief(), Budget { losses: 1, ..starts(3) }),
        (
            Search::new("abc/2 abd/2", NO_DISKS).brief(),
            Budget { foreign: 1, losses: 1, forces: 1, ..starts(2) },
        ),
    ];
    let states: usize = searches.into_iter().map(|(search, left)| search.run(left)).sum();
    assert!(states > 2_400_000, "only {states} states");
}
