//! Progress during partial and one-way partitions: in any weather among the other faults, and within a bound in scenarios of its own.

use std::io::Write;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use quorate::address::PeerUrl;
use quorate::wire::Cut;
use tokio::time::{Instant, sleep};

use super::{CONVERGENCE, KEYS, Place, Plan, Sim, data_of, name};
use crate::network::Way;
use crate::partition::Partition;
use crate::seeds::{self, Outcome};
use crate::size::size;

/// From the beginning of a partition until a write is acknowledged, at most, with the default timeouts.
const RECOVERY_MAX: Duration = Duration::from_secs(3);
/// From then on the leader must stay for this long: several times what it takes to replace one.
const STABLE: Duration = Duration::from_secs(3);

/// The kinds of partition, as the leader sees them.
#[derive(Clone, Copy, Debug)]
enum Shape {
    /// It is linked to one follower, which is part of the only connected majority.
    Bridge,
    /// The same, but its requests still reach everybody.
    BridgeOfResponses,
    ResponsesLost,
    RequestsLost,
    /// Its own calls work, and nobody can call it.
    Firewalled,
    ReceivesNothing,
    SendsNothing,
    /// It is the end of a chain.
    Chain,
    /// All are linked to one follower, and to nobody else.
    Star,
    /// Some majority is connected.
    Random,
}

const SHAPES: [Shape; 10] = [
    Shape::Bridge,
    Shape::BridgeOfResponses,
    Shape::ResponsesLost,
    Shape::RequestsLost,
    Shape::Firewalled,
    Shape::ReceivesNothing,
    Shape::SendsNothing,
    Shape::Chain,
    Shape::Star,
    Shape::Random,
];

impl Shape {
    /// The partition of these voters, of which 0 leads, and those of which at least one must accept writes.
    fn draw(self, rng: &mut fastrand::Rng, voters: usize) -> (Partition, Vec<usize>) {
        let (mut partition, followers) = (Partition::default(), 1..voters);
        let mut majority: Vec<usize> = (1..=voters / 2 + 1).collect();
        match self {
            Shape::Bridge => (2..voters).for_each(|other| partition.cut_link(0, other)),
            Shape::BridgeOfResponses => {
                (2..voters).for_each(|other| partition.cut_calls(0, other, Cut::From))
            }
            Shape::ResponsesLost => followers.for_each(|other| partition.cut_calls(0, other, Cut::From)),
            Shape::RequestsLost => followers.for_each(|other| partition.cut_calls(0, other, Cut::To)),
            Shape::Firewalled => followers.for_each(|other| partition.cut_calls(other, 0, Cut::To)),
            Shape::ReceivesNothing => followers.for_each(|other| partition.cut_packets(other, 0)),
            Shape::SendsNothing => followers.for_each(|other| partition.cut_packets(0, other)),
            Shape::Chain => partition = Partition::keeping(voters, |a, b| a + 1 == b),
            Shape::Star => partition = Partition::keeping(voters, |a, b| a == 1 || b == 1),
            Shape::Random => (partition, majority) = around_a_majority(rng, voters, voters),
        }
        (partition, majority)
    }
}

/// A random partition of `nodes`, and a majority that is connected in it. The voters come first.
fn around_a_majority(rng: &mut fastrand::Rng, voters: usize, nodes: usize) -> (Partition, Vec<usize>) {
    let majority = rng.choose_multiple(0..voters, voters / 2 + 1);
    (Partition::draw(rng, nodes, |a, b| majority.contains(&a) && majority.contains(&b)), majority)
}

impl Sim {
    /// Cuts calls at random, except within some majority, which must go on meanwhile.
    pub(super) async fn cut_partially(&self) {
        // A member that has moved is found through others, which may be cut off.
        if !self.is_whole_everywhere() || !self.addresses_are_right() {
            return;
        }
        let (partition, majority) =
            self.draw(|rng| around_a_majority(rng, self.plan.members, self.places.len()));
        self.trace(format!("{partition:?}"));
        partition.begin(&self.network, &self.places.iter().map(Place::url).collect::<Vec<_>>());
        self.wait(900).await;
        // Not each of them needs to be connected with the leader.
        self.goes_on(&majority, majority.len()).await;
        self.network.count("majority goes on in a partial partition");
        self.network.mend();
        self.trace("mended".into());
    }

    /// Lets a follower join again, and returns it as soon as the leader lists it as a learner.
    async fn make_learner(&self) -> usize {
        let leader = self.leader().expect("a whole cluster has a leader");
        let nth = (leader + 1) % self.places.len();
        let raft = self.places[leader].member().expect("it leads").raft;
        raft.remove_member(&name(nth)).await.expect("nothing is broken");
        self.kill(nth).await;
        std::fs::remove_dir_all(&self.places[nth].folder).expect("nobody uses it");
        self.start(nth, false).await;
        let deadline = Instant::now() + CONVERGENCE;
        while raft.members().iter().all(|member| member.is_voter) {
            assert!(Instant::now() < deadline, "nobody joins: {}", self.describe());
            sleep(Duration::from_millis(1)).await;
        }
        nth
    }

    /// Writes at a member until `end`. Returns when the first write was acknowledged, if one was.
    async fn write_until(&self, nth: usize, end: Instant) -> Option<Instant> {
        let (member, mut first) = (self.places[nth].member()?, None);
        while Instant::now() < end {
            if self.write(nth, &member, nth % KEYS).await.is_some() {
                first.get_or_insert_with(Instant::now);
            }
            sleep(Duration::from_millis(150)).await;
        }
        first
    }
}

/// Returns the time until the majority acknowledged a write, too.
async fn run(seed: u64, verbose: bool) -> (Outcome, Duration) {
    // Each shape comes with three and five voters, with and without a learner.
    let (shape, variant) = (SHAPES[seed as usize % SHAPES.len()], seed / SHAPES.len() as u64);
    let (voters, has_learner) = ([5, 3][variant as usize % 2], variant % 4 >= 2);
    let sim = Sim::new(Plan {
        members: voters + usize::from(has_learner),
        batch_max_bytes: 1 << 20,
        write_timeout: Duration::from_secs(2),
        way: Way::default(),
        has_past: false,
        verbose,
        ..Plan::from_seed(seed)
    });
    sim.form().await;
    sim.wait_for("all know the members", CONVERGENCE, || sim.is_whole_everywhere()).await;
    assert!(sim.write_everywhere_once().await, "seed {seed}: a whole cluster rejects a write");
    let learner = if has_learner { Some(sim.make_learner().await) } else { None };

    // The leader comes first. The learner comes last and is connected with all: it must not count for the leader's majority.
    let leader = sim.leader().expect("nothing is broken");
    let mut order: Vec<usize> = (0..sim.places.len()).collect();
    order.sort_by_key(|nth| (*nth != leader, Some(*nth) == learner));
    let urls: Vec<PeerUrl> = order.iter().map(|nth| sim.places[*nth].url()).collect();
    let (partition, mut majority) = sim.draw(|rng| shape.draw(rng, voters));
    // Once it votes, a majority needs one more member.
    majority.extend(learner.map(|_| voters));
    sim.trace(format!("{shape:?} of {order:?}: {partition:?}"));
    partition.begin(&sim.network, &urls);
    let begun = Instant::now();
    let killed = (voters == 5 && matches!(shape, Shape::Bridge | Shape::BridgeOfResponses)).then(|| order[4]);
    if let Some(nth) = killed {
        sim.kill(nth).await;
    }

    // Writes at the old leader leave entries that it sends again and again, and logs of different lengths.
    let writers = order.iter().map(|nth| sim.write_until(*nth, begun + RECOVERY_MAX));
    let acknowledged = join_all(writers).await;
    let took = majority.iter().filter_map(|at| acknowledged[*at]).min().map(|at| at - begun);
    let took = took.filter(|took| *took <= RECOVERY_MAX);
    let took =
        took.unwrap_or_else(|| panic!("{shape:?}: no write in time at {acknowledged:?}: {}", sim.describe()));

    let leadership = || sim.leader().and_then(|nth| Some((nth, sim.places[nth].member()?.term_and_id().0)));
    let (leader, term) = leadership().expect("it has acknowledged a write");
    let leader_at = order.iter().position(|nth| *nth == leader).expect("all are in it");
    let end = Instant::now() + STABLE;
    let clients = order[..voters].iter().enumerate().map(async |(at, nth)| {
        let Some(member) = sim.places[*nth].member() else { return };
        while Instant::now() < end {
            let written = sim.write(*nth, &member, nth % KEYS).await;
            let read = sim.read_linearizable(*nth, &member, nth % KEYS).await;
            if partition.connects(at, leader_at) {
                assert!(written.and(read).is_some(), "{shape:?}: n{nth} does not serve: {}", sim.describe());
            } else if written.is_none() {
                sim.network.count("writes that fail away from the leader");
            }
            sleep(Duration::from_millis(400)).await;
        }
    });
    join_all(clients).await;
    assert_eq!(leadership(), Some((leader, term)), "seed {seed}: {shape:?}: the leader does not stay");
    sim.network.count(if leader_at == 0 { "leaders kept" } else { "leaders replaced" });

    sim.heal().await;
    sim.wait_for("all hold the same", CONVERGENCE, || sim.is_whole() && sim.states_are_equal()).await;
    let raft = sim.places[0].member().expect("healed").raft;
    sim.inner.lock().oracle.judge(raft.version(), &data_of(&raft).expect("a member"));
    drop(raft);
    sim.stop().await;
    (Outcome { counts: sim.network.counts(), trace: Vec::new() }, took)
}

/// Keeps out a leader that cannot serve, and whose heartbeats keep a connected majority from electing another one.
/// Shows R55.
#[test]
fn a_connected_majority_writes_within_three_seconds() {
    let must_happen = ["leaders kept", "leaders replaced", "writes that fail away from the leader"];
    let slowest_ms = AtomicU64::new(0);
    seeds::run_all("raft", size(1, 4) * SHAPES.len() as u64, &must_happen, |seed, verbose| {
        let (outcome, took) = seeds::run(seed, run(seed, verbose));
        slowest_ms.fetch_max(took.as_millis() as u64, Ordering::Relaxed);
        outcome
    });
    let _ = writeln!(std::io::stderr(), "simulation: the slowest first write took {slowest_ms:?} ms");
}
