//! The register of the watches, and the mailbox of each.
//!
//! The registry finds the watches of a change by the key, and by the prefixes of the key, as long as any has: thousands of
//! watches that a change is not for cost it nothing. Watches with the same filter share each batch.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::reason::Unavailable;
use crate::store::{Entry, Key, Recorded, Version, is_shown};

/// The keys that a watch is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Filter {
    /// One key.
    Key(Key),
    /// All keys that begin with this text.
    Prefix(Key),
}

impl Filter {
    /// Returns true if the watch is for this entry. Those of probes are shown only to readers that ask for them.
    pub(crate) fn matches(&self, entry: &Entry) -> bool {
        let key = &*entry.key;
        match self {
            Filter::Key(own) => **own == *key,
            Filter::Prefix(prefix) => key.starts_with(&**prefix) && is_shown(entry, prefix),
        }
    }

    /// The text that all of its keys begin with.
    pub(crate) fn prefix(&self) -> &Key {
        match self {
            Filter::Key(text) | Filter::Prefix(text) => text,
        }
    }
}

/// Changes that a filter matches, oldest first; at least one. What a transaction changed is in one batch.
#[derive(Debug)]
pub struct ChangeBatch {
    /// The changes.
    pub changes: Vec<Recorded>,
    encoded: [OnceLock<Bytes>; 2],
    /// Counted once, for any number of watches.
    bytes: usize,
}

impl ChangeBatch {
    pub(crate) fn new(changes: Vec<Recorded>) -> ChangeBatch {
        let bytes = changes.iter().map(|change| change.entry.size_bytes()).sum();
        ChangeBatch { changes, bytes, encoded: Default::default() }
    }

    /// The last version in it.
    pub(crate) fn last(&self) -> Version {
        self.changes.last().map_or(0, |change| change.entry.version)
    }

    /// The text that `encode` makes of the changes. Whoever asks first makes it for all others with the same `has_base64`.
    pub(crate) fn encoded(&self, has_base64: bool, encode: impl FnOnce(&[Recorded]) -> Bytes) -> Bytes {
        self.encoded[usize::from(has_base64)].get_or_init(|| encode(&self.changes)).clone()
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.bytes
    }
}

/// The changes that a watch has to read.
#[derive(Default)]
pub(super) struct Mailbox {
    pub(super) state: Mutex<MailboxState>,
    pub(super) arrived: Notify,
}

#[derive(Default)]
pub(super) struct MailboxState {
    pub(super) letters: VecDeque<Letter>,
    pub(super) bytes: usize,
    /// The reader was too slow, and gets nothing any more.
    pub(super) is_full: bool,
}

pub(super) enum Letter {
    Changes(Arc<ChangeBatch>),
    /// The letters before this one have every change up to this version.
    Reached(Version),
    /// Changes up to this version may be missing here.
    Lost(Version),
    /// This node does not learn of further changes.
    Interrupted(Arc<Unavailable>),
}

impl Mailbox {
    fn put(&self, batch: &Arc<ChangeBatch>, bytes_max: usize) {
        let mut state = self.state.lock();
        if state.is_full {
            return;
        }
        let bytes = batch.size_bytes();
        // One batch always fits: a value may be larger than the buffer.
        state.is_full = state.bytes + bytes > bytes_max && !state.letters.is_empty();
        let letter = match state.is_full {
            true => Letter::Lost(Version::MAX),
            false => Letter::Changes(batch.clone()),
        };
        state.bytes += bytes;
        state.letters.push_back(letter);
        drop(state);
        self.arrived.notify_one();
    }

    fn send(&self, letter: Letter) {
        self.state.lock().letters.push_back(letter);
        self.arrived.notify_one();
    }
}

/// The watches with one filter.
#[derive(Default)]
struct Readers {
    mailboxes: BTreeMap<u64, Arc<Mailbox>>,
    /// The changes that they get next.
    matched: Vec<Recorded>,
}

/// All open watches.
#[derive(Default)]
pub(super) struct Registry {
    /// Every change up to this version was handed out.
    pub(super) dispatched: Version,
    pub(super) last_id: u64,
    /// The watches up to this id are of a history that has ended.
    pub(super) last_ended_id: u64,
    /// Why no watch is served now. Every mailbox in the registry has been told.
    pub(super) interruption: Option<Arc<Unavailable>>,
    keys: HashMap<Key, Readers>,
    prefixes: HashMap<Key, Readers>,
    /// The lengths of the prefixes, and how many have each.
    prefix_lengths: BTreeMap<usize, usize>,
}

impl Registry {
    /// Returns true if nobody is in it.
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.prefixes.is_empty() && self.prefix_lengths.is_empty()
    }

    /// Tells all watches how far they have come. One of a key that rarely changes would not know once it has lagged.
    pub(super) fn tell_position(&self) {
        self.mailboxes().for_each(|mailbox| mailbox.send(Letter::Reached(self.dispatched)));
    }

    /// Notifies all watches that changes up to this version are gone.
    pub(super) fn lose(&self, through: Version) {
        self.mailboxes().for_each(|mailbox| mailbox.send(Letter::Lost(through)));
    }

    /// Ends all watches, and those that are added while the interruption lasts.
    pub(super) fn interrupt(&mut self, cause: Arc<Unavailable>) {
        if self.interruption.is_none() {
            self.mailboxes().for_each(|mailbox| mailbox.send(Letter::Interrupted(cause.clone())));
        }
        self.interruption = Some(cause);
    }

    fn mailboxes(&self) -> impl Iterator<Item = &Arc<Mailbox>> {
        self.keys.values().chain(self.prefixes.values()).flat_map(|readers| readers.mailboxes.values())
    }

    pub(super) fn add(&mut self, filter: &Filter, id: u64, mailbox: Arc<Mailbox>) {
        if let Some(cause) = &self.interruption {
            mailbox.send(Letter::Interrupted(cause.clone()));
        }
        let readers = match filter {
            Filter::Key(key) => self.keys.entry(key.clone()).or_default(),
            Filter::Prefix(prefix) => {
                if !self.prefixes.contains_key(prefix) {
                    *self.prefix_lengths.entry(prefix.len()).or_default() += 1;
                }
                self.prefixes.entry(prefix.clone()).or_default()
            }
        };
        readers.mailboxes.insert(id, mailbox);
    }

    pub(super) fn remove(&mut self, filter: &Filter, id: u64) {
        let by_text = match filter {
            Filter::Key(_) => &mut self.keys,
            Filter::Prefix(_) => &mut self.prefixes,
        };
        let Some(readers) = by_text.get_mut(filter.prefix()) else { return };
        readers.mailboxes.remove(&id);
        if !readers.mailboxes.is_empty() {
            return;
        }
        by_text.remove(filter.prefix());
        if let Filter::Prefix(prefix) = filter
            && let Some(count) = self.prefix_lengths.get_mut(&prefix.len())
        {
            *count -= 1;
            if *count == 0 {
                self.prefix_lengths.remove(&prefix.len());
            }
        }
    }

    /// Hands changes to the watches that they are for.
    pub(super) fn hand_out(&mut self, changes: &[Recorded], buffer_bytes: usize) {
        let mut touched: Vec<Filter> = Vec::new();
        for change in changes {
            let key = &change.entry.key;
            if let Some(readers) = self.keys.get_mut(&**key) {
                if readers.matched.is_empty() {
                    touched.push(Filter::Key(key.clone()));
                }
                readers.matched.push(change.clone());
            }
            for length in self.prefix_lengths.keys() {
                // `None` within a character, where no prefix ends.
                let Some(prefix) = key.get(..*length) else { continue };
                let Some((text, _)) = self.prefixes.get_key_value(prefix) else { continue };
                let filter = Filter::Prefix(text.clone());
                if filter.matches(&change.entry)
                    && let Some(readers) = self.prefixes.get_mut(prefix)
                {
                    if readers.matched.is_empty() {
                        touched.push(filter);
                    }
                    readers.matched.push(change.clone());
                }
            }
        }
        for filter in touched {
            let by_text = if let Filter::Key(_) = filter { &mut self.keys } else { &mut self.prefixes };
            let Some(readers) = by_text.get_mut(filter.prefix()) else { continue };
            let batch = Arc::new(ChangeBatch::new(std::mem::take(&mut readers.matched)));
            for mailbox in readers.mailboxes.values() {
                mailbox.put(&batch, buffer_bytes);
            }
        }
    }
}
