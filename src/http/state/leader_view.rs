//! The leader's status, as a follower has last fetched it: only the leader knows whether writes work, and all nodes by name.
//!
//! It is fetched on demand, once for all who ask meanwhile, and by a task of its own: `/health` must respond although the leader hangs.

use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::replication::{LeaderReport, Writes};
use crate::tasks::Tasks;
use crate::wire::{Downloaded, Relay};

/// The age from which it is fetched again.
const FRESH: Duration = Duration::from_millis(200);
/// The age up to which it is used while the next one is late.
const USABLE: Duration = Duration::from_secs(2);
/// The time for which a request waits for the next one.
const WAIT_MAX: Duration = Duration::from_millis(300);
/// The time that the leader has to respond.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);

/// A node that the leader lists.
#[derive(Clone, Deserialize)]
pub(crate) struct ListedNode {
    pub node_id: Option<String>,
    pub role: String,
    pub url: String,
    pub client_url: Option<String>,
    pub state: String,
}

/// The fields of `/api/status` that a follower needs.
#[derive(Deserialize)]
struct StatusFields {
    role: String,
    writes: Writes,
    nodes: Vec<ListedNode>,
}

#[derive(Default)]
struct Fetched {
    is_in_flight: bool,
    /// The leader that was asked last, and when that ended.
    from: Option<(String, Instant)>,
    report: LeaderReport,
    /// Outlives the leader, so that the other nodes can still be reached by name.
    nodes: Vec<ListedNode>,
}

impl Fetched {
    fn is_younger(&self, leader: &str, age: Duration) -> bool {
        self.from.as_ref().is_some_and(|(from, at)| from == leader && at.elapsed() < age)
    }
}

/// What this node knows from its leader's status.
#[derive(Default)]
pub(crate) struct LeaderView(Arc<watch::Sender<Fetched>>);

impl LeaderView {
    /// Fetches the status of `leader` unless it is fresh, and waits a moment for it.
    pub(super) async fn refresh(&self, leader: &str, relay: &Relay, tasks: &Tasks) {
        let (mut begins, mut is_silent) = (false, false);
        self.0.send_if_modified(|fetched| {
            begins = !fetched.is_in_flight && !fetched.is_younger(leader, FRESH);
            fetched.is_in_flight |= begins;
            is_silent = matches!(fetched.report, LeaderReport::Missing) && fetched.is_younger(leader, USABLE);
            false
        });
        if begins {
            tasks.spawn_until_stopped(
                "leader's status",
                update(self.0.clone(), relay.clone(), leader.to_owned()),
            );
        }
        // Otherwise a leader that hangs would delay every request.
        if !is_silent {
            let _ = timeout(WAIT_MAX, self.0.subscribe().wait_for(|fetched| !fetched.is_in_flight)).await;
        }
    }

    /// What `leader` has said, if that is recent.
    pub(super) fn report(&self, leader: &str) -> LeaderReport {
        let fetched = self.0.borrow();
        if fetched.is_younger(leader, USABLE) { fetched.report.clone() } else { LeaderReport::Missing }
    }

    /// The nodes that `leader` has listed, if that is recent.
    pub(crate) fn nodes(&self, leader: &str) -> Option<Vec<ListedNode>> {
        let fetched = self.0.borrow();
        let is_recent =
            fetched.is_younger(leader, USABLE) && !matches!(fetched.report, LeaderReport::Missing);
        is_recent.then(|| fetched.nodes.clone())
    }

    /// The first such node that a leader has listed last.
    pub(crate) fn find(&self, is_wanted: impl Fn(&ListedNode) -> bool) -> Option<ListedNode> {
        self.0.borrow().nodes.iter().find(|node| is_wanted(node)).cloned()
    }
}

async fn update(view: Arc<watch::Sender<Fetched>>, relay: Relay, leader: String) {
    let status = timeout(FETCH_TIMEOUT + relay.handshake_time(), fetch(&relay, &leader)).await.ok().flatten();
    view.send_modify(|fetched| {
        (fetched.is_in_flight, fetched.from) = (false, Some((leader, Instant::now())));
        fetched.report = LeaderReport::Missing;
        if let Some(StatusFields { writes, nodes, .. }) = status {
            fetched.report = LeaderReport::Verdict(writes);
            fetched.nodes = nodes;
        }
    });
}

async fn fetch(relay: &Relay, leader: &str) -> Option<StatusFields> {
    let Ok(Downloaded::Begun(response)) =
        relay.get((leader, "/api/status"), &Default::default(), FETCH_TIMEOUT).await
    else {
        return None;
    };
    serde_json::from_slice(&response.bytes().await.ok()?)
        .ok()
        .filter(|status: &StatusFields| status.role == "leader")
}
