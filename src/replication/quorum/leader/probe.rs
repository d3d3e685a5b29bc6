//! The leader asks a follower how far it is, to measure how stale its reads are.

use std::sync::Arc;

use super::Leader;
use crate::store::{Key, Version};
use crate::wire::{Addressee, PeekReply, PeekRequest, PeerPath, call};

impl Leader {
    /// The version of a key at the follower of this name, or a higher one up to which it holds everything. `None` if it does
    /// not answer.
    pub(crate) async fn peek_at(&self, follower: Arc<str>, key: Key) -> Option<Version> {
        let (url, incarnation) = {
            let core = self.core.lock();
            let mut members = self.links().iter().zip(self.members(&core));
            let (link, progress) = members.find(|(link, progress)| match progress.node_id() {
                Some(name) => *name == follower,
                None => link.url.as_str() == &*follower,
            })?;
            (link.url.clone(), progress.incarnation()?)
        };
        let request = PeekRequest { key: key.to_string() };
        let (to, timeout) = (Addressee::Node(incarnation.0), self.settings.limits.down_after());
        let reply = call(&*self.env.transport, &url, to, PeerPath::Peek, &request, timeout).await;
        // After a delete, the key itself may be forgotten.
        reply.ok().map(|reply: PeekReply| reply.version.unwrap_or(0).max(reply.applied_through))
    }
}
