//! Events that a member logs: who leads (changes are counted, too) and, while it leads itself, who is down.
//!
//! openraft warns of every message without an answer, forty times a second for each member that is down. Its warnings
//! are shown only with `LOG=openraft=warn`. Here each change is logged once.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{MissedTickBehavior, interval};

use crate::observe::REPEATED;
use crate::replication::raft::cluster::Cluster;
use crate::replication::status::NodeState;
use crate::replication::status::diagnosis::NOT_JOINED;

/// Logs until openraft ends.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    tokio::select! {
        biased;
        () = log_roles(&cluster) => {}
        () = log_members(&cluster) => {}
    }
}

/// Logs who leads, whenever that changes.
async fn log_roles(cluster: &Cluster) {
    // These metrics change with a role, a term or a membership, and not with every entry.
    let mut metrics = cluster.roles.clone();
    let mut logged = (ServerState::Learner, 0, None);
    let mut led_in = None;
    loop {
        let (now, is_on_disk) = {
            let metrics = metrics.borrow_and_update();
            // Their vote is the one on disk, which for a moment may be that of an earlier term.
            let vote = metrics.vote;
            let (follows, committed) = match metrics.state {
                ServerState::Candidate => (Some(metrics.id), false),
                ServerState::Leader => (Some(metrics.id), true),
                _ => (metrics.current_leader, true),
            };
            let is_on_disk =
                follows.is_none_or(|id| vote.leader_id.voted_for == id && vote.committed == committed);
            ((metrics.state, vote.leader_id.term, metrics.current_leader), is_on_disk)
        };
        if now != logged && is_on_disk {
            let (state, term, leader) = now;
            // A term has one leader at most. The first one that a member knows after its start is no change.
            if leader.is_some() && led_in.replace(term).is_some_and(|before| before != term) {
                cluster.leader_changes.fetch_add(1, Ordering::Relaxed);
            }
            match (state, leader.and_then(|id| cluster.members().into_iter().find(|m| m.storage_id == id))) {
                (ServerState::Leader, _) => tracing::info!(term, "became leader"),
                (ServerState::Candidate, _) => tracing::info!(term, "started an election"),
                (_, Some(leader)) => tracing::info!(leader = leader.node_id, term, "follows a leader"),
                (_, None) => {}
            }
            logged = now;
        }
        if metrics.changed().await.is_err() {
            return;
        }
    }
}

/// Logs which members are down, or up again, as far as this node leads.
async fn log_members(cluster: &Cluster) {
    let settings = &cluster.settings;
    // The shortest time in which a member can be found to be down.
    let mut looks = interval(settings.limits.down_after());
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut logged: HashMap<String, bool> = HashMap::new();
    loop {
        looks.tick().await;
        let followers = cluster.followers();
        // A node that does not lead has no followers. So this forgets all of them, and the next leadership starts afresh.
        logged.retain(|url, _| followers.iter().any(|follower| follower.url == *url));
        if cluster.leader().is_none() {
            for problem in cluster.problems() {
                tracing::warn!(target: REPEATED, "no leader is known, and {problem}");
            }
        }
        // A member whose folder was emptied is there twice for a while, at one address.
        let up: HashSet<String> = followers
            .iter()
            .filter(|follower| follower.state != NodeState::Down)
            .map(|follower| follower.url.clone())
            .collect();
        for follower in followers {
            let is_up = up.contains(&follower.url);
            if !is_up && follower.problem.as_deref() == Some(NOT_JOINED) {
                continue;
            }
            // An unknown member counts as up, so that a new leader also logs those that are down already.
            let was_up = logged.insert(follower.url.clone(), is_up).unwrap_or(true);
            let (node_id, url) = (follower.node_id.unwrap_or_default(), follower.url);
            match (was_up, is_up) {
                (true, false) => {
                    let problem = follower.problem.unwrap_or_else(|| "does not respond".to_owned());
                    tracing::warn!(member = node_id, url, problem, "a member is down");
                }
                (false, true) => tracing::info!(member = node_id, url, "a member is up again"),
                _ => {}
            }
        }
    }
}
