//! The types that openraft works with: members, commands, and the outcomes of operations. Pure.
//!
//! Owns the types that openraft is configured with ([`Types`]) and their JSON. A command is a list of proposals, so that many
//! requests of clients become one entry of the log; its JSON is written once and shared by the log, the links to all
//! followers and the database. Knows nothing of how a log is kept or moved.
//!
//! `proposal` defines what clients ask for, and `dedup` the outcomes that are remembered so that a write is applied once. `runtime`
//! gives openraft repeatable randomness and channels, and `settings` holds a member's settings.

pub(crate) mod dedup;
pub(crate) mod proposal;
pub(crate) mod runtime;
pub(crate) mod settings;

use std::fmt;
use std::sync::Arc;

use openraft::impls::leader_id_std;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use serde_json::value::RawValue;

use crate::store::{TransactionError, TransactionOutcome, Version};
use proposal::{Proposal, WireProposal};

openraft::declare_raft_types!(
    /// The types of this cluster, for openraft.
    pub Types:
        D = Command,
        R = Outcomes,
        NodeId = u64,
        Node = Member,
        Term = u64,
        LeaderId = leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = runtime::Runtime,
);

/// Identifies a data folder, and so a member. It is drawn when the folder is created. A wiped member comes back with
/// another one, because it has forgotten its votes.
pub(crate) type StorageId = u64;

/// Storage ids stay below this, so that every JSON reader takes them as they are.
pub(super) const STORAGE_ID_MAX: u64 = 1 << 53;

/// A place in the log: term and index.
pub(crate) type LogId = openraft::alias::LogIdOf<Types>;
/// A vote, as openraft has it.
pub(crate) type Vote = openraft::alias::VoteOf<Types>;
/// An entry of the log.
pub(crate) type LogEntry = openraft::alias::EntryOf<Types>;
/// The voters and learners.
pub(crate) type Membership = openraft::Membership<StorageId, Member>;
/// The members of the cluster, and the log entry that decided them.
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<Types>;
/// The description of a snapshot.
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<Types>;

/// A member, as the log describes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The node's name.
    pub node_id: String,
    /// The address at which the others reach it.
    pub url: String,
    /// The cluster it belongs to.
    pub cluster_id: String,
    /// The number of the start in which it announced that address; 0 in what older versions wrote.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub start: u64,
    /// The nodes that an operator has removed from the cluster, oldest first. openraft's membership has no place for them but its members,
    /// so each of these has the whole list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<StorageId>,
    /// It is a read replica: a learner that no leader promotes or drops.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replica: bool,
}

impl Member {
    /// Returns true if both describe the node at the same address. A restart there changes nothing.
    pub(crate) fn is_same_place(&self, other: &Member) -> bool {
        (&self.node_id, &self.url, &self.cluster_id) == (&other.node_id, &other.url, &other.cluster_id)
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The identity of a write: it is the same however often the write is sent, and no other write has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WriteId {
    /// The node that received the write from its client.
    pub origin: StorageId,
    /// The origin's start: a later start has a higher number.
    pub start: u64,
    /// Counts the writes of this start: 1, 2, 3, …
    pub sequence: u64,
}

/// A write that is to be appended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Identified {
    /// The write or transaction.
    pub proposal: Proposal,
    /// Its identity.
    pub id: WriteId,
    /// Its origin waits for no write up to this sequence.
    pub settled: u64,
}

/// Consecutive writes of one origin within a command: each has the next sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct OriginRun {
    /// The place of the first.
    at: usize,
    /// Its identity; `None` for proposals that have none, as in logs of earlier releases.
    first: Option<WriteId>,
    settled: u64,
}

impl OriginRun {
    /// The identity of the proposal at `place`, which is in this run, and the sequence up to which its origin waits
    /// for no outcome.
    fn id_at(&self, place: usize) -> Option<(WriteId, u64)> {
        let first = self.first?;
        let sequence = first.sequence + (place - self.at) as u64;
        Some((WriteId { sequence, ..first }, self.settled))
    }

    /// As JSON: `[origin, start, sequence, settled]`.
    fn to_json(self) -> [u64; 4] {
        self.first.map_or([0; 4], |first| [first.origin, first.start, first.sequence, self.settled])
    }
}

/// Extends `runs` by the proposal at `place`, which has this identity.
fn extend_runs(runs: &mut Vec<OriginRun>, place: usize, id: Option<(WriteId, u64)>) {
    let follows = match (runs.last(), id) {
        (None, None) => true,
        (None, Some(_)) => false,
        (Some(run), id) => {
            run.first.is_none() && id.is_none()
                || id.is_some_and(|(id, settled)| run.id_at(place) == Some((id, settled)))
        }
    };
    if !follows {
        runs.push(OriginRun {
            at: place,
            first: id.map(|(id, _)| id),
            settled: id.map_or(0, |(_, settled)| settled),
        });
    }
}

/// Proposals in order, and their JSON. Cheap to clone.
#[derive(Clone)]
pub struct Command {
    text: Arc<RawValue>,
    proposals: Arc<[Proposal]>,
    runs: Arc<[OriginRun]>,
}

impl Command {
    /// A command of writes without identities.
    pub(crate) fn new(operations: Vec<proposal::Operation>) -> Command {
        Command::of(operations.into_iter().map(Proposal::from).collect(), Vec::new())
    }

    /// A command of writes with their identities.
    pub(crate) fn identified(writes: impl Iterator<Item = Identified>) -> Command {
        let (mut proposals, mut runs) = (Vec::with_capacity(writes.size_hint().0), Vec::new());
        for Identified { proposal, id, settled } in writes {
            extend_runs(&mut runs, proposals.len(), Some((id, settled)));
            proposals.push(proposal);
        }
        Command::of(proposals, runs)
    }

    /// # Panics
    /// Never: proposals are plain texts and numbers, which always have a JSON form.
    fn of(proposals: Vec<Proposal>, runs: Vec<OriginRun>) -> Command {
        #[expect(clippy::expect_used, reason = "texts, numbers and raw JSON always serialize")]
        let text = serde_json::value::to_raw_value(&Listed { proposals: &proposals, runs: &runs })
            .expect("proposals serialize");
        Command { text: text.into(), proposals: proposals.into(), runs: runs.into() }
    }

    pub(super) fn parse(text: Arc<RawValue>) -> Result<Command, String> {
        let listed: Vec<WireProposal> =
            serde_json::from_str(text.get()).map_err(|error| error.to_string())?;
        let (mut proposals, mut runs) = (Vec::with_capacity(listed.len()), Vec::new());
        for proposal in listed {
            if let Some([origin, start, sequence, settled]) = proposal.from {
                let first = (origin > 0).then_some(WriteId { origin, start, sequence });
                runs.push(OriginRun { at: proposals.len(), first, settled });
            }
            proposals.push(proposal.into_proposal()?);
        }
        Ok(Command { text, proposals: proposals.into(), runs: runs.into() })
    }

    /// The proposals, each with its identity, if it has one, and the sequence up to which its origin waits for nothing.
    pub(crate) fn identified_proposals(&self) -> impl Iterator<Item = (&Proposal, Option<(WriteId, u64)>)> {
        let mut runs = self.runs.iter().peekable();
        let mut run: Option<&OriginRun> = None;
        self.proposals.iter().enumerate().map(move |(place, proposal)| {
            if let Some(next) = runs.next_if(|next| next.at == place) {
                run = Some(next);
            }
            (proposal, run.and_then(|run| run.id_at(place)))
        })
    }

    /// The proposals.
    pub(crate) fn proposals(&self) -> &[Proposal] {
        &self.proposals
    }

    /// The JSON array of the proposals.
    pub(crate) fn text(&self) -> &Arc<RawValue> {
        &self.text
    }
}

impl Serialize for Command {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.text.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Command {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Command, D::Error> {
        let text = Box::<RawValue>::deserialize(deserializer)?;
        Command::parse(text.into()).map_err(de::Error::custom)
    }
}

/// The JSON array of a command.
struct Listed<'a> {
    proposals: &'a [Proposal],
    runs: &'a [OriginRun],
}

impl Serialize for Listed<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut runs = self.runs.iter().peekable();
        serializer.collect_seq(self.proposals.iter().enumerate().map(|(place, proposal)| {
            let run = runs.next_if(|run| run.at == place);
            WireProposal::new(proposal, run.map(|run| run.to_json()))
        }))
    }
}

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text.get())
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} proposals", self.proposals.len())
    }
}

/// The outcome of one proposal when it was applied, the same on all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// It was done, as this version.
    Done(Version),
    /// The outcome of a transaction. Where it is remembered, it lacks the values that were read.
    Transaction(Arc<TransactionOutcome>),
    /// A transaction that is not carried out. Nothing was changed.
    Refused(TransactionError),
    /// `if_version` did not hold: the key is at this version (0: it does not exist). Nothing was changed.
    Mismatch(Version),
    /// A delete of a key that does not exist. Nothing was changed.
    NotFound,
    /// This entry did not apply it. An earlier entry may have applied it and its outcome is forgotten, or its origin is
    /// not a member. Nothing was changed.
    Dropped,
}

/// The outcome of each proposal of a command, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcomes(pub Vec<Outcome>);

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use openraft::EntryPayload;
    use proptest::prelude::*;

    use super::proposal::Operation;
    use super::*;
    use crate::replication::raft::format::row::{command_text, parse_command};
    use crate::store::{
        Change, Comparison, Expected, Key, RetryKey, Transaction, TransactionOp, Ttl, Value, json_text,
    };

    fn operation(value: Option<&str>, if_version: Option<u64>) -> Operation {
        Operation { key: "k\"ü".into(), change: Change::from(value.map(Value::from_json_text)), if_version }
    }

    #[test]
    fn commands_survive_their_json_letter_by_letter() {
        let command = Command::new(vec![
            operation(Some("null"), None),
            operation(Some(r#"{"b":[1, 2.0],"a":1e999}"#), Some(0)),
            operation(None, Some(u64::MAX)),
        ]);
        let json = serde_json::to_string(&command).unwrap();
        let back: Command = serde_json::from_str(&json).unwrap();
        assert_eq!(back.proposals(), command.proposals());
        assert_eq!(back.text().get(), command.text().get());
        assert!(json.contains(r#""value":{"b":[1, 2.0],"a":1e999}"#), "{json}");
    }

    proptest! {
        /// Covers the text in the log, the text that members forward, and the bound of its size.
        #[test]
        fn any_json_text_survives_a_command_byte_by_byte(seed in any::<u64>()) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut key = || json_text::key(&mut rng).into();
            let keys: [Key; 4] = [key(), key(), key(), key()];
            let mut value = || Value::from_json_text(&json_text::value(&mut rng));
            let transaction = Transaction {
                reads_versions: keys.len().is_multiple_of(2),
                comparisons: vec![Comparison { key: keys[0].clone(), expected: Expected::Value(value()) }],
                then: vec![
                    TransactionOp::Change { key: keys[1].clone(), change: Change::put(value()) },
                    TransactionOp::Read { key: keys[2].clone() },
                ],
                otherwise: vec![TransactionOp::Change { key: keys[3].clone(), change: Change::DELETE }],
                retry: Some(RetryKey::new("\"a\\b\"", &[b"x"], Ttl::new(Ttl::MAX).unwrap(), 7)),
            };
            let retry = transaction.retry.clone().unwrap();
            // Only without `reads_versions` it has the short form.
            let once = Transaction { reads_versions: seed.is_multiple_of(2), ..Transaction::write_once(keys[0].clone(), Change::Put { value: value(), ttl: Ttl::new(Ttl::MIN) }, retry) };
            let writes = (0..9).map(|_| Operation {
                key: json_text::key(&mut rng).into(),
                change: Change::from((rng.u8(..5) > 0).then(|| Value::from_json_text(&json_text::value(&mut rng)))),
                if_version: rng.bool().then(|| rng.u64(..)),
            });
            let transactions = [transaction, once].map(|transaction| Proposal::Transaction(transaction.into()));
            let proposals: Vec<Proposal> = writes.map(Proposal::from).chain(transactions).collect();
            for proposal in &proposals {
                let json = serde_json::to_string(proposal).unwrap();
                let size = proposal::size_bytes(&proposal.clone().into_action());
                prop_assert!(json.len() <= size, "{} > {size}", json.len());
            }
            let command = Command::of(proposals.clone(), Vec::new());
            let back = parse_command(command_text(&EntryPayload::Normal(command))).unwrap();
            let EntryPayload::Normal(back) = back else { panic!("no command") };
            prop_assert_eq!(back.proposals(), &proposals[..]);
        }
    }

    #[test]
    fn identities_survive_the_json_of_a_command() {
        let id = |origin, sequence| WriteId { origin, start: 1_764_324_000_000, sequence };
        let ids = [(id(7, 5), 4), (id(7, 6), 4), (id(7, 7), 5), (id(9, 8), 0), (id(9, 9), 0), (id(7, 8), 5)];
        let write = |(id, settled)| Identified { proposal: operation(Some("1"), None).into(), id, settled };
        let command = Command::identified(ids.into_iter().map(write));
        let text = command.text().get();
        assert!(text.starts_with(r#"[{"from":[7,1764324000000,5,4],"op":"write""#), "{text}");
        assert_eq!(text.matches("from").count(), 4, "once a run: {text}");
        let back: Command = serde_json::from_str(text).unwrap();
        let read: Vec<_> = back.identified_proposals().map(|(_, id)| id.unwrap()).collect();
        assert_eq!(read, ids);
        assert_eq!(command.identified_proposals().map(|(_, id)| id.unwrap()).collect::<Vec<_>>(), ids);
        assert_eq!(back.proposals(), command.proposals());
    }

    /// Keeps logs of earlier releases readable.
    #[test]
    fn operations_without_an_identity_have_none() {
        let text = r#"[{"op":"delete","key":"a"},{"from":[7,1,2,1],"op":"delete","key":"b"},
            {"from":[0,0,0,0],"op":"delete","key":"c"},{"op":"delete","key":"d"}]"#;
        let command: Command = serde_json::from_str(text).unwrap();
        let ids: Vec<_> =
            command.identified_proposals().map(|(_, id)| id.map(|(id, _)| id.sequence)).collect();
        assert_eq!(ids, [None, Some(2), None, None]);
        let plain = Command::new(vec![operation(None, None), operation(Some("2"), None)]);
        assert!(
            plain.identified_proposals().all(|(_, id)| id.is_none()) && !plain.text().get().contains("from")
        );
    }

    #[test]
    fn every_kind_of_entry_has_its_text() {
        let member = Member {
            node_id: "n".into(),
            url: "http://a:1".into(),
            cluster_id: "c".into(),
            start: 3,
            removed: vec![9],
            replica: false,
        };
        let membership = Membership::new(vec![BTreeSet::from([7])], BTreeMap::from([(7, member)])).unwrap();
        let payloads = [
            EntryPayload::Blank,
            EntryPayload::Membership(membership),
            EntryPayload::Normal(Command::new(vec![operation(Some("1"), None)])),
        ];
        for payload in payloads {
            let text = command_text(&payload);
            assert!(text.get().starts_with('['), "{text}");
            let back = parse_command(text.clone()).unwrap();
            assert_eq!(command_text(&back).get(), text.get());
            assert_eq!(std::mem::discriminant(&back), std::mem::discriminant(&payload));
        }
        assert!(parse_command(RawValue::from_string("{}".into()).unwrap().into()).is_err());
    }
}
