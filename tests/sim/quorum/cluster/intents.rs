//! The scenarios of [`crate::intents`] at the leader, or at one that it has replaced.

use futures::FutureExt;
use futures::future::BoxFuture;
use quorate::replication::outcome::{Committed, Request, WriteFailure};
use tokio::time::Instant;

use super::{CONVERGENCE, Sim};
use crate::intents::{Client, Cluster, Workload};

impl Cluster for Sim {
    fn submit(&self, request: Request) -> BoxFuture<'_, Option<Result<Committed, WriteFailure>>> {
        async move {
            let mut rng = self.inner.lock().rng.fork();
            let (leader, action) = (self.any_leader(&mut rng)?, request.action.clone());
            let result = leader.killed.run_until_cancelled(leader.quorum.submit(request)).await;
            self.trace(format!("{} {action:?}: {result:?}", leader.url));
            // W may have been raised meanwhile.
            result.filter(
                |result| !matches!(result, Ok(done) if done.written.quorum < leader.write_quorum.most()),
            )
        }
        .boxed()
    }

    fn count(&self, what: &'static str) {
        self.network.count(what);
    }
}

impl Sim {
    pub(super) async fn finish_scenarios(&self) {
        if self.plan.workload == Workload::Plain {
            return;
        }
        let leader = self.wait_until_whole(Instant::now() + CONVERGENCE).await;
        // A change of W may have been broken off. No node fails any more, so the smaller one suffices.
        leader.write_quorum.set(leader.write_quorum.least(), leader.write_quorum.least());
        let client = Client::new(self, &mut self.inner.lock().rng);
        self.scenarios.finish(&client).await;
    }
}
