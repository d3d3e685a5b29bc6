//! The loss of a leader without other faults: how soon it is replaced, and that it is not replaced during its lease.

use std::time::Duration;

use futures::future::join_all;
use quorate::replication::outcome::{ReadError, ReadOptions};
use tokio::time::{Instant, sleep};

use super::{CONVERGENCE, HEARTBEAT, LEASE, LONG_WRITE_TIMEOUT, Plan, Sim};
use crate::network::Way;
use crate::past::key_name;
use crate::seeds;
use crate::size::size;

impl Sim {
    /// An idle cluster that member 0 leads, at a random moment between two heartbeats.
    async fn idle(seed: u64, first_lease: Duration) -> Sim {
        Sim::idle_with(Plan { first_lease, ..Plan::from_seed(seed) }).await
    }

    pub(super) async fn idle_with(plan: Plan) -> Sim {
        let seed = plan.seed;
        let sim = Sim::new(Plan {
            batch_max_bytes: 1 << 20,
            write_timeout: LONG_WRITE_TIMEOUT,
            way: Way::default(),
            has_past: false,
            ..plan
        });
        sim.form().await;
        sim.wait_for("all know the members", CONVERGENCE, || sim.is_whole_everywhere()).await;
        sim.write_at_followers().await;
        sleep(LEASE + HEARTBEAT.mul_f64(sim.draw(fastrand::Rng::f64))).await;
        assert_eq!(sim.leader(), Some(0), "seed {seed}");
        sim
    }

    /// Writes key 0 at every member but the first. Returns when the earliest write was acknowledged.
    async fn write_at_followers(&self) -> Instant {
        let writes = (1..self.places.len()).map(async |nth| {
            let member = self.places[nth].member().expect("it runs");
            assert!(self.write(nth, &member, 0).await.is_some(), "n{nth} fails a write: {}", self.describe());
            Instant::now()
        });
        join_all(writes).await.into_iter().min().expect("there are followers")
    }

    async fn read_on_first_lease(&self) -> Result<(), ReadError> {
        let raft = self.places[0].member().expect("it runs").raft;
        let options = ReadOptions { is_linearizable: true, ..ReadOptions::default() };
        raft.read_on_lease(&key_name(0), options).await.map(drop)
    }

    pub(super) async fn heal_and_stop(self) {
        self.heal().await;
        self.wait_for("all hold the same", CONVERGENCE, || self.is_whole() && self.states_are_equal()).await;
        self.stop().await;
    }
}

async fn failover_time(seed: u64, is_killed: bool) -> Duration {
    let sim = Sim::idle(seed, LEASE).await;
    let failed_at = Instant::now();
    let failure = async {
        match is_killed {
            true => sim.kill(0).await,
            false => sim.network.pause(&sim.places[0].url()),
        }
    };
    let ((), written_at) = futures::join!(failure, sim.write_at_followers());
    sim.heal_and_stop().await;
    written_at - failed_at
}

#[test]
fn the_median_failover_takes_little_more_than_the_lease() {
    for is_killed in [true, false] {
        let mut times: Vec<Duration> =
            (0..size(5, 21)).map(|seed| seeds::run(seed, failover_time(seed, is_killed))).collect();
        times.sort();
        assert!(times[times.len() / 2] <= Duration::from_millis(350), "killed: {is_killed}, {times:?}");
    }
}

#[test]
fn neither_a_short_silence_nor_a_paused_follower_deposes_the_leader() {
    for seed in 0..size(2, 10) {
        seeds::run(seed, async {
            let sim = Sim::idle(seed, LEASE).await;
            let term = || sim.places[0].member().expect("it runs").term_and_id().0;
            let before = term();
            for (nth, place) in sim.places.iter().enumerate() {
                sim.network.pause(&place.url());
                // The leader's silence began with its last heartbeat, which may have been a tick late.
                sleep(if nth == 0 { LEASE - HEARTBEAT * 3 / 2 } else { LEASE * 3 / 2 }).await;
                sim.network.resume_all();
                sleep(LEASE * 2).await;
                assert_eq!((sim.leader(), term()), (Some(0), before), "seed {seed}: n{nth} was paused");
            }
            sim.heal_and_stop().await;
        });
    }
}

/// In the mixed cluster, the followers elect another leader long before the first one's own lease would end.
/// Shows R56.
#[test]
fn a_replaced_leader_serves_no_lease_read() {
    for seed in 0..size(4, 20) {
        seeds::run(seed, async {
            let is_mixed = seed % 2 == 1;
            let sim = Sim::idle(seed, if is_mixed { LEASE * 3 } else { LEASE }).await;
            // Only its messages are held up: it runs on, and learns of no election.
            sim.network.pause(&sim.places[0].url());
            if !is_mixed {
                sim.read_on_first_lease().await.expect("its lease is in effect");
            }
            sim.write_at_followers().await;
            let read = sim.read_on_first_lease().await;
            assert!(matches!(read, Err(ReadError::Unavailable(_))), "seed {seed}: a stale read: {read:?}");
            sim.heal_and_stop().await;
        });
    }
}
