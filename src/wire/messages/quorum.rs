//! The messages of quorum mode. Types only.
//!
//! A follower's journal stores requests as they came, and replays them. So a field of a request that any release
//! has left out must keep its default, or that release's directories would count as damaged.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::address::PeerUrl;
use crate::mode::Durability;
use crate::store::{
    AgeReport, Change, Checksum, Companion, DeleteReason, Downtime, Entry, GraceReport, Group, Key, Ttl,
    Value, Version, json_len,
};
use crate::wire::{Epoch, HeldState, Incarnation, Origin, Roster};

/// The receiver, and the epoch of the sender. A lower epoch or another incarnation is refused and changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    /// The sender's epoch.
    pub epoch: Epoch,
    /// The incarnation this message is meant for.
    pub to: Incarnation,
}

/// The terms that an epoch's guarantees depend on: its followers, the quorum of its writes, and its `MAX_TAIL`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Membership {
    /// All followers, sorted.
    pub followers: Vec<PeerUrl>,
    /// Followers that must hold a write before it is acknowledged. While this number changes, the smaller of the two.
    pub write_quorum: usize,
    /// While that number changes, the larger of the two.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub larger_quorum: Option<usize>,
    /// Versions that its leader may assign above what `write_quorum` followers hold. The next leader has to skip as
    /// many.
    pub max_tail: u64,
    /// Counts the changes of this record within an epoch: a late message must not bring an older one back. The first is that the
    /// epoch serves.
    #[serde(default)]
    pub revision: u64,
    /// Who the followers are. The number of its format is in the field's name. Directories before 0.4.0 have none.
    #[serde(default, rename = "roster_1", skip_serializing_if = "Option::is_none")]
    pub roster: Option<Roster>,
    /// What leaders before 0.4.0 record instead: the ids of the followers that had never been complete in this epoch.
    #[serde(default, rename = "uncounted", skip_serializing_if = "BTreeMap::is_empty")]
    pub never_synced: BTreeMap<PeerUrl, Incarnation>,
    /// The epoch and revision that each of the last starts began with, oldest first. Only snapshots carry it.
    /// Directories before 0.5.0 have none.
    #[serde(default, rename = "lineage_1", skip_serializing_if = "Vec::is_empty")]
    pub lineage: Vec<(Epoch, u64)>,
    /// The SHA-256 of the backup that the cluster began with, if it began with one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_from: Option<String>,
    /// Absent in what a leader of 0.1.0 has recorded.
    #[serde(default)]
    pub disk: DiskTerms,
}

/// Where an epoch's data comes from, and how durable it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct DiskTerms {
    #[serde(flatten)]
    pub origin: Origin,
    /// The leader's `DURABILITY`.
    pub durability: Durability,
    /// A client has asked for `memory` although the default is `disk`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_memory_writes: bool,
    /// `memory` writes above this version may have been lost before this epoch. Recorded until an epoch serves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_lost_above: Option<Version>,
}

impl DiskTerms {
    /// Returns true if nothing is acknowledged before it is synced.
    pub(crate) fn is_all_synced(&self) -> bool {
        self.durability == Durability::Disk && !self.has_memory_writes
    }
}

impl Membership {
    /// Returns true if both require the same from a later start.
    pub(crate) fn has_terms_of(&self, other: &Membership) -> bool {
        (&self.followers, self.write_quorum, self.larger_quorum, self.max_tail)
            == (&other.followers, other.write_quorum, other.larger_quorum, other.max_tail)
            && self.roster == other.roster
    }

    /// This record after a heartbeat of its epoch has brought `newer`.
    pub(crate) fn revised(self, newer: &Membership) -> Membership {
        Membership { lineage: self.lineage, ..newer.clone() }
    }

    /// Its leader's `CLUSTER_NAME`.
    pub(crate) fn name(&self) -> Option<&str> {
        self.roster.as_ref()?.name.as_deref()
    }

    /// The write quorum, or while it changes the larger of the two.
    pub(crate) fn largest_quorum(&self) -> usize {
        self.larger_quorum.unwrap_or(self.write_quorum)
    }
}

/// `POST /promise`: follow this epoch and no lower one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PromiseRequest {
    /// The new epoch.
    pub epoch: Epoch,
    /// The address of the new leader.
    pub leader: PeerUrl,
    /// Its cluster, once it knows that. A follower with data of another one rejects the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<Incarnation>,
    /// The same with its history. Journals before 0.4.0 have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
    /// Its `CLUSTER_NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Only say what is held, and promise nothing. It comes with [`Epoch::ZERO`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_inquiry: bool,
}

/// The state of a follower that promises.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PromiseReply {
    /// Always `success`.
    pub status: Success,
    /// The follower's name.
    pub node_id: String,
    /// The follower's incarnation.
    pub incarnation: Incarnation,
    /// The id of its data directory, if it has one. Unlike the incarnation it outlasts a restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<Incarnation>,
    /// The highest epoch it has promised, now.
    pub promised: Epoch,
    /// Its last complete state; `None` from a blank follower.
    pub complete: Option<CompleteState>,
    /// That state has no version above this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub highest_version: Option<Version>,
    /// It has a store that this leader must not use. So it may have acknowledged writes under its present name, although it is blank.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub withholds: bool,
    /// Of the keys that expire in that state.
    #[serde(default, skip_serializing_if = "AgeReport::is_empty")]
    pub ages: AgeReport,
    /// What it has saved of these ages, if its state comes from the disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub downtime: Option<Downtime>,
    /// From the last heartbeat, if that was of the epoch of that state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub graces: Option<GraceReport>,
    /// In the response to an inquiry: its leader, if that has just been heard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heard: Option<HeardLeader>,
}

/// A leader that a follower has just heard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HeardLeader {
    /// Its `ADVERTISE`.
    pub url: PeerUrl,
    /// The time since its last message, rounded up.
    pub ms_ago: u64,
}

/// The last complete state of a follower.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct CompleteState {
    /// The epoch in which its store was last complete.
    pub data_epoch: Epoch,
    /// The memberships recorded with it, all of which a later start must honour: that of its epoch and, until that
    /// epoch serves, those before it.
    pub memberships: Vec<Membership>,
    /// Every version up to this one is held.
    pub applied_through: Version,
    /// No tombstone above this version was dropped from it. `None` if that is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forgotten_through: Option<Version>,
    /// It was loaded after an unclean stop, and may lack what the follower acknowledged from memory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stale: bool,
}

impl CompleteState {
    pub(crate) fn origin(&self) -> Origin {
        self.memberships.last().map(|own| own.disk.origin).unwrap_or_default()
    }

    /// See [`Origin::check`].
    pub(crate) fn check(&self, leaders: &Origin) -> Result<(), String> {
        leaders.check(&self.origin(), self.data_epoch)
    }

    pub(crate) fn held(&self) -> HeldState {
        HeldState { data_epoch: self.data_epoch, applied_through: self.applied_through }
    }
}

/// `POST /replicate`: store these entries.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReplicateRequest {
    /// Epoch and addressee.
    pub header: Header,
    /// The oldest version in the leader's backlog: tombstones below it may be dropped.
    pub floor: Version,
    /// No version up to this one can vanish, whoever leads next.
    #[serde(default)]
    pub stable: Version,
    /// The groups of several entries among them, in the order of the entries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<Group>,
    /// In place of entries, asks for a sync. It is the lowest version that the leader does not know as synced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sync_through: Option<Version>,
    /// The ranges of versions above that one which the leader does know as synced.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub synced_above: Vec<(Version, Version)>,
    /// The entries, in any order; but those of a group follow one another.
    pub entries: Vec<WireEntry>,
}

/// The answer to `/replicate`: every entry of the request is stored here.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicateReply {
    /// Always `success`.
    pub status: Success,
    /// The follower's name.
    pub node_id: String,
    /// Every version up to this one is held (while a snapshot is being installed: of the last complete state).
    pub applied_through: Version,
    /// Microseconds from the arrival of the request until its entries could be read here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub applied_in_us: Option<u64>,
    /// Every version up to this one is on the follower's disk, in a complete state of this epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub synced_through: Option<Version>,
    /// In the response to a request for a sync: further ranges of versions that are on that disk.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub synced_above: Vec<(Version, Version)>,
}

/// `POST /heartbeat`: a sign of life.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HeartbeatRequest {
    /// Epoch and addressee.
    pub header: Header,
    /// The address of the leader.
    pub leader: PeerUrl,
    /// All followers and the quorum.
    pub membership: Membership,
    /// The oldest version in the leader's backlog.
    pub floor: Version,
    /// No version up to this one can vanish, whoever leads next.
    #[serde(default)]
    pub stable: Version,
    /// The leader serves: memberships of earlier epochs need no longer be honoured.
    pub serving: bool,
    /// The leader's `HEARTBEAT_INTERVAL`, by which a follower judges its silence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interval_ms: Option<u64>,
    /// For the next leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub graces: Option<GraceReport>,
}

/// The answer to `/heartbeat`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HeartbeatReply {
    /// Always `success`.
    pub status: Success,
    /// The follower's name.
    pub node_id: String,
    /// Every version up to this one is held in the last complete state.
    pub applied_through: Version,
    /// Every version up to this one is on the follower's disk, in a complete state of this epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub synced_through: Option<Version>,
    /// Why its disk makes it reject entries. The heartbeat itself succeeds, because reads and backups need its confirmation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stalled: Option<String>,
}

/// `POST /snapshot`: one part of a snapshot, to be staged beside the store in use.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SnapshotRequest {
    /// Epoch and addressee.
    pub header: Header,
    /// Numbers the snapshots of an epoch: 1, 2, 3, … A part of an older one is refused.
    pub snapshot: u64,
    /// The part.
    pub part: SnapshotPart,
}

/// A snapshot is a beginning, pages in key order, and an end with count and checksum.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SnapshotPart {
    /// Drop what is staged, stage a new one.
    Begin {
        /// Once installed, every version up to this one is held.
        through: Version,
        /// The memberships to record with the state: see [`CompleteState::memberships`].
        memberships: Vec<Membership>,
        /// The pages hold only what is newer than this state, which the follower holds. `None`: they hold everything.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        onto: Option<HeldState>,
        /// The follower belongs to an earlier list alone. It gets the state so that none is lost, and nothing after that.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_former: bool,
    },
    /// The next entries.
    Page {
        /// 0, 1, 2, …
        number: u64,
        /// In key order, tombstones included.
        entries: Vec<WireEntry>,
    },
    /// Install it, if it is whole.
    End {
        /// Entries in all pages.
        count: u64,
        /// [`crate::store::Checksum`] over all entries of all pages, in order.
        checksum: u32,
        /// No tombstone above this version is missing in them. `None` if that is not known.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        forgotten_through: Option<Version>,
        /// Of the keys that expire.
        #[serde(default, skip_serializing_if = "AgeReport::is_empty")]
        ages: AgeReport,
    },
}

/// The answer to `/snapshot`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotReply {
    /// Always `success`.
    pub status: Success,
    /// The follower's name.
    pub node_id: String,
    /// Every version up to this one is held in the last complete state (after the end: the snapshot's).
    pub applied_through: Version,
}

/// `POST /pull`: a page of the follower's last complete store, for a leader that starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PullRequest {
    /// Epoch and addressee.
    pub header: Header,
    /// Only entries of versions above this one (0: all).
    pub above: Version,
    /// Only keys after this one.
    pub after: Option<String>,
}

/// The answer to `/pull`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PullReply {
    /// Always `success`.
    pub status: Success,
    /// The follower's name.
    pub node_id: String,
    /// Pass as `after` for the next page; absent after the last. Comes before the entries, so that a reader can ask for the next page
    /// before it has read this one.
    pub next: Option<String>,
    /// In key order, tombstones included.
    pub entries: Vec<WireEntry>,
}

/// `POST /peek`: asks what a node holds for a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeekRequest {
    /// The key.
    pub key: String,
}

/// The answer to `/peek`, from a complete node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeekReply {
    /// Always `success`.
    pub status: Success,
    /// The node's name.
    pub node_id: String,
    /// The node's incarnation, so that no node is counted twice.
    pub incarnation: Incarnation,
    /// The epoch in which its store was last complete.
    pub data_epoch: Epoch,
    /// The id of that epoch's history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<Incarnation>,
    /// [`follower_list_id`] of that epoch.
    pub follower_list: u64,
    /// Every version up to this one is held.
    pub applied_through: Version,
    /// The key's version, if the node holds one (a tombstone's too).
    pub version: Option<Version>,
    /// Its value, unless deleted.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "crate::store::present")]
    pub value: Option<Value>,
}

impl PeekReply {
    /// Returns true if the node is known to be of another history than `own`.
    pub(crate) fn is_foreign(&self, own: Option<Incarnation>) -> bool {
        self.history.zip(own).is_some_and(|(other, own)| other != own)
    }
}

/// Tells lists of followers apart, whatever their order.
pub(crate) fn follower_list_id(followers: &[PeerUrl]) -> u64 {
    let id = |follower: &PeerUrl| {
        let mut checksum = Checksum::default();
        checksum.add_bytes(follower.as_str().as_bytes());
        u64::from(checksum.finish())
    };
    followers.iter().map(id).sum()
}

/// The word `success`, which every answer to a message carries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Success {
    /// `"success"`
    #[default]
    Success,
}

/// An entry in a message: `{"key","version","value"}`, or `{"key","version","deleted":true}` for a tombstone.
/// A node that skipped an unknown field would acknowledge an entry that it does not hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct WireEntry {
    /// The key.
    pub key: Key,
    /// The version.
    pub version: Version,
    /// The value as it was sent by the client.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "crate::store::present")]
    pub value: Option<Value>,
    /// It is a tombstone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deleted: bool,
    /// The key is deleted after that time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<Ttl>,
    /// Of a tombstone: whether the key had expired.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub expired: bool,
    /// The record of the request that wrote it, if its client may send it again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry: Option<Box<Companion>>,
}

impl WireEntry {
    /// Bytes of its JSON, at most.
    pub(crate) fn json_bytes_max(&self) -> usize {
        let change = match &self.value {
            Some(value) => r#","value":"#.len() + value.as_str().len(),
            None => r#","deleted":true,"expired":true"#.len(),
        };
        let ttl = self.ttl_ms.map_or(0, |_| r#","ttl_ms":4294967295"#.len());
        let retry = self.retry.as_deref().map_or(0, Companion::json_bytes_max);
        let digits = self.version.max(1).ilog10() as usize + 1;
        r#"{"key":"","version":}"#.len() + digits + json_len(&self.key) + change + ttl + retry
    }
}

impl From<Entry> for WireEntry {
    fn from(entry: Entry) -> WireEntry {
        WireEntry {
            key: entry.key,
            version: entry.version,
            deleted: entry.change.is_delete(),
            ttl_ms: entry.change.ttl(),
            expired: entry.change == Change::Delete { reason: DeleteReason::Expired },
            value: entry.change.into_value(),
            retry: None,
        }
    }
}

impl TryFrom<WireEntry> for Entry {
    type Error = String;
    fn try_from(entry: WireEntry) -> Result<Entry, String> {
        let change = match (entry.value, entry.deleted, entry.expired) {
            (Some(value), false, _) => Some(Change::Put { value, ttl: entry.ttl_ms }),
            (None, true, true) => Some(Change::Delete { reason: DeleteReason::Expired }),
            (None, true, false) => Some(Change::DELETE),
            _ => None,
        };
        let Some(change) = change.filter(|_| entry.version > 0 && !entry.key.is_empty()) else {
            return Err(format!(
                "entry of key {:?}, version {}: it needs a key, a version above 0, and either a value or \"deleted\":true",
                entry.key, entry.version
            ));
        };
        Ok(Entry { key: entry.key, version: entry.version, change })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::store::json_text;
    use crate::wire::{CompactWriter, encode};

    fn entry(value: Option<&str>) -> Entry {
        Entry { key: "k\"ü".into(), version: 7, change: Change::from(value.map(Value::from_json_text)) }
    }

    #[test]
    fn entries_survive_the_wire_letter_by_letter() {
        for value in [Some("null"), Some("1.0e+2"), Some(r#"{"b":[1, 2],"a":"\u00fc"}"#), None] {
            let json = encode(&WireEntry::from(entry(value)));
            let back: WireEntry = serde_json::from_slice(&json).unwrap();
            assert_eq!(Entry::try_from(back).unwrap(), entry(value), "{json:?}");
        }
    }

    proptest! {
        /// Covers messages that replicate, pull and peek, and the parts that a batch is made of.
        #[test]
        fn any_json_text_survives_the_wire_byte_by_byte(seed in any::<u64>()) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let header = Header { epoch: Epoch { number: 5, leader: Incarnation(9) }, to: Incarnation(3) };
            let entries: Vec<Entry> = (1..9)
                .map(|version| Entry {
                    key: json_text::key(&mut rng).into(),
                    version,
                    change: Change::from((rng.u8(..5) > 0).then(|| Value::from_json_text(&json_text::value(&mut rng)))),
                })
                .collect();
            let encoded: Vec<Bytes> =
                entries.iter().map(|entry| encode(&WireEntry::from(entry.clone()))).collect();
            for (entry, encoded) in entries.iter().zip(&encoded) {
                prop_assert!(encoded.len() <= entry.size_bytes(), "{} > {}", encoded.len(), entry.size_bytes());
            }
            let mut writer = CompactWriter::replicate(header, 4, 3, &[]);
            entries.iter().for_each(|entry| writer.push(&entry.clone().into()));
            let body = writer.finish().into_bytes();
            let back: ReplicateRequest = serde_json::from_slice(&body).unwrap();
            let back: Vec<Entry> = back.entries.into_iter().map(|entry| entry.try_into().unwrap()).collect();
            prop_assert_eq!(&back, &entries);
            let reply = PullReply {
                status: Success::Success,
                node_id: "n".into(),
                next: Some(entries[0].key.to_string()),
                entries: entries.iter().cloned().map(WireEntry::from).collect(),
            };
            let pulled: PullReply = serde_json::from_slice(&encode(&reply)).unwrap();
            prop_assert_eq!(pulled.next.as_deref(), Some(&*entries[0].key));
            let pulled: Vec<Entry> = pulled.entries.into_iter().map(|entry| entry.try_into().unwrap()).collect();
            prop_assert_eq!(&pulled, &entries);
        }
    }

    #[test]
    fn an_entry_with_an_unknown_field_is_rejected() {
        let error =
            crate::wire::decode::<WireEntry>(br#"{"key":"k","version":1,"value":1,"novel":1}"#).unwrap_err();
        assert!(error.contains("unknown field `novel`"), "{error}");
    }

    #[test]
    fn entries_that_say_nothing_or_two_things_are_refused() {
        for json in [
            r#"{"key":"k","version":1}"#,
            r#"{"key":"k","version":1,"value":1,"deleted":true}"#,
            r#"{"key":"","version":1,"value":1}"#,
            r#"{"key":"k","version":0,"value":1}"#,
        ] {
            let parsed: WireEntry = serde_json::from_str(json).unwrap();
            assert!(Entry::try_from(parsed).is_err(), "{json}");
        }
    }
}
