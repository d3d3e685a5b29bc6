//! Sessions: their record, their renewal and their end. PURE.
//!
//! The record lists the keys that its session may hold. Taking a lock compares the record, and rewrites it for a key that is not listed.
//! The end compares the record and every listed key. So of a concurrent lock and end one is planned again, and no key stays with a
//! session that has ended.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::item::held_ending;
use super::names::delay_key;
use super::overlay::Overlay;
use super::{Item, SESSION_PREFIX, SessionId};
use crate::store::{
    Change, Key, Store, Transaction, TransactionOp, TransactionOutcome, Ttl, Value, Version, Versioned,
    json_len,
};
use crate::units::parse_go_duration;

/// The format of the record.
const SESSION_FORMAT: u32 = 1;
/// A longer lock delay counts as this one.
const LOCK_DELAY_MAX: Duration = Duration::from_secs(60);
/// Clients send this to mean no lock delay, because their libraries take 0 for the default.
const NO_LOCK_DELAY: Duration = Duration::from_millis(1);
/// Keys that one step of an end releases, at most.
const RELEASED_AT_ONCE: usize = 4_096;
/// What a released key adds to a transaction beside its value and four times its name: two comparisons and two changes.
const RELEASE_OVERHEAD_BYTES: usize = 320;

/// What the end of a session does to the keys that it holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Behavior {
    #[default]
    Release,
    Delete,
}

/// The record of a session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Session {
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
    keys: BTreeSet<Key>,
    /// It has ended, and the rest of `keys` is still to be released.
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
        let session: Session = serde_json::from_str(value.as_str()).ok()?;
        let created = if session.created == 0 { *version } else { session.created };
        (session.format == SESSION_FORMAT).then_some(Session { created, ..session })
    }

    /// Twice its TTL, as in Consul. Patroni counts on that: it asks for half of the time for which it believes to lead.
    fn life(&self) -> Option<Ttl> {
        Ttl::new(parse_go_duration(&self.ttl).ok()?.checked_mul(2)?)
    }

    /// Writes the record, so that its whole life begins again.
    fn write(self, id: SessionId, overlay: &mut Overlay<'_>) {
        let ttl = if self.has_ended { Ttl::new(Ttl::MIN) } else { self.life().or(Ttl::new(Ttl::MAX)) };
        // Strings and numbers always serialize.
        let json = serde_json::to_string(&Session { format: SESSION_FORMAT, ..self }).unwrap_or_default();
        overlay.changes.insert(id.key(), Change::Put { value: Value::from_json_text(&json), ttl });
    }

    /// Creates it. `None` if the ID is taken.
    pub(crate) fn create(self, id: SessionId, store: &Store) -> Option<Transaction> {
        let mut overlay = Overlay::new(store);
        overlay.get(&id.key()).is_none().then(|| {
            self.write(id, &mut overlay);
            overlay.into_transaction()
        })
    }

    /// Renews a session, if it exists.
    pub(crate) fn renew(id: SessionId, store: &Store) -> (Transaction, Option<Session>) {
        let mut overlay = Overlay::new(store);
        let session = overlay.get(&id.key()).as_ref().and_then(Session::of);
        if let Some(session) = session.clone() {
            session.write(id, &mut overlay);
        }
        (overlay.into_transaction(), session)
    }

    /// The number of keys that it lists.
    pub(super) fn count_keys(&self) -> usize {
        self.keys.len()
    }

    /// Lists a key that it has locked, and drops those that it no longer holds. Returns false if their names exceed `bytes_max`.
    pub(super) fn hold(
        mut self,
        id: SessionId,
        key: &Key,
        overlay: &mut Overlay<'_>,
        bytes_max: usize,
    ) -> bool {
        if self.keys.contains(key) {
            return true;
        }
        let ending = held_ending(id);
        let is_held = |held: Option<Versioned>| {
            held.is_some_and(|held| {
                held.change.value().is_some_and(|value| value.as_str().ends_with(&ending))
            })
        };
        // Only a key that is dropped needs a comparison.
        self.keys.retain(|key| is_held(overlay.store.get(key)) || is_held(overlay.get(key)));
        self.keys.insert(key.clone());
        let fits = self.keys.iter().map(|key| json_len(key) + 3).sum::<usize>() <= bytes_max;
        self.write(id, overlay);
        fits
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
        if delay > NO_LOCK_DELAY && !overlay.store.holds_legacy(&record) {
            let ttl = Ttl::new(delay.clamp(Ttl::MIN, LOCK_DELAY_MAX));
            overlay.changes.insert(record, Change::Put { value: Value::from_json_text("true"), ttl });
        }
    }
}

impl Store {
    /// Returns true if there is the record of a session.
    pub(crate) fn has_sessions(&self) -> bool {
        let index = self.index.read();
        index
            .expiring
            .range(Key::from(SESSION_PREFIX)..)
            .next()
            .is_some_and(|(key, _)| key.starts_with(SESSION_PREFIX))
    }
}

/// The end of a session, which takes several steps if its keys do not fit into one transaction.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct SessionEnd {
    pub id: SessionId,
    /// The version of the record whose TTL is over. `None` if a client destroys the session.
    pub expired: Option<Version>,
}

impl SessionEnd {
    /// The next step, within about `bytes_max` and `versions_max`. Its last operation reads the record.
    pub(crate) fn step(self, store: &Store, bytes_max: usize, versions_max: usize) -> Transaction {
        let (SessionEnd { id, expired }, mut overlay) = (self, Overlay::new(store));
        let record = overlay.get(&id.key());
        let is_renewed = expired.is_some() && expired != record.as_ref().map(|record| record.version);
        match record.as_ref().and_then(Session::parse) {
            None => {}
            Some(session) if !session.has_ended && is_renewed => {}
            // No TTL of a record is endless.
            Some(session) if !session.has_ended && expired.is_some() && session.life().is_none() => {
                session.write(id, &mut overlay);
            }
            Some(mut session) => {
                let size = |held: Option<Versioned>| {
                    held.and_then(|held| held.change.into_value()).map_or(0, |value| value.as_str().len())
                };
                let mut bytes = size(record);
                // A key takes two versions, and half of the tail is left to other writes.
                for nth in 0..(versions_max / 4).clamp(1, RELEASED_AT_ONCE) {
                    let Some(key) = session.keys.first().cloned() else { break };
                    bytes += size(overlay.get(&key)) + 4 * json_len(&key) + RELEASE_OVERHEAD_BYTES;
                    if nth > 0 && bytes > bytes_max {
                        break;
                    }
                    session.keys.pop_first();
                    session.release(id, &key, &mut overlay);
                }
                match session.keys.is_empty() {
                    true => drop(overlay.changes.insert(id.key(), Change::DELETE)),
                    false => Session { has_ended: true, ..session }.write(id, &mut overlay),
                }
            }
        }
        let mut step = Transaction { reads_versions: true, ..overlay.into_transaction() };
        step.then.push(TransactionOp::Read { key: id.key() });
        step
    }

    /// Returns true if a step had nothing to do, or has deleted the record.
    pub(crate) fn is_over(step: &TransactionOutcome) -> bool {
        step.succeeded
            && matches!(&*step.results, [.., record] if record.version == 0 || step.results.len() == 1)
    }
}
