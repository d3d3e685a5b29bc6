//! Expiry is on time: when many keys are due at once, and while members restart, are replaced and take turns to lead.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::node::Node as _;
use quorate::replication::outcome::{ReadError, ReadOptions};
use quorate::store::{Change, LeaseId, Transaction, TransactionOp, Ttl, Value};
use tokio::time::{Instant, sleep, sleep_until};

use super::{CONVERGENCE, Plan, Sim, name};
use crate::expiry::{BURST_KEYS, burst};
use crate::network::Way;
use crate::seeds::{self, Outcome};
use crate::size::size;
use crate::transactions::TransactionRequest;

impl Sim {
    async fn calm(seed: u64, way: Way) -> Sim {
        let plan =
            Plan { members: 3, batch_max_bytes: 1 << 20, has_past: false, way, ..Plan::from_seed(seed) };
        let sim = Sim::new(plan);
        sim.network.set_way(way);
        sim.form().await;
        sim
    }

    async fn commit(&self, transaction: Transaction) {
        let leader = self.leader().and_then(|nth| self.places[nth].member()).expect("a leader");
        let request = TransactionRequest { transaction: transaction.into(), quorum: None };
        request.send(|request| leader.raft.submit(request)).await.expect("it is calm");
    }

    /// The keys with a prefix at the leader, once there is one that serves.
    async fn count_keys(&self, prefix: &str) -> usize {
        let count = || {
            let leader = self.places[self.leader()?].member()?;
            Some(leader.raft.page(prefix, None, usize::MAX).ok()?.len())
        };
        self.wait_for("a leader serves", CONVERGENCE, || count().is_some()).await;
        count().unwrap_or_default()
    }

    async fn write_expiring(&self, key: &str, ttl: Duration) {
        let change = Change::Put { value: Value::from_json_text("1"), ttl: Ttl::new(ttl) };
        let then = vec![TransactionOp::Change { key: key.into(), change }];
        self.commit(Transaction { then, ..Transaction::default() }).await;
    }

    /// Kills these members, and starts them again after `downtime`. Their disks keep their power.
    async fn interrupt(&self, members: &[usize], downtime: Duration) {
        for nth in members {
            crate::disk::keep_power(&self.places[*nth].folder);
            self.kill(*nth).await;
        }
        sleep(downtime).await;
        for nth in members {
            self.start(*nth, false).await;
        }
    }

    /// Writes the key `leased` with a new lease.
    async fn write_leased(&self, ttl: Duration) {
        let lease = LeaseId::new(Ttl::new(ttl).expect("in range"), 7);
        let mut write = lease.renewal(false);
        write.change_with(lease, "leased".into(), Change::put(Value::from_json_text("1")));
        write.comparisons.clear();
        self.commit(write).await;
    }

    async fn end(self) -> Outcome {
        self.stop().await;
        Outcome { counts: self.network.counts(), trace: Vec::new() }
    }
}

/// Keeps out 128 deletes per round trip, and a lock that waits behind them.
/// Shows G15.
#[test]
fn a_burst_of_raft_keys_expires_within_a_second_and_leases_first() {
    seeds::run(1, async {
        let sim = Sim::calm(1, Way { round_trip: Duration::from_millis(20), bytes_per_second: 0 }).await;
        let ttl = Duration::from_secs(3);
        sim.commit(burst(ttl)).await;
        let due_at = Instant::now() + ttl;
        sim.write_leased(ttl).await;
        sleep_until(due_at - Duration::from_millis(100)).await;
        assert_eq!(sim.count_keys("burst").await, BURST_KEYS);
        sleep_until(due_at + Duration::from_millis(200)).await;
        assert!(sim.count_keys("leased").await == 0 && sim.count_keys("burst").await > 0);
        sleep_until(due_at + Duration::from_secs(1)).await;
        assert_eq!(sim.count_keys("burst").await, 0);
        sim.end().await
    });
}

async fn outlive(seed: u64) -> Outcome {
    let sim = Sim::calm(seed, Way::default()).await;
    let (ttl, begun) = (Duration::from_secs(12), Instant::now());
    sim.write_expiring("l", ttl).await;
    sim.write_leased(ttl).await;
    // A look at the clock and a retry, and the time that nobody could count.
    let mut late_max = Duration::from_secs(1);
    loop {
        for _ in 0..20 {
            let left = sim.count_keys("l").await;
            assert!(left == 2 || begun.elapsed() >= ttl, "seed {seed}: expired after {:?}", begun.elapsed());
            if left == 0 {
                return sim.end().await;
            }
            assert!(
                begun.elapsed() <= ttl + late_max,
                "seed {seed}: {left} left after {:?}",
                begun.elapsed()
            );
            sleep(Duration::from_millis(100)).await;
        }
        let (leader, failed_at) = (sim.leader().expect("it has just served"), Instant::now());
        match seed % 4 {
            0 => sim.hand_over(leader).await,
            1 => sim.restart(&[leader], "leader restart").await,
            2 => {
                // `ages` is not synced, so a power cut of all may make keys later than this test allows.
                sim.network.count("restart of all");
                for nth in 0..3 {
                    crate::disk::keep_power(&sim.places[nth].folder);
                    sim.kill(nth).await;
                }
                sim.wait(600).await;
                for nth in 0..3 {
                    sim.start(nth, false).await;
                }
            }
            _ => {
                sim.replace_somebody(false).await;
                sim.wait_for("it has joined", CONVERGENCE, || sim.is_whole()).await;
                sleep(Duration::from_millis(600)).await;
                sim.hand_over(leader).await;
            }
        }
        sim.count_keys("l").await;
        match seed % 4 {
            // Since the last save, and while all were down.
            2 => late_max += Duration::from_millis(500) + failed_at.elapsed(),
            _ if begun.elapsed() >= ttl => late_max += failed_at.elapsed() * 2,
            _ => {}
        }
        assert!(late_max < ttl, "seed {seed}: so much time that a TTL could start over");
    }
}

/// Keeps out a TTL or a lease that starts over at each restart or election, and so never ends.
/// Shows G15.
#[test]
fn the_time_left_outlives_restarts_elections_and_members() {
    let must_happen = ["lead handed over", "leader restart", "restart of all", "member wiped"];
    seeds::run_all("raft", size(4, 12), &must_happen, |seed, _| seeds::run(seed, outlive(seed)));
}

/// Its client could not renew it meanwhile.
/// Shows G15.
#[test]
fn a_lease_can_be_renewed_after_an_outage_longer_than_its_ttl() {
    seeds::run_all("raft", size(3, 6), &[], |seed, _| {
        seeds::run(seed, async move {
            let (sim, ttl) = (Sim::calm(seed, Way::default()).await, Duration::from_secs(6));
            sim.write_leased(ttl).await;
            sleep(Duration::from_secs(1)).await;
            let victims = [seed as usize % 3, (seed as usize + 1) % 3];
            for nth in victims {
                sim.kill(nth).await;
            }
            sleep(ttl * 3).await;
            for nth in victims {
                sim.start(nth, false).await;
            }
            sim.count_keys("leased").await;
            sleep(ttl / 2).await;
            assert_eq!(sim.count_keys("leased").await, 1, "seed {seed}");
            sleep(ttl / 2 + Duration::from_secs(1)).await;
            assert_eq!(sim.count_keys("leased").await, 0, "seed {seed}");
            sim.end().await
        })
    });
}

/// Keeps out a TTL that stands still while all members are down, and a lease that ends before its client could
/// renew it, also under the next leader.
/// Shows G15.
#[test]
fn the_downtime_of_all_members_counts_and_leases_keep_their_grace() {
    seeds::run_all("raft", size(3, 12), &[], |seed, _| {
        seeds::run(seed, async move {
            let sim = Sim::calm(seed, Way::default()).await;
            let due_at = Instant::now() + Duration::from_secs(60);
            sim.write_expiring("long", Duration::from_secs(60)).await;
            sim.write_expiring("short", Duration::from_secs(15)).await;
            sim.write_leased(Duration::from_secs(10)).await;
            sleep(Duration::from_secs(1)).await;

            sim.interrupt(&[0, 1, 2], Duration::from_secs(20)).await;
            // Not even the first response shows the key, at any member.
            let linearizable = ReadOptions { is_linearizable: true, ..ReadOptions::default() };
            let member = sim.places[seed as usize % 3].member().expect("it runs");
            loop {
                match member.raft.read("short", linearizable).await {
                    Err(ReadError::KeyNotFound) => break,
                    Err(_) => sleep(Duration::from_millis(1)).await,
                    Ok(found) => panic!("seed {seed}: {found:?}"),
                }
            }
            let returned = Instant::now();

            sleep(Duration::from_secs(2)).await;
            sim.hand_over(sim.leader().expect("it has just served")).await;
            sleep_until(returned + Duration::from_secs(9)).await;
            assert_eq!(sim.count_keys("leased").await, 1, "seed {seed}");
            sleep_until(returned + Duration::from_secs(12)).await;
            assert_eq!(sim.count_keys("leased").await, 0, "seed {seed}");

            sleep_until(due_at - Duration::from_millis(1)).await;
            assert_eq!(sim.count_keys("long").await, 1, "seed {seed}");
            sleep_until(due_at + Duration::from_secs(1)).await;
            assert_eq!(sim.count_keys("long").await, 0, "seed {seed}");
            sim.end().await
        })
    });
}

/// Keeps out a wrong clock that passes because the only other member had been down for longer than the key's TTL.
/// Shows G15.
#[test]
fn a_member_that_was_down_for_long_still_checks_the_leaders_clock() {
    seeds::run(2, async {
        let sim = Sim::calm(2, Way::default()).await;
        sim.write_expiring("other", Duration::from_hours(1)).await;
        let wrong = sim.leader().expect("it has just served");
        let stale = (wrong + 1) % 3;
        sim.kill(stale).await;
        sleep(Duration::from_secs(20)).await;

        sim.write_expiring("k", Duration::from_secs(15)).await;
        sim.kill((wrong + 2) % 3).await;
        sim.kill(wrong).await;
        sim.places[wrong].clock_ahead_ms.store(3_600_000, Ordering::Relaxed);
        for nth in [wrong, stale] {
            sim.start(nth, false).await;
        }
        sleep(Duration::from_secs(5)).await;
        assert_eq!((sim.count_keys("k").await, sim.leader()), (1, Some(wrong)));

        sim.start((wrong + 2) % 3, false).await;
        sleep(Duration::from_secs(2)).await;
        sim.end().await
    });
}

/// Keeps out a restart that keeps the age of a lease, but forgets that an outage has spared it.
/// Shows G15.
#[test]
fn the_grace_of_leases_outlasts_a_second_restart() {
    seeds::run_all("raft", size(2, 6), &[], |seed, _| {
        seeds::run(seed, async move {
            let sim = Sim::calm(seed, Way::default()).await;
            sim.write_leased(Duration::from_secs(10)).await;
            sim.interrupt(&[0, 1, 2], Duration::from_secs(12)).await;
            assert_eq!(sim.count_keys("leased").await, 1, "seed {seed}");
            let returned = Instant::now();

            sleep(Duration::from_secs(1)).await;
            sim.interrupt(&[0, 1, 2], Duration::ZERO).await;
            sleep_until(returned + Duration::from_secs(9)).await;
            assert_eq!(sim.count_keys("leased").await, 1, "seed {seed}");
            sleep_until(returned + Duration::from_secs(14)).await;
            assert_eq!(sim.count_keys("leased").await, 0, "seed {seed}");
            sim.end().await
        })
    });
}

/// Keeps out a TTL that starts over because no member has saved the key's age, or because a power cut takes that
/// back. In odd seeds, one clock jumps ahead. In every third, one member has missed the writes.
/// Shows G15.
#[test]
fn the_downtime_counts_for_a_key_that_was_written_just_before_all_members_lost_power() {
    seeds::run_all("raft", size(4, 12), &[], |seed, _| {
        seeds::run(seed, async move {
            let sim = Sim::calm(seed, Way::default()).await;
            let lagging = (seed % 3 == 0).then(|| (sim.leader().expect("it has just served") + 1) % 3);
            if let Some(nth) = lagging {
                sim.kill(nth).await;
            }
            let due_at = Instant::now() + Duration::from_secs(60);
            sim.write_leased(Duration::from_secs(10)).await;
            sim.write_expiring("k", Duration::from_secs(60)).await;

            for nth in (0..3).filter(|nth| Some(*nth) != lagging) {
                sim.kill(nth).await;
            }
            sleep(Duration::from_secs(20)).await;
            sim.places[0].clock_ahead_ms.store(seed % 2 * 3_600_000, Ordering::Relaxed);
            for nth in 0..3 {
                sim.start(nth, false).await;
            }

            assert_eq!(sim.count_keys("leased").await, 1, "seed {seed}");
            sleep(Duration::from_secs(8)).await;
            assert_eq!(sim.count_keys("leased").await, 1, "seed {seed}");

            sleep_until(due_at - Duration::from_millis(1)).await;
            assert_eq!(sim.count_keys("k").await, 1, "seed {seed}");
            sleep_until(due_at + Duration::from_secs(1)).await;
            assert_eq!(sim.count_keys("k").await, 0, "seed {seed}");
            sim.end().await
        })
    });
}

/// Keeps out one wrong clock that expires all keys of a running cluster, also once its member leads.
/// Shows G15.
#[test]
fn a_member_whose_clock_jumps_ahead_expires_no_key() {
    seeds::run(1, async {
        let sim = Sim::calm(1, Way::default()).await;
        sim.write_expiring("k", Duration::from_secs(60)).await;
        sleep(Duration::from_secs(1)).await;

        let leader = sim.leader().expect("it has just served");
        let wrong = (leader + 1) % 3;
        crate::disk::keep_power(&sim.places[wrong].folder);
        sim.kill(wrong).await;
        sim.places[wrong].clock_ahead_ms.store(3_600_000, Ordering::Relaxed);
        sim.start(wrong, false).await;
        sleep(Duration::from_secs(5)).await;

        let member = sim.places[leader].member().expect("it runs");
        member.raft.transfer_lead(&name(wrong)).await.expect("it is calm");
        sleep(Duration::from_secs(10)).await;
        assert_eq!((sim.leader(), sim.count_keys("k").await), (Some(wrong), 1));
        sim.end().await
    });
}

/// Keeps out a leader that restarts with a wrong clock, wins the election, and takes its own absence for an outage
/// of all. In some seeds the others are down too.
/// Shows G15.
#[test]
fn a_leader_whose_clock_jumps_ahead_at_its_restart_expires_no_key() {
    seeds::run_all("raft", size(8, 24), &["elected with a wrong clock"], |seed, _| {
        seeds::run(seed, async move {
            let sim = Sim::calm(seed, Way::default()).await;
            sim.write_expiring("k", Duration::from_hours(1)).await;

            for _ in 0..4 {
                sleep(Duration::from_secs(1)).await;
                let wrong = sim.leader().expect("it has just served");
                let restarted = if seed % 2 == 0 { vec![wrong] } else { vec![0, 1, 2] };
                for nth in &restarted {
                    crate::disk::keep_power(&sim.places[*nth].folder);
                    sim.kill(*nth).await;
                }

                sim.places[wrong].clock_ahead_ms.fetch_add(7_200_000, Ordering::Relaxed);
                for nth in restarted {
                    sim.start(nth, false).await;
                }
                sleep(Duration::from_secs(5)).await;

                assert_eq!(sim.count_keys("k").await, 1, "seed {seed}");
                if sim.leader() == Some(wrong) {
                    sim.network.count("elected with a wrong clock");
                }
            }
            sim.end().await
        })
    });
}
