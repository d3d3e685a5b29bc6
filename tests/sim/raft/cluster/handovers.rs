//! Transfers of the leadership: one that succeeds stalls nobody, and after one that fails, writes resume.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use quorate::replication::outcome::MemberError;
use quorate::wire::Cut;
use tokio::time::{Instant, sleep};

use super::{CONVERGENCE, LEASE, Member, Plan, SERVING, Sim, name};
use crate::network::Way;
use crate::seeds;
use crate::size::size;

/// Shorter than every timeout.
const WAIT_MAX: Duration = Duration::from_millis(120);

impl Sim {
    async fn of_voters(seed: u64, members: usize) -> Sim {
        Sim::idle_with(Plan { members, ..Plan::from_seed(seed) }).await
    }

    fn member(&self, nth: usize) -> Member {
        self.places[nth].member().expect("it runs")
    }

    /// Runs `work` next to a busy reader and a writer at each of these members. None may fail or wait long.
    async fn stalls_nobody<T>(&self, at: &[usize], work: impl Future<Output = T>) -> T {
        let client = async |(nth, is_reader): (usize, bool)| {
            loop {
                let member = self.member(nth);
                let begun = Instant::now();
                let version = match is_reader {
                    true => self.read_linearizable(nth, &member, 0).await,
                    false => self.write(nth, &member, 0).await,
                };
                let took = begun.elapsed();
                assert!(
                    version.is_some() && took < WAIT_MAX,
                    "seed {}: n{nth} (a read: {is_reader}) gave {version:?} after {took:?}",
                    self.plan.seed
                );
                sleep(Duration::from_millis(if is_reader { 1 } else { 20 })).await;
            }
        };
        let clients = join_all(at.iter().flat_map(|nth| [(*nth, true), (*nth, false)]).map(client));
        let work = async {
            self.wait(100).await;
            let result = work.await;
            // A request that hangs ends within this.
            sleep(LEASE * 3).await;
            result
        };

        tokio::select! {
            biased;
            result = work => result,
            _ = clients => unreachable!("they never end"),
        }
    }

    async fn writes_resume_at(&self, nth: usize) {
        let deadline = Instant::now() + SERVING;
        while self.write(nth, &self.member(nth), 0).await.is_none() {
            assert!(Instant::now() < deadline, "n{nth} takes no write: {}", self.describe());
            sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Keeps out read rounds of the old and the new leader that wait for each other.
#[test]
fn a_transfer_stalls_neither_readers_nor_writers() {
    for seed in 0..size(3, 20) {
        seeds::run(seed, async {
            let sim = Sim::of_voters(seed, 3).await;
            for (from, to) in [(0, 1), (1, 2)] {
                sim.stalls_nobody(&[0, 1, 2], sim.member(from).raft.transfer_lead(&name(to))).await.unwrap();
                assert_eq!(sim.leader(), Some(to), "seed {seed}");
            }
            sim.heal_and_stop().await;
        });
    }
}

/// Keeps out a transfer that stops all writes until its target has caught up.
#[test]
fn a_transfer_to_a_lagging_member_is_rejected_until_it_has_caught_up() {
    for seed in 0..size(1, 10) {
        seeds::run(seed, async {
            let sim = Sim::of_voters(seed, 3).await;
            let leader = sim.member(0).raft;
            sim.places[2].disk_ms_max.store(50_000, Ordering::Relaxed);
            let rejected = sim.stalls_nobody(&[0, 1], leader.transfer_lead(&name(2))).await;
            assert!(
                matches!(&rejected, Err(MemberError::Unavailable(why)) if why.message.contains("catching up")),
                "seed {seed}: {rejected:?}"
            );

            sim.heal_disks();
            sim.wait_for("it has caught up", CONVERGENCE * 2, || sim.states_are_equal()).await;
            leader.transfer_lead(&name(2)).await.unwrap();
            sim.wait_for("it leads", SERVING, || sim.leader() == Some(2)).await;
            drop(leader);
            sim.heal_and_stop().await;
        });
    }
}

/// Keeps out a last voter that waits for ever for a target that is no member any more.
#[test]
fn writes_resume_after_a_transfer_next_to_the_removal_of_its_target() {
    for seed in 0..size(8, 60) {
        seeds::run(seed, async {
            let sim = Sim::of_voters(seed, if seed % 4 == 3 { 3 } else { 2 }).await;
            let leader = sim.member(0).raft;
            let target = name(1);
            let transfer = async {
                sleep(Duration::from_millis(seed / 4 % 3)).await;
                leader.transfer_lead(&target).await
            };
            let (removed, transferred) = futures::join!(leader.remove_member(&target), transfer);
            assert!(removed.is_ok() || transferred.is_ok(), "seed {seed}: {removed:?}, {transferred:?}");

            sim.writes_resume_at(0).await;
            for nth in sim.running() {
                sim.kill(nth).await;
            }
        });
    }
}

/// Keeps out a leader that never stands again, although no other member can win.
#[test]
fn writes_resume_after_a_transfer_to_a_member_that_cannot_call_its_leader() {
    for seed in 0..size(2, 20) {
        seeds::run(seed, async {
            let sim = Sim::of_voters(seed, 3).await;
            sim.kill(2).await;
            sim.network.cut_calls(&sim.places[1].url(), &sim.places[0].url(), Cut::To);
            sim.member(0).raft.transfer_lead(&name(1)).await.unwrap();
            sim.writes_resume_at(0).await;
            sim.heal_and_stop().await;
        });
    }
}

/// Keeps out a leader that stands against its target too early.
#[test]
fn a_distant_target_takes_over() {
    for seed in 0..size(2, 20) {
        seeds::run(seed, async {
            let sim = Sim::of_voters(seed, 3).await;
            sim.network.set_way(Way { round_trip: Duration::from_millis(120), ..Way::default() });
            sleep(LEASE * 3).await;
            sim.member(0).raft.transfer_lead(&name(1)).await.unwrap();
            sim.writes_resume_at(0).await;
            assert_eq!(sim.leader(), Some(1), "seed {seed}");
            sim.heal_and_stop().await;
        });
    }
}

/// Keeps out a write that its client had given up, and that replaced the client's next, acknowledged one.
#[test]
fn writes_that_wait_for_a_leader_keep_their_order() {
    for seed in 0..size(8, 40) {
        seeds::run(seed, async {
            let sim = Sim::of_voters(seed, 3).await;
            for other in [0, 1] {
                sim.network.cut(&sim.places[2].url(), &sim.places[other].url());
                sim.network.cut(&sim.places[other].url(), &sim.places[2].url());
            }
            sleep(LEASE * 3).await;

            let write = async |nth: u64| {
                sleep(Duration::from_millis(nth * 23)).await;
                sim.write(2, &sim.member(2), 0).await.expect("it is acknowledged")
            };
            let mend = async {
                sleep(Duration::from_millis(100 + seed)).await;
                sim.network.mend();
            };
            let (versions, ()) = futures::join!(join_all((0..4).map(write)), mend);
            assert!(versions.is_sorted(), "seed {seed}: {versions:?}");
            sim.heal_and_stop().await;
        });
    }
}
