//! Leases across restarts of the leader: an outage adds its own length and no more, and none ends before its holder expects that.

use std::time::Duration;

use crate::node::Node as _;
use quorate::mode::Durability;
use quorate::store::{LeaseId, Ttl};
use tokio::time::{Instant, sleep, sleep_until};

use super::deadlines::count_keys;
use super::{LeaderHandle, Sim};
use crate::network::Way;
use crate::seeds;
use crate::size::size;
use crate::transactions::TransactionRequest;

const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(20);

/// Grants the only lease or, if it `exists`, renews it. Returns the time until which its holder relies on it.
async fn renew(leader: &LeaderHandle, exists: bool) -> Instant {
    let (lease, asked_at) = (LeaseId::new(Ttl::new(TTL).expect("it is long enough"), 7), Instant::now());
    let request = TransactionRequest { transaction: lease.renewal(exists).into(), quorum: None };
    let written = request.send(|request| leader.quorum.submit(request)).await.expect("it is calm");
    assert!(written.transaction.is_some_and(|outcome| outcome.succeeded));
    asked_at + TTL
}

async fn check_end(leader: &LeaderHandle, earliest: Instant, latest: Instant) {
    sleep_until(earliest - Duration::from_millis(1)).await;
    assert_eq!(count_keys(leader), 1, "the lease has ended early");
    sleep_until(latest).await;
    assert_eq!(count_keys(leader), 0, "the lease has not ended");
}

impl Sim {
    async fn restart_after(&self, leader: LeaderHandle, outage: Duration) -> LeaderHandle {
        self.kill_leader(leader).await;
        sleep(outage).await;
        self.start_leader();
        self.once_whole().await
    }
}

/// Keeps out a lease that starts over with each leader, and so never ends.
/// Shows G15.
#[test]
fn a_dead_holders_lease_ends_on_time_through_restarts() {
    seeds::run(3, async {
        let sim = Sim::calm(3, Way::default(), None);
        let mut leader = sim.once_whole().await;
        let due_at = renew(&leader, false).await;
        for nth in 0..6 {
            sim.start_follower(&leader.members[nth % 2]);
            sleep(SECOND).await;
            leader = sim.restart_after(leader, SECOND).await;
        }
        check_end(&leader, due_at, due_at + SECOND).await;
        sim.end().await
    });
}

/// Keeps out a grace period that a second, short outage cuts off.
/// Shows G15.
#[test]
fn a_lease_that_is_due_in_an_outage_is_spared_for_as_long_as_that_lasted() {
    for (seed, outage) in [(4, SECOND * 8), (5, TTL * 2)] {
        seeds::run(seed, async move {
            let sim = Sim::calm(seed, Way::default(), None);
            let leader = sim.once_whole().await;
            sleep_until(renew(&leader, false).await - SECOND).await;
            let spared_until = Instant::now() + outage + outage.min(TTL);
            let leader = sim.restart_after(leader, outage).await;
            sleep(SECOND).await;
            let leader = sim.restart_after(leader, Duration::ZERO).await;
            check_end(&leader, spared_until, spared_until + SECOND * 2).await;
            sim.end().await
        });
    }
}

/// Keeps out a lease that ends by an older keep-alive than its holder's last, which a power cut has taken. One follower has missed that
/// keep-alive and keeps running, so the outage is known. The leader after the next knows of no loss.
/// Shows G15.
#[test]
fn a_lost_keep_alive_is_honoured_by_all_later_leaders() {
    seeds::run_all("quorum", size(4, 40), &["keep-alives lost"], |seed, _| {
        seeds::run(seed, async move {
            let sim = Sim::calm(seed, Way::default(), Some(Durability::Memory));
            sim.start_missing_followers(sim.pool.iter()).await;
            let leader = sim.once_whole().await;
            let newest =
                |leader: &LeaderHandle| leader.quorum.page("", None, 9).expect("it serves")[0].version;
            sleep_until(renew(&leader, false).await - TTL / 2).await;
            let (lagging, crashing) = (leader.members[0].clone(), leader.members[1].clone());
            sim.network.cut(&leader.url, &lagging);
            let (due_at, version) = (renew(&leader, true).await, newest(&leader));
            sim.crash(&crashing);
            sim.kill_leader(leader).await;
            sim.start_on_disk(&crashing).await;
            sim.start_leader();
            let mut leader = sim.once_whole().await;
            if newest(&leader) < version {
                sim.network.count("keep-alives lost");
            }
            for _ in 0..seed % 4 {
                let pause_ms = sim.inner.lock().rng.u64(..400);
                sleep(Duration::from_millis(pause_ms)).await;
                leader = sim.restart_after(leader, Duration::ZERO).await;
            }
            check_end(&leader, due_at, Instant::now() + TTL + SECOND).await;
            sim.end().await
        })
    });
}
