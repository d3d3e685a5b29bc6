//! Progress while the leader reaches only W followers, and calls between all other nodes fail in one direction or both.

use std::time::Duration;

use crate::node::Node as _;
use quorate::address::PeerUrl;
use quorate::replication::outcome::{ReadOptions, Write, WriteFailure, Written};
use quorate::store::{Change, Value, Version};
use tokio::time::{Instant, sleep};

use super::{CONVERGENCE, KEYS, LeaderHandle, Plan, Sim};
use crate::network::Way;
use crate::partition::Partition;
use crate::seeds::{self, Outcome};

/// A leader that reaches W followers must acknowledge a write within this time, in any weather.
const GOING_ON: Duration = Duration::from_secs(10);

/// No client uses it, so the oracle need not know of its writes.
const KEY: &str = "progress";

async fn write(leader: &LeaderHandle, if_version: Option<Version>) -> Result<Written, WriteFailure> {
    let change = Change::put(Value::from_json_text("0"));
    leader.quorum.write(Write { key: KEY.into(), change, quorum: None, if_version, is_traced: false }).await
}

impl Sim {
    fn begin_partial_partition(&self, leader: &LeaderHandle) {
        let mut urls: Vec<PeerUrl> = leader.members.clone();
        let partition = {
            let rng = &mut self.inner.lock().rng;
            rng.shuffle(&mut urls);
            urls.insert(0, leader.url.clone());
            Partition::draw(rng, urls.len(), |a, b| a == 0 && b <= leader.write_quorum.most())
        };
        self.trace(format!("{partition:?} of {urls:?}"));
        partition.begin(&self.network, &urls);
    }

    /// The clients go on meanwhile.
    pub(super) async fn cut_partially(&self) {
        let Some(leader) = self.whole_leader() else { return };
        self.begin_partial_partition(&leader);
        let wait = self.inner.lock().rng.u64(20..600);
        sleep(Duration::from_millis(wait)).await;
        let deadline = Instant::now() + GOING_ON;
        while let Err(error) = write(&leader, None).await {
            assert!(
                Instant::now() < deadline,
                "W followers do not go on: {error}: {:?}",
                leader.quorum.status()
            );
            sleep(Duration::from_millis(20)).await;
        }
        self.network.count("W followers go on in a partial partition");
        self.network.mend();
    }
}

async fn run(seed: u64, verbose: bool) -> Outcome {
    let plan = Plan { way: Way::default(), past_from: None, verbose, ..Plan::from_seed(seed) };
    let sim = Sim::new(plan);
    sim.start_leader();
    let deadline = Instant::now() + CONVERGENCE;
    let leader = loop {
        if let Some(leader) = sim.whole_leader() {
            break leader;
        }
        assert!(Instant::now() < deadline, "seed {seed}: the leader does not serve");
        sleep(Duration::from_millis(10)).await;
    };
    sim.begin_partial_partition(&leader);
    let linearizable = ReadOptions { min_acks: Some(sim.plan.write_quorum as u64), ..ReadOptions::default() };
    let (mut rng, mut known, mut version) = (fastrand::Rng::with_seed(seed), [0; KEYS], 0);
    // In many seeds these exceed the backlog and `MAX_TAIL`, which must not wait for the other followers.
    for _ in 0..20 {
        sim.swap(&mut rng, &leader, &mut known).await;
        let written = write(&leader, Some(version)).await;
        version = written.unwrap_or_else(|error| panic!("seed {seed}: {error}")).version;
        let stale = write(&leader, Some(0)).await;
        assert!(matches!(stale, Err(WriteFailure::VersionMismatch { .. })), "seed {seed}: {stale:?}");
        let read = leader.quorum.read(KEY, linearizable).await;
        assert_eq!(read.ok().map(|found| found.version), Some(version), "seed {seed}");
    }
    if sim.whole_leader().is_none() {
        sim.network.count("followers down in a partial partition");
    }
    let counts = sim.network.counts();
    sim.stop().await;
    Outcome { counts, trace: Vec::new() }
}

/// Keeps out a leader that waits for followers beyond W, whose requests or responses are lost.
#[test]
fn w_followers_serve_without_a_failed_request() {
    let must_happen = ["followers down in a partial partition", "transactions done"];
    seeds::run_all("quorum", 40, &must_happen, |seed, verbose| seeds::run(seed, run(seed, verbose)));
}
