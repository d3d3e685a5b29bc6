//! Watches: readers that get every change of some keys, in the order of the versions, each once. For both modes.
//!
//! ```text
//!                       ┌── the past ──▶ a watch that resumes, page by page, until it has caught up
//!  store ─record─▶ feed ┤
//!                       └── the present ─▶ dispatcher ─▶ a batch per filter ─▶ the mailbox of every watch with it
//! ```
//!
//! The machine records the changes, and the mode says which of them are final ([`Feed`]). One task, the dispatcher, hands these out. Thousands of
//! watches that wait cost a write a few lookups, and a thousand watches of one key share one batch, with its encoded text.
//!
//! Two locks, always taken in this order: that of the registry (who watches, and how far all of them are), that of the feed. A write
//! takes the second one alone, and for a moment.
//!
//! A watch that does not read is cut off once its mailbox is full, and learns that it has lagged. Its reader comes back with the last
//! version that it has, and gets the rest from the feed. A node that is out of touch with a leader ends all its watches (`contact`).

mod contact;
mod gap;
mod registry;

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::config::Limits;
use crate::reason::{Reason, Unavailable};
use crate::store::{Entry, Feed, Group, Purged, Recorded, Version};
pub(crate) use contact::ContactMonitor;
pub(crate) use gap::Gap;
pub use registry::{ChangeBatch, Filter};
use registry::{Letter, Mailbox, Registry};

/// Changes that are handed out in one go, or as many as a group has. Watches cannot be opened or closed meanwhile.
const DISPATCH_MAX: usize = 256;
/// Changes of the past that a watch looks through in one go. Writes wait meanwhile.
const SCAN_MAX: usize = 1_024;
/// Bytes of keys and values that end a page of the past.
const PAGE_BYTES: usize = 64 << 10;

/// The watches of a node. Cheap to clone.
#[derive(Clone)]
pub struct Watches(Arc<WatchesState>);

struct WatchesState {
    /// `WATCH_BUFFER_BYTES`
    buffer_bytes: usize,
    /// `MAX_WATCHES`
    watches_max: usize,
    /// The number of open watches.
    open: AtomicUsize,
    registry: Mutex<Registry>,
    feed: Mutex<Feed>,
    /// The versions that the feed has skipped. No other lock is taken under this one.
    gap: Mutex<Option<Gap>>,
    /// There are changes to hand out.
    advanced: Notify,
    /// Changes were handed out.
    dispatched: Notify,
}

/// The right to open a watch, given back when it is dropped.
pub struct WatchPlace {
    watches: Watches,
    /// Its reader may not see the changes up to this version.
    floor: Version,
}

impl Drop for WatchPlace {
    fn drop(&mut self) {
        self.watches.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Watches {
    /// No watch is open, and nothing was written.
    pub(crate) fn new(limits: &Limits) -> Watches {
        Watches(Arc::new(WatchesState {
            buffer_bytes: limits.watch_buffer_bytes,
            watches_max: limits.max_watches,
            open: AtomicUsize::new(0),
            registry: Mutex::default(),
            feed: Mutex::new(Feed::new(0, limits.watch_history_bytes)),
            gap: Mutex::default(),
            advanced: Notify::new(),
            dispatched: Notify::new(),
        }))
    }

    /// The changes that are kept. Writes wait while this is held.
    pub(crate) fn feed(&self) -> impl Deref<Target = Feed> {
        self.0.feed.lock()
    }

    /// Adds a change to the feed. Watches get it once it is [final](Watches::advance).
    pub(super) fn record(&self, entry: Entry, group: Group) {
        self.0.feed.lock().record(entry, group);
    }

    /// A feed of the changes above `floor` with the limit of this one, for a store that is to replace the present one.
    pub(crate) fn new_feed(&self, floor: Version) -> Feed {
        Feed::new(floor, self.feed().bytes_max())
    }

    /// Returns true if there is a watch. While there is none, nobody needs to know which changes are final.
    pub(crate) fn is_watched(&self) -> bool {
        // Relaxed: whoever opens a watch asks once more how far the changes are final.
        self.0.open.load(Ordering::Relaxed) > 0
    }

    /// The open watches, as `MAX_WATCHES` counts them.
    pub(crate) fn count(&self) -> usize {
        self.0.open.load(Ordering::Relaxed)
    }

    /// Every change up to `stable` is final, and none is missing.
    pub(crate) fn advance(&self, stable: Version) {
        if self.0.feed.lock().advance(stable) && self.is_watched() {
            self.0.advanced.notify_one();
        }
    }

    /// Takes the feed of a store that replaces the present one. A watch that has not reached it loses the
    /// versions in between, unless `gap` shows that none of them is for it.
    pub(super) fn replace(&self, feed: Feed, gap: Option<Gap>) {
        let mut registry = self.0.registry.lock();
        *self.0.gap.lock() = gap;
        if feed.position() < registry.dispatched {
            // Versions may have gone back, as when a follower joins another cluster. The dispatcher would skip all up to the old ones.
            registry.dispatched = feed.position();
            registry.lose(Version::MAX);
        }
        *self.0.feed.lock() = feed;
        drop(registry);
        self.0.advanced.notify_one();
    }

    /// The version from which a watch whose position is purged can go on, if it has missed no change.
    pub(crate) fn resume_from(&self, filter: &Filter, position: Version) -> Option<Version> {
        self.0.gap.lock().as_ref()?.resume_from(filter, position)
    }

    /// Ends every watch, before a feed of another history replaces this one. Versions alone would not show that.
    pub(crate) fn end_history(&self) {
        let mut registry = self.0.registry.lock();
        registry.last_ended_id = registry.last_id;
        registry.lose(Version::MAX);
    }

    /// Ends every watch after the changes that it was handed, and rejects new ones until [`Watches::resume`].
    pub(crate) fn interrupt(&self, cause: &Unavailable) {
        let message = format!(
            "this node cannot deliver changes: {cause}; resume the watch at another node, or try again"
        );
        self.0.registry.lock().interrupt(Arc::new(Unavailable::new(cause.reason, message)));
    }

    fn resume(&self) {
        self.0.registry.lock().interruption = None;
    }

    /// The dispatcher: hands out changes as they become final, until the node stops.
    pub(crate) async fn dispatch(self) {
        loop {
            self.0.advanced.notified().await;
            while self.hand_out() {
                tokio::task::yield_now().await;
            }
            self.0.dispatched.notify_waiters();
        }
    }

    /// Hands out the next changes. Returns whether there may be more.
    fn hand_out(&self) -> bool {
        let mut registry = self.0.registry.lock();
        let (changes, through) = {
            let feed = self.feed();
            let changes = feed.above(registry.dispatched).map(|changes| take_groups(changes, DISPATCH_MAX));
            (changes, feed.position())
        };
        match changes {
            Ok(changes) => {
                let is_full = changes.len() >= DISPATCH_MAX;
                let last = changes.last().map_or(0, |change| change.entry.version);
                registry.dispatched = if is_full { last } else { through.max(registry.dispatched) };
                registry.hand_out(&changes, self.0.buffer_bytes);
                is_full
            }
            Err(Purged { first }) => {
                registry.tell_position();
                registry.dispatched = first - 1;
                registry.lose(first - 1);
                true
            }
        }
    }

    /// Takes a place for a watch. From now on changes must be [advanced](Watches::advance).
    pub fn enter(&self) -> Result<WatchPlace, Unavailable> {
        if let Some(cause) = &self.0.registry.lock().interruption {
            return Err(Unavailable::clone(cause));
        }
        let place = WatchPlace { watches: self.clone(), floor: 0 };
        if self.0.open.fetch_add(1, Ordering::Relaxed) >= self.0.watches_max {
            let message = format!(
                "MAX_WATCHES ({}) watches are open already: close one, or ask another node",
                self.0.watches_max
            );
            return Err(Unavailable::new(Reason::Overloaded, message));
        }
        Ok(place)
    }
}

/// The first `count` changes, and the rest of the group that the last of them belongs to.
fn take_groups<'a>(changes: impl Iterator<Item = &'a Recorded>, count: usize) -> Vec<Recorded> {
    let mut taken: Vec<Recorded> = Vec::new();
    for change in changes {
        if taken.len() >= count && taken.last().is_none_or(Recorded::ends_group) {
            break;
        }
        taken.push(change.clone());
    }
    taken
}

/// The events of a watch.
#[derive(Debug)]
pub enum Watched {
    /// The next changes.
    Changes(Arc<ChangeBatch>),
    /// Changes are missing here: the reader was too slow, this node's store was replaced, or it is out of touch with a leader. The watch is over.
    Lagged,
}

/// An open watch.
pub struct Watch {
    place: WatchPlace,
    filter: Filter,
    id: u64,
    mailbox: Arc<Mailbox>,
    /// Its reader has every change up to this version.
    after: Version,
    phase: WatchPhase,
    interruption: Option<Arc<Unavailable>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WatchPhase {
    /// It reads the past from the feed. Nothing is handed to it yet.
    CatchingUp,
    /// Its mailbox is in the registry.
    Live,
    /// Changes are missing after those that its reader has.
    Lagged,
}

impl WatchPlace {
    /// The watches that it is one of.
    pub(crate) fn watches(&self) -> Watches {
        self.watches.clone()
    }

    /// The same place for a reader to whom the changes up to `floor` count as purged.
    pub(crate) fn above(mut self, floor: Version) -> WatchPlace {
        self.floor = floor;
        self
    }

    /// From where on changes are kept.
    pub(crate) fn purged(&self) -> Purged {
        Purged { first: self.watches.feed().floor().max(self.floor) + 1 }
    }

    /// Waits until every change up to `version` is final. Returns whether that was in time.
    pub(crate) async fn wait_until_final(&self, version: Version, deadline: Instant) -> bool {
        let state = &*self.watches.0;
        loop {
            let dispatched = state.dispatched.notified();
            tokio::pin!(dispatched);
            // Registered before the state is read: a change in between would be missed.
            dispatched.as_mut().enable();
            if state.feed.lock().stable() >= version {
                return true;
            }
            if timeout_at(deadline, dispatched).await.is_err() {
                return state.feed.lock().stable() >= version;
            }
        }
    }

    /// Opens a watch of the changes above `after`, or from now on.
    pub fn open(self, filter: Filter, after: Option<Version>) -> Result<Watch, Purged> {
        if after.is_some_and(|after| after < self.floor) {
            return Err(self.purged());
        }
        let state = &*self.watches.0;
        let mut registry = state.registry.lock();
        let feed = state.feed.lock();
        if let Some(after) = after {
            feed.above(after).map(drop)?;
        }
        if registry.is_empty() {
            // Nobody was told of anything, and nothing was handed out.
            registry.dispatched = registry.dispatched.max(feed.position());
        }
        registry.last_id += 1;
        let (id, after) = (registry.last_id, after.unwrap_or_else(|| feed.position().max(self.floor)));
        drop((registry, feed));
        let phase = WatchPhase::CatchingUp;
        Ok(Watch { place: self, filter, id, mailbox: Arc::default(), after, phase, interruption: None })
    }
}

impl Watch {
    /// The next changes, as soon as there are any. May be dropped before it completes, and called again.
    pub async fn next(&mut self) -> Watched {
        loop {
            match self.phase {
                WatchPhase::CatchingUp => match self.catch_up() {
                    Ok(Some(batch)) => return Watched::Changes(batch),
                    Ok(None) => tokio::task::yield_now().await,
                    Err(Purged { .. }) => self.phase = WatchPhase::Lagged,
                },
                WatchPhase::Live => match self.take() {
                    Some(batch) => return Watched::Changes(batch),
                    // A batch that has come since leaves a permit.
                    None if self.phase == WatchPhase::Live => self.mailbox.arrived.notified().await,
                    None => {}
                },
                WatchPhase::Lagged => return Watched::Lagged,
            }
        }
    }

    /// After [`Watched::Lagged`]: goes on from the feed, and returns true, if a full mailbox was the only cause.
    pub(crate) fn resume_if_overflowed(&mut self) -> bool {
        let state = std::mem::take(&mut *self.mailbox.state.lock());
        let has_overflowed = state.is_full && state.letters.is_empty();
        if has_overflowed {
            self.phase = WatchPhase::CatchingUp;
        }
        has_overflowed
    }

    /// After [`Watched::Lagged`]: why this node cannot go on, if the watch has not ended for lack of changes that were dropped.
    pub(crate) fn interruption(&self) -> Option<&Unavailable> {
        self.interruption.as_deref()
    }

    /// From where on changes are kept.
    pub(crate) fn purged(&self) -> Purged {
        self.place.purged()
    }

    /// After [`Watched::Lagged`]: returns true if none of the changes that it lacks is for it.
    pub(crate) fn has_missed_nothing(&self) -> bool {
        self.place.watches.resume_from(&self.filter, self.after).is_some()
    }

    /// Its reader has every change up to this version, or has just been given it.
    pub fn position(&mut self) -> Version {
        // Under this lock nothing is handed out, so whoever has an empty mailbox is as far as all others.
        let registry = self.place.watches.0.registry.lock();
        let state = self.mailbox.state.lock();
        if self.phase == WatchPhase::Live && state.letters.is_empty() {
            self.after = self.after.max(registry.dispatched);
        }
        self.after
    }

    /// Takes the next changes from the mailbox.
    fn take(&mut self) -> Option<Arc<ChangeBatch>> {
        loop {
            let mut state = self.mailbox.state.lock();
            let batch = match state.letters.pop_front()? {
                Letter::Changes(batch) => batch,
                Letter::Reached(version) => {
                    self.after = self.after.max(version);
                    continue;
                }
                // A reader that asked for changes from a later version on has lost nothing.
                Letter::Lost(through) if through <= self.after => continue,
                Letter::Lost(_) => {
                    drop(state);
                    self.leave(WatchPhase::Lagged);
                    return None;
                }
                Letter::Interrupted(cause) => {
                    drop(state);
                    self.interruption = Some(cause);
                    self.leave(WatchPhase::Lagged);
                    return None;
                }
            };
            state.bytes -= batch.size_bytes();
            drop(state);
            let after = self.after;
            self.after = after.max(batch.last());
            let is_wanted = |change: &Recorded| change.entry.version > after;
            if batch.changes.first().is_none_or(is_wanted) {
                return Some(batch);
            }
            let wanted: Vec<Recorded> =
                batch.changes.iter().filter(|change| is_wanted(change)).cloned().collect();
            if !wanted.is_empty() {
                return Some(Arc::new(ChangeBatch::new(wanted)));
            }
        }
    }

    /// Reads a part of the past, or joins those that have caught up. `None`: nothing in that part was for this watch.
    fn catch_up(&mut self) -> Result<Option<Arc<ChangeBatch>>, Purged> {
        let state = &*self.place.watches.0;
        let (through, feed) = {
            let mut registry = state.registry.lock();
            if self.id <= registry.last_ended_id {
                return Err(self.purged());
            }
            if self.after >= registry.dispatched {
                registry.add(&self.filter, self.id, self.mailbox.clone());
                self.phase = WatchPhase::Live;
                return Ok(None);
            }
            // Locked before the registry is released, so that it is still the feed of this watch's history.
            (registry.dispatched, state.feed.lock())
        };
        let (mut matched, mut bytes, mut scanned) = (Vec::new(), 0, 0);
        let mut after = through;
        for change in feed.above(self.after)?.take_while(|change| change.entry.version <= through) {
            if self.filter.matches(&change.entry) {
                bytes += change.entry.size_bytes();
                matched.push(change.clone());
            }
            scanned += 1;
            if (bytes >= PAGE_BYTES || scanned >= SCAN_MAX) && change.ends_group() {
                after = change.entry.version;
                break;
            }
        }
        self.after = after;
        Ok((!matched.is_empty()).then(|| Arc::new(ChangeBatch::new(matched))))
    }
}

impl Watch {
    /// Nothing is handed to it any more.
    fn leave(&mut self, phase: WatchPhase) {
        if self.phase == WatchPhase::Live {
            self.place.watches.0.registry.lock().remove(&self.filter, self.id);
        }
        self.phase = phase;
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.leave(WatchPhase::Lagged);
    }
}

#[cfg(test)]
mod tests;
