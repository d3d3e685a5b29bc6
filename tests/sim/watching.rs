//! A client that watches all keys, at one node after the other, and what it has seen.
//!
//! What it must see is known from the others: a version is one change, whoever shows it, and whoever watches a stretch of versions
//! sees each change in it once and in order.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate::machine::watch::{Filter, WatchPlace, Watched};
use quorate::store::{Entry, Purged, Recorded, Version};
use tokio::time::{Instant, timeout_at};

use crate::json_text;

/// A change: the key's number, and the number that its value carries; `None` for a delete.
pub type Change = (usize, Option<u64>);

/// Versions that were watched without a break.
#[derive(Debug, Default)]
struct Stretch {
    after: Version,
    through: Version,
    seen: BTreeMap<Version, Change>,
}

/// What one client has seen.
#[derive(Debug, Default)]
pub struct WatchLog {
    past: Vec<Stretch>,
    now: Stretch,
}

impl WatchLog {
    /// Watches at a node for some time, from where it was. `note` gets every change. Returns what happened, to be counted.
    pub async fn watch(
        &mut self,
        place: WatchPlace,
        time: Duration,
        mut note: impl FnMut(Version, Change),
    ) -> &'static str {
        let mut watch = match place.open(Filter::Prefix("k".into()), Some(self.now.through)) {
            Ok(watch) => watch,
            Err(Purged { first }) => {
                // A client would read what is there, and go on from its version.
                let next = Stretch { after: first - 1, through: first - 1, ..Stretch::default() };
                self.past.push(std::mem::replace(&mut self.now, next));
                return "watches that came too late";
            }
        };
        let until = Instant::now() + time;
        loop {
            match timeout_at(until, watch.next()).await {
                Ok(Watched::Changes(batch)) => {
                    for Recorded { entry: change, .. } in &batch.changes {
                        assert!(
                            change.version > self.now.through,
                            "{change:?} comes after {}",
                            self.now.through
                        );
                        self.now.through = change.version;
                        let shown = change_of(change);
                        self.now.seen.insert(change.version, shown);
                        note(change.version, shown);
                    }
                }
                Ok(Watched::Lagged) => return "watches that lagged",
                Err(_) => {
                    self.now.through = self.now.through.max(watch.position());
                    return "watches resumed";
                }
            }
        }
    }

    /// Up to which version it has seen everything.
    pub fn position(&self) -> Version {
        self.now.through
    }

    /// Judges it beside all changes that anybody has seen, or was told of.
    pub fn judge(&self, known: &BTreeMap<Version, Change>) {
        for Stretch { after, through, seen } in self.past.iter().chain([&self.now]) {
            let wanted = known.iter().filter(|(version, _)| *version > after && *version <= through);
            for (version, change) in wanted {
                assert_eq!(
                    seen.get(version),
                    Some(change),
                    "version {version} in the stretch {after}..={through}"
                );
            }
        }
    }

    /// Where it has seen every change: after the first version and up to the second.
    pub fn stretches(&self) -> impl Iterator<Item = (Version, Version)> {
        self.past.iter().chain([&self.now]).map(|stretch| (stretch.after, stretch.through))
    }

    /// The changes that it has seen.
    pub fn changes(&self) -> impl Iterator<Item = (Version, Change)> {
        let seen = self.past.iter().chain([&self.now]).flat_map(|stretch| &stretch.seen);
        seen.map(|(version, change)| (*version, *change))
    }
}

fn change_of(change: &Entry) -> Change {
    let key = json_text::key_number(&change.key).expect("keys have a number");
    let value = change
        .change
        .value()
        .map(|value| json_text::number_in(value.as_str()).expect("values carry numbers"));
    (key, value)
}
