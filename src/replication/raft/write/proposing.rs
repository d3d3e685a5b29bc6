//! How the leader turns a batch into entries of the log: usually one.
//!
//! Intents come first, behind a barrier (`cluster/barrier.rs`). Each is resolved on a rehearsal of those before it, so any number of them
//! share a commit, also those of one key.

use std::cell::OnceCell;
use std::time::Duration;

use openraft::errors::{ClientWriteError, Fatal, RaftError};
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResponse;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

use super::batch::{Attempted, Delivered, Failed, InFlight, refuse, undecided};
use super::capacity::{Capacity, bound_records};
use super::features::{enable_for, enable_unlisted};
use super::origin::Origin;
use super::sampling::record_rows;
use crate::replication::intents::group_limits;
use crate::replication::outcome::{Unavailable, WriteFailure};
use crate::replication::raft::cluster::voters::RequiredAcks;
use crate::replication::raft::cluster::{Cluster, Leader, poll_until};
use crate::replication::raft::machine::pause_after;
use crate::replication::raft::types::dedup::Verdict;
use crate::replication::raft::types::proposal::{Proposal, size_bytes};
use crate::replication::raft::types::{Command, Identified, LogId, Outcome, Types};
use crate::replication::reason::Reason;
use crate::store::consul::Report;
use crate::store::{Action, Change, DeleteReason, Draft, GroupLimits, Intent, Key, Operation, Version};

/// The time for which intents are resolved before other tasks, and so heartbeats, get their turn.
const RESOLVED_AT_ONCE: Duration = Duration::from_millis(2);

/// Appends a batch as the leader. Returns the writes without a known outcome.
pub(crate) async fn propose(
    cluster: &Cluster,
    origin: &Origin,
    capacity: &Capacity,
    leader: &Leader,
    mut batch: Vec<InFlight>,
) -> Attempted {
    batch.sort_by_key(|write| !write.pending.is_intent());
    // "Too many keys" would be false of an idempotent request that a later leader has carried out.
    let must_confirm = batch.iter().any(is_idempotent_prefix_delete);
    let attempted = Attempted::nothing(Vec::new());
    let mut proposer =
        Proposer { cluster, origin, capacity, leader, must_confirm, waiting: batch, attempted };
    while proposer.append_entry().await.is_some() {
        proposer.waiting.retain(|write| !write.pending.reply.is_closed());
    }
    proposer.attempted.left.append(&mut proposer.waiting);
    proposer.attempted.left.sort_by_key(|write| write.id.sequence);
    proposer.attempted
}

fn is_idempotent_prefix_delete(write: &InFlight) -> bool {
    matches!(&write.pending.action, Action::Intent(intent) if matches!(**intent, Intent::DeletePrefix { retry: Some(_), .. }))
}

struct Proposer<'a> {
    cluster: &'a Cluster,
    origin: &'a Origin,
    capacity: &'a Capacity,
    leader: &'a Leader,
    must_confirm: bool,
    /// The writes for the next entry.
    waiting: Vec<InFlight>,
    attempted: Attempted,
}

/// The writes of an entry, and in the same order what is known of each.
struct Admitted {
    writes: Vec<InFlight>,
    proposals: Vec<Identified>,
    quorums: Vec<RequiredAcks>,
    /// Of intents whose rehearsal is exact: its report, and the version that the rehearsal has reached with it.
    reports: Vec<Option<(Option<Box<Report>>, Version)>>,
}

impl Proposer<'_> {
    /// Appends as many of the waiting writes as one entry takes. `None` ends this attempt.
    async fn append_entry(&mut self) -> Option<()> {
        let Proposer { cluster, capacity, leader, .. } = *self;
        // One entry carries all of them, so the longest deadline counts. Each caller ends its own wait in time.
        let deadline = self.waiting.iter().map(|write| write.pending.deadline).max()?;
        if let Err(refusal) = cluster.check_quorum() {
            let refused = |write| refuse(write, WriteFailure::Refused(refusal.clone()));
            self.attempted.left.extend(self.waiting.drain(..).filter_map(refused));
            return None;
        }
        let (barrier, _turn) = if self.waiting[0].pending.is_intent() {
            let barrier =
                cluster.appends.barrier(&cluster.core, leader.term, std::mem::take(&mut self.must_confirm));
            (Some(Box::pin(while_leading(cluster, leader, deadline, barrier)).await.ok()??), None)
        } else {
            (None, Some(cluster.appends.shared_turn().await))
        };
        if let Some(barrier) = &barrier {
            // What is left of them was a repeat, or never committed.
            capacity.reader.kept.lock().clear();
            Box::pin(self.expire_kept_keys(barrier.blank, deadline)).await?;
        }
        let may_overflow = !capacity.fits(&self.waiting);
        if may_overflow {
            capacity.settle(cluster).await?;
        }
        let Admitted { writes, proposals, quorums, reports } = self.admit(may_overflow).await;
        if writes.is_empty() {
            return Some(());
        }
        let (command, proposed_at) = (Command::identified(proposals.into_iter()), Instant::now());
        let appended = append(cluster, command, barrier.as_ref().map(|barrier| barrier.blank));
        let response = match while_leading(cluster, leader, deadline, appended).await {
            Ok(Ok(response)) => response,
            // Rejected before it was appended.
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
                self.attempted.left.extend(writes);
                return None;
            }
            Ok(Err(error)) => return self.abandon(writes, error.to_string()),
            Err(why) => return self.abandon(writes, why.to_owned()),
        };
        let (index, outcomes, mut reports) = (response.log_id.index, response.data.0, reports.into_iter());
        assert_eq!(
            outcomes.len(),
            writes.len(),
            "R51: an entry has another number of outcomes than of writes"
        );
        let counted = cluster.peers.rows.observer().counted();
        counted.batches.record(writes.len());
        counted.commits.record(proposed_at.elapsed());
        record_rows(cluster, index, &writes, &quorums, &outcomes);
        for ((write, quorum), outcome) in writes.into_iter().zip(quorums).zip(outcomes) {
            let report = reports.next().flatten().and_then(|(report, version)| {
                let is_as_rehearsed = match &outcome {
                    Outcome::Transaction(done) => done.is_replayed || done.version == version,
                    other => matches!(other, Outcome::Refused(_)),
                };
                assert!(
                    is_as_rehearsed,
                    "G21: an intent was resolved on another state than it was applied to"
                );
                report
            });
            write.reply(Ok(Delivered::Applied { index, outcome, quorum, report }));
        }
        Some(())
    }

    /// Deletes the overdue keys that are to be written with `keep_ttl`. A busy one has a new version before each ordinary expiry.
    async fn expire_kept_keys(&self, blank: LogId, deadline: Instant) -> Option<()> {
        let expiry = |key: &Key| {
            let if_version = Some(self.capacity.reader.expirations.overdue(key)?);
            Some(Operation {
                key: key.clone(),
                change: Change::Delete { reason: DeleteReason::Expired },
                if_version,
            })
        };
        let kept = self.waiting.iter().filter_map(|write| write.pending.action.kept_keys());
        let expiries = Vec::from_iter(kept.flat_map(|keys| keys.all()).filter_map(expiry));
        if expiries.is_empty() {
            return Some(());
        }
        let appended = append(self.cluster, Command::new(expiries), Some(blank));
        if !matches!(while_leading(self.cluster, self.leader, deadline, appended).await, Ok(Ok(_))) {
            self.cluster.appends.lose_track();
            return None;
        }
        Some(())
    }

    /// Takes the writes of the next entry, and rejects those that must not be appended.
    async fn admit(&mut self, may_overflow: bool) -> Admitted {
        let Proposer { cluster, capacity, .. } = *self;
        let (store, count) = (capacity.reader.store(), self.waiting.len());
        let (writes, proposals, quorums) =
            (Vec::with_capacity(count), Vec::with_capacity(count), Vec::with_capacity(count));
        let mut admitted = Admitted { writes, proposals, quorums, reports: Vec::new() };
        let (mut rehearsal, mut dedup, up) = (capacity.rehearsal(&store), None, OnceCell::new());
        // Informs the state machine which outcomes nobody will ask for any more, so that it may forget them.
        let own_settled = self.origin.settled();
        let (mut bytes, mut resumed_at) = (0, None);
        let mut waiting = std::mem::take(&mut self.waiting).into_iter();
        let records_max = store.requests_within(capacity.memory.idempotency_bytes);
        for write in waiting.by_ref() {
            if write.pending.is_older_than_records(&store) {
                let error = undecided(
                    "it has waited for longer than idempotency records are kept, and another attempt may be stored",
                );
                write.reply(Err(Failed { error, is_forgotten: true }));
                continue;
            }
            let (id, pending) = (write.id, &write.pending);
            let settled = if pending.forwarded.is_some() { write.settled } else { own_settled };
            let mut verdict = None;
            if pending.is_intent() {
                if resumed_at.get_or_insert_with(Instant::now).elapsed() > RESOLVED_AT_ONCE {
                    yield_now().await;
                    resumed_at = None;
                }
                // The state machine skips a repeat, and so must the rehearsal.
                verdict =
                    Some(dedup.get_or_insert_with(|| capacity.reader.dedup()).judge(id, settled, |_| true));
            }
            let is_rehearsed = verdict.as_ref().map_or(may_overflow, |verdict| *verdict == Verdict::New);
            let resolved = resolve(cluster, capacity, &pending.action, &rehearsal.draft);
            let keys = resolved_keys(&pending.action, resolved.as_ref().ok());
            pause_after(keys).await;
            let checked = resolved.and_then(|(mut proposal, report)| {
                bound_records(&mut proposal, records_max);
                enable_for(cluster, &proposal)?;
                // A quorum that cannot be reached is rejected before anything is stored.
                let quorum = cluster.admit(pending.quorum, &up)?;
                match verdict {
                    // The state machine would drop it.
                    _ if !cluster.is_member(id.origin) => return Err(WriteFailure::Refused(no_member())),
                    Some(Verdict::Dropped) => return Err(undecided("its origin no longer waits for it")),
                    _ if is_rehearsed => rehearsal.add(&proposal)?,
                    _ => {}
                }
                Ok((proposal, quorum, report))
            });
            let (proposal, quorum, report) = match checked {
                Ok(checked) => checked,
                Err(error) => {
                    self.attempted.left.extend(refuse(write, error));
                    continue;
                }
            };
            if let Some(dedup) = &mut dedup {
                if verdict == Some(Verdict::New) {
                    // Any outcome makes a second copy in this entry a repeat.
                    dedup.remember(id, Outcome::Dropped);
                }
                let is_exact = verdict == Some(Verdict::New);
                admitted.reports.push(is_exact.then(|| (report, rehearsal.draft.version())));
                bytes += size_bytes(&proposal.clone().into_action());
            }
            if let Some(keys) = pending.action.kept_keys() {
                capacity.reader.kept.lock().insert(id, keys.clone());
            }
            admitted.proposals.push(Identified { proposal, id, settled });
            admitted.quorums.push(quorum);
            admitted.writes.push(write);
            pause_after(keys).await;
            // Intents may have outgrown the batch.
            if bytes >= cluster.settings.limits.batch_max_bytes {
                break;
            }
        }
        self.waiting.extend(waiting);
        admitted
    }

    /// The outcome of writes that were given to openraft is unknown. This node's own ones are sent again; the others by the node that
    /// took them.
    fn abandon(&mut self, writes: Vec<InFlight>, why: String) -> Option<()> {
        self.cluster.appends.lose_track();
        let (forwarded, own) =
            writes.into_iter().partition::<Vec<_>, _>(|write| write.pending.forwarded.is_some());
        forwarded.into_iter().for_each(|write| write.fail(undecided(&why)));
        let Attempted { left, unknown } = Attempted::unknown(own, why);
        self.attempted.left.extend(left);
        self.attempted.unknown = unknown;
        None
    }
}

/// What to append for an action that is the next change of `draft`.
fn resolve(
    cluster: &Cluster,
    capacity: &Capacity,
    action: &Action,
    draft: &Draft<'_>,
) -> Result<(Proposal, Option<Box<Report>>), WriteFailure> {
    Proposal::of(action).map(|proposal| (proposal, None)).or_else(|intent| {
        let enable_unlisted = || enable_unlisted(cluster);
        let time_left = &|key: &str| capacity.reader.expirations.left(key);
        let limits = GroupLimits { time_left, ..group_limits(&cluster.settings.limits, &enable_unlisted) };
        let (transaction, report) = intent.resolve(draft, limits).map_err(WriteFailure::Invalid)?;
        Ok((Proposal::Transaction(transaction.into()), report))
    })
}

/// The keys that an intent has come to change. With many, its resolution, rehearsal and encoding are a step each.
fn resolved_keys(action: &Action, resolved: Option<&(Proposal, Option<Box<Report>>)>) -> usize {
    match (action, resolved) {
        (Action::Intent(_), Some((Proposal::Transaction(transaction), _))) => transaction.then.len(),
        _ => 0,
    }
}

/// Waits for a commit. After the leadership is lost, openraft responds only when the entry is committed or discarded, which may take long.
async fn while_leading<T>(
    cluster: &Cluster,
    leader: &Leader,
    deadline: Instant,
    commit: impl Future<Output = T>,
) -> Result<T, &'static str> {
    tokio::select! {
        biased;
        // Polled first, so that an outcome that has arrived is not reported as unknown.
        done = timeout_at(deadline, commit) => done.or(Err("it was not committed in time")),
        () = poll_until(|| !cluster.leads_in(leader.term)) => Err("this node is no longer the leader"),
    }
}

/// Appends a command, and waits until it is applied. After a barrier, it is rejected in any term but that of the blank entry.
async fn append(
    cluster: &Cluster,
    command: Command,
    blank: Option<LogId>,
) -> Result<ClientWriteResponse<Types>, RaftError<Types, ClientWriteError<Types>>> {
    let Some(blank) = blank else { return cluster.core.client_write(command).await };
    let (responder, applied) = ProgressResponder::complete_only();
    let request = cluster.core.write(command).with_leader(blank.leader_id).responder(responder);
    request.await.map_err(RaftError::Fatal)?;
    applied.await.map_err(|_| RaftError::Fatal(Fatal::Stopped))?.map_err(RaftError::APIError)
}

fn no_member() -> Unavailable {
    Unavailable::new(
        Reason::Removed,
        "the node that took the write is no member of the cluster: nothing was stored; ask another node",
    )
}
