//! What the call of an unknown cluster's member means to a node without `PEERS`: see `membership::founding`.

use super::Peers;
use crate::address::PeerUrl;

/// How far a node without data and `PEERS` is with a cluster of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Founding {
    /// The call of another cluster's member changes nothing.
    #[default]
    Settled,
    /// It waits for such a call before it founds a cluster.
    Listening,
    /// It was called in time, and asks whichever member called last to let it join.
    Invited,
    /// This process has founded the cluster, empty, and is its only member.
    Alone,
    /// It was alone when the member at this address called.
    Displaced { by: String },
}

impl Founding {
    /// Returns true if the node must serve nothing.
    pub(crate) fn is_displaced(&self) -> bool {
        matches!(self, Founding::Displaced { .. })
    }
}

impl Peers {
    /// Returns true until a node that listens has founded its cluster and serves, or knows that it will not.
    pub(crate) fn is_founding(&self) -> bool {
        let status = self.status.read();
        matches!(status.founding, Founding::Listening | Founding::Alone)
            && !(status.was_member && self.is_current())
    }

    /// Completes with the caller's address once this node is displaced. Only one task may wait.
    pub(crate) async fn displaced_by(&self) -> String {
        loop {
            if let Founding::Displaced { by } = self.status().founding {
                return by;
            }
            self.is_displaced.notified().await;
        }
    }

    /// Records that this node's cluster has other members.
    pub(crate) fn note_company(&self) {
        let mut status = self.status.write();
        if status.founding == Founding::Alone {
            status.founding = Founding::Settled;
        }
    }

    /// Records that the member at `url` takes this node for a member of its cluster, which this node does not know.
    pub(super) fn note_call(&self, url: &PeerUrl) {
        let mut status = self.status.write();
        match status.founding {
            Founding::Listening | Founding::Invited => {
                (status.founding, status.invited_by) = (Founding::Invited, Some(url.to_string()));
            }
            Founding::Alone => {
                status.founding = Founding::Displaced { by: url.to_string() };
                self.is_displaced.notify_one();
            }
            Founding::Settled | Founding::Displaced { .. } => {}
        }
    }
}
