//! openraft's state machine: applies committed commands, in order, to the [`Store`], and tells the [`Machine`].
//!
//! Every node must decide alike on the version of each write (1, 2, 3, … across all keys), on `if_version`, on deletes
//! of missing keys, and on repeated writes ([`Dedup`]). A refused write gets no version. All nodes apply the same
//! commands in the same order, so a delete needs no tombstone.
//!
//! The state is in memory. The disk has the log and, from time to time, a snapshot. A starting node loads the snapshot
//! and applies the committed entries after it. Knows nothing of networks and clients.
//!
//! `reader` is the readers' side, `builder` writes snapshots, `large_group` removes many keys in pages, and `outcomes` remembers
//! for `/api/logs` which versions the newest entries got.

mod builder;
mod large_group;
pub(crate) mod outcomes;
mod reader;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use builder::Builder;
use futures::{Stream, TryStreamExt};
use large_group::PAGE_KEYS;
pub(crate) use large_group::pause_after;
use openraft::EntryPayload;
use openraft::async_runtime::WatchSender;
use openraft::storage::{EntryResponder, RaftStateMachine};
use parking_lot::Mutex;
pub(crate) use reader::Reader;
use tokio::time::Instant;

use super::snapshot::record::SnapshotHead;
use super::snapshot::{SnapshotFile, SnapshotStore, Throttle};
use super::types::dedup::{Dedup, Verdict};
use super::types::proposal::{Operation, Proposal};
use super::types::runtime;
use super::types::{Command, LogId, Outcome, Outcomes, SnapshotMeta, StoredMembership, Types, WriteId};
use crate::config::Limits;
use crate::machine::{Beginning, Effect, Machine};
use crate::mode::Mode;
use crate::replication::history::Applied;
use crate::storage::disk::Disk;
use crate::storage::{Database, Directory};
use crate::store::{
    Companion, Decided, Entry, Group, KeptKeys, Store, Transaction, TransactionOutcome, Version, lease_of,
};
use outcomes::RecentOutcomes;

type Snapshot = openraft::alias::SnapshotOf<Types, SnapshotFile>;

/// Applies the log.
pub(crate) struct Applier {
    disk: Disk,
    machine: Machine,
    applied: runtime::WatchSender<Applied>,
    version: Version,
    last_applied: Option<LogId>,
    membership: StoredMembership,
    dedup: Arc<Mutex<Dedup>>,
    snapshots: SnapshotStore,
    /// The log's database, which a snapshot waits for before it takes its place.
    database: Option<Arc<Database>>,
    recent: Arc<Mutex<RecentOutcomes>>,
    /// Until then it applies entries of an unknown age: from its own log, or those that it has missed.
    has_caught_up: bool,
    /// Tells it so: see [`Peers::is_current`](super::network::peers::Peers::is_current).
    is_current: Arc<AtomicBool>,
    /// The last of those entries.
    replayed: Arc<Mutex<Applied>>,
    /// See [`Reader::kept`].
    kept: Arc<Mutex<BTreeMap<WriteId, KeptKeys>>>,
    /// Bytes of the commands that were applied since the last snapshot began.
    log_growth: Arc<AtomicU64>,
    /// The version of the store. Held while a group is applied, or a snapshot installed: a view is opened between them.
    turn: Arc<Mutex<Version>>,
}

impl Applier {
    /// An applier with an empty store, whose snapshots are in `directory`. openraft loads the saved snapshot into it.
    pub(crate) fn new(directory: &Directory, disk: Disk) -> io::Result<Applier> {
        Ok(Applier {
            disk,
            machine: Machine::new(Mode::Raft, &Limits::default(), 0),
            applied: runtime::channel(Applied::default()).0,
            version: 0,
            last_applied: None,
            membership: StoredMembership::default(),
            dedup: Arc::default(),
            snapshots: SnapshotStore::open(directory)?,
            database: None,
            recent: Arc::default(),
            has_caught_up: false,
            is_current: Arc::default(),
            replayed: Arc::default(),
            kept: Arc::default(),
            log_growth: Arc::default(),
            turn: Arc::default(),
        })
    }

    /// The same applier, whose snapshots wait for what the log has handed to `database`.
    ///
    /// A snapshot may end within a tail that was truncated, or contain entries that are not on disk yet. The log's
    /// requests are only queued. If the snapshot were in place before they are carried out, a node that dies in between
    /// would find a log that conflicts with its snapshot.
    #[must_use]
    pub(crate) fn ordered_after(mut self, database: Arc<Database>) -> Applier {
        self.database = Some(database);
        self
    }

    /// The same applier for the machine of a running member, before anything was applied. Its changes have a
    /// time once the member `is_current`.
    #[must_use]
    pub(crate) fn feeding(mut self, machine: Machine, is_current: Arc<AtomicBool>) -> Applier {
        self.machine = machine;
        self.is_current = is_current;
        self
    }

    /// The snapshots.
    pub(crate) fn snapshots(&self) -> SnapshotStore {
        self.snapshots.clone()
    }

    /// The head of the snapshot in use, if there is one.
    pub(crate) fn snapshot_head(&self) -> Option<SnapshotHead> {
        self.snapshots.head()
    }

    /// Loads the contents of a backup, before anything was applied.
    pub(crate) fn begin_with(&mut self, store: Store, version: Version) {
        assert!(
            self.last_applied.is_none() && self.version == 0,
            "G6: a backup is restored over existing data"
        );
        self.replace_store(store, version);
        self.skip_versions(version);
        self.advance();
    }

    /// Lets the machine begin again with a store at this version. Returns the old store.
    fn replace_store(&self, store: Store, version: Version) -> Arc<Store> {
        // Every store of a member is of one history, so the ages that it knows still hold.
        let ages = self.machine.expirations.ages();
        let feed = self.machine.watches.new_feed(version);
        self.machine.begin(Beginning { store: Arc::new(store), ages, feed, gap: None }, Instant::now())
    }

    /// Gives no version up to this one any more.
    pub(super) fn skip_versions(&mut self, through: Version) {
        self.atomically(|applier| applier.version = applier.version.max(through));
    }

    /// For those who read.
    pub(crate) fn reader(&self) -> Reader {
        Reader {
            machine: self.machine.clone(),
            applied: self.applied.subscribe(),
            recent: self.recent.clone(),
            replayed: self.replayed.clone(),
            dedup: self.dedup.clone(),
            turn: self.turn.clone(),
            kept: self.kept.clone(),
        }
    }

    /// Applies the proposals of one entry, in order. Returns their outcomes, and the positions of the repeats
    /// among them.
    async fn apply_command(&mut self, command: &Command) -> (Outcomes, Vec<u32>) {
        self.log_growth.fetch_add(command.text().get().len() as u64, Ordering::Relaxed);

        let store = self.machine.store();
        let now = Instant::now();
        let mut outcomes = Vec::new();
        let mut repeats = Vec::new();

        for (place, (proposal, identity)) in (0..).zip(command.identified_proposals()) {
            // A write may be in the log twice, so its identity is checked before it can change anything.
            if let Some((id, settled)) = identity
                && let Some(outcome) = self.known_outcome(id, settled, proposal, &store)
            {
                repeats.push(place);
                outcomes.push(outcome);
                continue;
            }

            // A new one is decided against the store as the proposals before it have left it.
            let id = identity.map(|(id, _)| id);
            let outcome = match proposal {
                Proposal::Write(operation) => self.write(&store, operation, now).await,
                Proposal::Transaction(transaction) => {
                    let kept = id.and_then(|id| self.kept.lock().remove(&id)).unwrap_or_default();
                    self.transact(&store, transaction, &kept, now).await
                }
            };

            // The outcome is remembered also when nothing was written: a repeat must get the same one, even
            // if its condition would hold by then.
            if let Some(id) = id {
                self.dedup.lock().remember(id, remembered(&outcome));
            }
            outcomes.push(outcome);
        }

        (Outcomes(outcomes), repeats)
    }

    /// The outcome of a proposal that an earlier entry has applied, or that nobody waits for any more.
    fn known_outcome(
        &mut self,
        id: WriteId,
        settled: u64,
        proposal: &Proposal,
        store: &Store,
    ) -> Option<Outcome> {
        // This is the membership at this place in the log, so that every member judges the write alike.
        let membership = &self.membership;
        let is_member = |node| membership.membership().get_node(&node).is_some();
        match self.dedup.lock().judge(id, settled, is_member) {
            Verdict::New => None,
            Verdict::Repeated(outcome) => Some(repeated(outcome, proposal, store)),
            Verdict::Dropped => Some(Outcome::Dropped),
        }
    }

    async fn write(&mut self, store: &Store, operation: &Operation, now: Instant) -> Outcome {
        // A blind write does not depend on what its key holds, and a lookup in a large store misses the processor's cache.
        let is_blind = operation.if_version.is_none() && !operation.change.is_delete();
        let held = if is_blind { None } else { store.get(&operation.key) };
        let outcome = decide(operation, held.map(|held| held.version), self.version);
        let Outcome::Done(version) = outcome else { return outcome };
        let entry = Entry { key: operation.key.clone(), version, change: operation.change.clone() };
        if entry.change.is_delete() && lease_of(&entry.key).is_some() {
            let version = self.put_group(store, vec![entry], None, now).await;
            let outcome = TransactionOutcome { succeeded: true, version, ..TransactionOutcome::default() };
            return Outcome::Transaction(Arc::new(outcome));
        }
        self.atomically(|applier| applier.put(store, entry, Group::single(version), now));
        outcome
    }

    async fn transact(
        &mut self,
        store: &Store,
        transaction: &Transaction,
        kept: &KeptKeys,
        now: Instant,
    ) -> Outcome {
        let decided = transaction.decide(
            self.version,
            &store.skips,
            |key| store.get(key),
            |max| store.surplus_requests(max),
        );
        let Decided { mut outcome, mut bookkeeping, entries, companion } = match decided {
            Ok(decided) => decided,
            Err(error) => return Outcome::Refused(error),
        };
        if !outcome.is_replayed {
            bookkeeping.extend(entries);
            let deadlines = self.machine.expirations.save(kept.branch(outcome.succeeded));
            outcome.version = self.put_group(store, bookkeeping, companion, now).await;
            self.machine.expirations.restore(deadlines);
        }
        Outcome::Transaction(Arc::new(outcome))
    }

    /// Applies changes in one step. A lease that is deleted takes its keys along, in the same step. Returns the last version.
    async fn put_group(
        &mut self,
        store: &Store,
        entries: Vec<Entry>,
        companion: Option<Companion>,
        now: Instant,
    ) -> Version {
        // Clients cannot delete a lease together with other keys.
        if let Some(lease) = entries.last().and_then(|last| store.lease_ended_by(last)) {
            return Box::pin(self.end_lease(store, lease, (entries, companion), now)).await;
        }
        let group = Group { first: self.version + 1, last: self.version + entries.len() as u64 };
        if entries.len() > PAGE_KEYS {
            return Box::pin(self.put_large(store, (entries, companion), group, now)).await;
        }
        self.atomically(|applier| {
            let _whole = (entries.len() > 1).then(|| store.begin_group());
            applier.put_all(store, entries, companion, group, now);
        });
        group.last
    }

    /// Changes the store and its version so that no view is opened in between.
    fn atomically(&mut self, change: impl FnOnce(&mut Applier)) {
        let turn = self.turn.clone();
        let mut version = turn.lock();
        change(self);
        *version = self.version;
    }

    fn put_all(
        &mut self,
        store: &Store,
        entries: Vec<Entry>,
        companion: Option<Companion>,
        group: Group,
        now: Instant,
    ) {
        entries.into_iter().for_each(|entry| self.put(store, entry, group, now));
        if let Some(companion) = companion {
            self.machine.remember(companion, group.last, now);
        }
    }

    fn put(&mut self, store: &Store, entry: Entry, group: Group, now: Instant) {
        assert_eq!(entry.version, self.version + 1, "R6: a version is skipped or given twice");
        self.version = entry.version;
        self.store_entry(store, entry, group, now);
    }

    fn store_entry(&self, store: &Store, entry: Entry, group: Group, now: Instant) {
        // What tied the key to a lease goes with the old value. It would stay as long as the lease lives, for every key that ever had it.
        // Its removal is no write of a client, and gets no version of its own.
        let tie = store.tie_of(&entry.key);
        let was_leased = tie.is_some();
        if let Some(tie) = tie {
            store.remove_tie(tie, entry.version);
        }

        let effect =
            store.replace(&entry).map_or(Effect::Outdated, |held| Effect::Replaced { held, was_leased });
        if entry.change.is_delete() {
            // The log is applied in order, so no older write of this key can arrive later.
            store.drop_tombstones(entry.version);
        }
        self.machine.note(entry, group, effect, now);
    }

    fn advance(&mut self) {
        // Only committed entries are applied, in order: all that was recorded is final.
        self.machine.watches.advance(self.version);
        let index = self.last_applied.map_or(0, |log_id| log_id.index);
        // Also while nobody reads.
        self.applied.send_if_modified(|applied| {
            *applied = Applied { index, version: self.version };
            true
        });
    }
}

/// Returns the outcome of an operation on a key that is at version `held`, if it exists. `last` is the last assigned
/// version.
fn decide(operation: &Operation, held: Option<Version>, last: Version) -> Outcome {
    match operation.if_version {
        Some(expected) if expected != held.unwrap_or(0) => Outcome::Mismatch(held.unwrap_or(0)),
        _ if operation.change.is_delete() && held.is_none() => Outcome::NotFound,
        _ => Outcome::Done(last + 1),
    }
}

/// Returns the part of an outcome that is remembered: without the values that a transaction has read, if they are large.
fn remembered(outcome: &Outcome) -> Outcome {
    match outcome {
        Outcome::Transaction(outcome) => Outcome::Transaction(outcome.remembered()),
        outcome => outcome.clone(),
    }
}

/// The outcome of a proposal that was applied before. If a transaction has read large values that were overwritten since, its outcome
/// is lost.
fn repeated(outcome: Outcome, proposal: &Proposal, store: &Store) -> Outcome {
    match (outcome, proposal) {
        (Outcome::Transaction(outcome), Proposal::Transaction(transaction)) => {
            let outcome = transaction.with_values(&outcome, |key| store.get(key));
            outcome.map_or(Outcome::Dropped, |outcome| Outcome::Transaction(Arc::new(outcome)))
        }
        (outcome, _) => outcome,
    }
}

impl RaftStateMachine<Types> for Applier {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.last_applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let log_id = entry.log_id;
            assert!(
                self.last_applied < Some(log_id),
                "R6: {log_id} is applied after {:?}",
                self.last_applied
            );
            self.last_applied = Some(log_id);

            if !self.has_caught_up {
                // An entry with a responder was proposed here, just now.
                self.has_caught_up = responder.is_some() || self.is_current.load(Ordering::Acquire);
                self.machine.key_history.set_replaying(!self.has_caught_up);
            }

            let before = self.version;
            let (outcomes, repeats) = match entry.payload {
                EntryPayload::Blank => Default::default(),
                EntryPayload::Normal(command) => self.apply_command(&command).await,
                EntryPayload::Membership(membership) => {
                    // Every member forgets a removed origin at this place in the log, so all of them drop its late repeats alike.
                    self.dedup.lock().retain_members(|node| membership.get_node(&node).is_some());
                    self.membership = StoredMembership::new(Some(entry.log_id), membership);
                    Default::default()
                }
            };
            assert!(self.version >= before, "R6: versions go back");

            // This comes before `advance`, because readers may ask for the outcomes of any entry that counts as applied.
            self.recent.lock().push(entry.log_id.index, before, &outcomes.0, &repeats);
            if !self.has_caught_up {
                *self.replayed.lock() = Applied { index: log_id.index, version: self.version };
            }
            // Readers first: a client that gets its answer may read at once.
            self.advance();
            if let Some(responder) = responder {
                responder.send(outcomes);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        // openraft applies no entry meanwhile, so the view, the version and the outcomes belong together.
        let view = self.machine.store().open_view("", self.version, usize::MAX);
        self.log_growth = Arc::default();
        Builder {
            snapshots: self.snapshots.clone(),
            database: self.database.clone(),
            disk: self.disk.clone(),
            meta: SnapshotMeta { last_log_id: self.last_applied, last_membership: self.membership.clone() },
            version: self.version,
            dedup: self.dedup.lock().clone(),
            view,
            throttle: Throttle::on(self.log_growth.clone()),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> Result<(), io::Error> {
        // The truncation of a conflicting tail may still be queued. It must be on disk before the snapshot is in place.
        log_synced(self.database.as_deref()).await?;

        let snapshots = self.snapshots.clone();
        let covers = meta.clone();
        let load = move || {
            // The snapshot is checked before it replaces the current state.
            let contents = snapshot.load()?;
            snapshots.put(covers, &snapshot)?;
            Ok::<_, io::Error>(contents)
        };
        let contents = self.disk.work(load).await.map_err(|error| self.snapshots.named(&error))?;

        // No view may open between the new store and its version.
        let turn = self.turn.clone();
        let mut version = turn.lock();
        *version = contents.head.version;
        let highest = contents.store.highest_version();
        assert!(highest <= contents.head.version, "R5: a snapshot holds version {highest}, above its own");
        let replaced = self.replace_store(contents.store, contents.head.version);
        if matches!(self.disk, Disk::Threads) {
            // Freeing millions of keys would hold up the heartbeats.
            tokio::task::spawn_blocking(move || drop(replaced));
        }

        self.version = contents.head.version;
        *self.dedup.lock() = contents.dedup;
        self.last_applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();

        // This comes last, because a reader that sees the new position reads the store at once.
        self.advance();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        Ok(self.snapshots.get().map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}

/// Waits until everything that was appended to the log is on disk.
async fn log_synced(database: Option<&Database>) -> io::Result<()> {
    match database {
        Some(database) => database.flush().await,
        None => Ok(()),
    }
}
