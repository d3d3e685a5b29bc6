//! Who the followers of a quorum-mode cluster are, and which cluster that is. `replication/quorum/recovery` has the rules.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::address::PeerUrl;
use crate::store::Version;
use crate::wire::{Epoch, Incarnation};

/// A follower's complete store, ordered by age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct HeldState {
    /// The epoch in which it was last complete.
    pub data_epoch: Epoch,
    /// Every version up to this one is held.
    pub applied_through: Version,
}

/// The members of an epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Roster {
    /// The leader's `CLUSTER_NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The member that was seen last at each address. An address without one is *vacant*: nobody has counted there.
    pub members: BTreeMap<PeerUrl, Member>,
    /// The revision of the membership that every later start will see. Members that were recorded after it are *pending*.
    pub committed: u64,
}

/// A follower, as the others record it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Member {
    /// The id of its directory or, without one, the incarnation with which it was recorded.
    pub id: Incarnation,
    pub has_disk: bool,
    /// The revision that recorded it.
    pub since: u64,
    /// It replaces a member that may have acknowledged writes up to this state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owes: Option<HeldState>,
}

/// The cluster and the history that data belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Origin {
    /// The id of the cluster: the incarnation of its first leader. Data of 0.1.0 has none, and fits every cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<Incarnation>,
    /// The epoch that began this history with a forced recovery; `None` in the cluster's first history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loss_accepted_in: Option<Epoch>,
    /// The epoch that the operator named then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub given_up: Option<Epoch>,
}

impl Origin {
    /// The id of the history.
    pub(crate) fn history(&self) -> Option<Incarnation> {
        self.loss_accepted_in.map(|epoch| epoch.leader).or(self.cluster)
    }

    /// Returns true if `other` is known to be of another history.
    pub(crate) fn differs(&self, other: &Origin) -> bool {
        self.history().zip(other.history()).is_some_and(|(own, other)| own != other)
    }

    /// Returns true if this history has gone on without data of `held` and `data_epoch`, which may have no id.
    pub(crate) fn has_left(&self, held: &Origin, data_epoch: Epoch) -> bool {
        self.differs(held) || self.loss_accepted_in > Some(data_epoch)
    }

    /// Checks that a leader of this origin may replace data of `held` and `data_epoch`: that is of its history, or an operator has given it up.
    pub(crate) fn check(&self, held: &Origin, data_epoch: Epoch) -> Result<(), String> {
        let is_given_up = Some(data_epoch) <= self.given_up.or(self.loss_accepted_in);
        let (what, own, other) = match (self.cluster.zip(held.cluster), self.history().zip(held.history())) {
            (Some((own, other)), _) if own != other => ("cluster", own, other),
            (_, Some((own, other))) if own != other && !is_given_up => ("history", own, other),
            _ => return Ok(()),
        };
        Err(format!("holds data of {what} {other}, not {own}: check its address and its DATA_DIR"))
    }
}
