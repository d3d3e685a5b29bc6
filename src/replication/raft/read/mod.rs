//! Reads with guarantees beyond a node's own copy.
//!
//! *Linearizable*, on any node: up to where must the log be applied before a read may be answered?
//! The leader knows, once it has [`Proof`] that it still led after the read arrived (`index`). Reads that wait share such a round: a
//! round serves all who were there when it began, and nobody who came later. On long links, rounds overlap. A node that does not lead
//! asks the leader, for all of its own at once, and waits until it has applied that index itself.
//!
//! *The newest of R members* ([`newest_of`]), which may all be behind what is committed.
//!
//! `barrier` holds plain reads back after a restart, and `own_writes` after a forwarded write. `contact` checks that watches still get
//! every committed change. `transaction` reads several keys at one version.

pub(crate) mod barrier;
pub(crate) mod contact;
mod index;
pub(crate) mod own_writes;
pub(crate) mod transaction;

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use super::applier::Reader;
use super::cluster::Cluster;
use super::network::message::RaftPeekReply;
use crate::reason::{Reason, Unavailable};
use crate::replication::flow::window::{RoundTrips, Window};
use crate::replication::outcome::{Found, MemberView, ReadError, check_read_quorum};
use crate::tasks::Tasks;
use crate::wire::{PeekRequest, PeerError, PeerPath};
use index::request_read_index;

/// The pause before a round without an answer is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

type ReadIndexResult = Result<u64, Unavailable>;

/// A read that waits for its index.
type WaitingRead = oneshot::Sender<ReadIndexResult>;

/// How a leader knows that no other one has been elected.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Proof {
    /// A majority confirms it after the read has arrived. No clock is trusted.
    Majority,
    /// A majority has confirmed it so recently that it cannot have voted since, if the clocks run at the same rate.
    Lease,
}

/// The rounds. Cheap to clone.
#[derive(Clone)]
pub(super) struct Reads {
    on_majority: mpsc::Sender<WaitingRead>,
    on_lease: mpsc::Sender<WaitingRead>,
}

impl Reads {
    /// Starts the tasks that hold the rounds.
    pub(super) fn start(cluster: Arc<Cluster>, tasks: &Tasks) -> Reads {
        let [on_majority, on_lease] = [Proof::Majority, Proof::Lease].map(|proof| {
            let (waiting, reads) = mpsc::channel(cluster.settings.limits.max_waiting_reads);
            tasks.spawn_until_stopped("read rounds", hold_rounds(cluster.clone(), proof, reads));
            waiting
        });
        Reads { on_majority, on_lease }
    }

    /// The index up to which the log must be applied to answer a read that begins now.
    pub(super) async fn index(&self, deadline: Instant) -> ReadIndexResult {
        self.index_on(Proof::Majority, deadline).await
    }

    /// The same, with this proof.
    pub(super) async fn index_on(&self, proof: Proof, deadline: Instant) -> ReadIndexResult {
        let (reply, answer) = oneshot::channel();
        let waiting = if proof == Proof::Lease { &self.on_lease } else { &self.on_majority };
        waiting.try_send(reply).map_err(|_| {
            Unavailable::new(Reason::Overloaded, "too many reads wait already (MAX_WAITING_READS)")
        })?;
        match timeout_at(deadline, answer).await {
            Ok(Ok(answer)) => answer,
            _ => Err(not_confirmed()),
        }
    }
}

fn not_confirmed() -> Unavailable {
    Unavailable::new(Reason::NoQuorum, "no leader was confirmed by a majority within READ_TIMEOUT: try again")
}

async fn hold_rounds(cluster: Arc<Cluster>, proof: Proof, mut reads: mpsc::Receiver<WaitingRead>) {
    let (mut window, mut round_trips) = (Window::default(), RoundTrips::default());
    let mut in_flight = FuturesUnordered::new();
    loop {
        let mut round = Vec::new();
        let next_round = async {
            window
                .slot(1, || if cluster.is_leader() { cluster.round_trip() } else { round_trips.shortest() })
                .await;
            reads.recv_many(&mut round, usize::MAX).await
        };
        tokio::select! {
            biased;
            Some(took) = in_flight.next() => {
                window.close(0);
                round_trips.record(took);
            }
            count = next_round => {
                if count == 0 {
                    return;
                }
                window.open(0);
                // Nobody joins a round that has begun: its index may not cover writes that were acknowledged before they came.
                in_flight.push(hold_round(&cluster, proof, round));
            }
        }
    }
}

/// Gives these reads their index, and returns how long that took.
async fn hold_round(cluster: &Cluster, proof: Proof, mut round: Vec<WaitingRead>) -> Duration {
    let begun = Instant::now();
    let deadline = begun + cluster.settings.limits.read_timeout;
    let answer = loop {
        match request_read_index(cluster, proof, deadline).await {
            Err(error) if error.reason == Reason::NoLeader && Instant::now() + RETRY_PAUSE < deadline => {
                sleep(RETRY_PAUSE).await;
                round.retain(|reply| !reply.is_closed());
                // Later reads wait for the next round, which must not be delayed if nobody waits for this one.
                if round.is_empty() {
                    break Err(error);
                }
            }
            answer => break answer,
        }
    };
    for reply in round {
        // A caller whose time is over needs no answer.
        let _ = reply.send(answer.clone());
    }
    begun.elapsed()
}

/// Reads a key for another node that asks several.
pub(super) fn peek(reader: &Reader, key: &str) -> RaftPeekReply {
    // Read first: the store may advance meanwhile, and must not hold less than the reply claims.
    let applied = reader.applied().version;
    let found = Found::live(reader.store().get(key));
    RaftPeekReply {
        applied,
        version: found.as_ref().map(|found| found.version),
        value: found.map(|found| found.value),
    }
}

/// The newest copy of a key among `asked` voting members, this node included if it votes.
pub(super) async fn newest_of(
    cluster: &Cluster,
    reader: &Reader,
    key: &str,
    asked: u64,
    deadline: Instant,
) -> Result<Found, ReadError> {
    let own_id = cluster.peers.storage_id;
    let others =
        || cluster.members().into_iter().filter(|member| member.is_voter && member.storage_id != own_id);
    let mut answered = usize::from(!cluster.peers.is_replica);
    let wanted = check_read_quorum(asked, answered + others().count())?;
    let mut newest = peek(reader, key);
    let time_limit = deadline.saturating_duration_since(Instant::now());
    let request = PeekRequest { key: key.to_owned() };
    let ask = async |to: MemberView| -> Result<RaftPeekReply, PeerError> {
        cluster.peers.send(to.storage_id, &to.url, PeerPath::RaftPeek, &request, time_limit).await
    };
    let mut asking: FuturesUnordered<_> = match answered < wanted {
        false => FuturesUnordered::new(),
        true => others().map(ask).collect(),
    };
    while answered < wanted {
        match timeout_at(deadline, asking.next()).await {
            Ok(Some(Ok(reply))) => {
                answered += 1;
                newest = newer(newest, reply);
            }
            // All other voters were asked, so another one may still answer in its place.
            Ok(Some(Err(_))) => {}
            Ok(None) | Err(_) => {
                return Err(ReadError::Unavailable(Unavailable::new(
                    Reason::QuorumNotReached,
                    format!(
                        "{answered} members responded, but quorum={wanted} needs {wanted}: try again, or ask for fewer"
                    ),
                )));
            }
        }
    }
    match (newest.version, newest.value) {
        (Some(version), Some(value)) => Ok(Found { version, value, expires: false }),
        _ => Err(ReadError::KeyNotFound),
    }
}

/// The reply of the member that has applied more of the log is newer, for every key.
fn newer(one: RaftPeekReply, other: RaftPeekReply) -> RaftPeekReply {
    // The store may have advanced after `applied` was read (see `peek`), so the key's own version counts as well.
    let knows = |reply: &RaftPeekReply| reply.applied.max(reply.version.unwrap_or(0));
    if knows(&other) > knows(&one) { other } else { one }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Value, json_text};

    fn reply(applied: u64, held: Option<u64>) -> RaftPeekReply {
        RaftPeekReply {
            applied,
            version: held,
            value: held.map(|version| Value::from_json_text(&json_text::carrying(version))),
        }
    }

    /// Shows R30.
    #[test]
    fn the_word_of_whoever_has_applied_more_counts() {
        let newest = |one, other| newer(one, other).version;
        assert_eq!(newest(reply(4, Some(4)), reply(9, Some(9))), Some(9));
        assert_eq!(newest(reply(9, Some(2)), reply(4, Some(2))), Some(2));
        assert_eq!(newest(reply(4, Some(4)), reply(9, None)), None, "deleted since");
        assert_eq!(newest(reply(9, None), reply(8, Some(12))), Some(12), "applied while it answered");
    }
}
