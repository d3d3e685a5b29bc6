//! Learns a peer's build from its responses, and holds messages back until it is known to be compatible.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::RawResponse;
use crate::mode::Mode;
use crate::wire::{PeerError, PeerPath, PeerResponse, PeerUrl, Versions};

/// A message that every release rejects without any effect, and with its build recognisable: a greeting from nobody.
pub(super) const PROBE: (PeerPath, &[u8]) = (PeerPath::RaftHello, b"{}");

/// The negotiation with whatever runs at one address.
pub(super) struct Negotiation {
    url: PeerUrl,
    versions: Versions,
    /// A compatible node has responded, and nothing suggests that it was replaced since.
    is_confirmed: AtomicBool,
}

impl Negotiation {
    pub(super) fn new(url: PeerUrl, versions: Versions) -> Negotiation {
        Negotiation { url, versions, is_confirmed: AtomicBool::new(false) }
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
        let RawResponse { status, mark, build, body } = response;
        // Without a mark it is a gateway's response. With one it would count as the peer's, so it needs a check.
        let build = build.or_else(|| mark.is_some().then(Arc::default));
        let checked = build.map(|build| {
            self.versions.record(&self.url, &build);
            if build == *self.versions.own() { Ok(()) } else { self.versions.check_peer(&self.url) }
        });
        self.is_confirmed.store(matches!(checked, Some(Ok(()))), Ordering::Relaxed);
        match checked {
            // The peer may have carried it out, which a rejection would deny.
            Some(Err(conflict)) if status == 200 && !is_harmless(path) => {
                Err(PeerError::Garbled(conflict.message))
            }
            Some(Err(conflict)) => Err(PeerError::Refused(conflict)),
            _ => PeerResponse::read((200..300).contains(&status), status, mark.as_deref(), body),
        }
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
