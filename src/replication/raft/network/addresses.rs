//! The addresses of the members. A member is identified by its storage id, and its address is learned.
//!
//! A member that starts at another address announces it to every member that it can find, and each message between
//! members carries the sender's address and start. What a member announced in its latest start overrides the membership
//! in the log, which is older. Starts are ordered by a number that the data folder counts, so a late announcement does
//! not replace a newer one.
//!
//! The same order detects two processes that run on copies of one data folder. The book refuses a start that is older
//! than one it knows. It accepts a new address for a member only after the old one was asked whether the member still
//! answers there ([`Announced::Unverified`]). It holds no socket and starts no task.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::RwLock;
use serde::{Deserialize, Serialize};

use crate::address::PeerUrl;
use crate::replication::raft::types::{STORAGE_ID_MAX, StorageId};

/// Members whose addresses are kept at a time: more than a cluster has.
const ADDRESSES_MAX: usize = 256;

/// One start of a node. Later starts on the same data folder are greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Start {
    /// Times that the data folder was opened, this start included.
    pub number: u64,
    /// Drawn at the start. Two processes on copies of one folder can have the same number, but not the same id. Odd if the number is
    /// sure to be on disk. 0 marks an address that comes from the membership, and not from the member itself.
    pub id: u64,
}

impl Start {
    /// A new start. `is_counted`: its number is on disk, whatever happens to the power.
    pub(crate) fn new(number: u64, rng: &mut fastrand::Rng, is_counted: bool) -> Start {
        Start { number, id: (rng.u64(2..STORAGE_ID_MAX) & !1) | u64::from(is_counted) }
    }

    /// Returns true if this start was given the number of another one that had been counted. So its data folder was put back from a
    /// copy that is older than the other start.
    pub(crate) fn repeats_number_of(self, other: Start) -> bool {
        self.number == other.number && self.id != other.id && other.id % 2 == 1
    }
}

/// The sender of a message: its address and its start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sender {
    /// The address at which other nodes reach it.
    pub url: PeerUrl,
    /// Its start.
    pub start: Start,
}

/// An address of a member, as nodes send it to each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownAddress {
    /// The member.
    pub storage_id: StorageId,
    /// Its address, and the start in which it announced it.
    #[serde(flatten)]
    pub at: Sender,
}

/// The result of comparing a sender with the book.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Announced {
    /// The book has this address and start already, or has accepted them now.
    Known,
    /// The book has another address for this member. The new one counts only after a check that no process with this
    /// storage id still answers at `known`.
    Unverified {
        /// The address in the book.
        known: Sender,
    },
    /// A later start of this member is known.
    Superseded {
        /// That start, and where it is.
        by: Sender,
    },
}

/// The addresses of members.
#[derive(Default)]
pub(crate) struct AddressBook(RwLock<BTreeMap<StorageId, Sender>>);

impl AddressBook {
    /// The address of a member, if it is known.
    pub(crate) fn find(&self, id: StorageId) -> Option<PeerUrl> {
        self.0.read().get(&id).map(|at| at.url.clone())
    }

    /// All that is known.
    pub(crate) fn all(&self) -> Vec<KnownAddress> {
        let known = self.0.read();
        known.iter().map(|(id, at)| KnownAddress { storage_id: *id, at: at.clone() }).collect()
    }

    /// Records the addresses of a membership: `(id, url, number of the start that announced the URL)`. Forgets nodes
    /// that are no longer members.
    pub(crate) fn record_members(&self, members: impl IntoIterator<Item = (StorageId, PeerUrl, u64)>) {
        let mut book = self.0.write();
        let mut ids = BTreeSet::new();
        for (id, url, number) in members {
            ids.insert(id);
            // Every drawn id is above 0, so what the member itself announced in the same start outranks the membership.
            let recorded = Sender { url, start: Start { number, id: 0 } };
            let is_newer = |at: &Sender| recorded.start >= at.start;
            if book.get(&id).is_none_or(is_newer) {
                book.insert(id, recorded);
            }
        }
        book.retain(|id, _| ids.contains(id));
    }

    /// Learns the address of a message's sender, unless a newer start or another address of it is known.
    pub(crate) fn note_sender(&self, id: StorageId, sender: &Sender) -> Announced {
        // Every message between members passes here, and nearly all bring nothing new. The read lock lets them run in parallel.
        if self.0.read().get(&id) == Some(sender) {
            return Announced::Known;
        }
        let mut book = self.0.write();
        match book.get(&id) {
            Some(at) if sender.start.number < at.start.number => Announced::Superseded { by: at.clone() },
            // Two processes cannot listen at one address.
            Some(at) if at.url != sender.url && at.start != sender.start => {
                Announced::Unverified { known: at.clone() }
            }
            Some(at) if sender.start.repeats_number_of(at.start) => Announced::Superseded { by: at.clone() },
            // The message is still accepted: without an entry here, a member is reached at its address in the membership.
            None if book.len() >= ADDRESSES_MAX => Announced::Known,
            _ => {
                book.insert(id, sender.clone());
                Announced::Known
            }
        }
    }

    /// Records an address that was verified, or that another member confirms, unless a later one is known.
    pub(crate) fn learn(&self, id: StorageId, sender: &Sender) {
        let mut book = self.0.write();
        let is_full = book.len() >= ADDRESSES_MAX;
        match book.get(&id) {
            Some(at) if sender.start.number < at.start.number || sender.start.repeats_number_of(at.start) => {
            }
            None if is_full => {}
            _ => {
                book.insert(id, sender.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sender(host: &str, number: u64, id: u64) -> Sender {
        Sender { url: PeerUrl::parse(&format!("{host}:1")).unwrap(), start: Start { number, id } }
    }

    fn host(book: &AddressBook, id: StorageId) -> Option<String> {
        book.find(id).map(|url| url.authority().trim_end_matches(":1").to_owned())
    }

    fn record(book: &AddressBook, host: &str, number: u64) {
        book.record_members([(1, sender(host, number, 0).url, number)]);
    }

    #[test]
    fn what_a_member_says_counts_more_than_an_older_membership() {
        let book = AddressBook::default();
        record(&book, "old", 3);
        assert_eq!(host(&book, 1).as_deref(), Some("old"));
        book.learn(1, &sender("new", 4, 9));
        record(&book, "old", 3);
        assert_eq!(host(&book, 1).as_deref(), Some("new"));
        // The leader has written down a later one, of which this node has not heard otherwise.
        record(&book, "newest", 5);
        assert_eq!(host(&book, 1).as_deref(), Some("newest"));
        book.record_members([]);
        assert_eq!(host(&book, 1), None, "it is no member any more");
    }

    /// A message of an earlier start that was under way for long must not lead to where nobody is.
    #[test]
    fn a_late_announcement_does_not_replace_a_newer_one() {
        let book = AddressBook::default();
        book.learn(1, &sender("new", 7, 1));
        assert_eq!(
            book.note_sender(1, &sender("old", 6, 5)),
            Announced::Superseded { by: sender("new", 7, 1) }
        );
        book.learn(1, &sender("old", 6, 5));
        assert_eq!(host(&book, 1).as_deref(), Some("new"));
    }

    /// Keeps out a member that was put back from a copy made before its last start, and took part without what it had acknowledged since.
    #[test]
    fn a_second_start_of_one_number_is_an_older_copy() {
        let book = AddressBook::default();
        book.learn(1, &sender("a", 7, 1));
        let copy = sender("a", 7, 3);
        assert_eq!(book.note_sender(1, &copy), Announced::Superseded { by: sender("a", 7, 1) });
        book.learn(1, &copy);
        assert_eq!(book.all()[0].at, sender("a", 7, 1));
        // The number of a start on a full disk is given a second time.
        assert_eq!(book.note_sender(1, &sender("a", 8, 2)), Announced::Known);
        assert_eq!(book.note_sender(1, &sender("a", 8, 3)), Announced::Known);
    }

    #[test]
    fn another_address_must_be_verified_before_it_counts() {
        let book = AddressBook::default();
        assert_eq!(book.note_sender(1, &sender("a", 7, 1)), Announced::Known, "nobody else is known");
        assert_eq!(
            book.note_sender(1, &sender("a", 8, 2)),
            Announced::Known,
            "a restart at the same address"
        );
        for (number, id) in [(8, 3), (9, 3)] {
            let other = sender("b", number, id);
            assert_eq!(book.note_sender(1, &other), Announced::Unverified { known: sender("a", 8, 2) });
        }
        assert_eq!(host(&book, 1).as_deref(), Some("a"));
        book.learn(1, &sender("b", 9, 3));
        assert_eq!(book.note_sender(1, &sender("b", 9, 3)), Announced::Known);
    }

    #[test]
    fn the_book_has_a_limit() {
        let book = AddressBook::default();
        (0..2 * ADDRESSES_MAX as u64).for_each(|id| book.learn(id, &sender("a", 1, 1)));
        assert_eq!(book.all().len(), ADDRESSES_MAX);
    }
}
