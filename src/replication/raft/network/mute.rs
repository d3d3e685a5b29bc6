//! Mutes a leader that no majority responds to: it sends no heartbeats and no entries, so that the members that still hear it can vote.
//!
//! It probes the voters instead, and resumes in the same term as soon as a majority responds. Probes begin before it is muted, and their
//! responses wait for no disk, so slow disks and long round trips do not mute a leader.
//!
//! openraft's `quorum_loss_probe_interval` is not enough. It counts from the time at which the last acknowledged
//! heartbeat was *sent*, so it would mute a leader whose members are distant.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep, sleep_until};

use super::super::cluster::Cluster;
use super::super::types::StorageId;
use super::probe::{PROBES_LOST_MAX, is_majority_with, other_voters, probe, probe_interval};

/// Mutes this node whenever it leads and no majority responds.
pub(in super::super) async fn mute_without_majority(cluster: Arc<Cluster>) {
    loop {
        let term = cluster.core.metrics().borrow_watched().current_term;
        watch_term(&cluster, term).await;
        sleep(probe_interval(&cluster)).await;
    }
}

/// Runs for as long as this node leads in `term`.
async fn watch_term(cluster: &Cluster, term: u64) {
    let (peers, interval) = (&cluster.peers, probe_interval(cluster));
    let mut probes = FuturesUnordered::new();
    let mut responses = Responses::default();
    // Rounds are counted instead of time, so that a process that was not scheduled for a while asks before it gives up.
    let (mut rounds, mut next_round) = (0, Instant::now() + interval);
    while cluster.leads_in(term) {
        tokio::select! {
            biased;
            Some((member, sent_at, response)) = probes.next() => {
                let Some(its_term) = response else { continue };
                responses.note(member, its_term > term);
                if peers.is_muted_in(term) {
                    // It gets no heartbeats, and would be shown as down.
                    peers.note_answer(member, Instant::now() - sent_at);
                }
            }
            () = sleep_until(next_round) => {
                next_round = Instant::now() + interval;
                if responses.has_majority(cluster, interval) {
                    rounds = 0;
                } else {
                    rounds = (rounds + 1).min(PROBES_LOST_MAX + 1);
                    let send = |member| async move { (member, Instant::now(), probe(cluster, member).await) };
                    probes.extend(other_voters(cluster).into_iter().map(send));
                }
            }
        }
        let is_muted = rounds > PROBES_LOST_MAX
            && !responses.has_majority(cluster, peers.rpc_timeout)
            && !responses.has_higher_term(peers.rpc_timeout);
        if is_muted && !peers.is_muted_in(term) {
            tracing::warn!(
                term,
                "no majority responds: this leader pauses, so that the others can elect one"
            );
        }
        peers.mute_in(is_muted.then_some(term));
    }
}

/// The responses to the probes of one term.
#[derive(Default)]
struct Responses {
    last_at: BTreeMap<StorageId, Instant>,
    higher_term_at: Option<Instant>,
}

impl Responses {
    fn note(&mut self, member: StorageId, has_higher_term: bool) {
        self.last_at.insert(member, Instant::now());
        if has_higher_term {
            self.higher_term_at = Some(Instant::now());
        }
    }

    /// Returns true if a majority has responded within this time, to a probe or to another message.
    fn has_majority(&self, cluster: &Cluster, within: Duration) -> bool {
        is_majority_with(cluster, |member| {
            let since_probe = self.last_at.get(&member).map(Instant::elapsed);
            since_probe.into_iter().chain(cluster.time_since_answer(member)).any(|since| since <= within)
        })
    }

    /// Returns true if a member has reported a higher term within this time. openraft steps down only when that member rejects a
    /// heartbeat, so one has to be sent.
    fn has_higher_term(&self, within: Duration) -> bool {
        self.higher_term_at.is_some_and(|at| at.elapsed() <= within)
    }
}
