//! The receiving end of openraft's messages: entries, votes, snapshots, transfers of the leadership.

use std::collections::VecDeque;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, Shared};
use futures::{FutureExt, TryFutureExt};
use openraft::ServerState;
use openraft::alias::SnapshotOf;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::RaftError;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::lease::Heartbeat;
use super::message::{PartRecord, RaftSnapshotPart, SnapshotPartReply};
use super::peers::{Peers, StopReason};
use super::{agrees_to_takeover, is_passed_over, is_probe};
use crate::replication::raft::Consensus;
use crate::replication::raft::applier::Reader;
use crate::replication::raft::cluster::Cluster;
use crate::replication::raft::cluster::state::read_state;
use crate::replication::raft::format::rpc::{
    AppendEntriesRequest, AppendEntriesResponse, TransferLeaderError, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};
use crate::replication::raft::format::unknown::explain_refusal;
use crate::replication::raft::snapshot::IncomingSnapshot;
use crate::replication::raft::storage::log::Log;
use crate::replication::raft::types::{LogId, Types, Vote};
use crate::storage::Directory;
use crate::storage::disk::Disk;
use crate::tasks::Tasks;
use crate::wire::{Refusal, RefusalReason, encode};

/// Snapshot transfers that a receiver remembers, at most. Duplicates of older ones are not expected.
const SENDINGS_MAX: usize = 64;

/// The answer to the last part of a snapshot comes within this time. If the installation takes longer, the leader asks again.
const INSTALL_ANSWER_MAX: Duration = Duration::from_millis(50);

/// The receiving end.
pub(crate) struct Receiver {
    core: Consensus,
    peers: Arc<Peers>,
    log: Log,
    reader: Reader,
    incoming: Mutex<Incoming>,
    directory: Directory,
    disk: Disk,
    tasks: Tasks,
}

/// The snapshot that is coming in.
#[derive(Default)]
struct Incoming {
    staging: Option<Staging>,
    /// The last transfer that was received completely, and its installation. Duplicates of the last part wait for the
    /// same installation.
    installing: Option<(u64, Installing)>,
    /// The last transfers that were begun, the current one included. A late duplicate of an earlier transfer's first
    /// part must not replace the current one.
    begun: VecDeque<u64>,
}

/// Returns this node's vote after the installation, which is a task of its own.
type Installing = Shared<BoxFuture<'static, Result<Vote, Refusal>>>;

struct Staging {
    sending: u64,
    next: u64,
    stage: IncomingSnapshot,
}

impl Receiver {
    /// Passes messages to `core`, and stages snapshots in `directory`.
    pub(crate) fn new(
        core: Consensus,
        peers: Arc<Peers>,
        log: Log,
        reader: Reader,
        directory: Directory,
        disk: Disk,
        tasks: Tasks,
    ) -> Receiver {
        Receiver { core, peers, log, reader, incoming: Mutex::default(), directory, disk, tasks }
    }

    /// Takes entries. A stale term gets 200 with the newer vote, not 409, because its sender must learn that term.
    pub(crate) async fn append(&self, body: &[u8]) -> Result<Bytes, Refusal> {
        let message = self.peers.receive_whole::<AppendEntriesRequest>(body).map_err(explain_refusal)?;
        self.wait_for_machine().await;
        self.check_reversion(message.acknowledged, message.body.vote).await?;
        self.check_committed(&message.body).await?;
        self.peers.lease.renew(message.body.vote.leader_id.term)?;
        let appended = self.core.append_entries(message.body.into()).await.map(AppendEntriesResponse::from);
        // A higher vote in the answer means that the sender no longer leads, so this was no contact with a leader.
        if let Ok(AppendEntriesResponse::Success | AppendEntriesResponse::Conflict) = &appended {
            self.peers.note_contact();
        }
        answer(appended)
    }

    /// Waits until the committed entries that have left the log's cache are applied. openraft holds in memory what
    /// waits for the state machine, whatever its size.
    async fn wait_for_machine(&self) {
        let committed = self.log.committed().map_or(0, |committed| committed.index);
        let needed = committed.min(self.log.first_cached().saturating_sub(1));
        if self.reader.applied().index < needed {
            self.reader.wait_until(|applied| applied.index >= needed).await;
        }
    }

    /// Refuses the message and stops the node if it holds less than it has acknowledged to the leader of this vote. Its
    /// data folder was restored from an older copy, or its disk has lost synced data. It would vote, and count for a
    /// majority, without entries that it had promised to keep.
    async fn check_reversion(&self, acknowledged: Option<LogId>, vote: Vote) -> Result<(), Refusal> {
        let Some(acknowledged) = acknowledged else { return Ok(()) };
        let (_, end) = self.log.ends();
        if end > acknowledged.index {
            return Ok(());
        }
        // The log lags behind a snapshot for a moment. openraft knows the current state, and which leader it follows: a
        // later leader may have had entries truncated.
        let state = read_state(&self.core, |state| (state.log_ids.last().copied(), *state.vote_ref()));
        let (last, own_vote) =
            state.await.map_err(|fatal| Refusal::new(RefusalReason::Unavailable, fatal.to_string()))?;
        if last >= Some(acknowledged) || own_vote > vote {
            return Ok(());
        }
        let holds = last.map_or(0, |last| last.index);
        let text = format!(
            "this member has acknowledged the log up to entry {} and holds entries up to {holds}: its DATA_DIR was put back \
             from an older copy, or its disk has lost what was synced. It has forgotten what it promised, and must not vote: \
             remove this member from the cluster, and start it with an empty DATA_DIR to join as a new one",
            acknowledged.index
        );
        self.peers.stop_because(StopReason { text: text.clone(), is_for_good: true });
        Err(Refusal::new(RefusalReason::Reverted, text))
    }

    /// Refuses the message and stops the node if the leader has other entries where this node knows its own to be committed (R54). No
    /// majority would elect such a leader, unless one of its members had lost what it had acknowledged. Then this node may hold the only copy.
    /// openraft takes for granted that committed entries are equal.
    async fn check_committed(&self, rpc: &AppendEntriesRequest) -> Result<(), Refusal> {
        let Some(committed) = self.log.committed() else { return Ok(()) };
        // Nearly always the message continues the log, at or behind that entry.
        if rpc.prev_log_id.is_some_and(|prev| prev.index > committed.index || prev == committed) {
            return Ok(());
        }
        let sent = rpc.prev_log_id.into_iter().chain(rpc.entries.iter().map(|entry| entry.log_id));
        let sent: Vec<LogId> = sent.take_while(|sent| sent.index <= committed.index).collect();
        let vote = rpc.vote;
        let differs = read_state(&self.core, move |state| {
            // One that does not lead any more may have what it likes.
            let leads = *state.vote_ref() <= vote;
            let differs = |sent: &LogId| state.log_ids.get(sent.index).is_some_and(|own| own != *sent);
            sent.into_iter().find(differs).filter(|_| leads)
        });
        let differs =
            differs.await.map_err(|fatal| Refusal::new(RefusalReason::Unavailable, fatal.to_string()))?;
        let Some(sent) = differs else { return Ok(()) };
        let text = format!(
            "R54: the leader has another entry {} than this member, which knows that its own ones up to {} are committed: a member that \
             was put back from an older copy of its DATA_DIR has helped to elect that leader, and acknowledged writes are missing \
             there. Nothing up to that entry was changed here. Stop the other members, and see `quorate recover --help` to begin a new cluster with \
             what this one holds",
            sent.index, committed.index
        );
        self.peers.stop_because(StopReason { text: text.clone(), is_for_good: false });
        Err(Refusal::new(RefusalReason::Unavailable, text))
    }

    /// Handles a heartbeat. The answer says that this node follows that leader now, and nothing about the log. So it
    /// does not wait for the disk or the installation of a snapshot, as openraft's own answer may.
    pub(crate) async fn heartbeat(&self, body: &[u8]) -> Result<Bytes, Refusal> {
        let message = self.peers.receive_whole::<Heartbeat>(body)?;
        let Heartbeat { append: rpc, lease_ms } = message.body;
        self.check_reversion(message.acknowledged, rpc.vote).await?;
        self.check_committed(&rpc).await?;
        if !rpc.entries.is_empty() {
            return Err(Refusal::new(RefusalReason::InvalidRequest, "a heartbeat has no entries"));
        }
        let (vote, prev) = (rpc.vote, rpc.prev_log_id);
        self.peers.lease.renew(vote.leader_id.term)?;
        let appended = self.core.append_entries(rpc.into()).map_ok(AppendEntriesResponse::from);
        // Asked after the heartbeat was passed on, so openraft has handled the heartbeat before it answers this.
        let is_following = read_state(&self.core, move |state| {
            // If the log has become shorter, openraft reports that to the leader.
            *state.vote_ref() == vote
                && state.log_ids.last().map(|last| last.index) >= prev.map(|prev| prev.index)
        });
        let (mut appended, mut is_following) = (pin!(appended), pin!(is_following));
        let answered = tokio::select! {
            // The first poll of `appended` passes the heartbeat on, so it must come before that of `is_following`.
            biased;
            answered = &mut appended => answered,
            is_following = &mut is_following => match is_following {
                Ok(true) => Ok(AppendEntriesResponse::Success),
                _ => appended.await,
            }
        };
        if let Ok(AppendEntriesResponse::Success | AppendEntriesResponse::Conflict) = &answered {
            self.peers.note_contact();
        }
        answer(answered.map(|response| self.peers.lease.reply(lease_ms, response)))
    }

    /// Votes.
    pub(crate) async fn vote(&self, body: &[u8]) -> Result<Bytes, Refusal> {
        let request: VoteRequest = self.peers.receive(body)?;
        let term = request.vote.leader_id.term;
        // openraft ignores the lease for such a vote. A leader that casts it stops serving reads.
        let may_break_lease = request.leadership_transfer && {
            let metrics = self.core.metrics();
            let metrics = metrics.borrow_watched();
            metrics.state != ServerState::Leader && metrics.current_term < term
        };
        let _withheld = match may_break_lease {
            true => Some(self.peers.lease.outlast(term).await),
            false => None,
        };
        let voted = async {
            let request = match request.leadership_transfer {
                true => request.for_voter(read_state(&self.core, |state| *state.vote_ref()).await?),
                false => openraft::raft::VoteRequest::new(request.vote, request.last_log_id),
            };
            self.core.vote(request).await
        };
        answer(voted.await.map(VoteResponse::from))
    }

    /// Responds whether it would vote, without voting.
    pub(crate) async fn pre_vote(&self, cluster: &Cluster, body: &[u8]) -> Result<Bytes, Refusal> {
        let request: VoteRequest = self.peers.receive(body)?;
        let candidate = request.vote.leader_id.voted_for;
        // A probe bypasses openraft, which handles nothing while it waits for the sync of a vote.
        let vote_granted = if is_probe(&request) || is_passed_over(cluster, candidate) {
            false
        } else if request.leadership_transfer {
            agrees_to_takeover(cluster, candidate).await
        } else {
            let request = openraft::raft::VoteRequest::new(request.vote, request.last_log_id);
            return answer(self.core.pre_vote(request).await.map(VoteResponse::from));
        };
        let vote = self.core.metrics().borrow_watched().vote;
        Ok(encode(&VoteResponse { vote, vote_granted, last_log_id: None }))
    }

    /// Takes the leadership over.
    pub(crate) async fn transfer(&self, body: &[u8]) -> Result<Bytes, Refusal> {
        let request: TransferLeaderRequest = self.peers.receive(body)?;
        let request = openraft::raft::TransferLeaderRequest::from(request);
        self.peers.lease.release(request.from_leader().leader_id.term);
        let transferred = self.core.handle_transfer_leader(request).await;
        answer(
            transferred.map(|response| response.map_err(TransferLeaderError::from)).map_err(RaftError::Fatal),
        )
    }

    /// Receives a part of a snapshot, and installs the snapshot after the last part. A deposed leader gets the newer vote at once, as
    /// it does for entries. Otherwise it and its successor could replace each other's staged snapshot for ever.
    pub(crate) async fn snapshot(&self, body: &[u8]) -> Result<Bytes, Refusal> {
        let RaftSnapshotPart { vote, sending, number, records, is_last } = self.peers.receive(body)?;
        let own_vote = self.core.metrics().borrow_watched().vote;
        // The sender takes any vote that is not higher than its own to confirm the installation.
        if own_vote > vote {
            return Ok(encode(&SnapshotPartReply { vote: Some(own_vote) }));
        }
        self.peers.lease.renew(vote.leader_id.term)?;
        let disk = |error: io::Error| Refusal::new(RefusalReason::Unavailable, format!("snapshot: {error}"));
        let discarded =
            || Refusal::new(RefusalReason::SnapshotDiscarded, "this part follows none that is known here");
        // The lock ends with this block, so that repeated last parts can join the installation while it runs.
        let installing = {
            let mut incoming = self.incoming.lock();
            let Incoming { staging, installing, begun } = &mut *incoming;
            let came_before = |staging: &Staging| staging.sending == sending && number < staging.next;
            // The last part is excluded, because its duplicates have to wait for the installation.
            if !is_last && staging.as_ref().is_some_and(came_before) {
                // A duplicate: the answer was lost and the part was sent again, or a copy arrives late.
                return Ok(encode(&SnapshotPartReply { vote: None }));
            }
            let repeated = installing.as_ref().filter(|(whole, _)| is_last && *whole == sending);
            if let Some((_, installing)) = repeated {
                installing.clone()
            } else {
                if number == 0 {
                    if begun.contains(&sending) {
                        return Err(discarded());
                    }
                    if begun.len() == SENDINGS_MAX {
                        begun.pop_front();
                    }
                    begun.push_back(sending);
                    self.log.note_data();
                    let stage = IncomingSnapshot::begin(&self.directory, sending).map_err(disk)?;
                    *staging = Some(Staging { sending, next: 0, stage });
                    *installing = None;
                }
                let follows = |staging: &&mut Staging| staging.sending == sending && staging.next == number;
                let current = staging.as_mut().filter(follows).ok_or_else(discarded)?;
                // If writing a record fails below, the file stays incomplete. The check in `install` detects that.
                current.next += 1;
                for PartRecord(kind, json) in &records {
                    current.stage.record(kind, json.get()).map_err(disk)?;
                }
                let whole = if is_last { staging.take() } else { None };
                let Some(Staging { stage, .. }) = whole else {
                    return Ok(encode(&SnapshotPartReply { vote: None }));
                };
                let started = self.start_installation(vote, stage);
                *installing = Some((sending, started.clone()));
                started
            }
        };
        let vote = timeout(INSTALL_ANSWER_MAX, installing).await.ok().transpose()?;
        Ok(encode(&SnapshotPartReply { vote }))
    }

    fn start_installation(&self, vote: Vote, stage: IncomingSnapshot) -> Installing {
        let (done, installed) = oneshot::channel();
        let install = self.install(vote, stage);
        self.tasks.spawn_until_stopped("snapshot installation", async move {
            // Nobody may be left who waits for it.
            let _ = done.send(install.await);
        });
        let stopped = |_| Err(Refusal::new(RefusalReason::Unavailable, "this node stops"));
        installed.map(move |result| result.unwrap_or_else(stopped)).boxed().shared()
    }

    /// Installs a snapshot that was received completely. Returns this node's vote afterwards.
    fn install(
        &self,
        vote: Vote,
        stage: IncomingSnapshot,
    ) -> impl Future<Output = Result<Vote, Refusal>> + Send + 'static {
        let (core, peers, disk) = (self.core.clone(), self.peers.clone(), self.disk.clone());
        async move {
            // Checked before openraft gets it, because a damaged snapshot can still be refused here.
            let check = move || {
                let file = stage.finish()?;
                Ok::<_, io::Error>((file.load()?.head, file))
            };
            let (head, snapshot) = disk
                .work(check)
                .await
                .map_err(|error| Refusal::new(RefusalReason::SnapshotDiscarded, error.to_string()))?;
            let own = peers.cluster_id();
            if let Some(foreign) = head.cluster_id.filter(|cluster_id| Some(cluster_id) != own.as_ref()) {
                let message = format!("the snapshot belongs to cluster {foreign}, this node to another");
                return Err(Refusal::new(RefusalReason::WrongCluster, message));
            }
            let snapshot = SnapshotOf::<Types, _> { meta: head.meta, snapshot };
            if let Some(last) = snapshot.meta.last_log_id {
                align_log(&core, vote, last).await;
            }
            let installed = core.install_full_snapshot(vote, snapshot).await;
            let response =
                installed.map_err(|fatal| Refusal::new(RefusalReason::Unavailable, fatal.to_string()))?;
            Ok(response.vote)
        }
    }
}

/// Prepares a log that reaches to `last`, the end of a snapshot, with an empty append behind that entry.
///
/// - If entries have overtaken the snapshot, that commits them. openraft then skips the snapshot, and the store
///   and its watches stay.
/// - If the log has another entry there, that truncates it. openraft would truncate all that this member does
///   not know to be committed, and after a crash it would start with a membership that was replaced long ago.
///
/// The installation reports a newer vote or a failure itself.
async fn align_log(core: &Consensus, vote: Vote, last: LogId) {
    let is_needed = read_state(core, move |state| {
        state.local_committed().is_none_or(|committed| committed.index < last.index)
            && state
                .log_ids
                .get(last.index)
                .is_some_and(|own| own != last || state.log_ids.last() > Some(&last))
    });
    if is_needed.await.unwrap_or(false) {
        let append = AppendEntriesRequest {
            vote,
            prev_log_id: Some(last),
            entries: Vec::new(),
            leader_commit: Some(last),
        };
        let _ = core.append_entries(append.into()).await;
    }
}

fn answer<T: Serialize>(result: Result<T, RaftError<Types>>) -> Result<Bytes, Refusal> {
    result
        .map(|reply| encode(&reply))
        .map_err(|error| Refusal::new(RefusalReason::Unavailable, error.to_string()))
}
