//! Learns a peer's build from its responses, and holds messages back until it is known to be compatible.
//!
//! From protocol 3 on, a node names its build and rejects senders that it cannot work with. The two releases before are recognised by
//! what their responses lack. Protocol 1 needs more care: it accepts messages that it misreads, and does not mark its responses.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;
use serde::Deserialize;

use super::RawResponse;
use crate::mode::Mode;
use crate::wire::{Build, Incarnation, PeerError, PeerMark, PeerPath, PeerResponse, PeerUrl, Versions};

static PROTOCOL_1: LazyLock<Arc<Build>> = LazyLock::new(|| Arc::new(Build::protocol_1()));
static PROTOCOL_2: LazyLock<Arc<Build>> = LazyLock::new(|| Arc::new(Build::protocol_2()));

/// A message that every release rejects without any effect, and with its build recognisable: a greeting from nobody.
pub(super) const PROBE: (PeerPath, &[u8]) = (PeerPath::RaftHello, b"{}");

/// The negotiation with whatever runs at one address.
pub(super) struct Negotiation {
    url: PeerUrl,
    versions: Versions,
    /// A compatible node has responded, and nothing suggests that it was replaced since.
    is_confirmed: AtomicBool,
    /// The incarnation that a quorum node of protocol 1 has named last.
    unmarked: Mutex<Option<Incarnation>>,
}

/// What tells a response of protocol 1 from a gateway's.
#[derive(Deserialize)]
struct UnmarkedBody {
    #[serde(rename = "node_id")]
    _node_id: String,
    error: Option<String>,
    incarnation: Option<Incarnation>,
}

impl Negotiation {
    pub(super) fn new(url: PeerUrl, versions: Versions) -> Negotiation {
        Negotiation { url, versions, is_confirmed: AtomicBool::new(false), unmarked: Mutex::default() }
    }

    /// Returns true if [`PROBE`] must be sent first. Never in quorum mode: there a write names the incarnation that has responded to a
    /// promise, and any other process rejects it.
    pub(super) fn needs_probe(&self, path: PeerPath) -> bool {
        self.versions.mode() == Mode::Raft && !is_harmless(path) && !self.is_confirmed.load(Ordering::Relaxed)
    }

    /// Fails if this message must not be sent.
    pub(super) fn admit(&self, path: PeerPath) -> Result<(), PeerError> {
        if is_harmless(path) {
            Ok(())
        } else {
            self.versions.check_peer(&self.url).map_err(PeerError::Refused)
        }
    }

    /// Nothing listens at the address, so the next process there may be of another version.
    pub(super) fn disconnected(&self) {
        self.is_confirmed.store(false, Ordering::Relaxed);
    }

    /// Records the build that a response shows, and fails if it is incompatible.
    pub(super) fn read(&self, path: PeerPath, response: RawResponse) -> Result<PeerResponse, PeerError> {
        let RawResponse { status, mut mark, build, body } = response;
        let build = match (&build, &mark) {
            (Some(build), _) => Some(build),
            (None, Some(_)) => Some(&*PROTOCOL_2),
            (None, None) => {
                mark = self.mark_of_protocol_1(&body).map(|mark| mark.to_string());
                mark.as_ref().map(|_| &*PROTOCOL_1)
            }
        };
        let checked = build.map(|build| {
            self.versions.record(&self.url, build);
            if build == self.versions.own() { Ok(()) } else { self.versions.check_peer(&self.url) }
        });
        self.is_confirmed.store(matches!(checked, Some(Ok(()))), Ordering::Relaxed);
        match checked {
            // The peer may have carried it out, which a rejection would deny.
            Some(Err(conflict)) if status == 200 && !is_harmless(path) => {
                Err(PeerError::Garbled(conflict.message))
            }
            Some(Err(conflict)) => Err(PeerError::Refused(conflict)),
            _ => Ok(PeerResponse::read((200..300).contains(&status), status, mark.as_deref(), body)?),
        }
    }

    /// The mark that this response would have, if it comes from a node of protocol 1.
    fn mark_of_protocol_1(&self, body: &[u8]) -> Option<PeerMark> {
        let UnmarkedBody { error, incarnation, .. } = serde_json::from_slice(body).ok()?;
        let node = match self.versions.mode() {
            // It has no routes for greetings and heartbeats.
            Mode::Raft => (error.as_deref() == Some("not_found")).then_some(0)?,
            // Only the addressed incarnation responds with success. If another one was named since, the caller discards the response.
            Mode::Quorum => {
                let is_protocol_1 = self.versions.of(&self.url).as_ref() == Some(&*PROTOCOL_1);
                let mut unmarked = self.unmarked.lock();
                *unmarked = incarnation.or(unmarked.filter(|_| is_protocol_1));
                (*unmarked)?.0
            }
        };
        Some(PeerMark { node, cluster: String::new() })
    }
}

/// Returns true if no version stores data or casts a vote because of this message. These go to any peer, and show when it was upgraded.
fn is_harmless(path: PeerPath) -> bool {
    use PeerPath::{
        Heartbeat, Peek, Promise, RaftHeartbeat, RaftHello, RaftInvite, RaftPeek, RaftPreVote, RaftReadIndex,
    };
    matches!(
        path,
        Promise
            | Heartbeat
            | Peek
            | RaftHello
            | RaftHeartbeat
            | RaftPreVote
            | RaftPeek
            | RaftReadIndex
            | RaftInvite
    )
}
