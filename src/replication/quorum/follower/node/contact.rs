//! Whether this follower still learns of every final change, which its watches depend on, and from whom.

use std::sync::Arc;
use std::time::Duration;

use super::{FollowerCore, FollowerNode};
use crate::machine::hash_check::Replica;
use crate::machine::watch::ContactMonitor;
use crate::reason::{Reason, Unavailable};
use crate::store::Version;
use crate::wire::{Addressee, HeardLeader, PeekReply, PeekRequest, PeerError, PeerPath, RefusalReason, call};

/// A leader that was heard within this time may be at work.
const RECENT: Duration = Duration::from_secs(1);

impl FollowerNode {
    /// The leader, if it was heard recently. Where heartbeats are rare, that means two of them.
    pub(super) fn heard_leader(&self) -> Option<HeardLeader> {
        let core = self.core.lock();
        let silence = core.last_contact?.elapsed();
        if silence >= RECENT.max(2 * core.leader_interval) {
            return None;
        }
        Some(HeardLeader { url: core.follower.leader()?.clone(), ms_ago: silence.as_millis() as u64 + 1 })
    }

    /// The time after which the leader counts as down.
    pub(super) fn silence_max(&self, core: &FollowerCore) -> Duration {
        core.leader_interval * self.missed_max()
    }

    pub(super) fn has_contact(&self, core: &FollowerCore) -> bool {
        core.last_contact.is_some_and(|at| at.elapsed() <= self.silence_max(core))
    }

    /// Ends the watches whenever this follower is out of touch, until the node stops.
    pub(crate) async fn monitor_contact(self: Arc<Self>) {
        let mut monitor = ContactMonitor::new(self.machine.watches.clone(), self.limits.down_after());
        let mut applied = 0;
        loop {
            let (before, has_readers) =
                (std::mem::replace(&mut applied, self.version()), monitor.has_readers());
            let check = async {
                // Until then it accepts no watch anyway.
                if self.held().is_none() {
                    return Ok(());
                }
                self.check_messages(before)?;
                // The question costs a heartbeat to every follower.
                if has_readers && applied == before { self.check_leader().await } else { Ok(()) }
            };
            monitor.observe(check).await;
        }
    }

    /// Checks that heartbeats arrive, and entries if there are any. At the last check it held everything up to `before`.
    fn check_messages(&self, before: Version) -> Result<(), Unavailable> {
        self.ready()?;
        let core = self.core.lock();
        if !self.has_contact(&core) {
            return Err(Unavailable::new(Reason::NoLeader, "it gets no message from the leader"));
        }
        if core.follower.applied_through() == before && before < core.stable {
            return Err(Unavailable::new(
                Reason::NotCaughtUp,
                "it gets the leader's heartbeats, but no entries",
            ));
        }
        Ok(())
    }

    /// Checks that the leader has its quorum: without one, it may have been replaced unnoticed.
    async fn check_leader(&self) -> Result<(), Unavailable> {
        let Some(leader) = self.core.lock().follower.leader().cloned() else { return Ok(()) };
        let request = PeekRequest { key: String::new() };
        let time_limit = self.limits.read_timeout + self.limits.down_after();
        let transport = &*self.env.transport;
        let reply: Result<PeekReply, _> =
            call(transport, &leader, Addressee::Anyone, PeerPath::Peek, &request, time_limit).await;
        match reply {
            Err(PeerError::Refused(refusal)) if refusal.reason == RefusalReason::Unavailable => {
                Err(Unavailable::new(Reason::FollowersDown, format!("its leader says: {}", refusal.message)))
            }
            // Replication works even if followers cannot connect to the leader, so watches must too.
            _ => Ok(()),
        }
    }
}
