//! The messages between nodes: identities, messages and refusals, and the transport that carries them.
//!
//! # The problem
//!
//! A message may be delayed, lost or delivered twice, and so may its answer. A gateway on the way may answer in the place of the receiver.
//! The receiver may have restarted without its data, or another node may have its address by now. Whoever takes silence for a refusal, or
//! a stranger's word for that of a peer, tells a client that nothing was stored when something was.
//!
//! # The rules
//!
//! 1. *An error says what is known.* [`PeerError`] tells a message that never left from one that may have been handled.
//! 2. *Only the addressee speaks for itself.* Its answers bear its mark ([`PeerMark`]); an answer without it counts as silence.
//! 3. *A message names its receiver's start.* A node that has lost its memory refuses what was meant for the one before ([`Incarnation`]).
//! 4. *Time follows size.* A message has the time for its answer and for its bytes, and the next one is smaller after a timeout ([`Pace`]).
//! 5. *No node gets what it would misread.* Messages and responses name their sender's release and features ([`Versions`]).
//!
//! ```text
//!   replication ── message, as JSON ──▶ Transport ──▶ HTTP, or a simulated network ──▶ replication of the receiver
//!        ▲                                                                                     │
//!        └─────────── reply or refusal, with the mark of who gives it ◀──────────────────────┘
//! ```
//!
//! # Caveats
//!
//! Messages are not encrypted, and `CLUSTER_TOKEN` travels in clear text. This floor defines the form of messages; `replication` defines
//! what they mean.

mod client;
mod client_urls;
mod compatibility;
mod data_page;
mod download;
mod error;
mod messages;
mod peers;
mod relay;
mod transport;

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) use crate::address::PeerUrl;
use crate::mode::Mode;
pub(crate) use crate::security::{ClientTls, Source};
pub(crate) use client::Credentials;
pub use client::HttpClient;
pub(crate) use client_urls::{ADDRESS_HEADER, ClientUrls};
pub(crate) use compatibility::protocol::{BUILD_HEADER, Build, OLDEST_PEER};
pub use compatibility::versions::Versions;
pub(crate) use data_page::{DataItem, DataPage};
pub(crate) use download::{Download, Downloaded};
pub(crate) use error::CauseKind;
pub use error::{Cause, PeerError};
pub(crate) use messages::compact::CompactWriter;
pub(crate) use messages::identity::{Epoch, Incarnation};
pub use messages::mark::{Addressee, MARK_HEADER, PeerMark, PeerResponse};
pub use messages::payload::Payload;
pub(crate) use messages::quorum::*;
pub(crate) use messages::refusal::wrong_mode;
pub use messages::refusal::{Refusal, RefusalKind, RefusalReason};
pub(crate) use messages::roster::{HeldState, Member, Origin, Roster};
pub(crate) use messages::trace::TRACEPARENT;
pub use messages::trace::TraceContext;
pub(crate) use peers::{HttpTransport, TransportSettings};
pub(crate) use quorate_client::raw::Token;
pub use quorate_client::raw::{Failure, Response};
pub(crate) use relay::{CHECK_HEADER, CLUSTER_ID, NODE_HEADER, RELAYED, Relay, SENDER_HEADER};
pub(crate) use transport::faults::FaultyTransport;
pub use transport::faults::{Cut, Fault, Faults};
pub(crate) use transport::pace::{Pace, transfer_time, transfer_time_max};
pub(crate) use transport::parts::{PART_HEADER, Part, Reassembly};
pub(crate) use transport::stream::{PeerStream, STREAM_PROTOCOL};

/// The routes between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum PeerPath {
    /// Entries to store.
    Replicate,
    /// A sign of life, and who leads.
    Heartbeat,
    /// A promise to follow a new epoch.
    Promise,
    /// A part of a snapshot to install.
    Snapshot,
    /// Pages of a follower's store, for a leader that starts.
    Pull,
    /// A question for the node's copy of one key, for a quorum read.
    Peek,
    /// Entries of the log.
    RaftAppend,
    /// A heartbeat, which is answered without waiting for the disk.
    RaftHeartbeat,
    /// A request for a vote.
    RaftVote,
    /// The question if a vote would be given.
    RaftPreVote,
    /// A part of a snapshot of the state machine.
    RaftSnapshot,
    /// Take the leadership over.
    RaftTransfer,
    /// Writes that another node took.
    RaftWrite,
    /// Up to where the log must be applied to answer a read.
    RaftReadIndex,
    /// A question for the member's copy of one key.
    RaftPeek,
    /// A node that wants to join, or has moved.
    RaftJoin,
    /// A node is asked to join.
    RaftInvite,
    /// Raft: the node at this address, and the one that asks.
    RaftHello,
}

impl PeerPath {
    /// All of them.
    pub const ALL: [PeerPath; 18] = [
        PeerPath::Replicate,
        PeerPath::Heartbeat,
        PeerPath::Promise,
        PeerPath::Snapshot,
        PeerPath::Pull,
        PeerPath::Peek,
        PeerPath::RaftAppend,
        PeerPath::RaftHeartbeat,
        PeerPath::RaftVote,
        PeerPath::RaftPreVote,
        PeerPath::RaftSnapshot,
        PeerPath::RaftTransfer,
        PeerPath::RaftWrite,
        PeerPath::RaftReadIndex,
        PeerPath::RaftPeek,
        PeerPath::RaftJoin,
        PeerPath::RaftInvite,
        PeerPath::RaftHello,
    ];

    /// The message that goes to this path in a URL, if one does.
    pub(crate) fn of(path: &str) -> Option<PeerPath> {
        PeerPath::ALL.into_iter().find(|known| known.as_str() == path)
    }

    /// Returns true if its sender repeats this message itself and has to know of each attempt. It tells clients that nothing
    /// was stored if the message was refused, which would be wrong if an earlier copy had arrived.
    pub(crate) fn is_repeated_by_sender(self) -> bool {
        self == PeerPath::RaftWrite
    }

    /// Returns true for the routes that every write or linearizable read waits for. Their connections may become
    /// streams ([`PeerStream`]).
    pub(crate) fn has_stream(self) -> bool {
        matches!(
            self,
            PeerPath::Replicate | PeerPath::Heartbeat | PeerPath::RaftAppend | PeerPath::RaftHeartbeat
        )
    }

    /// The path in the URL.
    pub fn as_str(self) -> &'static str {
        match self {
            PeerPath::Replicate => "/replicate",
            PeerPath::Heartbeat => "/heartbeat",
            PeerPath::Promise => "/promise",
            PeerPath::Snapshot => "/snapshot",
            PeerPath::Pull => "/pull",
            PeerPath::Peek => "/peek",
            PeerPath::RaftAppend => "/raft/append",
            PeerPath::RaftHeartbeat => "/raft/heartbeat",
            PeerPath::RaftVote => "/raft/vote",
            PeerPath::RaftPreVote => "/raft/pre_vote",
            PeerPath::RaftSnapshot => "/raft/snapshot",
            PeerPath::RaftTransfer => "/raft/transfer",
            PeerPath::RaftWrite => "/raft/write",
            PeerPath::RaftReadIndex => "/raft/read_index",
            PeerPath::RaftPeek => "/raft/peek",
            PeerPath::RaftJoin => "/raft/join",
            PeerPath::RaftInvite => "/raft/invite",
            PeerPath::RaftHello => "/raft/hello",
        }
    }
}

/// Posts messages to peers and returns their answers.
pub trait Transport: Send + Sync + 'static {
    /// Posts `body` (JSON) to `path` of `to` and returns the marked answer. Gives up after `deadline` with
    /// [`PeerError::NoResponse`] if it has left; it may then still arrive, and any message may arrive more than once.
    /// Whoever sends a large body counts the time for its bytes in ([`transfer_time`], [`Pace`]); an answer that is coming in
    /// adds the time for its own to the deadline.
    fn post(
        &self,
        to: &PeerUrl,
        path: PeerPath,
        body: Payload,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<PeerResponse, PeerError>>;

    /// What this transport learns about the versions of its peers. By default it learns nothing, and no peer is rejected.
    fn versions(&self) -> Versions {
        Versions::new(Mode::Quorum)
    }
}

/// Posts a message and reads the answer of the addressee.
pub(crate) async fn call<Request: Serialize, Reply: DeserializeOwned>(
    transport: &dyn Transport,
    to: &PeerUrl,
    addressee: Addressee<'_>,
    path: PeerPath,
    request: &Request,
    deadline: Duration,
) -> Result<Reply, PeerError> {
    call_timed(transport, to, addressee, path, request, |_| deadline).await
}

/// Posts a message and reads the answer, within a time that depends on how many bytes the message has.
pub(crate) async fn call_timed<Request: Serialize, Reply: DeserializeOwned>(
    transport: &dyn Transport,
    to: &PeerUrl,
    addressee: Addressee<'_>,
    path: PeerPath,
    request: &Request,
    time_for: impl FnOnce(usize) -> Duration,
) -> Result<Reply, PeerError> {
    let body = encode(request);
    let deadline = time_for(body.len());
    let answer = transport.post(to, path, body.into(), deadline).await?.of(addressee)?;
    decode(&answer).map_err(PeerError::Garbled)
}

/// Reads a message or reply.
pub(crate) fn decode<T: DeserializeOwned>(json: &[u8]) -> Result<T, String> {
    // Checked as a whole: of a slice, `serde_json` checks each string by itself, which takes longer.
    let json = simdutf8::compat::from_utf8(json).map_err(|error| error.to_string())?;
    serde_json::from_str(json).map_err(|error| error.to_string())
}

/// Reads a message, or refuses it.
pub(crate) fn parse_message<T: DeserializeOwned>(body: &[u8]) -> Result<T, Refusal> {
    let unreadable = |error| format!("the message cannot be parsed: {error}");
    decode(body).map_err(|error| Refusal::new(RefusalReason::InvalidRequest, unreadable(error)))
}

/// A message or reply as JSON.
///
/// # Panics
/// Never for the types of this module: they have string keys and no failing `Serialize`.
pub(crate) fn encode<T: Serialize>(message: &T) -> Bytes {
    #[expect(clippy::expect_used, reason = "plain structs of strings and numbers always serialize")]
    serde_json::to_vec(message).expect("messages serialize").into()
}
