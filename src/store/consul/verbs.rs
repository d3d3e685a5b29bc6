//! The operations of Consul's transactions. A PUT or DELETE is a list of one. PURE.

use std::collections::BTreeSet;

use serde::Deserialize;

use super::names::delay_key;
use super::overlay::Overlay;
use super::{Item, Session, SessionId};
use crate::store::txn::resolution::PREFIX_KEYS_MAX;
use crate::store::{
    Change, Key, Store, Transaction, TransactionOp, TransactionOutcome, Version, is_reserved,
};

/// The values that a transaction reads may be this many times `MAX_BODY_BYTES`.
const READ_BODIES_MAX: usize = 16;
/// The names of a session's keys may take one part in this many of `MAX_BODY_BYTES`, so that its record fits next to any value.
const HELD_KEYS_SHARE: usize = 8;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Verb {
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
#[derive(Clone, Debug, Default)]
pub(crate) struct Op {
    pub verb: Verb,
    pub key: Key,
    pub bytes: Vec<u8>,
    pub flags: u64,
    pub index: Version,
    /// As it was sent; empty for none.
    pub session: String,
}

/// Why an operation fails its transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum OpError {
    /// Its condition does not hold: a PUT or DELETE returns `false`.
    Unmet(String),
    /// It makes no sense, or its session does not exist.
    Invalid(String),
    /// It fails the request as a whole.
    TooLarge(String),
}

/// What operations do to a store, and what their client is told if the transaction's comparisons hold.
#[derive(Debug)]
pub(crate) struct Plan {
    /// Without changes if there are errors.
    pub transaction: Transaction,
    pub results: Vec<(Key, Item)>,
    /// Each with the position of its operation.
    pub errors: Vec<(usize, OpError)>,
}

impl Plan {
    /// Fails if the transaction exceeds `bytes_max`, or another limit that follows from it.
    pub(crate) fn new(ops: &[Op], store: &Store, bytes_max: usize) -> Result<Plan, String> {
        let overlay = Overlay::new(store);
        let (trees, results) = Default::default();
        let mut run = Run { overlay, bytes_max, trees, results, read_bytes: 0, visited_keys: 0 };
        // As in Consul, these errors come before all others, and alone.
        let mut errors = run.each(ops, Run::admit)?;
        if errors.is_empty() {
            errors = run.each(ops, Run::apply)?;
        }
        let Run { mut overlay, trees, results, .. } = run;
        if !errors.is_empty() {
            overlay.changes.clear();
        }
        let transaction = overlay.into_transaction().counting(trees);
        match transaction.size_bytes() {
            bytes if bytes > bytes_max => {
                Err(format!("the transaction needs {bytes} bytes, more than MAX_BODY_BYTES ({bytes_max})"))
            }
            _ => Ok(Plan { transaction, results, errors }),
        }
    }

    /// Gives the results the indexes that their keys have got.
    pub(crate) fn settle(&mut self, outcome: &TransactionOutcome) {
        for (key, item) in &mut self.results {
            let Ok(at) = self.transaction.then.binary_search_by_key(&&*key, TransactionOp::key) else {
                continue;
            };
            // A key that was created and deleted again got none.
            let assigned =
                outcome.results.get(at).map(|result| result.version).filter(|version| *version > 0);
            for index in [&mut item.created, &mut item.modified].into_iter().filter(|index| **index == 0) {
                *index = assigned.unwrap_or(outcome.version.max(1));
            }
        }
    }
}

struct Run<'a> {
    overlay: Overlay<'a>,
    bytes_max: usize,
    /// The prefixes that were listed, each with the number of its stored keys.
    trees: Vec<(String, usize)>,
    results: Vec<(Key, Item)>,
    /// These two bound the time of a plan, which must not cost a leader its heartbeats.
    read_bytes: usize,
    visited_keys: usize,
}

impl Run<'_> {
    fn each(
        &mut self,
        ops: &[Op],
        step: fn(&mut Self, &Op) -> Result<(), OpError>,
    ) -> Result<Vec<(usize, OpError)>, String> {
        let mut errors = Vec::new();
        for (at, op) in ops.iter().enumerate() {
            match step(self, op) {
                Err(OpError::TooLarge(problem)) => return Err(problem),
                result => errors.extend(result.err().map(|error| (at, error))),
            }
        }
        Ok(errors)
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
        // A delete reads nothing, so it cannot conflict.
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
                self.set(op, held, holder, 0);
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
                self.visit(record.count_keys())?;
                // A native write may have copied an envelope, and its session's end has not released that key.
                let is_free = holder.is_none_or(|holder| self.overlay.get(&holder.key()).is_none());
                require(is_holder || is_free, key, "is locked by another session")?;
                let names_max = self.bytes_max / HELD_KEYS_SHARE;
                if !record.hold(id, key, &mut self.overlay, names_max) {
                    let problem = format!("the names of a session's keys may have {names_max} bytes");
                    return Err(OpError::TooLarge(problem));
                }
                self.set(op, held, Some(id), locks.saturating_add(u64::from(!is_holder)));
            }
            Verb::Unlock => {
                require(is_holder, key, "is not locked by this session")?;
                self.set(op, held, None, locks);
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
    fn set(&mut self, op: &Op, held: Option<Item>, session: Option<SessionId>, locks: u64) {
        let (created, modified) = held.as_ref().map_or((0, 0), |held| (held.created, held.modified));
        let mut item = Item { bytes: op.bytes.clone(), flags: op.flags, session, locks, created, modified };
        if held.as_ref() != Some(&item) {
            self.overlay.changes.insert(op.key.clone(), Change::put(item.to_value()));
            item.modified = 0;
        }
        self.results.push((op.key.clone(), Item { bytes: Vec::new(), ..item }));
    }

    fn item(&mut self, key: &Key) -> Result<Option<Item>, OpError> {
        let (item, bytes_max) = (self.overlay.item(key), self.bytes_max.saturating_mul(READ_BODIES_MAX));
        self.read_bytes += item.as_ref().map_or(0, |item| item.bytes.len());
        if self.read_bytes > bytes_max {
            return Err(OpError::TooLarge(format!("the transaction reads more than {bytes_max} bytes")));
        }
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

    /// The stored and planned keys with a prefix. If all stored ones are unchanged and their number is too, none was added.
    fn tree(&mut self, prefix: &Key) -> Result<BTreeSet<Key>, OpError> {
        let mut keys = self.overlay.store.listed_keys(prefix, PREFIX_KEYS_MAX + 1);
        let planned = self.overlay.changes.range(prefix.clone()..).map(|(key, _)| key);
        let planned = planned.take_while(|key| key.starts_with(&**prefix)).filter(|key| !is_reserved(key));
        let planned = Vec::from_iter(planned.cloned());
        self.visit(keys.len() + planned.len())?;
        keys.retain(|key| self.overlay.stored(key).is_some());
        self.trees.push((prefix.to_string(), keys.len()));
        Ok(keys.into_iter().chain(planned).collect())
    }
}

fn require(holds: bool, key: &str, otherwise: &str) -> Result<(), OpError> {
    if holds { Ok(()) } else { Err(OpError::Unmet(format!("the key {key:?} {otherwise}"))) }
}
