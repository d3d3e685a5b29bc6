//! Expiry is on time: when many keys are due at once, and while one node after the other restarts.

use std::time::Duration;

use crate::node::Node as _;
use quorate::mode::Durability;
use quorate::replication::outcome::Write;
use quorate::store::{Change, Ttl, Value};
use tokio::time::{Instant, sleep, sleep_until};

use super::{CONVERGENCE, LeaderHandle, Plan, Sim};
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
