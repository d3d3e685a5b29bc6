//! Messages to and from other members: the header, the deadline, and the check of what comes in.

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::super::addresses::{Announced, Sender};
use super::super::message::{Message, RaftHeader};
use super::hello::older_copy;
use super::{Peers, StopReason};
use crate::address::PeerUrl;
use crate::replication::raft::types::{LogId, StorageId};
use crate::wire::{
    Addressee, PeerError, PeerPath, Refusal, RefusalKind, RefusalReason, call_timed, parse_message,
};

/// URLs kept parsed: more than a cluster has members.
const URLS_MAX: usize = 64;

impl Peers {
    /// Sends a message to member `to` and returns its reply. It is sent to the member's last known address, or else to
    /// `url`, its address in the membership, which may be older.
    pub(crate) async fn send<Body: Serialize, Reply: DeserializeOwned>(
        &self,
        to: StorageId,
        url: &str,
        path: PeerPath,
        body: Body,
        deadline: Duration,
    ) -> Result<Reply, PeerError> {
        self.send_timed(to, url, path, body, None, |_| deadline).await
    }

    /// The same, with the last entry that the member has acknowledged, within a time that depends on how many bytes the
    /// message has.
    pub(crate) async fn send_timed<Body: Serialize, Reply: DeserializeOwned>(
        &self,
        to: StorageId,
        url: &str,
        path: PeerPath,
        body: Body,
        acknowledged: Option<LogId>,
        time_for: impl FnOnce(usize) -> Duration,
    ) -> Result<Reply, PeerError> {
        if path == PeerPath::RaftAppend && self.outgoing.take_interruption(to) {
            return Err(PeerError::NotSent("it is too far behind, and gets a snapshot".into()));
        }
        let cluster_id = self.cluster_id().unwrap_or_default();
        let header = RaftHeader { cluster_id, from: self.storage_id, to };
        let message = Message { header, sender: self.at.clone(), acknowledged, body };
        let url = match self.addresses.find(to) {
            Some(url) => url,
            None => self.parse_url(url).map_err(|text| PeerError::NotSent(text.into()))?,
        };
        let addressee = Addressee::Member { node: to, cluster: &message.header.cluster_id };
        let reply = self.post(&url, addressee, path, &message, time_for).await;
        match &reply {
            Ok(_) => self.note_refusal(to, None),
            Err(PeerError::Refused(refusal)) => self.note_refusal(to, Some(refusal)),
            // Without an answer it is unknown whether the member still refuses.
            Err(_) => {}
        }
        reply
    }

    /// Sends a message to whichever node is at `url` and returns its reply.
    pub(crate) async fn call<Request: Serialize, Reply: DeserializeOwned>(
        &self,
        url: &str,
        path: PeerPath,
        request: &Request,
        deadline: Duration,
    ) -> Result<Reply, PeerError> {
        let url = self.parse_url(url).map_err(|text| PeerError::NotSent(text.into()))?;
        self.post(&url, Addressee::Anyone, path, request, |_| deadline).await
    }

    async fn post<Request: Serialize, Reply: DeserializeOwned>(
        &self,
        url: &PeerUrl,
        addressee: Addressee<'_>,
        path: PeerPath,
        request: &Request,
        time_for: impl FnOnce(usize) -> Duration,
    ) -> Result<Reply, PeerError> {
        let reply = call_timed(&*self.transport, url, addressee, path, request, time_for).await;
        if let Err(PeerError::Refused(refusal)) = &reply
            && matches!(refusal.reason, RefusalReason::Superseded | RefusalReason::OlderCopy)
        {
            // An older copy counts its starts as well: after enough of them it could not be distinguished from the member.
            let is_for_good = refusal.reason == RefusalReason::OlderCopy;
            self.stop_because(StopReason { text: refusal.message.clone(), is_for_good });
        }
        reply
    }

    /// Checks that a message does not come from a copy of a member, and learns the sender's address.
    fn check_sender(&self, from: StorageId, sender: &Sender) -> Result<(), Refusal> {
        match self.addresses.note_sender(from, sender) {
            Announced::Known => Ok(()),
            Announced::Superseded { by } => Err(older_copy(from, sender, &by)),
            Announced::Unverified { known } => {
                // This is verified later, because the old address may not answer before the sender gives up.
                self.verify_later(from, sender);
                let message = format!(
                    "member {from} was at {} and says that it is at {} now: this is being verified; try again",
                    known.url, sender.url
                );
                Err(Refusal::new(RefusalReason::Unavailable, message))
            }
        }
    }

    fn parse_url(&self, text: &str) -> Result<PeerUrl, String> {
        if let Some(url) = self.urls.read().get(text) {
            return Ok(url.clone());
        }
        let url = PeerUrl::parse(text)?;
        let mut urls = self.urls.write();
        if urls.len() >= URLS_MAX {
            urls.clear();
        }
        urls.insert(text.to_owned(), url.clone());
        Ok(url)
    }

    /// Parses a message and checks that it is meant for this node as a member of its cluster.
    pub(crate) fn receive<Body: DeserializeOwned>(&self, body: &[u8]) -> Result<Body, Refusal> {
        self.receive_whole(body).map(|message| message.body)
    }

    /// As [`Peers::receive`], with the header.
    pub(crate) fn receive_whole<Body: DeserializeOwned>(
        &self,
        body: &[u8],
    ) -> Result<Message<Body>, Refusal> {
        if let Some(reason) = &*self.stop_reason.borrow() {
            // This node takes part in nothing any more. Its leader learns why while the node still answers.
            let kind = if reason.is_for_good { RefusalReason::Reverted } else { RefusalReason::Unavailable };
            return Err(Refusal::new(kind, reason.text.clone()));
        }
        let message: Message<Body> = parse_message(body)?;
        let RaftHeader { cluster_id, from, to } = &message.header;
        let (from, to) = (*from, *to);
        match self.cluster_id() {
            // This is not `WrongCluster`, because the leader may send entries before a joining node has recorded its cluster.
            None => {
                self.note_call(&message.sender.url);
                let text = "this node does not belong to a cluster yet";
                Err(Refusal::new(RefusalReason::Unavailable, text).with_kind(RefusalKind::NoCluster))
            }
            Some(own) if own != *cluster_id => {
                self.note_call(&message.sender.url);
                self.notice_cluster(Some(cluster_id), &format!("member {from}"), message.sender.url.as_str());
                Err(Refusal::new(
                    RefusalReason::WrongCluster,
                    format!(
                        "this node belongs to cluster {own}, the message comes from {cluster_id}: check PEERS and DATA_DIR"
                    ),
                ))
            }
            Some(_) if to != self.storage_id => Err(Refusal::new(
                RefusalReason::WrongCluster,
                format!(
                    "this node is member {}, the message is for {to}: its directory was emptied or exchanged",
                    self.storage_id
                ),
            )),
            Some(_) => {
                // This comes after the other checks, so that the address book learns nothing from messages of another cluster.
                self.check_sender(from, &message.sender)?;
                Ok(message)
            }
        }
    }
}
