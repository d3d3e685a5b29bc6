//! One real member of three, among peers that the test plays.
//!
//! Its folder holds a log that names the three, as if member 2 had led them in term 1. Whatever it says to the others is
//! put down ([`SentMessage`]) and answered by the part that the test gives them ([`Play::peers`]): silence, to begin with. The
//! test speaks through [`Raft::handle`], in the same bytes as a real peer. Time is tokio's and paused: it moves on only
//! when everybody waits, so that whatever can be done at a moment has been done before the next.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::Membership;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::super::format::rpc::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest, VoteResponse};
use super::super::types::{LogEntry, LogId, Member, StorageId, Vote};
use super::super::{Disk, Environment, Joining, Raft, Settings, SimulatedDisk};
use super::panics::NoPanic;
use super::{At, at, log_id};
use crate::address::PeerUrl;
use crate::config::{Limits, MemberConfig, MemoryConfig, Synchronous};
use crate::observe::Observer;
use crate::replication::raft::network::addresses::{Sender, Start};
use crate::replication::raft::network::message::{HelloRequest, JoinRequest, Message, RaftHeader};
use crate::replication::raft::storage::log::Log;
use crate::replication::raft::storage::{Opened, open};
use crate::replication::status::{MemberStatus, ModeStatus, NodeView, Role};
use crate::storage::testing::Folder;
use crate::store;
use crate::tasks::Tasks;
use crate::wire::{Payload, PeerError, PeerMark, PeerPath, PeerResponse, Refusal, Transport, encode};

/// The real member; 2 and 3 are played.
pub(super) const ME: StorageId = 1;
pub(super) const CLUSTER: &str = "played";
pub(super) const HEARTBEAT: Duration = Duration::from_millis(50);
pub(super) const ELECTION_MIN: Duration = Duration::from_millis(150);
pub(super) const ELECTION_MAX: Duration = Duration::from_millis(300);
/// The time for which a member that heard from a leader votes for nobody else.
pub(super) const LEASE: Duration = ELECTION_MAX;
pub(super) const MISSED_MAX: u32 = 3;
/// The delay with which the member may do something that is due.
pub(super) const TICK: Duration = Duration::from_millis(12);
/// Longer than anything takes.
pub(super) const LONG: Duration = Duration::from_secs(20);
/// `UNSYNCED_MAX_BYTES`
pub(super) const UNSYNCED_MAX: usize = 1 << 20;
/// The time that an answer is on its way.
pub(super) const WAY: Duration = Duration::from_millis(1);

pub(super) fn url(id: StorageId) -> String {
    format!("http://n{id}:1")
}

fn id_at(url: &PeerUrl) -> StorageId {
    url.as_str().trim_start_matches("http://n").trim_end_matches(":1").parse().unwrap()
}

/// The start of every played node.
pub(super) const START: Start = Start { number: 1, id: 7 };

/// Of node 4, which has no data.
pub(super) fn join_request() -> JoinRequest {
    JoinRequest {
        cluster_name: None,
        cluster_id: None,
        storage_id: 4,
        node_id: "n4".into(),
        url: url(4),
        was_member: false,
        start: START,
        is_replica: false,
    }
}

pub(super) fn members(ids: impl IntoIterator<Item = StorageId>) -> BTreeMap<StorageId, Member> {
    let member = |id| Member {
        node_id: format!("n{id}"),
        url: url(id),
        cluster_id: CLUSTER.into(),
        start: 0,
        ..Member::default()
    };
    ids.into_iter().map(|id| (id, member(id))).collect()
}

/// The first entry of a log: three members, of which these vote.
pub(super) fn founding(voters: &[StorageId]) -> LogEntry {
    let voters = BTreeSet::from_iter(voters.iter().copied());
    LogEntry::new_membership(log_id((0, 0)), Membership::new(vec![voters], members([ME, 2, 3])).unwrap())
}

/// An entry that begins to take the vote from member 3: until that is finished, old and new voters both have to agree.
pub(super) fn half_a_removal(id: At) -> LogEntry {
    let voters = vec![BTreeSet::from([ME, 2, 3]), BTreeSet::from([ME, 2])];
    LogEntry::new_membership(log_id(id), Membership::new(voters, members([ME, 2, 3])).unwrap())
}

/// The entry that finishes it without recording the removal, as a leader of 2e27b1b writes it.
pub(super) fn unrecorded_removal(id: At) -> LogEntry {
    let voters = vec![BTreeSet::from([ME, 2])];
    LogEntry::new_membership(log_id(id), Membership::new(voters, members([ME, 2])).unwrap())
}

/// A log of these entries without content, after the one that founds the cluster.
pub(super) fn log_of(ids: &[At]) -> Vec<LogEntry> {
    let blanks = ids.iter().map(|at| LogEntry::new_blank(log_id(*at)));
    [founding(&[ME, 2, 3])].into_iter().chain(blanks).collect()
}

/// A message from the member to a peer.
pub(super) struct SentMessage {
    pub(super) when: Instant,
    pub(super) to: StorageId,
    pub(super) path: PeerPath,
    body: Bytes,
}

impl SentMessage {
    pub(super) fn body<T: DeserializeOwned>(&self) -> T {
        let message: Message<T> = serde_json::from_slice(&self.body).unwrap();
        assert_eq!(message.header, RaftHeader { cluster_id: CLUSTER.into(), from: ME, to: self.to });
        message.body
    }

    /// The last entry that the peer has acknowledged, as the member says.
    pub(super) fn acknowledged(&self) -> Option<LogId> {
        serde_json::from_slice::<Message<serde_json::Value>>(&self.body).unwrap().acknowledged
    }

    /// The member that it is meant for, which may have moved to another's address.
    pub(super) fn addressee(&self) -> Option<StorageId> {
        addressee(&self.body)
    }

    pub(super) fn greeting(&self) -> HelloRequest {
        serde_json::from_slice(&self.body).unwrap()
    }

    pub(super) fn vote(&self) -> VoteRequest {
        self.body()
    }

    pub(super) fn append(&self) -> AppendEntriesRequest {
        self.body()
    }
}

/// A peer that does as it is asked: votes for the member, and takes its entries.
pub(super) fn obedient(message: &SentMessage) -> Option<Bytes> {
    match message.path {
        PeerPath::RaftPreVote | PeerPath::RaftVote => Some(voted(message.vote().vote, true)),
        PeerPath::RaftAppend | PeerPath::RaftHeartbeat => Some(encode(&AppendEntriesResponse::Success)),
        _ => None,
    }
}

/// The answer to a request for a vote.
pub(super) fn voted(vote: Vote, vote_granted: bool) -> Bytes {
    encode(&VoteResponse { vote, vote_granted, last_log_id: None })
}

/// The answers of the peers to the member's messages; `None` is silence.
type Part = Box<dyn FnMut(&SentMessage) -> Option<Bytes> + Send>;

/// The other end of the link: peers that answer as the test says.
struct ScriptedPeers {
    part: Mutex<Part>,
    /// The answer of this peer from now on, whatever it is asked.
    refusal: Mutex<Option<(StorageId, Refusal)>>,
    /// The time that an answer is on its way.
    way: Mutex<Duration>,
    message: mpsc::UnboundedSender<SentMessage>,
}

impl Transport for ScriptedPeers {
    fn post(
        &self,
        to: &PeerUrl,
        path: PeerPath,
        body: Payload,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<PeerResponse, PeerError>> {
        let body = body.into_bytes();
        let mark = PeerMark { node: addressee(&body).unwrap_or_else(|| id_at(to)), cluster: CLUSTER.into() };
        let message = SentMessage { when: Instant::now(), to: id_at(to), path, body };
        if let Some((_, refusal)) = self.refusal.lock().clone().filter(|(of, _)| *of == message.to) {
            return async move {
                sleep(WAY).await;
                Err(PeerError::Refused(refusal))
            }
            .boxed();
        }
        let (answer, way) = ((self.part.lock())(&message), *self.way.lock());
        // A test that is over listens no more.
        let _ = self.message.send(message);
        async move {
            match answer {
                Some(answer) if way < deadline => {
                    sleep(way).await;
                    Ok(PeerResponse { mark, result: Ok(answer) })
                }
                _ => {
                    sleep(deadline).await;
                    Err(PeerError::NoResponse("silence".into()))
                }
            }
        }
        .boxed()
    }
}

/// The member that a message is meant for, if it says so: one that has moved answers as itself wherever it is.
fn addressee(body: &[u8]) -> Option<StorageId> {
    serde_json::from_slice::<serde_json::Value>(body).ok()?["header"]["to"].as_u64()
}

/// Everything that must be the same after a refusal as before.
#[derive(Debug, PartialEq)]
pub(super) struct MemberState {
    pub(super) role: Role,
    pub(super) term: u64,
    pub(super) voted_for: Option<StorageId>,
    pub(super) log: Vec<At>,
    pub(super) applied: u64,
    pub(super) store: Vec<store::Entry>,
}

/// The member and its stage.
pub(super) struct Play {
    pub(super) raft: Raft,
    folder: Folder,
    stage: Arc<ScriptedPeers>,
    message: mpsc::UnboundedReceiver<SentMessage>,
    latency_ms: Arc<AtomicU64>,
    disk: Tasks,
    tasks: Tasks,
    _no_panic: NoPanic,
}

impl Play {
    /// A follower of the last term that member 2 led.
    pub(super) async fn start() -> Play {
        Play::with_log(log_of(&[(1, 1)]), Vote::new_committed(1, 2)).await
    }

    /// A member that starts with this log and vote.
    pub(super) async fn with_log(entries: Vec<LogEntry>, vote: Vote) -> Play {
        let (folder, tasks) = (Folder::new(), Tasks::new());
        let disk = SimulatedDisk { latency: Arc::new(Duration::default), tasks: tasks.clone() };
        let Opened { database, facts, .. } =
            open(folder.path(), ME, Synchronous::Full, &Disk::Simulated(disk)).unwrap();
        database.join_cluster(CLUSTER).await.unwrap();
        database.become_member().await.unwrap();
        let mut log = Log::new(Arc::new(database), &facts, 1000, 32 << 20, Arc::new(|| 0));
        log.append(entries, IOFlushed::noop()).await.unwrap();
        // On disk after everything before it.
        log.save_vote(&vote).await.unwrap();
        drop(log);
        assert!(tasks.join(LONG).await);
        let play = Play::open(folder).await;
        // Nobody has read anything from it before.
        play.raft.0.cluster.peers.set_current();
        play
    }

    /// A node without data, which knows the address of member 2.
    pub(super) async fn outside() -> Play {
        Play::open(Folder::new()).await
    }

    /// A leader in term 2, whose first entry, the third of the log, is committed. Its peers are obedient.
    pub(super) async fn leading() -> Play {
        let mut play = Play::start().await;
        play.peers(obedient);
        play.until("it leads", |play| play.role() == Role::Leader && play.applied() == 2).await;
        play.take_sent();
        play
    }

    async fn open(folder: Folder) -> Play {
        // Election time-outs are drawn from it.
        fastrand::seed(7);
        let no_panic = NoPanic::from_now();
        let (tasks, disk, latency_ms) = (Tasks::new(), Tasks::new(), Arc::new(AtomicU64::new(0)));
        let (sender, message) = mpsc::unbounded_channel();
        let stage = Arc::new(ScriptedPeers {
            part: Mutex::new(Box::new(|_| None)),
            refusal: Mutex::default(),
            way: Mutex::new(WAY),
            message: sender,
        });
        let drawn = latency_ms.clone();
        let latency = Arc::new(move || Duration::from_millis(drawn.load(Ordering::Relaxed)));
        let env = Environment {
            advertise: PeerUrl::parse(&url(ME)).unwrap(),
            transport: stage.clone(),
            disk: Disk::Simulated(SimulatedDisk { latency, tasks: disk.clone() }),
            tasks: tasks.clone(),
            seed: 7,
            unix_ms: Arc::new(|| 0),
            observer: Observer::default(),
        };
        let settings = Settings {
            node_id: format!("n{ME}"),
            member: MemberConfig {
                data_dir: folder.path().to_owned(),
                peers: vec![PeerUrl::parse(&url(2)).unwrap()],
                election_timeout_min: ELECTION_MIN,
                election_timeout_max: ELECTION_MAX,
                snapshot_every: 1_000_000,
                unsynced_max_bytes: UNSYNCED_MAX,
                ..MemberConfig::default()
            },
            limits: Limits {
                heartbeat_interval: HEARTBEAT,
                max_missed_heartbeats: MISSED_MAX,
                write_timeout: Duration::from_secs(2),
                read_timeout: Duration::from_secs(1),
                ..Limits::default()
            },
            restore: None,
        };
        let raft = Raft::start(settings, Joining::default(), MemoryConfig::UNLIMITED, env)
            .await
            .unwrap_or_else(|error| panic!("{error}"));
        // In the very moment of its start it takes the leader of its last vote for alive.
        sleep(WAY).await;
        Play { raft, folder, stage, message, latency_ms, disk, tasks, _no_panic: no_panic }
    }

    /// From now on an answer is on its way for so long.
    pub(super) fn lengthen_way(&self, way: Duration) {
        *self.stage.way.lock() = way;
    }

    /// The member dies, with what is not on disk yet, and starts again.
    pub(super) async fn crash(self) -> Play {
        let Play { raft, folder, disk, tasks, .. } = self;
        disk.cancel();
        assert!(disk.join(LONG).await);
        tasks.cancel();
        assert!(tasks.join(LONG).await);
        drop(raft);
        Play::open(folder).await
    }

    /// From now on each transaction of the member takes so long.
    pub(super) fn slow_down_disk(&self, latency: Duration) {
        self.latency_ms.store(latency.as_millis().try_into().unwrap(), Ordering::Relaxed);
    }

    // ---- what the member says -----------------------------------------------------------------------------------

    /// From now on the peers play this part.
    pub(super) fn peers(&self, part: impl FnMut(&SentMessage) -> Option<Bytes> + Send + 'static) {
        *self.stage.part.lock() = Box::new(part);
    }

    /// From now on this peer refuses everything.
    pub(super) fn refuse(&self, peer: StorageId, refusal: Refusal) {
        *self.stage.refusal.lock() = Some((peer, refusal));
    }

    /// The messages that the member has sent since the last call.
    pub(super) fn take_sent(&mut self) -> Vec<SentMessage> {
        std::iter::from_fn(|| self.message.try_recv().ok()).collect()
    }

    /// The next message of this kind, skipping others.
    pub(super) async fn next(&mut self, path: PeerPath) -> SentMessage {
        let next = async {
            loop {
                let message = self.message.recv().await.unwrap();
                if message.path == path {
                    return message;
                }
            }
        };
        timeout(LONG, next).await.unwrap_or_else(|_| panic!("it sends no {}", path.as_str()))
    }

    // ---- what is said to the member -----------------------------------------------------------------------------

    /// Sends a message as peer `from`.
    pub(super) async fn tell<Body: Serialize, Reply: DeserializeOwned>(
        &self,
        from: StorageId,
        path: PeerPath,
        body: Body,
    ) -> Result<Reply, Refusal> {
        self.tell_as(RaftHeader { cluster_id: CLUSTER.into(), from, to: ME }, path, body).await
    }

    pub(super) async fn tell_as<Body: Serialize, Reply: DeserializeOwned>(
        &self,
        header: RaftHeader,
        path: PeerPath,
        body: Body,
    ) -> Result<Reply, Refusal> {
        let sender = Sender { url: PeerUrl::parse(&url(header.from)).unwrap(), start: START };
        let answer =
            self.raft.handle(path, encode(&Message { header, sender, acknowledged: None, body })).await?;
        Ok(serde_json::from_slice(&answer).unwrap())
    }

    /// Appends these entries after `prev` as the leader of `term`.
    pub(super) async fn append(
        &self,
        (leader, term): (StorageId, u64),
        prev: Option<At>,
        entries: Vec<LogEntry>,
        commit: Option<At>,
    ) -> AppendEntriesResponse {
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(term, leader),
            prev_log_id: prev.map(log_id),
            entries,
            leader_commit: commit.map(log_id),
        };
        self.tell(leader, PeerPath::RaftAppend, request).await.unwrap()
    }

    /// A heartbeat of the leader of `term`, which knows that the member's log reaches to `prev`.
    pub(super) async fn beat(&self, (leader, term): At, prev: Option<At>) -> AppendEntriesResponse {
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(term, leader),
            prev_log_id: prev.map(log_id),
            entries: Vec::new(),
            leader_commit: None,
        };
        self.tell(leader, PeerPath::RaftHeartbeat, request).await.unwrap()
    }

    /// A sign of life of the leader of `term`.
    pub(super) async fn heartbeat(&self, leader: StorageId, term: u64) -> AppendEntriesResponse {
        self.append((leader, term), None, Vec::new(), None).await
    }

    /// Asks for a vote as a candidate of `term` whose log ends so.
    pub(super) async fn ask_vote(&self, candidate: StorageId, term: u64, last: At) -> VoteResponse {
        let request = VoteRequest::new(Vote::new(term, candidate), Some(log_id(last)));
        self.tell(candidate, PeerPath::RaftVote, request).await.unwrap()
    }

    // ---- what the member is -------------------------------------------------------------------------------------

    pub(super) fn role(&self) -> Role {
        self.raft.status().role
    }

    fn member(&self) -> MemberStatus {
        let ModeStatus::Member(member) = self.raft.status().mode else { unreachable!() };
        *member
    }

    pub(super) fn term(&self) -> u64 {
        self.member().term
    }

    pub(super) fn voted_for(&self) -> Option<StorageId> {
        self.member().voted_for
    }

    /// Milliseconds since it heard from a leader.
    pub(super) fn last_contact_ms(&self) -> Option<u64> {
        self.raft.status().last_contact_ms
    }

    /// This follower, as the member sees it.
    pub(super) fn follower(&self, id: StorageId) -> NodeView {
        let status = self.raft.status();
        let follower = status.followers().find(|follower| follower.url == url(id));
        follower.expect("it leads no such follower").clone()
    }

    /// Returns true if the member stops by itself.
    pub(super) fn is_stopping(&self) -> bool {
        self.tasks.is_stopping()
    }

    /// Bytes of entries that its disk does not have yet.
    pub(super) fn unsynced_bytes(&self) -> usize {
        self.raft.0.cluster.database.unsynced().bytes()
    }

    /// The index of the last entry applied.
    pub(super) fn applied(&self) -> u64 {
        self.raft.0.reader.applied().index
    }

    /// The text of a key's value.
    pub(super) fn value(&self, key: &str) -> Option<String> {
        Some(self.raft.0.reader.store().get(key)?.change.into_value()?.as_str().to_owned())
    }

    pub(super) async fn log(&self) -> Vec<At> {
        let entries = self.raft.0.log.clone().try_get_log_entries(..).await.unwrap();
        entries.into_iter().map(|entry| at(entry.log_id)).collect()
    }

    /// All of it, once nobody has anything to do.
    pub(super) async fn state(&self) -> MemberState {
        sleep(WAY).await;
        MemberState {
            role: self.role(),
            term: self.term(),
            voted_for: self.voted_for(),
            log: self.log().await,
            applied: self.applied(),
            store: self.raft.0.reader.store().snapshot_page(None, usize::MAX),
        }
    }

    /// Waits until this holds.
    pub(super) async fn until(&self, what: &str, holds: impl Fn(&Play) -> bool) {
        let begun = Instant::now();
        while !holds(self) {
            assert!(begun.elapsed() < LONG, "in vain until {what}");
            sleep(WAY).await;
        }
    }
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "a task has panicked")]
async fn a_panic_in_a_task_of_openraft_fails_the_test() {
    let play = Play::start().await;
    play.raft.0.cluster.core.external_request(|_| panic!("in the core")).await.unwrap();
    play.until("it stops", Play::is_stopping).await;
}
