//! The reads and writes with which a leader checks its predictions.
//!
//! Now and then, a random follower is asked for a key some time after a write of it was acknowledged. The pauses
//! are exponential, so the writes that are met are typical ones (Wolff, *Poisson Arrivals See Time Averages*,
//! 1982).

use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use crate::config::{Config, RoleConfig};
use crate::mode::Durability;
use crate::observe::{AcknowledgedWrite, Observer, PROBE_TIMES_MS};
use crate::replication::Replication;
use crate::replication::outcome::Write;
use crate::store::{Change, PROBE_PREFIX, Value};
use crate::tasks::Tasks;
use crate::timer::{ExactTimers, Timers};

/// The keys that the probe writes take turns with.
const KEYS: u64 = 16;

/// Starts the probes that `config` asks for.
pub(super) fn start(config: &Config, replication: &Replication, observer: &Observer, tasks: &Tasks) {
    let reads_per_s = config.observe.probe_reads;
    if reads_per_s > 0 && observer.is_on() && !replication.is_quorum_follower() {
        tasks.spawn_until_stopped("probe reads", read(replication.clone(), observer.clone(), reads_per_s));
    }

    let writes_per_s = config.observe.probe_writes;
    if writes_per_s > 0
        && let RoleConfig::Leader(leader) = &config.role
    {
        let followers = leader.followers.len() as u64;
        tasks.spawn_until_stopped("probe writes", write(replication.clone(), followers, writes_per_s));
    }
}

/// Measures how stale followers are, `reads_per_s` times a second on average. Only a leader's writes have rows,
/// so any other node waits.
async fn read(replication: Replication, observer: Observer, reads_per_s: u32) {
    let mut timer = ExactTimers.timer();
    loop {
        // 1 - x, because x may be 0 and is never 1.
        sleep(Duration::from_secs_f64(-(1.0 - fastrand::f64()).ln() / f64::from(reads_per_s))).await;

        // Most writes have no row while there are many, and the next one that has is as good.
        let (version, (key, arrived_at, followers)) = loop {
            let version = observer.next_answer().await;
            let target = observer.recorder().target(version);
            if let Some(target) = target {
                break (version, target);
            }
        };
        let Some(follower) = fastrand::choice(&*followers).cloned() else { continue };

        let after = Duration::from_millis(PROBE_TIMES_MS[fastrand::usize(..PROBE_TIMES_MS.len())]);
        if !after.is_zero() {
            timer.sleep_until(Instant::now() + after).await;
        }
        let read = replication.peek_at(follower.clone(), key);
        observer.time_read(AcknowledgedWrite { version, arrived_at }, follower, after, read).await;
    }
}

/// Writes `writes_per_s` times a second with each quorum in turn, to measure what the others cost.
async fn write(replication: Replication, followers: u64, writes_per_s: u32) {
    let mut ticks = interval(Duration::from_secs(1) / writes_per_s);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    for number in 0..u64::MAX {
        ticks.tick().await;
        let write = Write {
            key: format!("{PROBE_PREFIX}{}", number % KEYS).into(),
            change: Change::put(Value::from_json_text(&number.to_string())),
            quorum: Some(number % followers + 1),
            if_version: None,
            // Otherwise few of them would have a row while there are many other writes.
            is_traced: true,
        };

        // One that fails has a row all the same.
        let _ = replication.submit(write.into_request(Some(Durability::Memory))).await;
    }
}
