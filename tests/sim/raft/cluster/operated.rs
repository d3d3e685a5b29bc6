//! An operator changes the members as fast as the gate allows: see `tests/operator.rs`.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::{CONVERGENCE, KEYS, LONG_WRITE_TIMEOUT, Plan, Sim, name};
use crate::gate::is_whole_since;
use crate::network::Way;
use crate::operator::{MACHINES, MEMBERS_MIN, Step};
use crate::seeds::{self, Outcome};
use crate::size::size;

/// Shows G31.
#[test]
fn an_operator_who_waits_for_the_gate_stops_no_writes() {
    seeds::run_all("raft with an operator", size(3, 20), &["steps"], |seed, verbose| {
        let plan = Plan { verbose, members: MACHINES, has_past: false, ..Plan::from_seed(seed) };
        let plan = Plan { way: Way::default(), write_timeout: LONG_WRITE_TIMEOUT, ..plan };
        seeds::run(seed, Sim::new(plan).run_with_operator())
    });
}

impl Sim {
    async fn run_with_operator(self) -> Outcome {
        self.form().await;
        for spare in MEMBERS_MIN..MACHINES {
            self.wait_for("all know the members", CONVERGENCE, || self.leader().is_some()).await;
            self.kill(spare).await;
            self.remove_from_cluster(spare).await;
        }

        let mut members = Vec::from_iter(0..MEMBERS_MIN);
        tokio::select! {
            biased;
            () = self.operate(&mut members) => {}
            () = self.keep_writing() => {}
        }

        // Reads are judged by all that was acknowledged.
        let member = self.places[members[0]].member().expect("it runs");
        for key in 0..KEYS {
            assert!(self.read_linearizable(members[0], &member, key).await.is_some(), "{}", self.describe());
            assert!(self.write(members[0], &member, key).await.is_some(), "{}", self.describe());
        }
        for nth in members {
            self.kill(nth).await;
        }
        self.tasks.cancel();
        self.tasks.join(Duration::ZERO).await;
        Outcome { counts: self.network.counts(), trace: Vec::new() }
    }

    async fn operate(&self, members: &mut Vec<usize>) {
        for _ in 0..12 {
            let step = self.draw(|rng| Step::draw(rng, members));
            self.trace(format!("{step:?}"));
            self.network.count("steps");
            if let Some(nth) = step.stopped() {
                self.kill(nth).await;
            }
            if let Some(nth) = step.started() {
                if !matches!(step, Step::Restart(_)) {
                    std::fs::remove_dir_all(&self.places[nth].folder).expect("it has run before");
                }
                self.start(nth, false).await;
            }

            if let Some(old) = step.retired() {
                let patience = Duration::from_millis(self.draw(|rng| rng.u64(..3_000)));
                if timeout(patience, self.gate(members)).await.is_err() {
                    self.remove_from_cluster(old).await;
                }
            }
            let gate = timeout(CONVERGENCE, self.gate(members)).await;
            assert!(gate.is_ok(), "the gate stays shut after {step:?}: {}", self.describe());
        }
    }

    /// Waits as `quorate health --sync` does with the URLs of `members`.
    async fn gate(&self, members: &[usize]) {
        let begun = Instant::now();
        let nodes =
            Vec::from_iter(members.iter().map(|nth| self.places[*nth].member().expect("it runs").raft));
        loop {
            let deadline = Instant::now() + Duration::from_secs(1);
            let ready = join_all(nodes.iter().map(|node| node.ready_in_sync(deadline))).await;
            if ready.iter().all(Result::is_ok)
                && nodes.iter().any(|node| is_whole_since(&node.status(), begun))
            {
                return;
            }
            sleep(Duration::from_millis(5)).await;
        }
    }

    async fn remove_from_cluster(&self, nth: usize) {
        let deadline = Instant::now() + CONVERGENCE;
        loop {
            if let Some(leader) = self.leader().and_then(|leader| self.places[leader].member())
                && leader.raft.remove_member(&name(nth)).await.is_ok()
            {
                return;
            }
            assert!(Instant::now() < deadline, "n{nth} cannot be removed: {}", self.describe());
            sleep(Duration::from_millis(50)).await;
        }
    }

    async fn keep_writing(&self) {
        loop {
            let (nth, key) = self.draw(|rng| (rng.usize(..MACHINES), rng.usize(..KEYS)));
            if let Some(member) = self.places[nth].member() {
                self.write(nth, &member, key).await;
            }
            sleep(Duration::from_millis(10)).await;
        }
    }
}
