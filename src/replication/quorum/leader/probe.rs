//! Probe reads and writes, which the leader makes to check its predictions.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};

use super::Leader;
use super::write::WriteOptions;
use crate::mode::Durability;
use crate::replication::measure::prober::probe;
use crate::store::{Change, Key, Operation, PROBE_PREFIX, Value, Version};
use crate::wire::{Addressee, PeekReply, PeekRequest, PeerPath, call};

/// Keys that are written to.
const PROBE_KEYS: u64 = 16;

impl Leader {
    /// Reads followers `reads_per_s` times a second, to measure how stale they are.
    pub(crate) async fn probe_reads(self: Arc<Self>, reads_per_s: u32) {
        let (observer, timer) = (self.env.observer.clone(), self.env.timers.timer());
        let seed = self.env.seed.rotate_left(7);
        probe(observer, timer, reads_per_s, seed, |follower, key| self.peek_at(follower, key)).await;
    }

    /// Writes `writes_per_s` times a second with each quorum in turn, to measure what the others cost.
    pub(crate) async fn probe_writes(self: Arc<Self>, writes_per_s: u32) {
        let mut ticks = interval(Duration::from_secs(1) / writes_per_s);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for number in 0..u64::MAX {
            ticks.tick().await;
            let write = Operation {
                key: format!("{PROBE_PREFIX}{}", number % PROBE_KEYS).into(),
                change: Change::put(Value::from_json_text(&number.to_string())),
                if_version: None,
            };
            let options = WriteOptions {
                quorum: Some(number % self.follower_count() as u64 + 1),
                durability: Durability::Memory,
                // Otherwise few of them would have a row while there are many other writes.
                is_traced: true,
            };
            // One that fails has a row all the same.
            let _ = self.write(write, options).await;
        }
    }

    /// The version of a key at the follower of this name, or a higher one up to which it holds everything. `None` if it does
    /// not answer.
    pub(crate) async fn peek_at(&self, follower: Arc<str>, key: Key) -> Option<Version> {
        let (url, incarnation) = {
            let core = self.core.lock();
            let mut members = self.links().iter().zip(self.members(&core));
            let (link, progress) = members.find(|(link, progress)| match progress.node_id() {
                Some(name) => *name == follower,
                None => link.url.as_str() == &*follower,
            })?;
            (link.url.clone(), progress.incarnation()?)
        };
        let request = PeekRequest { key: key.to_string() };
        let (to, timeout) = (Addressee::Node(incarnation.0), self.settings.limits.down_after());
        let reply = call(&*self.env.transport, &url, to, PeerPath::Peek, &request, timeout).await;
        // After a delete, the key itself may be forgotten.
        reply.ok().map(|reply: PeekReply| reply.version.unwrap_or(0).max(reply.applied_through))
    }
}
