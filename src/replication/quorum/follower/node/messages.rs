//! The messages that a follower receives: each goes to the pure state, and to the disk if there is one.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use super::super::disk::{FollowerDisk, Message};
use super::super::state::Follower;
use super::FollowerNode;
use crate::machine::hash_check::{PeekOrHash, Replica};
use crate::observe::REPEATED;
use crate::replication::quorum::version_set::VersionSet;
use crate::store::{Graces, Version};
use crate::tasks::spawn_background_thread;
use crate::wire::{
    Header, HeartbeatReply, HeartbeatRequest, PeerPath, PromiseReply, PromiseRequest, Refusal, RefusalReason,
    ReplicateReply, ReplicateRequest, SnapshotPart, SnapshotRequest, Success, encode, parse_message,
    wrong_mode,
};

impl FollowerNode {
    /// Each message is parsed before the lock is taken: reads must not wait for that.
    pub(crate) async fn handle(&self, path: PeerPath, body: &[u8]) -> Result<Bytes, Refusal> {
        match path {
            PeerPath::Replicate => self.replicate(body).await,
            // In a box: this future is copied for every batch of entries.
            _ => Box::pin(self.handle_other(path, body)).await,
        }
    }

    /// Stores a batch with `Follower::replicate`. The leader takes the response in `Link::report`
    /// (`link/stream.rs`).
    async fn replicate(&self, body: &[u8]) -> Result<Bytes, Refusal> {
        let arrived_at = Instant::now();
        let request: ReplicateRequest = parse_message(body)?;
        let header = request.header;

        // The leader asks for an fsync in a request of its own.
        if request.entries.is_empty()
            && let Some(through) = request.sync_through
        {
            let known = VersionSet::new(through.saturating_sub(1), &request.synced_above);
            return Box::pin(self.sync(header, known)).await;
        }

        // `accept` also queues the message for the journal. The response does not wait for that.
        if let Some(disk) = &self.disk {
            Box::pin(disk.make_room()).await?;
        }
        let reply =
            self.accept((Message::Replicate, body), |follower| follower.replicate(request, arrived_at))?;

        let applied_in_us = u64::try_from(arrived_at.elapsed().as_micros()).ok();
        Ok(ReplicateReply { applied_in_us, synced_through: self.synced_through(header), ..reply }.to_json())
    }

    /// Syncs as soon as a version is here that the leader does not know as synced, and reports all that was here
    /// before the fsync. The request leaves with the write, so it may overtake the entries.
    async fn sync(&self, header: Header, known: VersionSet) -> Result<Bytes, Refusal> {
        let deadline = Instant::now() + self.limits.heartbeat_interval;
        let (applied_through, held) = loop {
            let changed = self.changed.notified();
            let (applied_through, held) = {
                let follower = &self.core.lock().follower;
                follower.check_header(&header)?;
                let held = follower.held_in(header.epoch).filter(|held| !held.is_subset(&known));
                (follower.applied_through(), held.map(VersionSet::above))
            };
            if held.is_some() || timeout_at(deadline, changed).await.is_err() {
                break (applied_through, held);
            }
        };

        // Entries join the store and the journal under one lock, so this covers all of `held`.
        let mut synced_above = Vec::new();
        if let Some((disk, held)) = self.disk.as_ref().zip(held) {
            disk.sync_all().await?;
            synced_above = held;
        }

        let reply = ReplicateReply {
            status: Success::Success,
            node_id: self.env.node_id.clone(),
            applied_through,
            applied_in_us: None,
            synced_through: self.synced_through(header),
            synced_above,
        };
        Ok(reply.to_json())
    }

    /// The version up to which everything is on disk. One of another epoch may name other writes.
    fn synced_through(&self, header: Header) -> Option<Version> {
        let (epoch, through) = self.disk.as_ref()?.synced()?;
        (epoch == header.epoch).then_some(through)
    }

    async fn handle_other(&self, path: PeerPath, body: &[u8]) -> Result<Bytes, Refusal> {
        match path {
            PeerPath::Heartbeat => self.heartbeat(body).await,
            PeerPath::Promise => self.promise(body).await,
            PeerPath::Snapshot => self.snapshot(body).await,
            PeerPath::Pull => self.pull(body),
            PeerPath::Peek => self.peek(body),
            _ => Err(wrong_mode("quorum", "raft")),
        }
    }

    /// Passes a heartbeat to `Follower::heartbeat`, and responds with the state of the store and the disk.
    async fn heartbeat(&self, body: &[u8]) -> Result<Bytes, Refusal> {
        let request: HeartbeatRequest = parse_message(body)?;
        let header = request.header;
        let stable = request.stable;
        let interval = request.interval_ms.map_or(self.limits.heartbeat_interval, Duration::from_millis);
        let graces = request.graces.as_ref().map(|report| (header.epoch, Graces::of(report, Instant::now())));

        // `accept` comes first, so that a heartbeat of a deposed leader leaves nothing behind.
        let reply = self.accept((Message::Heartbeat, body), |follower| follower.heartbeat(request))?;
        {
            let mut core = self.core.lock();
            core.stable = stable;
            core.graces = graces;
            core.leader_interval = interval;
        }

        // The response confirms the membership in the heartbeat, so that must be on disk before.
        self.sync_terms().await?;

        let stalled = self.disk.as_ref().and_then(FollowerDisk::stalled);
        Ok(encode(&HeartbeatReply { synced_through: self.synced_through(header), stalled, ..reply }))
    }

    /// Returns a page of the store to a starting leader, unless this node is quarantined.
    fn pull(&self, body: &[u8]) -> Result<Bytes, Refusal> {
        let request = parse_message(body)?;
        self.machine.hash_check.check_trusted_by_peers()?;

        let reply = self.core.lock().follower.pull(&request, self.limits.batch_max_bytes)?;
        Ok(reply.to_json())
    }

    /// Returns one key for a quorum read, or the store's hash.
    fn peek(&self, body: &[u8]) -> Result<Bytes, Refusal> {
        let request: PeekOrHash = parse_message(body)?;

        // A quarantined node still takes part in the hash check, but serves no keys.
        if let Some(request) = request.state_hash {
            return Ok(encode(&self.machine.hash_check.handle(self.held(), request)));
        }
        self.machine.hash_check.check_trusted_by_peers()?;

        // Not through `accept`: any node may ask, so this is no sign of life of the leader.
        let reply = self.core.lock().follower.peek(&request.key)?;
        Ok(encode(&reply))
    }

    /// Promises an epoch to a starting leader, and tells it what this follower holds. An inquiry gets only
    /// the latter.
    async fn promise(&self, body: &[u8]) -> Result<Bytes, Refusal> {
        let request: PromiseRequest = parse_message(body)?;
        self.check_name(&request)?;
        let is_inquiry = request.is_inquiry;

        // An inquiry does not go through `accept`: it may come from the leader of another cluster.
        let mut reply = if is_inquiry {
            self.core.lock().follower.claim()
        } else {
            self.accept((Message::Promise, body), |follower| follower.promise(request))?
        };

        // No leader may recover from a quarantined store, so its follower claims to be empty.
        reply.withholds = reply.complete.is_some() && self.machine.hash_check.is_outvoted();
        if reply.withholds {
            reply.complete = None;
        }

        // An inquiry has promised nothing, so there is nothing to fsync.
        if is_inquiry {
            return Ok(encode(&PromiseReply { heard: self.heard_leader(), ..reply }));
        }

        // The new leader takes over the expiry of keys. Only the graces from the epoch of the data count: the
        // leader of another one may not have known that keep-alives were lost.
        let data_epoch = reply.complete.as_ref().map(|state| state.data_epoch);
        let graces = self.core.lock().graces.clone().filter(|(epoch, _)| Some(*epoch) == data_epoch);
        reply.graces = graces.and_then(|(_, graces)| graces.report(Instant::now()));
        reply.ages = self.machine.expirations.ages().report(Instant::now());
        reply.downtime = self.downtime();

        // The promise is on disk before the response, or a restart would let an older leader back in.
        self.sync_terms().await?;
        Ok(encode(&reply))
    }

    /// Rejects a leader with another `CLUSTER_NAME`, unless the data here shows that this node's is not the
    /// cluster's: it may be new, or meant for another program. The cluster's id protects that data.
    fn check_name(&self, request: &PromiseRequest) -> Result<(), Refusal> {
        let name = request.name.as_deref();
        let Some(own) = self.cluster_name.as_deref().filter(|own| name != Some(*own)) else { return Ok(()) };
        let leaders = name.map_or_else(|| "none".to_owned(), |name| format!("{name:?}"));
        let message = format!(
            "has CLUSTER_NAME {own:?}, and the leader has {leaders}: check its address and both settings"
        );
        if self.core.lock().follower.holds_data_for(name) {
            tracing::warn!(target: REPEATED, leader = %request.leader, "without its data, this node would reject the leader: it {message}");
            return Ok(());
        }
        tracing::warn!(target: REPEATED, leader = %request.leader, "a leader is rejected: this node {message}");
        Err(Refusal::new(RefusalReason::WrongCluster, format!("it {message}")))
    }

    /// Stores a part of a snapshot. The last part installs it, and gets its response once that is on disk.
    async fn snapshot(&self, body: &[u8]) -> Result<Bytes, Refusal> {
        let request: SnapshotRequest = parse_message(body)?;
        let is_begin = matches!(request.part, SnapshotPart::Begin { .. });
        let is_end = matches!(request.part, SnapshotPart::End { .. });

        if let Some(disk) = &self.disk {
            disk.make_room().await?;
        }
        let message = if is_begin { Message::Begin } else { Message::Snapshot };
        let (reply, replaced) =
            self.accept((message, body), |follower| follower.snapshot(request, Instant::now()))?;

        // Dropping a large store takes long. Meanwhile this node must answer heartbeats.
        if let Some(replaced) = replaced {
            self.core.lock().is_replaced = true;
            let _ = spawn_background_thread("old store", move || drop(replaced));
        }

        if is_end {
            self.sync_snapshot().await?;
        }
        Ok(encode(&reply))
    }

    /// Waits until an installed snapshot is on disk. Only then does the verdict on the store before it go: a start could still load that.
    async fn sync_snapshot(&self) -> Result<(), Refusal> {
        if let Some(disk) = &self.disk {
            disk.sync_all().await?;
        }
        if std::mem::take(&mut self.core.lock().is_replaced) {
            self.machine.hash_check.clear();
        }
        let saved = self.machine.hash_check.save().await;
        saved.map_err(|error| Refusal::new(RefusalReason::Unavailable, error.to_string()))
    }

    async fn sync_terms(&self) -> Result<(), Refusal> {
        match &self.disk {
            Some(disk) => disk.sync_terms().await,
            None => Ok(()),
        }
    }

    /// Passes a leader's message to the pure state. If it is accepted, this counts as contact with the leader.
    fn accept<T>(
        &self,
        message: (Message, &[u8]),
        handle: impl FnOnce(&mut Follower) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let mut core = self.core.lock();
        let reply = match &self.disk {
            Some(disk) => {
                if !matches!(message.0, Message::Promise | Message::Heartbeat) {
                    disk.stored_by().cover((self.env.unix_ms)());
                }
                disk.record(&mut core.follower, message, handle)?
            }
            None => handle(&mut core.follower)?,
        };
        core.last_contact = Some(Instant::now());
        drop(core);
        self.changed.notify_waiters();
        Ok(reply)
    }
}
