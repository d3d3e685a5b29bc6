//! What `/health` says about the disks of quorum mode.

use serde::Serialize;
use utoipa::ToSchema;

use crate::replication::quorum::{LeaderDurability, PossibleLoss};
use crate::wire::{Epoch, Membership};

/// The followers' disks, as the leader sees them.
#[derive(Serialize, ToSchema)]
pub(super) struct DurabilityResponse {
    /// `DURABILITY`: `memory` or `disk`
    default: &'static str,
    /// Followers with a disk that are up and in sync.
    disks: usize,
    /// `WRITE_QUORUM` followers have synced every version up to this one.
    synced_version: u64,
    /// Present if followers lost their memory together with the last leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    possible_loss: Option<PossibleLossResponse>,
}

/// The versions among which `memory` writes may be missing. No `disk` write is.
#[derive(Serialize, ToSchema)]
struct PossibleLossResponse {
    from_version: u64,
    through_version: u64,
    message: String,
}

impl From<&LeaderDurability> for DurabilityResponse {
    fn from(leader: &LeaderDurability) -> DurabilityResponse {
        let response = |loss: PossibleLoss| PossibleLossResponse {
            from_version: loss.from,
            through_version: loss.through,
            message: loss.to_string(),
        };
        DurabilityResponse {
            default: leader.default.as_str(),
            disks: leader.disks_up,
            synced_version: leader.synced_version,
            possible_loss: leader.possible_loss.map(response),
        }
    }
}

/// The settings of a follower's last leader, for `quorate promote`.
#[derive(Serialize, ToSchema)]
pub(super) struct LeaderSettingsResponse {
    followers: Vec<String>,
    /// The followers' URLs for clients, in the same order, as far as this node knows them.
    client_urls: Vec<String>,
    write_quorum: usize,
    max_tail: u64,
    /// `memory` or `disk`
    durability: &'static str,
    /// That leader's epoch.
    epoch: String,
    /// The number of changes to the settings within the epoch.
    revision: u64,
    /// The cluster's id, unless its leader ran 0.1.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
}

impl LeaderSettingsResponse {
    pub(super) fn add_client_urls(&mut self, client_url: impl Fn(&str) -> String) {
        self.client_urls = self.followers.iter().map(|url| client_url(url)).collect();
    }
}

impl From<(Epoch, Box<Membership>)> for LeaderSettingsResponse {
    fn from((epoch, terms): (Epoch, Box<Membership>)) -> LeaderSettingsResponse {
        LeaderSettingsResponse {
            followers: terms.followers.iter().map(ToString::to_string).collect(),
            client_urls: Vec::new(),
            write_quorum: terms.largest_quorum(),
            max_tail: terms.max_tail,
            durability: terms.disk.durability.as_str(),
            epoch: epoch.to_string(),
            revision: terms.revision,
            cluster: terms.disk.origin.cluster.map(|cluster| cluster.to_string()),
        }
    }
}
