//! Starts an election as soon as the lease of a silent leader has ended.
//!
//! openraft waits for the lease, and then for a random timeout of at least `ELECTION_TIMEOUT_MIN`. This task divides that minimum into
//! turns, which the leader's followers take in an order that all of them compute alike. With the default timeouts:
//!
//! ```text
//!  last contact          lease ends   a         b         a       openraft's random timeouts
//!  0 ms ──────────────────── 300 ─── 310 ───── 360 ───── 410 ──── 450 ─────▶
//! ```
//!
//! Random waits this short would often split the vote. A turn is lost if its member is down or has a shorter log, or if a voter's lease
//! ends later; then the next one follows. Once a member has voted, further elections are left to openraft and `slow_elections`.
//!
//! A turn is only a pre-vote, which openraft neither sends nor grants during a lease. So lease reads do not depend on this timing, and a
//! member that was cut off or paused deposes no leader that a majority hears.

use std::sync::Arc;

use openraft::Instant as _;
use openraft::alias::InstantOf;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep, sleep_until};

use crate::replication::raft::cluster::Cluster;
use crate::replication::raft::cluster::state::read_state;
use crate::replication::raft::types::{StorageId, Types, Vote};

/// Turns in `ELECTION_TIMEOUT_MIN`. With the settings that `timing` recommends, a turn lasts at least half a round trip. So a member is
/// a candidate by the time the next one's pre-vote arrives, and rejects it.
const TURNS: u32 = 3;

/// The wait before the first turn, in percent of a turn: the leader's last message reached the voters at slightly different times.
const MARGIN_PERCENT: u32 = 20;

/// This member's vote, and when it was cast or last renewed by a message of its leader.
#[derive(Clone, Copy, PartialEq)]
struct Contact {
    vote: Vote,
    at: Option<InstantOf<Types>>,
}

/// Runs until openraft ends.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let lease = cluster.peers.lease.duration;
    let mut handled = None;
    while let Some(contact) = last_contact(&cluster).await {
        let lease_left = contact.at.map_or_default(|at| lease.saturating_sub(at.elapsed()));
        if !lease_left.is_zero() {
            sleep(lease_left).await;
        } else if handled.replace(contact) == Some(contact) {
            // A lease that begins meanwhile ends after this.
            sleep(lease).await;
        } else {
            take_turns(&cluster, contact).await;
        }
    }
}

/// Asks openraft itself, because its metrics lag while it waits for the fsync of a vote. `None`: it has ended.
async fn last_contact(cluster: &Cluster) -> Option<Contact> {
    let contact = read_state(&cluster.core, |state| Contact {
        vote: *state.vote_ref(),
        at: state.vote_last_modified(),
    });
    contact.await.ok()
}

/// Asks for pre-votes in each turn of this member, for as long as `contact` is the last one.
async fn take_turns(cluster: &Cluster, contact: Contact) {
    // A member that has heard no leader since its start gives it the full timeout to reconnect.
    if !contact.vote.committed || cluster.leadership().is_none() {
        return;
    }
    let turn = cluster.settings.member.election_timeout_min / TURNS;
    // Counted from now, so that a process that was paused first reads the heartbeats that have arrived.
    let first_at = Instant::now() + turn * MARGIN_PERCENT / 100;
    for (nth, member) in (0..TURNS).zip(successors(cluster, contact.vote).into_iter().cycle()) {
        if member != cluster.peers.storage_id {
            continue;
        }
        sleep_until(first_at + turn * nth).await;
        // The trigger ignores that elections are disabled.
        if last_contact(cluster).await != Some(contact) || cluster.is_barred() {
            return;
        }
        // It fails only if openraft has ended.
        let _ = cluster.core.trigger().elect(true).await;
    }
}

/// The voters other than the leader of `vote`, in an order that depends only on its term.
fn successors(cluster: &Cluster, vote: Vote) -> Vec<StorageId> {
    let members = cluster.core.metrics().borrow_watched().membership_config.clone();
    let mut voters: Vec<StorageId> =
        members.voter_ids().filter(|id| *id != vote.leader_id.voted_for).collect();
    fastrand::Rng::with_seed(vote.leader_id.term).shuffle(&mut voters);
    voters
}
