//! Times the elections of a member whose disk or network is slow.
//!
//! openraft waits for the votes of an election for `ELECTION_TIMEOUT_MAX` at most, and then begins the next one, in a higher term. Where
//! a vote takes longer to be synced and to arrive, each election is taken back before it can be won, and there is never a
//! leader. So once votes are seen to take that long, here or at a majority, this task begins the elections in place of openraft, until
//! there is a leader. It waits longer in between, and again after each vote that this member gives: whoever stands gets the time to win.
//!
//! So does the target of a transfer. openraft's leader would stand against it after one election timeout,
//! which is too short for a distant target. But the leader must stand in the end, because it may be the only
//! member that can win.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep, sleep_until};

use crate::replication::raft::cluster::Cluster;
use crate::replication::raft::network::VOTE_TIMEOUTS;
use crate::storage::Database;

/// The shortest and the longest wait before an election, in percent of the time that one takes.
const WAIT_PERCENT: std::ops::Range<u32> = 150..300;

/// Runs until openraft ends, or until this member must not stand for election any more.
pub(crate) async fn run(cluster: Arc<Cluster>, database: Arc<Database>) {
    // They change with every vote, and not with every entry.
    let mut metrics = cluster.roles.clone();
    let mut transfer_deadline = Instant::now();
    while !cluster.is_barred() {
        let (has_leader, leads) = {
            let metrics = metrics.borrow_and_update();
            (metrics.current_leader.is_some(), metrics.state == ServerState::Leader)
        };

        // A member votes for itself first. What others take is known once they have voted for it, or supposed to be as much.
        let own_vote = database.stats().vote;
        let election =
            (own_vote + cluster.vote_time().max(own_vote)).min(cluster.peers.rpc_timeout * VOTE_TIMEOUTS);
        let is_slow = election > cluster.settings.member.election_timeout_min;
        let is_timed_here = is_slow && !has_leader;
        let awaits_target = leads && Instant::now() < transfer_deadline;
        cluster.set_automatic_elections(!is_timed_here && !awaits_target);

        let wait = if is_timed_here { election * fastrand::u32(WAIT_PERCENT) / 100 } else { Duration::MAX };
        tokio::select! {
            biased;
            changed = metrics.changed() => {
                if changed.is_err() {
                    return;
                }
            }
            () = cluster.transfer_begun.notified() => {
                transfer_deadline = Instant::now() + cluster.settings.contact_timeout() + election;
            }
            () = sleep_until(transfer_deadline), if awaits_target => {}
            () = sleep(wait) => {
                if !cluster.is_barred() {
                    // A majority is asked first whether it lacks a leader as well. This fails only if openraft
                    // has ended.
                    let _ = cluster.core.trigger().elect(true).await;
                }
            }
        }
    }
}

impl Cluster {
    /// The time that a majority took to vote for this node the last time; zero if it never did.
    fn vote_time(&self) -> Duration {
        self.majority_of(|member| self.peers.vote_time(member)).unwrap_or_default()
    }

    /// Ends the elections of this member for good.
    pub(crate) fn bar_elections(&self) {
        self.is_barred.store(true, Ordering::SeqCst);
        self.core.runtime_config().elect(false);
    }

    /// Lets openraft begin elections by itself, or not. Changes nothing once they are barred.
    fn set_automatic_elections(&self, are_automatic: bool) {
        self.core.runtime_config().elect(are_automatic);
        // They may have been barred in between.
        if self.is_barred() {
            self.core.runtime_config().elect(false);
        }
    }

    /// Returns true if this member must never stand for election again.
    pub(crate) fn is_barred(&self) -> bool {
        self.is_barred.load(Ordering::SeqCst)
    }
}
