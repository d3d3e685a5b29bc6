//! The operations of Consul's transactions. A PUT or DELETE is a list of one. PURE.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::item::in_base64;
use super::names::delay_key;
use super::overlay::Overlay;
use super::{Item, Session, SessionId};
use crate::store::txn::draft::PREFIX_KEYS_MAX;
use crate::store::{
    Change, Draft, GroupLimits, Key, Transaction, TransactionOp, Version, is_reserved, json_len,
};

/// The values that a transaction reads may be this many times `MAX_BODY_BYTES`.
const READ_BODIES_MAX: usize = 16;
/// Bytes of the JSON of an operation or of its result, beside its key, bytes and session, at most.
const OP_OVERHEAD_BYTES: usize = 208;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verb {
    Set,
    Cas,
    Lock,
    Unlock,
    Get,
    GetOrEmpty,
    GetTree,
    CheckIndex,
    CheckSession,
    CheckNotExists,
    Delete,
    DeleteCas,
    DeleteTree,
    #[default]
    #[serde(other)]
    Unknown,
}

impl Verb {
    pub(crate) fn writes(self) -> bool {
        use Verb::{Cas, Delete, DeleteCas, DeleteTree, Lock, Set, Unlock};
        matches!(self, Set | Cas | Lock | Unlock | Delete | DeleteCas | DeleteTree)
    }

    /// Returns true if its key is a prefix.
    pub(crate) fn is_of_tree(self) -> bool {
        matches!(self, Verb::GetTree | Verb::DeleteTree)
    }
}

/// An operation. Each verb takes some of the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Op {
    pub verb: Verb,
    pub key: Key,
    #[serde(with = "in_base64")]
    pub bytes: Vec<u8>,
    pub flags: u64,
    pub index: Version,
    /// As it was sent; empty for none.
    pub session: String,
}

impl Op {
    /// Bytes of its JSON, at most.
    pub(crate) fn size_bytes(&self) -> usize {
        size_bytes(&self.key, &self.bytes) + json_len(&self.session)
    }
}

fn size_bytes(text: &str, bytes: &[u8]) -> usize {
    json_len(text) + bytes.len().div_ceil(3) * 4 + OP_OVERHEAD_BYTES
}

/// Why an operation fails its transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OpError {
    /// Its condition does not hold: a PUT or DELETE returns `false`.
    Unmet(String),
    /// It makes no sense, or its session does not exist.
    Invalid(String),
    /// It fails the request as a whole.
    TooLarge(String),
}

/// What the client of operations is told: their results, or else their errors.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub results: Vec<(Key, Item)>,
    /// Each with the position of its operation.
    pub errors: Vec<(usize, OpError)>,
}

impl Report {
    /// Bytes of its JSON, at most.
    pub(crate) fn size_bytes(&self) -> usize {
        use OpError::{Invalid, TooLarge, Unmet};
        let errors =
            self.errors.iter().map(|(_, Unmet(what) | Invalid(what) | TooLarge(what))| size_bytes(what, &[]));
        self.results.iter().map(|(key, item)| size_bytes(key, &item.bytes)).chain(errors).sum()
    }
}

/// What operations do as the next change of `draft`.
pub(crate) fn plan(ops: &[Op], draft: &Draft<'_>, limits: GroupLimits<'_>) -> (Transaction, Report) {
    let run =
        Run { overlay: Overlay::new(draft), limits, results: Vec::new(), read_bytes: 0, visited_keys: 0 };
    run.all(ops).unwrap_or_else(|errors| (Transaction::failing(), Report { results: Vec::new(), errors }))
}

struct Run<'a> {
    overlay: Overlay<'a>,
    limits: GroupLimits<'a>,
    results: Vec<(Key, Item)>,
    /// These two bound the time of a plan, which must not cost a leader its heartbeats.
    read_bytes: usize,
    visited_keys: usize,
}

impl Run<'_> {
    fn all(mut self, ops: &[Op]) -> Result<(Transaction, Report), Vec<(usize, OpError)>> {
        // As in Consul, these errors come before all others, and alone.
        self.each(ops, Run::admit)?;
        self.each(ops, Run::apply)?;
        let Run { overlay, limits, mut results, .. } = self;
        let planned = Vec::from_iter(results.iter_mut().filter(|(key, _)| overlay.changes.contains_key(key)));
        let (last, transaction) = (overlay.draft.version(), overlay.into_transaction());
        within(transaction.size_bytes(), limits.bytes, "the transaction")
            .map_err(|error| vec![(0, error)])?;

        for (key, item) in planned {
            let at = transaction.then.binary_search_by_key(&&*key, TransactionOp::key);
            // A key that was created and deleted again gets no version.
            let assigned = (last + at.map_or(transaction.then.len(), |at| at + 1) as u64).max(1);
            for index in [&mut item.created, &mut item.modified].into_iter().filter(|index| **index == 0) {
                *index = assigned;
            }
        }
        Ok((transaction, Report { results, errors: Vec::new() }))
    }

    fn each(
        &mut self,
        ops: &[Op],
        step: fn(&mut Self, &Op) -> Result<(), OpError>,
    ) -> Result<(), Vec<(usize, OpError)>> {
        let mut errors = Vec::new();
        for (at, op) in ops.iter().enumerate() {
            match step(self, op) {
                Err(error @ OpError::TooLarge(_)) => return Err(vec![(at, error)]),
                result => errors.extend(result.err().map(|error| (at, error))),
            }
        }
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }

    fn admit(&mut self, Op { verb, key, .. }: &Op) -> Result<(), OpError> {
        if key.is_empty() && *verb != Verb::DeleteTree {
            return Err(OpError::Invalid("the key is missing".into()));
        }
        // Without a TTL it is a legacy key.
        let is_delayed = *verb == Verb::Lock
            && self.overlay.get(&delay_key(key)).is_some_and(|held| held.change.ttl().is_some());
        require(!is_delayed, key, "cannot be locked until its lock delay is over")
    }

    fn apply(&mut self, op: &Op) -> Result<(), OpError> {
        let Op { verb, key, index, session, .. } = op;
        let held = if verb.is_of_tree() || *verb == Verb::Delete { None } else { self.item(key)? };
        let holder = held.as_ref().and_then(|held| held.session);
        let is_holder = holder.map(String::from).unwrap_or_default().eq_ignore_ascii_case(session);
        let has_index = *index > 0 && held.as_ref().is_some_and(|held| held.modified == *index);
        let locks = held.as_ref().map_or(0, |held| held.locks);
        match verb {
            Verb::Set | Verb::Cas => {
                let is_expected = has_index || (*index == 0 && held.is_none());
                require(*verb == Verb::Set || is_expected, key, "has another index")?;
                // Consul keeps the holder, and resets its count.
                self.set(op, held, holder, 0)?;
            }
            Verb::Lock | Verb::Unlock if session.is_empty() => {
                return Err(OpError::Invalid("missing session".into()));
            }
            Verb::Lock => {
                // Clients look for these words.
                let unknown = || OpError::Invalid(format!("invalid session {session:?}"));
                let id = SessionId::parse(session).map_err(|_| unknown())?;
                let record =
                    self.overlay.get(&id.key()).as_ref().and_then(Session::of).ok_or_else(unknown)?;
                // A native write may have copied an envelope, and its session's end has not released that key.
                let is_free = holder.is_none_or(|holder| self.overlay.get(&holder.key()).is_none());
                require(is_holder || is_free, key, "is locked by another session")?;
                record.hold(id, &mut self.overlay);
                self.set(op, held, Some(id), locks.saturating_add(u64::from(!is_holder)))?;
            }
            Verb::Unlock => {
                require(is_holder, key, "is not locked by this session")?;
                self.set(op, held, None, locks)?;
            }
            Verb::Get | Verb::GetOrEmpty => {
                require(held.is_some() || *verb == Verb::GetOrEmpty, key, "doesn't exist")?;
                self.results.push((key.clone(), held.unwrap_or_default()));
            }
            Verb::CheckIndex | Verb::CheckSession => {
                require(held.is_some(), key, "doesn't exist")?;
                match verb {
                    Verb::CheckIndex => require(has_index, key, "has another index")?,
                    _ => require(is_holder, key, "is not locked by this session")?,
                }
                self.results.extend(held.map(|held| (key.clone(), Item { bytes: Vec::new(), ..held })));
            }
            Verb::CheckNotExists => require(held.is_none(), key, "exists")?,
            Verb::Delete | Verb::DeleteCas => {
                require(has_index || held.is_none(), key, "has another index")?;
                self.overlay.changes.insert(key.clone(), Change::DELETE);
            }
            Verb::GetTree => {
                for key in self.tree(key)? {
                    let item = self.item(&key)?;
                    self.results.extend(item.map(|item| (key, item)));
                }
            }
            Verb::DeleteTree => {
                let keys = self.tree(key)?;
                self.overlay.changes.extend(keys.into_iter().map(|key| (key, Change::DELETE)));
            }
            Verb::Unknown => return Err(OpError::Invalid("the verb is unknown".into())),
        }
        Ok(())
    }

    /// A write that changes nothing keeps the key's index, and wakes nobody.
    fn set(
        &mut self,
        op: &Op,
        held: Option<Item>,
        session: Option<SessionId>,
        locks: u64,
    ) -> Result<(), OpError> {
        let (created, modified) = held.as_ref().map_or((0, 0), |held| (held.created, held.modified));
        let mut item = Item { bytes: op.bytes.clone(), flags: op.flags, session, locks, created, modified };
        if held.as_ref() != Some(&item) {
            let value = item.to_value();
            within(
                json_len(&op.key) + value.as_str().len() + OP_OVERHEAD_BYTES,
                self.limits.body_bytes,
                "the stored value",
            )?;
            self.overlay.changes.insert(op.key.clone(), Change::put(value));
            item.modified = 0;
        }
        self.results.push((op.key.clone(), Item { bytes: Vec::new(), ..item }));
        Ok(())
    }

    fn item(&mut self, key: &Key) -> Result<Option<Item>, OpError> {
        let item = self.overlay.item(key);
        self.read_bytes += item.as_ref().map_or(0, |item| item.bytes.len());
        within(
            self.read_bytes,
            self.limits.body_bytes.saturating_mul(READ_BODIES_MAX),
            "what the transaction reads",
        )?;
        Ok(item)
    }

    fn visit(&mut self, keys: usize) -> Result<(), OpError> {
        self.visited_keys += keys;
        if self.visited_keys > PREFIX_KEYS_MAX {
            let problem =
                format!("the transaction's trees and sessions have more than {PREFIX_KEYS_MAX} keys");
            return Err(OpError::TooLarge(problem));
        }
        Ok(())
    }

    /// The stored and planned keys with a prefix.
    fn tree(&mut self, prefix: &Key) -> Result<BTreeSet<Key>, OpError> {
        let keys = self.overlay.draft.listed_keys(prefix, PREFIX_KEYS_MAX + 1);
        let planned = self.overlay.changes.range(prefix.clone()..).map(|(key, _)| key);
        let planned = planned.take_while(|key| key.starts_with(&**prefix)).filter(|key| !is_reserved(key));
        let planned = Vec::from_iter(planned.cloned());
        self.visit(keys.len() + planned.len())?;
        Ok(keys.into_iter().chain(planned).collect())
    }
}

fn within(bytes: usize, bytes_max: usize, what: &str) -> Result<(), OpError> {
    let error = || OpError::TooLarge(format!("{what} has more than {bytes_max} bytes: see MAX_BODY_BYTES"));
    if bytes <= bytes_max { Ok(()) } else { Err(error()) }
}

fn require(holds: bool, key: &str, otherwise: &str) -> Result<(), OpError> {
    if holds { Ok(()) } else { Err(OpError::Unmet(format!("the key {key:?} {otherwise}"))) }
}
