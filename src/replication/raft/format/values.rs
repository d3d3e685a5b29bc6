//! The JSON of openraft's values. A field of such a type is marked `#[serde(with = "values")]`.

use std::collections::{BTreeMap, BTreeSet};

use openraft::EntryPayload;
use serde::de::{self, DeserializeOwned};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::super::types::{
    Command, LogEntry, LogId, Member, Membership, SnapshotMeta, StorageId, StoredMembership, Vote,
};
use super::unknown::Strict;

/// A type of openraft that is sent and stored as a type of ours.
pub(crate) trait Encoded: Sized {
    /// Defines the format: the names and the order of its fields never change.
    type Json: Serialize + DeserializeOwned;

    fn encode(&self) -> Self::Json;

    /// Fails if openraft has no such value.
    fn decode(json: Self::Json) -> Result<Self, String>;
}

pub(crate) fn serialize<T: Encoded, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
    value.encode().serialize(serializer)
}

pub(crate) fn deserialize<'de, T: Encoded, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    T::decode(T::Json::deserialize(deserializer)?).map_err(de::Error::custom)
}

impl<T: Encoded> Encoded for Option<T> {
    type Json = Option<T::Json>;

    fn encode(&self) -> Self::Json {
        self.as_ref().map(T::encode)
    }

    fn decode(json: Self::Json) -> Result<Self, String> {
        json.map(T::decode).transpose()
    }
}

impl<T: Encoded> Encoded for Vec<T> {
    type Json = Vec<T::Json>;

    fn encode(&self) -> Self::Json {
        self.iter().map(T::encode).collect()
    }

    fn decode(json: Self::Json) -> Result<Self, String> {
        json.into_iter().map(T::decode).collect()
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LogIdJson {
    #[serde(rename = "leader_id")]
    term: u64,
    index: u64,
}

impl Encoded for LogId {
    type Json = LogIdJson;

    fn encode(&self) -> LogIdJson {
        LogIdJson { term: self.leader_id.term, index: self.index }
    }

    fn decode(json: LogIdJson) -> Result<LogId, String> {
        Ok(LogId::new_term_index(json.term, json.index))
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct VoteJson {
    leader_id: LeaderIdJson,
    committed: bool,
}

#[derive(Serialize, Deserialize)]
struct LeaderIdJson {
    term: u64,
    voted_for: StorageId,
}

impl Encoded for Vote {
    type Json = VoteJson;

    fn encode(&self) -> VoteJson {
        let leader_id = LeaderIdJson { term: self.leader_id.term, voted_for: self.leader_id.voted_for };
        VoteJson { leader_id, committed: self.committed }
    }

    fn decode(VoteJson { leader_id, committed }: VoteJson) -> Result<Vote, String> {
        Ok(Vote { committed, ..Vote::new(leader_id.term, leader_id.voted_for) })
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct MembershipJson {
    /// The voters: two sets during joint consensus, otherwise one.
    configs: Vec<BTreeSet<StorageId>>,
    /// Voters and learners.
    nodes: BTreeMap<StorageId, Strict<Member>>,
}

impl Encoded for Membership {
    type Json = MembershipJson;

    fn encode(&self) -> MembershipJson {
        let nodes = self.nodes().map(|(id, member)| (*id, Strict(member.clone()))).collect();
        MembershipJson { configs: self.get_joint_config().clone(), nodes }
    }

    fn decode(json: MembershipJson) -> Result<Membership, String> {
        let nodes: BTreeMap<StorageId, Member> =
            json.nodes.into_iter().map(|(id, Strict(member))| (id, member)).collect();
        Membership::new(json.configs, nodes).map_err(|error| error.to_string())
    }
}

/// An entry in a message. The database has another form: [`command_text`](super::row::command_text).
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct EntryJson {
    log_id: LogIdJson,
    payload: PayloadJson,
}

#[derive(Serialize, Deserialize)]
enum PayloadJson {
    Blank,
    Normal(Command),
    Membership(MembershipJson),
}

impl Encoded for LogEntry {
    type Json = EntryJson;

    fn encode(&self) -> EntryJson {
        let payload = match &self.payload {
            EntryPayload::Blank => PayloadJson::Blank,
            EntryPayload::Normal(command) => PayloadJson::Normal(command.clone()),
            EntryPayload::Membership(membership) => PayloadJson::Membership(membership.encode()),
        };
        EntryJson { log_id: self.log_id.encode(), payload }
    }

    fn decode(json: EntryJson) -> Result<LogEntry, String> {
        let payload = match json.payload {
            PayloadJson::Blank => EntryPayload::Blank,
            PayloadJson::Normal(command) => EntryPayload::Normal(command),
            PayloadJson::Membership(membership) => EntryPayload::Membership(Membership::decode(membership)?),
        };
        Ok(LogEntry { log_id: LogId::decode(json.log_id)?, payload })
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotMetaJson {
    last_log_id: Option<LogIdJson>,
    last_membership: StoredMembershipJson,
    /// Always empty.
    #[serde(default)]
    snapshot_id: String,
}

#[derive(Serialize, Deserialize)]
struct StoredMembershipJson {
    log_id: Option<LogIdJson>,
    membership: MembershipJson,
}

impl Encoded for SnapshotMeta {
    type Json = SnapshotMetaJson;

    fn encode(&self) -> SnapshotMetaJson {
        let stored = &self.last_membership;
        let last_membership = StoredMembershipJson {
            log_id: stored.log_id().encode(),
            membership: stored.membership().encode(),
        };
        SnapshotMetaJson {
            last_log_id: self.last_log_id.encode(),
            last_membership,
            snapshot_id: String::new(),
        }
    }

    fn decode(json: SnapshotMetaJson) -> Result<SnapshotMeta, String> {
        let StoredMembershipJson { log_id, membership } = json.last_membership;
        let last_membership = StoredMembership::new(Option::decode(log_id)?, Membership::decode(membership)?);
        Ok(SnapshotMeta { last_log_id: Option::decode(json.last_log_id)?, last_membership })
    }
}
