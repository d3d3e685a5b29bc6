//! What a member says of itself while it joins.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use quorate::replication::status::Condition;
use tokio::time::{sleep, timeout};

use super::{CONVERGENCE, LONG_WRITE_TIMEOUT, Plan, Sim};
use crate::seeds;

/// Keeps out a new voter that is `healthy`, and rejects requests until its disk has recorded its membership.
/// Shows R33.
#[test]
fn a_new_member_takes_writes_as_soon_as_it_is_healthy() {
    for seed in 0..4 {
        seeds::run(seed, async {
            let plan = Plan::from_seed(seed);
            let sim = Sim::new(Plan { has_replica: true, write_timeout: LONG_WRITE_TIMEOUT, ..plan });
            sim.places.iter().for_each(|place| place.disk_ms_max.store(20, Ordering::Relaxed));
            let writes = sim.places.iter().enumerate().map(async |(nth, place)| {
                let member = loop {
                    match place.member() {
                        Some(member) if member.raft.status().condition == Condition::Healthy => break member,
                        _ => sleep(Duration::from_millis(1)).await,
                    }
                };
                assert!(
                    sim.write(nth, &member, 0).await.is_some(),
                    "n{nth} fails a write: {}",
                    sim.describe()
                );
            });
            let ((), written) = futures::join!(sim.form(), timeout(CONVERGENCE, join_all(writes)));
            written.expect("all become healthy");
            sim.stop().await;
        });
    }
}
