//! The load that the leader generates, so that an idle cluster has something to show and to predict from.
//!
//! It is bounded in rate, keys and time, and its keys are hidden from listings like those of the probes. Writes
//! leave on a schedule, not when the one before is done: writes that share a message count as one in a
//! prediction. They take turns among the quorums, so that each prediction has a measurement. Some are read back
//! from a follower at once: the usual probes are too few to measure the staleness of every quorum.
//!
//! The writes ask for `memory` unless the switch says `disk`, because a busy disk hides what each quorum costs.

use std::future::ready;
use std::iter::repeat;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use crate::http::Load;
use crate::observe::{AcknowledgedWrite, Observer};
use crate::replication::Replication;
use crate::replication::outcome::{Write, WriteFailure};
use crate::replication::status::{ClusterView, NodeState, Role};
use crate::store::{Change, Key, PROBE_PREFIX, Value};
use crate::tasks::Tasks;

const KEYS: u64 = 64;
/// The writes of one round in this many are read back.
const READ_EVERY: usize = 5;
/// A slow cluster gets fewer writes, and no queue of them.
const IN_FLIGHT_MAX: usize = 32;

/// Makes the writes while the switch is on.
#[derive(Clone)]
pub(super) struct Generator {
    pub load: Load,
    pub replication: Replication,
    pub observer: Observer,
}

impl Generator {
    /// Gives each run a task, so that none waits for the last writes of the one before. Never ends.
    pub(super) async fn follow_switch(self, tasks: Tasks) {
        let mut run = 0;
        loop {
            run = self.load.run_after(run).await;
            tasks.spawn_until_stopped("load", self.clone().generate(run));
        }
    }

    async fn generate(self, run: u64) {
        let period = Duration::from_secs(1) / Load::WRITES_PER_S;
        let mut ticks = interval_at(Instant::now() + period, period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);

        let quorums = (0..).flat_map(|round| {
            let status = self.replication.status();
            next_round(&status).into_iter().zip(repeat(reader(&status, round)))
        });
        let generator = &self;
        stream::poll_fn(|context| ticks.poll_tick(context).map(Some))
            .take_while(|_| ready(self.load.continues(run, self.replication.role() == Role::Leader)))
            .zip(stream::iter((0..).zip(quorums)))
            .for_each_concurrent(IN_FLIGHT_MAX, |(_, (number, (quorum, reader)))| async move {
                let written = generator.write(number, quorum, reader).await;
                generator.load.count(run, written.err());
            })
            .await;
    }

    /// Makes the write with this number, and reads it back at the follower `reader`.
    async fn write(
        &self,
        number: u64,
        quorum: Option<u64>,
        reader: Option<Arc<str>>,
    ) -> Result<(), WriteFailure> {
        let key: Key = format!("{PROBE_PREFIX}load/{}", number % KEYS).into();
        let change = Change::put(Value::from_json_text(&number.to_string()));
        let write = Write { key: key.clone(), change, quorum, if_version: None, is_traced: false };

        let durability = self.load.state().durability;
        let arrived_at = Instant::now();
        let committed = self.replication.submit(write.into_request(Some(durability))).await?;

        if let Some(follower) = reader {
            let write = AcknowledgedWrite { version: committed.written.version, arrived_at };
            let read = self.replication.peek_at(follower.clone(), key);
            self.observer.time_read(write, follower, Duration::ZERO, read).await;
        }
        Ok(())
    }
}

/// The quorums of the next writes: each that the followers can reach now. If they cannot reach the write quorum, the load is rejected
/// like any client, and does not get through with a lower one.
fn next_round(status: &ClusterView) -> Vec<Option<u64>> {
    let up = status.followers().filter(|node| node.role == Role::Follower && node.state == NodeState::Up);
    match up.count() {
        up if up < status.write_quorum.unwrap_or(0).max(1) => vec![None],
        up => (1..=up as u64).map(Some).collect(),
    }
}

/// The follower at which the writes of a round are read back, if they are: each that is up in turn.
fn reader(status: &ClusterView, round: usize) -> Option<Arc<str>> {
    let up = status.followers().filter(|node| node.role == Role::Follower && node.state == NodeState::Up);
    let names: Vec<&str> = up.map(|node| node.node_id.as_deref().unwrap_or(&node.url)).collect();
    let turn = (round / READ_EVERY).checked_rem(names.len())?;
    round.is_multiple_of(READ_EVERY).then(|| names[turn].into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::status::led;

    #[test]
    fn a_round_has_each_quorum_that_can_be_reached() {
        use NodeState::{CatchingUp, Down, Up};
        assert_eq!(next_round(&led(2, &[Up, Up, Up])), [Some(1), Some(2), Some(3)]);
        assert_eq!(next_round(&led(2, &[Up, CatchingUp, Up])), [Some(1), Some(2)]);
        assert_eq!(next_round(&led(2, &[Up, Down, Down])), [None]);
        assert_eq!(next_round(&led(0, &[])), [None]);
    }

    #[test]
    fn reads_take_turns_among_the_followers_that_are_up() {
        use NodeState::{Down, Up};
        let status = led(1, &[Up, Down, Up]);
        let names: Vec<_> = status.followers().map(|node| node.url.as_str()).collect();
        let readers: Vec<_> = (0..3 * READ_EVERY).filter_map(|round| reader(&status, round)).collect();
        assert_eq!(readers, [names[0], names[2], names[0]].map(Arc::<str>::from));
        assert_eq!(reader(&led(1, &[Down]), 0), None);
    }
}
