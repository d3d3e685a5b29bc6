//! openraft's messages over [`Peers`]: entries, votes, snapshots, transfers of the leadership.
//!
//! This file sends them, `receiver` handles them, and `message` defines their envelopes. `peers` and `addresses` know the other
//! members, and `problems` why one rejects messages. `append` sends one append, `pipeline` overlaps them, and `heartbeat` and
//! `piggyback` time those without entries. `confirmations` and `lease` serve reads, `outgoing` tracks the snapshots in flight, and
//! `samples` records acknowledgements for predictions.
//!
//! # Partial and one-way partitions
//!
//! A member that hears a leader votes for nobody else, so that a member that is cut off cannot depose a working leader. But being
//! heard does not make a leader useful, and one that is not would block every election for as long as the partition lasts:
//!
//! ```text
//!  no majority responds to it: `mute`        no majority can call it: `takeover`
//!
//!   leader ◀──▶ b ◀──▶ c                      leader ──▶ b
//!               ▲      ▲                         │       ▲
//!               └▶ d ◀─┘     e is down           └─▶ c ◀─┘
//! ```
//!
//! Both are detected with probes (`probe`), which are sent only after other messages have gone without a response. Safety depends on
//! neither: Raft tolerates lost messages and elections at any time, and a takeover waits for the leader's lease.

pub(crate) mod addresses;
mod append;
pub(crate) mod confirmations;
pub(crate) mod forwarded;
pub(crate) mod heartbeat;
pub(crate) mod lease;
pub mod message;
mod mute;
pub(crate) mod outgoing;
pub(crate) mod peers;
pub(crate) mod piggyback;
mod pipeline;
mod probe;
pub(crate) mod problems;
pub(crate) mod receiver;
pub(crate) mod samples;
mod takeover;

use std::future::Future;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, Stream};
use openraft::RaftMetrics;
use openraft::alias::{SnapshotOf, WatchReceiverOf};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{self, SnapshotResponse};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use tokio::time::{Instant, sleep};

use super::format::rpc::{TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse};
use super::snapshot::{Frames, SnapshotFile};
use super::types::{Member, StorageId, Types, Vote};
use crate::observe::REPEATED;
use crate::storage::disk::Disk;
use crate::wire::{Pace, PeerError, PeerPath, RefusalReason};
use append::send_heartbeat;
use heartbeat::Heartbeats;
use message::{PartRecord, RaftSnapshotPart, SnapshotPartReply};
use peers::Peers;
use pipeline::{Abandoned, AppendResults, pipeline};
use problems::MessageKind;

pub(super) use mute::mute_without_majority;
pub(super) use probe::{is_majority_with, is_probe, other_voters, responds};
pub(super) use takeover::{agrees_to_takeover, is_passed_over, replace_unreachable_leader};

/// Bytes of records in one part of a snapshot, about (a single record may be larger).
const PART_BYTES: usize = 1 << 20;

/// Bytes of a record in a message beside its kind and its text: brackets, quotes, commas.
const RECORD_OVERHEAD_BYTES: usize = 8;

/// The time for which a part is sent again without an answer, at least. After that the whole snapshot is sent again.
const PART_RETRY_MIN: Duration = Duration::from_secs(8);

/// Attempts to send a part, at least: on a slow link each may take longer than [`PART_RETRY_MIN`].
const PART_TRIES: u32 = 4;

/// The first pause before a member that does not answer is tried again; doubled up to [`RETRY_MAX`].
const RETRY_FIRST: Duration = Duration::from_millis(10);

/// The longest pause.
const RETRY_MAX: Duration = Duration::from_millis(100);

/// openraft's metrics, which exist only after its network does.
pub(super) type MetricsSlot = Arc<OnceLock<WatchReceiverOf<Types, RaftMetrics<Types>>>>;

/// Makes links.
pub(super) struct Network {
    /// The way to the others.
    pub peers: Arc<Peers>,
    /// The disk that snapshots are read from.
    pub disk: Disk,
    /// `BATCH_MAX_BYTES`: no message exceeds it by more than one entry, because a peer may refuse a larger one.
    pub batch_max_bytes: usize,
    /// Time between heartbeats.
    pub heartbeat_interval: Duration,
    /// The time for the answer to entries, beside the time for their bytes, until measurements show that it takes
    /// longer.
    pub append_timeout: Duration,
    /// Tells links of new entries and terms.
    pub metrics: MetricsSlot,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = MemberLink;

    async fn new_client(&mut self, target: StorageId, node: &Member) -> MemberLink {
        MemberLink {
            peers: self.peers.clone(),
            disk: self.disk.clone(),
            to: target,
            url: node.url.clone(),
            part_bytes_max: PART_BYTES.min(self.batch_max_bytes),
            pace: Pace::new(self.batch_max_bytes),
            append_timeout: self.append_timeout,
            is_refused: false,
            heartbeats: None,
            metrics: self.metrics.clone(),
            abandoned: Mutex::default(),
        }
    }

    async fn new_heartbeat_client(&mut self, target: StorageId, node: &Member) -> MemberLink {
        let heartbeats = Heartbeats::new(self.heartbeat_interval, self.peers.rpc_timeout);
        MemberLink { heartbeats: Some(heartbeats), ..self.new_client(target, node).await }
    }
}

/// The answer to a request for a vote has this many times as long as others: two syncs of the voter come before it, and the
/// next election does not wait for it.
pub(super) const VOTE_TIMEOUTS: u32 = 8;

/// The link to one member. Messages on different links to one member do not wait for each other.
pub(super) struct MemberLink {
    peers: Arc<Peers>,
    disk: Disk,
    to: StorageId,
    /// The address that the membership had when this link was made. A member may have moved since, so the
    /// address book counts first ([`Peers::send`]).
    url: String,
    part_bytes_max: usize,
    pace: Pace,
    append_timeout: Duration,
    /// Another node answered last, or this one refused: then a greeting and one entry are enough to find out whether that has changed.
    is_refused: bool,
    /// Only on the link for heartbeats, which waits for no entries.
    heartbeats: Option<Heartbeats>,
    metrics: MetricsSlot,
    /// Never locked: the lock only makes the link `Sync`, as openraft wants it.
    abandoned: Mutex<Abandoned>,
}

/// openraft retries an unreachable member after a pause, and a network error at once.
fn rpc_error(error: PeerError) -> RPCError<Types> {
    match error {
        // Without an answer openraft would retry at once and for ever; this error adds a pause.
        PeerError::NotSent(_)
        | PeerError::NoResponse(_)
        | PeerError::Refused(_)
        | PeerError::NotThePeer(_) => RPCError::Unreachable(Unreachable::new(&error)),
        PeerError::Garbled(_) => RPCError::Network(NetworkError::new(&error)),
    }
}

/// Fails if another node is at the member's address. After a member's folder was emptied, the leader sends to both for a while, and
/// would fill a slow link with entries and parts of snapshots that are refused.
async fn check_addressee(peers: &Peers, to: StorageId, url: &str) -> Result<(), PeerError> {
    let url = peers.addresses.find(to).map_or_else(|| url.to_owned(), |url| url.to_string());
    match peers.greet(&url, true).await {
        Ok(reply) if reply.from.storage_id != to => {
            Err(PeerError::NotThePeer(format!("member {} responds there", reply.from.storage_id).into()))
        }
        _ => Ok(()),
    }
}

impl MemberLink {
    async fn call<Body: Serialize, Reply: DeserializeOwned>(
        &self,
        path: PeerPath,
        body: Body,
        sent: MessageKind,
        time_limit: Duration,
    ) -> Result<Reply, RPCError<Types>> {
        // openraft's own deadline of one heartbeat interval is not used: the answer waits for the receiver's disk, and
        // a slow disk is not an error. Other means detect a member that is down.
        let result = self.peers.send(self.to, &self.url, path, body, time_limit).await;
        self.peers.problems.record(self.to, sent, &result, time_limit);
        result.map_err(rpc_error)
    }

    /// Sends a part until the receiver answers; the receiver recognizes duplicates. Gives up after [`PART_RETRY_MIN`] and
    /// [`PART_TRIES`].
    async fn send_part(
        &self,
        part: &RaftSnapshotPart,
        pace: &mut Pace,
    ) -> Result<SnapshotPartReply, PeerError> {
        let round_trip = self.peers.round_trip(self.to).unwrap_or_default();
        // The known round trip is the shortest of the last ones, so a normal answer may take longer.
        let answer = self.append_timeout.max(round_trip * 2);
        let (begun, mut tries, mut pauses) = (Instant::now(), 0, retry_pauses());
        loop {
            let (sent_at, mut size, mut allowed) = (Instant::now(), 0, answer);
            let time_for = |bytes| {
                (size, allowed) = (bytes, pace.timeout(answer, bytes));
                allowed
            };
            let (to, path) = (self.to, PeerPath::RaftSnapshot);
            let result = self.peers.send_timed(to, &self.url, path, part, None, time_for).await;
            tries += 1;
            match &result {
                Ok(_) => pace.answered(size, sent_at.elapsed()),
                // The link may be too slow for a part of this size, which can no longer change. Parts
                // are answered before they are synced.
                Err(PeerError::NoResponse(_)) if sent_at.elapsed() >= allowed => {
                    pace.timed_out(1, size, Duration::ZERO);
                }
                Err(_) => {}
            }
            // A refusal ends the transfer. After any other error the part may have arrived, and only its answer was lost.
            let is_answered = matches!(result, Ok(_) | Err(PeerError::Refused(_)));
            if is_answered || (tries >= PART_TRIES && begun.elapsed() >= PART_RETRY_MIN) {
                return result;
            }
            // A refused connection fails at once, so without a pause this would be a busy loop.
            sleep(pauses.next().unwrap_or(RETRY_MAX)).await;
        }
    }

    async fn send_snapshot(
        &self,
        vote: Vote,
        file: SnapshotFile,
    ) -> Result<SnapshotResponse<Types>, PeerError> {
        // It is this node's own file, and nothing the other member could mend.
        let unreadable = |error: io::Error| {
            tracing::error!(target: REPEATED, "the snapshot cannot be sent, and is written again: {error}");
            self.peers.outgoing.unreadable.notify_one();
            PeerError::NotSent(format!("this node cannot read its own snapshot: {error}").into())
        };
        check_addressee(&self.peers, self.to, &self.url).await?;
        let (sending, mut number) = (fastrand::u64(..), 0);
        let mut frames = file.frames().map_err(unreadable)?;
        let mut pace = self.pace;
        loop {
            // With the receiver, the wrong data could be that of a majority.
            if self.peers.hash_check.is_outvoted() {
                return Err(PeerError::NotSent("a majority contradicts this leader's data".into()));
            }
            let bytes_max = self.part_bytes_max;
            let read = move || {
                let part = next_part(&mut frames, bytes_max);
                part.map(|part| (part, frames))
            };
            let (part, rest) = self.disk.work(read).await.map_err(unreadable)?;
            frames = rest;
            let is_last = part.is_empty();
            let part = RaftSnapshotPart { vote, sending, number, records: part, is_last };
            let mut reply = self.send_part(&part, &mut pace).await;
            // Installing a large snapshot takes minutes on a slow disk. The receiver answers as long as it is at work.
            while is_last && reply.as_ref().is_ok_and(|reply| reply.vote.is_none()) {
                sleep(RETRY_MAX).await;
                reply = self.send_part(&part, &mut pace).await;
            }
            // The receiver has checked the checksums, and cannot know whose disk is at fault.
            if let Err(PeerError::Refused(refusal)) = &reply
                && is_last
                && refusal.reason == RefusalReason::SnapshotDiscarded
            {
                let file = file.clone();
                self.disk.work(move || file.verify()).await.map_err(unreadable)?;
            }
            if let Some(vote) = reply?.vote {
                return Ok(SnapshotResponse::new(vote));
            }
            number += 1;
        }
    }
}

/// The next records of a snapshot, until they reach `bytes_max`; none at its end.
fn next_part(frames: &mut Frames, bytes_max: usize) -> io::Result<Vec<PartRecord>> {
    let (mut part, mut bytes) = (Vec::new(), 0);
    while bytes < bytes_max
        && let Some(frame) = frames.read()?
    {
        bytes += frame.kind.len() + frame.text.len() + RECORD_OVERHEAD_BYTES;
        part.push(PartRecord(frame.kind.to_owned(), RawValue::from_string(frame.text.to_owned())?));
    }
    Ok(part)
}

impl RaftNetworkV2<Types> for MemberLink {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        rpc: raft::AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<raft::AppendResult<Types>, RPCError<Types>> {
        if let Some(heartbeats) = &mut self.heartbeats {
            let prev = rpc.prev_log_id;
            let response =
                send_heartbeat(heartbeats, &self.peers, &self.metrics, (self.to, &self.url), rpc.into())
                    .await;
            return response.and_then(|response| response.into_result(prev, None)).map_err(rpc_error);
        }
        let exchange = self.begin(rpc.into(), None).0.await;
        self.finish(exchange)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResults<'s>, RPCError<Types>>>
    where
        S: Stream<Item = raft::AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        match self.heartbeats {
            Some(_) => stream_append_sequential(self, input, option),
            None => std::future::ready(Ok(pipeline(self, input))).boxed(),
        }
    }

    async fn vote(
        &mut self,
        rpc: raft::VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<raft::VoteResponse<Types>, RPCError<Types>> {
        let (sent_at, time_limit) = (Instant::now(), self.peers.rpc_timeout * VOTE_TIMEOUTS);
        let vote: Result<VoteResponse, _> =
            self.call(PeerPath::RaftVote, VoteRequest::from(rpc), MessageKind::Contact, time_limit).await;
        // A refusal needs no sync, and says nothing of how long a vote takes.
        let is_granted = vote.as_ref().is_ok_and(|vote| vote.vote_granted);
        self.peers.note_vote(self.to, is_granted.then(|| sent_at.elapsed()));
        vote.map(Into::into)
    }

    async fn pre_vote(
        &mut self,
        rpc: raft::VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<raft::VoteResponse<Types>, RPCError<Types>> {
        let request = VoteRequest::from(rpc);
        let response: VoteResponse =
            self.call(PeerPath::RaftPreVote, request, MessageKind::Contact, self.peers.rpc_timeout).await?;
        Ok(response.into())
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<Types, SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let _under_way = self.peers.outgoing.begin(snapshot.meta.last_log_id.map_or(0, |last| last.index));
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = self.send_snapshot(vote, snapshot.snapshot) => {
                // What failed before it is a part of it.
                self.peers.problems.record(self.to, MessageKind::Entries, &sent, self.peers.rpc_timeout);
                // Every error counts as unreachable, so that openraft pauses before it sends the whole snapshot again.
                sent.map_err(|error| Unreachable::new(&error).into())
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        req: raft::TransferLeaderRequest<Types>,
        _option: RPCOption,
    ) -> Result<raft::TransferLeaderResponse<Types>, RPCError<Types>> {
        let request = TransferLeaderRequest::from(req);
        let response: TransferLeaderResponse =
            self.call(PeerPath::RaftTransfer, request, MessageKind::Contact, self.peers.rpc_timeout).await?;
        Ok(response.map_err(Into::into))
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(retry_pauses()))
    }
}

/// The pauses between tries, without end.
fn retry_pauses() -> impl Iterator<Item = Duration> + Send + 'static {
    std::iter::successors(Some(RETRY_FIRST), |pause| Some((*pause * 2).min(RETRY_MAX)))
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use futures::future::BoxFuture;
    use openraft::entry::RaftEntry;

    use super::super::SimulatedDisk;
    use super::super::format::rpc::AppendEntriesRequest;
    use super::super::snapshot;
    use super::super::snapshot::record::Record;
    use super::super::types::{LogEntry, LogId, SnapshotMeta};
    use super::addresses::{Sender as PeerSender, Start};
    use super::message::{HelloReply, Message};
    use super::peers::OwnNode;
    use super::samples::EntryRows;
    use super::*;
    use crate::address::PeerUrl;
    use crate::observe::Observer;
    use crate::storage::testing::Folder;
    use crate::tasks::Tasks;
    use crate::wire::Payload;
    use crate::wire::{PeerError, PeerMark, PeerResponse, Transport, encode};

    const ROUND_TRIP: Duration = Duration::from_millis(150);

    /// A member at the end of a long way. What happens to each message is said in advance; then all are answered.
    struct FarMember {
        replies: Mutex<VecDeque<Reply>>,
        /// The sending and the number of each part, and whether it is the last.
        parts: Mutex<Vec<(u64, u64, bool)>>,
        /// The time from which on it has installed a snapshot that it has whole.
        installed_at: Instant,
    }

    impl FarMember {
        fn new<const COUNT: usize>(replies: [Reply; COUNT]) -> FarMember {
            FarMember {
                replies: Mutex::new(replies.into()),
                parts: Mutex::default(),
                installed_at: Instant::now(),
            }
        }
    }

    #[derive(Clone, Copy, PartialEq)]
    enum Reply {
        Answered,
        Lost,
        AnsweredByAGateway,
    }

    impl Transport for FarMember {
        fn post(
            &self,
            _: &PeerUrl,
            path: PeerPath,
            body: Payload,
            deadline: Duration,
        ) -> BoxFuture<'static, Result<PeerResponse, PeerError>> {
            let body = body.into_bytes();
            // Without an answer to it the snapshot is sent all the same.
            if path == PeerPath::RaftHello {
                return async { Err(PeerError::NotSent("too busy".into())) }.boxed();
            }
            let message: Message<RaftSnapshotPart> = serde_json::from_slice(&body).unwrap();
            let part = message.body;
            self.parts.lock().push((part.sending, part.number, part.is_last));
            let planned = self.replies.lock().pop_front().unwrap_or(Reply::Answered);
            let is_installed = part.is_last && Instant::now() >= self.installed_at;
            let reply = SnapshotPartReply { vote: is_installed.then_some(part.vote) };
            async move {
                if planned == Reply::Lost || deadline < ROUND_TRIP {
                    sleep(deadline).await;
                    return Err(PeerError::NoResponse("silence".into()));
                }
                sleep(ROUND_TRIP).await;
                if planned == Reply::AnsweredByAGateway {
                    return Err(PeerError::NotThePeer("504".into()));
                }
                let mark = PeerMark { node: 2, cluster: "far".into() };
                Ok(PeerResponse { mark, result: Ok(encode(&reply)) })
            }
            .boxed()
        }
    }

    fn peers_of(storage_id: StorageId, transport: Arc<dyn Transport>) -> Peers {
        let name = format!("n{storage_id}");
        let url = PeerUrl::parse(&format!("{name}:1")).unwrap();
        let me = OwnNode {
            storage_id,
            node_id: name,
            at: PeerSender { url, start: Start { number: 1, id: 1 } },
            cluster_id: Some("far".into()),
            willing: None,
            new_cluster_id: String::new(),
        };
        Peers::new(
            me,
            transport,
            Duration::from_millis(600),
            Duration::from_millis(300),
            EntryRows::new(Observer::default()),
            Arc::new(crate::machine::hash_check::HashCheck::new(crate::mode::Mode::Raft)),
        )
    }

    async fn link_to_member_2(transport: Arc<dyn Transport>) -> MemberLink {
        let disk = SimulatedDisk { latency: Arc::new(Duration::default), tasks: Tasks::new() };
        let mut network = Network {
            peers: Arc::new(peers_of(1, transport)),
            disk: Disk::Simulated(disk),
            batch_max_bytes: 1,
            heartbeat_interval: Duration::from_millis(50),
            append_timeout: Duration::from_millis(250),
            metrics: MetricsSlot::default(),
        };
        let member = Member {
            node_id: "n2".into(),
            url: "http://n2:1".into(),
            cluster_id: "far".into(),
            start: 0,
            ..Member::default()
        };
        network.new_client(2, &member).await
    }

    /// A snapshot of two keys.
    fn snapshot_in(folder: &Folder) -> SnapshotFile {
        let entry = |version| {
            let value = Some(crate::store::Value::from_json_text("1"));
            Record::Entry(crate::store::Entry {
                key: format!("k{version}").into(),
                version,
                change: value.into(),
            })
        };
        let mut pages = vec![vec![entry(1), entry(2)]].into_iter();
        let next_page = || pages.next().unwrap_or_default();
        snapshot::write(
            &folder.path().join("snapshot"),
            SnapshotMeta::default(),
            2,
            snapshot::Throttle::Off,
            next_page,
        )
        .unwrap()
    }

    /// What answers at a member's address after its folder was emptied: a node with another storage id.
    struct Successor {
        introduction: HelloReply,
        entries_received: Mutex<usize>,
    }

    impl Transport for Successor {
        fn post(
            &self,
            _: &PeerUrl,
            path: PeerPath,
            body: Payload,
            _: Duration,
        ) -> BoxFuture<'static, Result<PeerResponse, PeerError>> {
            let body = body.into_bytes();
            let mark = PeerMark { node: 3, cluster: "far".into() };
            let response = if path == PeerPath::RaftHello {
                Ok(PeerResponse { mark, result: Ok(encode(&self.introduction)) })
            } else {
                let message: Message<AppendEntriesRequest> = serde_json::from_slice(&body).unwrap();
                *self.entries_received.lock() += message.body.entries.len();
                Err(PeerError::NotThePeer("member 3 responds there".into()))
            };
            async { response }.boxed()
        }
    }

    /// Keeps out a second copy of a large store, entry by entry, to a member that joins again on a slow link.
    #[tokio::test(start_paused = true)]
    async fn entries_for_a_member_that_was_replaced_are_sent_once() {
        let from = peers_of(3, Arc::new(FarMember::new([]))).introduction();
        let successor = Arc::new(Successor {
            introduction: HelloReply { from, addresses: Vec::new() },
            entries_received: Mutex::default(),
        });
        let mut link = link_to_member_2(successor.clone()).await;
        for _ in 0..10 {
            let entry = LogEntry::new_blank(LogId::new_term_index(1, 1));
            let rpc = AppendEntriesRequest {
                vote: Vote::new_committed(1, 1),
                prev_log_id: None,
                entries: vec![entry],
                leader_commit: None,
            };
            let sent = link.append_entries(rpc.into(), RPCOption::new(Duration::from_millis(50))).await;
            std::assert_matches!(sent, Err(RPCError::Unreachable(_)));
        }
        assert_eq!(*successor.entries_received.lock(), 1);
    }

    /// Keeps out two seconds for each lost part, and a snapshot that began again because a gateway answered.
    #[tokio::test(start_paused = true)]
    async fn a_lost_part_of_a_snapshot_costs_one_timeout() {
        use Reply::{Answered, AnsweredByAGateway, Lost};
        let replies = [Answered, Lost, Answered, AnsweredByAGateway, Answered, Lost, Lost, Answered, Lost];
        let far = Arc::new(FarMember::new(replies));
        let link = link_to_member_2(far.clone()).await;
        let folder = Folder::new();
        let file = snapshot_in(&folder);
        let begun = Instant::now();
        let vote = Vote::new_committed(1, 1);
        assert_eq!(link.send_snapshot(vote, file).await.unwrap().vote, vote);
        let parts = far.parts.lock().clone();
        assert!(parts.iter().all(|(sending, ..)| *sending == parts[0].0), "it began again: {parts:?}");
        assert!(parts[parts.len() - 2..].iter().all(|(.., is_last)| *is_last), "the last one too: {parts:?}");
        // Two time-outs in a row double the second one.
        let (timeouts, answers) = (5, 6);
        let at_most = Duration::from_millis(350) * timeouts + ROUND_TRIP * answers;
        assert!(begun.elapsed() <= at_most, "{:?} for {parts:?}", begun.elapsed());
    }

    /// A member with a slow disk was sent the same snapshot for ever, because no installation may take longer than a minute.
    /// Shows G5.
    #[tokio::test(start_paused = true)]
    async fn an_installation_may_take_minutes() {
        let installed_at = Instant::now() + Duration::from_secs(600);
        let far = Arc::new(FarMember { installed_at, ..FarMember::new([]) });
        let link = link_to_member_2(far.clone()).await;
        let (folder, vote) = (Folder::new(), Vote::new_committed(1, 1));
        assert_eq!(link.send_snapshot(vote, snapshot_in(&folder)).await.unwrap().vote, vote);
        assert!(Instant::now() >= installed_at);
        assert_eq!(far.parts.lock().iter().filter(|(_, number, _)| *number == 0).count(), 1);
    }
}
