//! Expiry is on time: when many keys are due at once, and while one node after the other restarts.

use std::time::Duration;

use crate::node::Node as _;
use quorate::mode::Durability;
use quorate::replication::outcome::Write;
use quorate::store::{Change, Ttl, Value};
use tokio::time::{Instant, sleep, sleep_until};

use super::{CONVERGENCE, LeaderHandle, Plan, Sim};
use crate::disk;
use crate::expiry::{BURST_KEYS, burst};
use crate::network::Way;
use crate::seeds::{self, Outcome};
use crate::transactions::TransactionRequest;

impl Sim {
    pub(super) fn calm(seed: u64, way: Way, disks: Option<Durability>) -> Sim {
        let sim = Sim::new(Plan {
            followers: 2,
            write_quorum: 1,
            settings_change: None,
            backlog_max_bytes: 64 << 20,
            batch_max_bytes: 1 << 20,
            max_tail: 65_536,
            max_delay: Duration::from_millis(1),
            past_from: None,
            way,
            disks,
            ..Plan::from_seed(seed)
        });
        sim.network.set_way(way);
        sim.start_leader();
        sim
    }

    pub(super) async fn once_whole(&self) -> LeaderHandle {
        let deadline = Instant::now() + CONVERGENCE;
        loop {
            assert!(Instant::now() < deadline, "the cluster is not whole");
            match self.whole_leader() {
                Some(leader) => return leader,
                None => sleep(Duration::from_millis(10)).await,
            }
        }
    }

    pub(super) async fn end(self) -> Outcome {
        let counts = self.network.counts();
        self.stop().await;
        Outcome { counts, trace: Vec::new() }
    }
}

pub(super) fn count_keys(leader: &LeaderHandle) -> usize {
    leader.quorum.page("", None, usize::MAX).expect("it serves").len()
}

/// Keeps out 128 deletes per round trip.
/// Shows G15.
#[test]
fn a_burst_of_quorum_keys_expires_within_a_second() {
    seeds::run(1, async {
        let sim = Sim::calm(1, Way { round_trip: Duration::from_millis(20), bytes_per_second: 0 }, None);
        let (leader, ttl) = (sim.once_whole().await, Duration::from_secs(3));
        let due_at = Instant::now() + ttl;
        let request = TransactionRequest { transaction: burst(ttl).into(), quorum: None };
        request.send(|request| leader.quorum.submit(request)).await.expect("it is calm");
        sleep_until(due_at - Duration::from_millis(1)).await;
        assert_eq!(count_keys(&leader), BURST_KEYS);
        sleep_until(due_at + Duration::from_secs(1)).await;
        assert_eq!(count_keys(&leader), 0);
        sim.end().await
    });
}

/// Keeps out a TTL that starts over with each leader, or with each snapshot that a follower gets.
/// Shows G15.
#[test]
fn the_time_left_outlives_every_node() {
    seeds::run(2, async {
        let sim = Sim::calm(2, Way::default(), None);
        let (mut leader, ttl) = (sim.once_whole().await, Duration::from_secs(60));
        let change = Change::Put { value: Value::from_json_text("1"), ttl: Ttl::new(ttl) };
        let due_at = Instant::now() + ttl;
        let write = Write { key: "k".into(), change, quorum: None, if_version: None, is_traced: false };
        leader.quorum.write(write).await.expect("it is calm");
        for _ in 0..3 {
            for url in leader.members.clone() {
                sleep(Duration::from_secs(2)).await;
                sim.start_follower(&url);
                sim.once_whole().await;
            }
            sim.kill_leader(leader).await;
            sleep(Duration::from_secs(2)).await;
            sim.start_leader();
            leader = sim.once_whole().await;
        }
        sleep_until(due_at - Duration::from_millis(1)).await;
        assert_eq!(count_keys(&leader), 1);
        sleep_until(due_at + Duration::from_secs(1)).await;
        assert_eq!(count_keys(&leader), 0);
        sim.end().await
    });
}

impl Sim {
    /// A cluster with disks, and the key `k` with this TTL. Returns the time at which the key is due.
    async fn with_expiring_key(seed: u64, ttl: Duration) -> (Sim, Instant) {
        let sim = Sim::calm(seed, Way::default(), Some(Durability::Disk));
        sim.start_missing_followers(sim.pool.iter()).await;

        let change = Change::Put { value: Value::from_json_text("1"), ttl: Ttl::new(ttl) };
        let write = Write { key: "k".into(), change, quorum: None, if_version: None, is_traced: false };
        let leader = sim.once_whole().await;
        let due_at = Instant::now() + ttl;
        leader.quorum.write(write).await.expect("it is calm");
        (sim, due_at)
    }

    /// The same, once each follower has saved the key's age.
    async fn with_aged_key(seed: u64, ttl: Duration) -> (Sim, Instant) {
        let started = Sim::with_expiring_key(seed, ttl).await;
        sleep(Duration::from_secs(1)).await;
        started
    }

    /// Kills the leader and these followers, and starts them again after `downtime`.
    async fn interrupt(&self, followers: &[usize], downtime: Duration) -> LeaderHandle {
        let leader = self.once_whole().await;
        let urls = Vec::from_iter(followers.iter().map(|nth| leader.members[*nth].clone()));
        self.kill_leader(leader).await;
        for url in &urls {
            disk::keep_power(&self.directory(url));
            self.crash(url);
        }

        // A follower that restarts without a leader must not forget when it last had one.
        for _ in 0..2 {
            sleep(downtime / 4).await;
            for url in &urls {
                self.start_on_disk(url).await;
            }
            sleep(downtime / 4).await;
            urls.iter().for_each(|url| disk::keep_power(&self.directory(url)));
        }
        for url in &urls {
            self.start_on_disk(url).await;
        }

        self.start_leader();
        self.once_whole().await
    }
}

async fn assert_expires_at(leader: &LeaderHandle, due_at: Instant) {
    sleep_until(due_at - Duration::from_millis(1)).await;
    assert_eq!(count_keys(leader), 1);
    sleep_until(due_at + Duration::from_secs(1)).await;
    assert_eq!(count_keys(leader), 0);
}

/// Keeps out a TTL that stands still while all nodes are down, or counts that time twice.
/// Shows G15.
#[test]
fn the_downtime_of_all_quorum_nodes_counts_once() {
    seeds::run(3, async {
        let (sim, due_at) = Sim::with_aged_key(3, Duration::from_secs(60)).await;
        sim.interrupt(&[0, 1], Duration::from_secs(20)).await;
        sleep(Duration::from_secs(1)).await;
        let leader = sim.interrupt(&[0, 1], Duration::from_secs(20)).await;
        assert_expires_at(&leader, due_at).await;
        sim.end().await
    });
}

/// Keeps out one wrong clock that expires all keys, whether the other follower has kept running or not.
/// Shows G15.
#[test]
fn one_follower_whose_clock_jumps_ahead_expires_no_key() {
    for restarted in [&[0][..], &[0, 1]] {
        seeds::run(4, async {
            let (sim, due_at) = Sim::with_aged_key(4, Duration::from_secs(60)).await;
            let wrong = sim.once_whole().await.members[0].clone();
            sim.inner.lock().clocks_ahead_ms.insert(wrong, 3_600_000);

            let leader = sim.interrupt(restarted, Duration::from_secs(20)).await;
            assert_expires_at(&leader, due_at).await;
            sim.end().await
        });
    }
}

/// Keeps out a follower that was stopped before any key had a TTL, and cancels the downtime of the others.
/// Shows G15.
#[test]
fn a_follower_that_has_saved_no_ages_leaves_the_downtime_to_the_others() {
    seeds::run(5, async {
        let (sim, due_at) = Sim::with_aged_key(5, Duration::from_secs(60)).await;
        let unaware = sim.once_whole().await.members[0].clone();
        std::fs::remove_file(sim.directory(&unaware).join("ages")).expect("it has saved them");

        let leader = sim.interrupt(&[0, 1], Duration::from_secs(20)).await;
        assert_expires_at(&leader, due_at).await;
        sim.end().await
    });
}

/// Keeps out a TTL that starts over because no follower has saved the key's age, also if one clock is wrong.
/// Shows G15.
#[test]
fn the_downtime_counts_for_a_key_that_was_written_just_before_all_quorum_nodes_crashed() {
    for ahead_ms in [0, 3_600_000] {
        seeds::run(6, async {
            let (sim, due_at) = Sim::with_expiring_key(6, Duration::from_secs(60)).await;
            let wrong = sim.once_whole().await.members[0].clone();
            sim.inner.lock().clocks_ahead_ms.insert(wrong, ahead_ms);

            let leader = sim.interrupt(&[0, 1], Duration::from_secs(20)).await;
            assert_expires_at(&leader, due_at).await;
            sim.end().await
        });
    }
}
