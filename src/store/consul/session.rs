//! Sessions: their record, their renewal and their end. PURE.
//!
//! A session's end finds its keys in the store's index (`holders`). A stored record of format 1 lists them
//! itself, until its session takes another lock.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::names::delay_key;
use super::overlay::Overlay;
use super::{Item, SessionId};
use crate::store::{
    Change, Comparison, Draft, Expected, GroupLimits, Key, Transaction, TransactionOp, TransactionOutcome,
    Ttl, Value, Version, Versioned, json_len,
};
use crate::units::parse_go_duration;

/// The formats of the record.
const LISTED: u32 = 1;
const UNLISTED: u32 = 2;
/// A longer lock delay counts as this one.
const LOCK_DELAY_MAX: Duration = Duration::from_secs(60);
/// Clients send this to mean no lock delay, because their libraries take 0 for the default.
const NO_LOCK_DELAY: Duration = Duration::from_millis(1);
/// Keys that one step of an end releases, at most.
const RELEASED_AT_ONCE: usize = 4_096;
/// What a released key adds to a transaction beside its value and twice its name: its change, and its lock delay.
const RELEASE_OVERHEAD_BYTES: usize = 192;

/// What the end of a session does to the keys that it holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Behavior {
    #[default]
    Release,
    Delete,
}

/// The record of a session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    format: u32,
    pub name: String,
    pub node: String,
    /// As it was sent. Without one, or with 0, the session lives until it is destroyed.
    pub ttl: String,
    pub lock_delay_ns: u64,
    pub behavior: Behavior,
    /// The checks are only echoed.
    pub node_checks: Option<Vec<String>>,
    pub service_checks: Option<Vec<String>>,
    /// The version of its first record, which stores 0.
    pub created: Version,
    /// The keys that it may hold, in format 1. Empty in format 2, whose readers require the field.
    keys: BTreeSet<Key>,
    /// It has ended, and some of its keys are still to be released.
    has_ended: bool,
}

impl Session {
    /// The session in a record, unless it has ended.
    pub(crate) fn of(held: &Versioned) -> Option<Session> {
        Session::parse(held).filter(|session| !session.has_ended)
    }

    fn parse(Versioned { version, change }: &Versioned) -> Option<Session> {
        // Without a TTL it is a legacy key.
        let Change::Put { value, ttl: Some(_) } = change else { return None };
        Session::read(value, *version)
    }

    fn read(record: &Value, version: Version) -> Option<Session> {
        let session: Session = serde_json::from_str(record.as_str()).ok()?;
        let created = if session.created == 0 { version } else { session.created };
        matches!(session.format, LISTED | UNLISTED).then_some(Session { created, ..session })
    }

    /// Twice its TTL, as in Consul. Patroni counts on that: it asks for half of the time for which it believes to lead.
    fn life(&self) -> Option<Ttl> {
        Ttl::new(parse_go_duration(&self.ttl).ok()?.checked_mul(2)?)
    }

    /// Writes the record, so that its whole life begins again.
    fn record(&self) -> Change {
        let ttl = if self.has_ended { Ttl::new(Ttl::MIN) } else { self.life().or(Ttl::new(Ttl::MAX)) };
        // Strings and numbers always serialize.
        Change::Put { value: Value::from_json_text(&serde_json::to_string(self).unwrap_or_default()), ttl }
    }

    /// Creates it. Does not succeed if the ID is taken.
    pub fn create(self, id: SessionId) -> Transaction {
        let change = Session { format: UNLISTED, ..self }.record();
        Transaction {
            comparisons: vec![Comparison { key: id.key(), expected: Expected::Version(0) }],
            then: vec![TransactionOp::Change { key: id.key(), change }],
            ..Transaction::default()
        }
    }

    pub(in crate::store) fn renew(id: SessionId, draft: &Draft<'_>) -> Transaction {
        let key = id.key();
        let Some(session) = draft.get(&key).as_ref().and_then(Session::of) else {
            return Transaction::failing();
        };
        let then = vec![
            TransactionOp::Change { key: key.clone(), change: session.record() },
            TransactionOp::Read { key },
        ];
        Transaction { then, ..Transaction::default() }
    }

    /// The session in the outcome of its renewal, if it existed.
    pub(crate) fn renewed(outcome: &TransactionOutcome) -> Option<Session> {
        Session::read(outcome.results.last()?.value.as_ref()?, outcome.version)
    }

    /// Prepares for one more lock, which the list of format 1 would lack.
    pub(super) fn hold(self, id: SessionId, overlay: &mut Overlay<'_>) {
        if self.format == LISTED {
            let unlisted = Session { format: UNLISTED, keys: BTreeSet::new(), ..self };
            overlay.changes.insert(id.key(), unlisted.record());
        }
    }

    /// Releases or deletes a key if it still holds it, and starts the key's lock delay.
    fn release(&self, id: SessionId, key: &Key, overlay: &mut Overlay<'_>) {
        let Some(item) = overlay.item(key).filter(|item| item.session == Some(id)) else { return };
        let change = match self.behavior {
            Behavior::Release => Change::put(Item { session: None, ..item }.to_value()),
            Behavior::Delete => Change::DELETE,
        };
        overlay.changes.insert(key.clone(), change);
        let (delay, record) = (Duration::from_nanos(self.lock_delay_ns), delay_key(key));
        if delay > NO_LOCK_DELAY && !overlay.draft.store.holds_legacy(&record) {
            let ttl = Ttl::new(delay.clamp(Ttl::MIN, LOCK_DELAY_MAX));
            overlay.changes.insert(record, Change::Put { value: Value::from_json_text("true"), ttl });
        }
    }
}

/// The end of a session, which takes several steps if its keys do not fit into one transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionEnd {
    pub id: SessionId,
    /// The version of the record whose TTL is over. `None` if a client destroys the session.
    pub expired: Option<Version>,
}

impl SessionEnd {
    /// The next step. Its last operation reads the record.
    pub(in crate::store) fn step(self, draft: &Draft<'_>, limits: GroupLimits<'_>) -> Transaction {
        let (SessionEnd { id, expired }, mut overlay) = (self, Overlay::new(draft));
        let record = overlay.get(&id.key());
        let is_renewed = expired.is_some() && expired != record.as_ref().map(|record| record.version);
        match record.as_ref().and_then(Session::parse) {
            None => {}
            Some(session) if !session.has_ended && is_renewed => {}
            // No TTL of a record is endless.
            Some(session) if !session.has_ended && expired.is_some() && session.life().is_none() => {
                overlay.changes.insert(id.key(), session.record());
            }
            Some(mut session) => {
                let size = |held: Option<Versioned>| {
                    held.and_then(|held| held.change.into_value()).map_or(0, |value| value.as_str().len())
                };
                let mut bytes = size(record);
                // A key takes two versions, and half of the tail is left to other writes.
                let count_max = (limits.keys / 4).clamp(1, RELEASED_AT_ONCE);
                let mut rest = Change::DELETE;
                // Under 0.3.0 a native write could copy an envelope, and such a copy is not the session's to delete.
                let keys = match session.format {
                    LISTED => session.keys.iter().cloned().collect(),
                    _ => draft.held_by(id, count_max + 1),
                };
                for (nth, key) in keys.iter().enumerate() {
                    bytes += size(overlay.get(key)) + 2 * json_len(key) + RELEASE_OVERHEAD_BYTES;
                    if nth == count_max || (nth > 0 && bytes > limits.body_bytes) {
                        rest = Session { has_ended: true, ..session }.record();
                        break;
                    }
                    session.keys.remove(key);
                    session.release(id, key, &mut overlay);
                }
                overlay.changes.insert(id.key(), rest);
            }
        }
        let mut step = Transaction { reads_versions: true, ..overlay.into_transaction() };
        step.then.push(TransactionOp::Read { key: id.key() });
        step
    }

    /// Returns true if a step had nothing to do, or has deleted the record.
    pub fn is_over(step: &TransactionOutcome) -> bool {
        matches!(&*step.results, [.., record] if record.version == 0 || step.results.len() == 1)
    }
}
