//! Greetings: which node is at an address, which member has moved, and which of two processes runs on a copied folder.

use super::super::addresses::{Announced, Sender};
use super::super::message::{HelloReply, HelloRequest, Introduction};
use super::{Peers, StopReason};
use crate::replication::outcome::millis;
use crate::replication::raft::types::StorageId;
use crate::wire::{PeerError, PeerPath, Refusal, RefusalReason};

impl Peers {
    /// Returns how this node introduces itself.
    pub(crate) fn introduction(&self) -> Introduction {
        Introduction {
            cluster_id: self.cluster_id(),
            cluster_name: self.cluster_name.clone(),
            storage_id: self.storage_id,
            node_id: self.node_id.clone(),
            at: self.at.clone(),
            uptime_ms: millis(self.started.elapsed()),
            willing: self.willing.filter(|_| self.cluster_id().is_none()),
            is_forming: self.status().is_forming,
            founders: if self.cluster_id().is_none() { self.founders.all() } else { Vec::new() },
            is_replica: self.is_replica,
        }
    }

    /// Introduces this node to the node at `url`, and returns that node's introduction.
    pub(crate) async fn greet(&self, url: &str, is_probe: bool) -> Result<HelloReply, PeerError> {
        let request = HelloRequest { from: self.introduction(), is_probe };
        self.call(url, PeerPath::RaftHello, &request, self.rpc_timeout).await
    }

    /// Answers a greeting, and learns the sender's address if it belongs to the same cluster. Refuses a sender whose
    /// data folder another process uses.
    pub(crate) async fn answer_hello(&self, request: HelloRequest) -> Result<HelloReply, Refusal> {
        let from = &request.from;
        let own = self.cluster_id();
        let is_same_cluster = own.is_some() && own == from.cluster_id;
        // A stale address in another cluster's `PEERS` must not keep this one degraded.
        if !request.is_probe {
            self.notice_cluster(from.cluster_id.as_deref(), &from.node_id, from.at.url.as_str());
        }
        if !request.is_probe && is_same_cluster {
            self.meet(from.storage_id, &from.at).await?;
        }
        // Before the response lists them: of two that greet this node at once, at least one learns of the other.
        if from.is_forming && own.is_none() {
            self.founders.learn(from.storage_id, &from.at);
        }
        // Only members get addresses; other nodes have no use for them.
        let addresses = if is_same_cluster { self.addresses.all() } else { Vec::new() };
        Ok(HelloReply { from: self.introduction(), addresses })
    }

    /// Learns a member's address. Refuses a start that is older than a known one, and one whose member still answers at
    /// another address.
    pub(crate) async fn meet(&self, id: StorageId, sender: &Sender) -> Result<(), Refusal> {
        if id == self.storage_id {
            // The sender is not refused here: which of the two processes stops depends on their uptimes (`compare_with_twin`).
            if sender.start != self.at.start {
                self.verify_later(id, sender);
            }
            return Ok(());
        }
        match self.addresses.note_sender(id, sender) {
            Announced::Known => Ok(()),
            Announced::Superseded { by } => Err(older_copy(id, sender, &by)),
            Announced::Unverified { known } => self.verify(id, sender, &known).await,
        }
    }

    /// Asks at a member's known address whether it still answers there, and records the new address if not.
    async fn verify(&self, id: StorageId, sender: &Sender, known: &Sender) -> Result<(), Refusal> {
        let answers_as = self.greet(known.url.as_str(), true).await.ok().map(|reply| reply.from);
        // The same start at both addresses is one process, not two.
        if let Some(there) = answers_as.filter(|there| there.storage_id == id)
            && there.at.start != sender.start
        {
            tracing::error!(
                "two processes run with storage id {id}: one at {}, and a new one at {}, which is rejected; a data directory \
                 was copied",
                there.at.url,
                sender.url
            );
            return Err(superseded(id, &there.at));
        }
        if sender.start.repeats_number_of(known.start) {
            return Err(older_copy(id, sender, known));
        }
        tracing::info!("member {id} is at {} now; it was at {}", sender.url, known.url);
        self.addresses.learn(id, sender);
        Ok(())
    }

    /// Verifies the addresses of message senders, one after another. Never completes.
    pub(crate) async fn verify_senders(&self) {
        loop {
            let (id, sender) = self.next_unverified().await;
            if id != self.storage_id {
                // The result decides whether the next message from there is accepted.
                let _ = self.meet(id, &sender).await;
            } else if let Ok(reply) = self.greet(sender.url.as_str(), true).await {
                self.compare_with_twin(&reply.from);
            }
        }
    }

    /// Of two processes with one storage id the one that was started later stops.
    fn compare_with_twin(&self, other: &Introduction) {
        if other.storage_id != self.storage_id || other.at.start == self.at.start {
            return;
        }
        let (own, theirs) = (millis(self.started.elapsed()), other.uptime_ms);
        // With equal uptimes the start decides, which both processes compare alike.
        if (own, other.at.start) < (theirs, self.at.start) {
            let text = superseded(self.storage_id, &other.at).message;
            self.stop_because(StopReason { text, is_for_good: false });
        } else {
            tracing::error!(
                "another process with this node's storage id {} runs at {}: a data directory was copied, and one of the two has to \
                 stop",
                self.storage_id,
                other.at.url
            );
        }
    }

    /// Takes an answer to a greeting.
    pub(crate) fn take_answer(&self, reply: &HelloReply) {
        self.compare_with_twin(&reply.from);
        let own = self.cluster_id();
        let from = &reply.from;
        self.notice_cluster(from.cluster_id.as_deref(), &from.node_id, from.at.url.as_str());
        if own.is_none() || own != from.cluster_id {
            return;
        }
        let from = [(reply.from.storage_id, &reply.from.at)];
        let others = reply.addresses.iter().map(|known| (known.storage_id, &known.at));
        for (id, at) in from.into_iter().chain(others).filter(|(id, _)| *id != self.storage_id) {
            self.addresses.learn(id, at);
        }
    }
}

/// The refusal of a process whose data folder does not know of the start `by`. A folder counts its starts, so that
/// start was made after this copy.
pub(crate) fn older_copy(id: StorageId, sender: &Sender, by: &Sender) -> Refusal {
    Refusal::new(
        RefusalReason::OlderCopy,
        format!(
            "this is start {} of member {id}, and another start, {}, is known, at {}: its DATA_DIR was put back from an older copy. It \
             has forgotten what it promised since, and must not vote: remove this member from the cluster, and start it with \
             an empty DATA_DIR to join as a new one",
            sender.start.number, by.start.number, by.url
        ),
    )
}

/// The refusal of a process that is no longer the member with this storage id.
pub(crate) fn superseded(id: StorageId, by: &Sender) -> Refusal {
    Refusal::new(
        RefusalReason::Superseded,
        format!(
            "another process has storage id {id}: start {} of it is known, at {}; the data directory of this node is a copy \
             or was put back from one, and the two would vote as one member. This node must not run: stop it, and start \
             it with an empty DATA_DIR and PEERS if it is to be a member of its own",
            by.start.number, by.url
        ),
    )
}
