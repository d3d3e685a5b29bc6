//! The scenarios of [`crate::intents`] at any member, the read replica included.

use futures::FutureExt;
use futures::future::BoxFuture;
use quorate::replication::outcome::{Committed, Request, WriteFailure};
use quorate::store::Action;

use super::{Sim, while_alive};
use crate::intents::{self, Client, Cluster, Workload};

impl Cluster for Sim {
    fn submit(&self, request: Request) -> BoxFuture<'_, Option<Result<Committed, WriteFailure>>> {
        async move {
            let running = self.running();
            let nth = self.draw(|rng| rng.choice(running))?;
            let (member, action) = (self.places[nth].member()?, request.action.clone());
            let result = while_alive(&member, member.raft.submit(request)).await;
            self.trace(format!("n{nth} {action:?}: {result:?}"));
            if let (Action::Intent(_), Some(Ok(committed))) = (action, &result) {
                self.count(match committed.written.done_by {
                    None => "intents at the leader",
                    Some(_) if self.is_replica(nth) => "intents at the replica",
                    Some(_) => "intents at a follower",
                });
            }
            result
        }
        .boxed()
    }

    fn count(&self, what: &'static str) {
        self.network.count(what);
    }
}

impl Sim {
    pub(super) async fn run_scenario(&self, rng: &mut fastrand::Rng) {
        self.inner.lock().oracle.others += intents::VERSIONS / 2;
        self.scenarios.run_one(&Client::new(self, rng), self.plan.workload).await;
    }

    pub(super) async fn finish_scenarios(&self) {
        if self.plan.workload != Workload::Plain {
            self.scenarios.finish(&self.draw(|rng| Client::new(self, rng))).await;
        }
    }
}
