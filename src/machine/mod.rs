//! The state machine under both modes: what follows from a node's entries, however they got there.
//!
//! A mode decides the order of the entries, their durability, and whether this node may serve. It puts each
//! entry into the store, and then tells the [`Machine`], in one of three ways:
//!
//! | call | [`expiry`] | [`key_history`] | [`watch`] |
//! |---|---|---|---|
//! | [`Machine::note`] an entry | sets or clears its deadline | records what it replaced | adds it to the feed |
//! | [`Machine::remember`] a request | sets the record's deadline | records its command | |
//! | [`Machine::begin`] from a snapshot | takes all from the new store | begins anew | takes the new feed |
//!
//! Routes ask the machine for all that needs no confirmation by other nodes, such as a key's TTL or lease.
//! The [`hash_check`] compares its store with theirs.
//!
//! # Caveats
//!
//! The machine does not know which entries can still vanish. The mode tells the watches
//! ([`Watches::advance`]), and each reader of the key history.
//!
//! Only one caller at a time may change the machine. The modes ensure that with a lock or a task of their own.

pub(crate) mod ages_file;
pub(crate) mod expiry;
pub(crate) mod hash_check;
pub mod key_history;
mod memory;
pub mod watch;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use tokio::time::Instant;

use crate::config::Limits;
use crate::mode::Mode;
use crate::store::{
    Ages, Companion, Entry, Feed, Group, KeyChange, KeyState, LeaseId, Replacement, Store, Ttl, Version,
    Versioned,
};
use expiry::Expirations;
use hash_check::HashCheck;
use key_history::KeyHistory;
pub(crate) use memory::MemoryUse;
use watch::{Gap, Watches};

/// A node's store, and all that follows from its entries. Cheap to clone.
///
/// Other modules may ask the parts anything, but only the machine can tell them of an entry.
#[derive(Clone)]
pub struct Machine {
    store: Arc<RwLock<Arc<Store>>>,
    pub(crate) expirations: Expirations,
    /// Empty at a follower in quorum mode.
    pub key_history: KeyHistory,
    /// The open watches, and the changes that they may still need.
    pub watches: Watches,
    pub(crate) hash_check: Arc<HashCheck>,
}

/// What an entry did to the store.
pub(crate) enum Effect {
    /// It directly follows the version that it has replaced. Only such a change enters the key history.
    Replaced {
        /// What its key held.
        held: Option<Versioned>,
        /// The key was tied to a lease.
        was_leased: bool,
    },
    /// It is the newest version of its key, but the key history is not to tell what came before.
    Stored,
    /// Nothing, because a newer version of its key has overtaken it.
    Outdated,
}

/// A store that replaces the present one, such as that of a snapshot.
pub(crate) struct Beginning {
    pub store: Arc<Store>,
    /// The ages of its keys. The TTL of any other key begins anew.
    pub ages: Ages,
    /// The changes since the snapshot, from [`Watches::new_feed`]. Nobody knows those that led to it.
    pub feed: Feed,
    /// What is known of the versions between the present feed and that one.
    pub gap: Option<Gap>,
}

impl Machine {
    /// A machine with an empty store.
    pub(crate) fn new(mode: Mode, limits: &Limits, key_history_bytes: usize) -> Machine {
        Machine {
            store: Arc::default(),
            expirations: Expirations::default(),
            key_history: KeyHistory::new(key_history_bytes),
            watches: Watches::new(limits),
            hash_check: Arc::new(HashCheck::new(mode)),
        }
    }

    /// Notes an entry of `group` that was put into the store at `now`.
    pub(crate) fn note(&self, entry: Entry, group: Group, effect: Effect, now: Instant) {
        let is_newest = !matches!(effect, Effect::Outdated);

        if let Effect::Replaced { held, was_leased } = effect {
            let is_leased = self.lease_at(&entry.key, entry.version).is_some();
            self.key_history.record(Replacement {
                entry: &entry,
                group,
                replaced: held,
                was_leased,
                is_leased,
            });
        }
        if is_newest {
            self.expirations.note(&entry, now);
        }

        // Watches get every change, in the order of the versions.
        self.watches.record(entry, group);
    }

    /// Stores the idempotency record of the write that was just noted with this version. Returns false if the
    /// store has it already.
    pub(crate) fn remember(&self, companion: Companion, version: Version, now: Instant) -> bool {
        self.expirations.note_request(version, companion.ttl(), now);
        self.key_history.note_request(&companion, version);
        self.store.read().remember(companion, version)
    }

    /// Begins again with another store. Returns the old one, which may take long to drop.
    pub(crate) fn begin(&self, beginning: Beginning, now: Instant) -> Arc<Store> {
        let Beginning { store, ages, feed, gap } = beginning;

        // Whoever reads a key of the new store finds its deadline.
        self.expirations.begin(&store, ages, now);
        let replaced = std::mem::replace(&mut *self.store.write(), store);

        self.key_history.begin_after(feed.floor());
        self.watches.replace(feed, gap);
        replaced
    }

    /// The store, whether this node may serve it or not. A snapshot replaces it, so ask again for each read.
    pub fn store(&self) -> Arc<Store> {
        self.store.read().clone()
    }

    /// The time that a key has left on this node, if it expires.
    pub(crate) fn time_left(&self, key: &str) -> Option<Duration> {
        self.expirations.left(key)
    }

    /// The time left of a key with a TTL that was just read at this version.
    pub(crate) fn time_left_at(&self, key: &str, version: Version) -> Duration {
        self.expirations.left_of(key, version..).unwrap_or_else(|| {
            // Another thread has stored the version and not noted it yet, or else it is gone by now.
            let held = self.store.read().get(key).filter(|held| held.version == version);
            held.and_then(|held| held.change.ttl()).map_or_default(Ttl::duration)
        })
    }

    /// The age that a change has at least, if it was replayed and so has no time, and has replaced a key with a TTL.
    pub(crate) fn min_age(&self, change: &KeyChange) -> Option<Duration> {
        let had_ttl = matches!(change.before, KeyState::Stored { ttl: Some(_), .. });
        if !had_ttl || change.applied_unix_ms != 0 {
            return None;
        }
        self.expirations.min_age(change.version)
    }

    /// The lease of a key that was just read at this version, unless it has changed since.
    pub(crate) fn lease_at(&self, key: &str, version: Version) -> Option<LeaseId> {
        self.store.read().lease_at(key, version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Change, Value};

    /// Keeps out `expires_in_ms: 0` for a key that another thread has only just stored.
    #[tokio::test(start_paused = true)]
    async fn a_version_has_its_whole_ttl_until_it_is_noted() {
        let machine = Machine::new(Mode::Raft, &Limits::default(), 0);
        let ttl = Duration::from_secs(9);

        for version in [1, 2] {
            let change = Change::Put { value: Value::from_json_text("1"), ttl: Ttl::new(ttl) };
            let entry = Entry { key: "k".into(), version, change };
            assert!(machine.store().replace(&entry).is_ok());
            assert_eq!(machine.time_left_at("k", version), ttl);

            machine.note(entry, Group::single(version), Effect::Stored, Instant::now());
            tokio::time::advance(ttl / 3).await;
            assert_eq!(machine.time_left_at("k", version), ttl * 2 / 3);
        }
        assert_eq!(machine.time_left_at("gone", 1), Duration::ZERO);
    }
}
