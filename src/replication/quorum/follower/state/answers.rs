//! The answers of a follower to nodes that ask for its last complete store. PURE.

use super::Follower;
use crate::wire::{
    PeekReply, PullReply, PullRequest, Refusal, RefusalReason, Success, WireEntry, follower_list_id,
};

/// Why a node that was taken out of `FOLLOWERS` does not answer for the cluster.
pub(in super::super) const FORMER: &str = "the leader does not count this node among its FOLLOWERS any more";

impl Follower {
    /// A page of the last complete store, of at most about `bytes_max`.
    pub(crate) fn pull(&self, request: &PullRequest, bytes_max: usize) -> Result<PullReply, Refusal> {
        self.check_header(&request.header)?;
        let Some(complete) = &self.complete else {
            return self.refuse(RefusalReason::Unavailable, "this node has not been in sync since its start");
        };
        let page = match request.above {
            0 => complete.store.snapshot_page(request.after.as_deref(), bytes_max),
            above => complete.store.newer_page(above, request.after.as_deref(), bytes_max),
        };
        let next = page.last().map(|entry| entry.key.to_string());
        Ok(PullReply {
            status: Success::Success,
            node_id: self.node_id.clone(),
            next,
            entries: page.into_iter().map(WireEntry::from).collect(),
        })
    }

    /// Looks a key up in the last complete store.
    pub(crate) fn peek(&self, key: &str) -> Result<PeekReply, Refusal> {
        let Some(complete) = self.served() else {
            return self.refuse(RefusalReason::Unavailable, "this node has not been in sync since its start");
        };
        if complete.is_former {
            return self.refuse(RefusalReason::Unavailable, FORMER);
        }
        let held = complete.store.get(key);
        Ok(PeekReply {
            status: Success::Success,
            node_id: self.node_id.clone(),
            incarnation: self.incarnation,
            data_epoch: complete.epoch,
            history: self.history_id(),
            follower_list: complete.memberships.last().map_or(0, |own| follower_list_id(&own.followers)),
            applied_through: complete.held.through(),
            version: held.as_ref().map(|held| held.version),
            value: held.and_then(|held| held.change.into_value()),
        })
    }
}
