//! Watches beside a plain list of all changes. Readers come, go, lag and resume; each sees every change once, in order.

use futures::FutureExt;
use proptest::prelude::*;

use super::*;
use crate::store::Value;
use crate::tasks::Tasks;

const KEYS: [&str; 6] = ["a", "ab", "abc", "b", "ü", "_quorate/probe/3"];

fn filters() -> Vec<Filter> {
    let keys = KEYS.iter().map(|key| Filter::Key((*key).into()));
    let prefixes = ["", "a", "ab", "ü", "_", "nobody"].iter().map(|text| Filter::Prefix((*text).into()));
    keys.chain(prefixes).collect()
}

fn watches(buffer_bytes: usize, history_bytes: usize) -> Watches {
    let limits = Limits {
        watch_buffer_bytes: buffer_bytes,
        watch_history_bytes: history_bytes,
        max_watches: 5,
        ..Limits::default()
    };
    Watches::new(&limits)
}

fn change(key: &str, version: Version) -> Entry {
    let value = (!version.is_multiple_of(5)).then(|| Value::from_json_text(&version.to_string()));
    Entry { key: key.into(), version, change: value.into() }
}

/// A reader that comes back whenever it is cut off.
struct Watcher {
    filter: Filter,
    watch: Watch,
    /// It must see every change above this version.
    since: Version,
    seen: Vec<Version>,
    /// The group that the last batch ended with.
    last_group: Option<Group>,
}

impl Watcher {
    fn open(watches: &Watches, filter: Filter, after: Option<Version>) -> Watcher {
        // What it needs may be gone; then it begins with what is there.
        let watch = match watches.enter().unwrap().open(filter.clone(), after) {
            Ok(watch) => watch,
            Err(Purged { first }) => watches.enter().unwrap().open(filter.clone(), Some(first - 1)).unwrap(),
        };
        Watcher { filter, since: watch.after, watch, seen: Vec::new(), last_group: None }
    }

    /// Reads once, if there is something. Returns whether there may be more.
    fn read(&mut self, watches: &Watches) -> bool {
        match self.watch.next().now_or_never() {
            None => self.watch.phase == WatchPhase::CatchingUp,
            Some(Watched::Changes(batch)) => {
                assert!(!batch.changes.is_empty());
                assert_ne!(
                    Some(batch.changes[0].group),
                    self.last_group,
                    "a group is split over two batches"
                );
                for Recorded { entry, group } in &batch.changes {
                    assert!(self.filter.matches(entry), "{entry:?} for {:?}", self.filter);
                    self.seen.push(entry.version);
                    self.last_group = Some(*group);
                }
                true
            }
            Some(Watched::Lagged)
                if self.seen.len().is_multiple_of(2) && self.watch.resume_if_overflowed() =>
            {
                true
            }
            Some(Watched::Lagged) => {
                let last = self.watch.position();
                assert!(self.seen.last().is_none_or(|seen| *seen <= last));
                let next = Watcher::open(watches, self.filter.clone(), Some(last));
                if next.since > last {
                    self.seen.clear();
                    self.since = next.since;
                }
                self.watch = next.watch;
                true
            }
        }
    }
}

proptest! {
    /// Shows G14.
    #[test]
    fn each_change_is_seen_once_and_in_order(
        seed in any::<u64>(), steps in 1usize..250, buffer_bytes in 100usize..2_000, history_bytes in 200usize..20_000,
    ) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (watches, filters) = (watches(buffer_bytes, history_bytes), filters());
        let (mut history, mut waiting, mut watchers) = (Vec::<Recorded>::new(), Vec::<Vec<Recorded>>::new(), Vec::<Watcher>::new());
        let record = |group: Vec<Recorded>| group.into_iter().for_each(|Recorded { entry, group }| watches.record(entry, group));
        for _ in 0..steps {
            match rng.u8(..10) {
                0..4 => {
                    let first = history.len() as Version + 1;
                    let last = first + [0, 0, 0, 0, 0, 1, 1, 5, 5, 300][rng.usize(..10)];
                    let changes = (first..=last).map(|version| change(KEYS[rng.usize(..KEYS.len())], version));
                    let changes: Vec<Recorded> = changes.map(|entry| Recorded { entry, group: Group { first, last } }).collect();
                    history.extend(changes.iter().cloned());
                    waiting.push(changes);
                }
                // They arrive in any order.
                4..6 if !waiting.is_empty() => {
                    record(waiting.swap_remove(rng.usize(..waiting.len())));
                    let missing = waiting.iter().map(|group| group[0].entry.version).min();
                    let through = missing.unwrap_or(history.len() as Version + 1) - 1;
                    let stable = through - rng.u64(0..3).min(through);
                    // Groups are final as a whole.
                    let group = history.get(stable as usize).map(|next| next.group);
                    watches.advance(group.map_or(stable, |group| group.first - 1));
                }
                6 => { watches.hand_out(); }
                7 if watchers.len() < 4 => {
                    let after = rng.bool().then(|| rng.u64(0..=history.len() as Version + 2));
                    watchers.push(Watcher::open(&watches, filters[rng.usize(..filters.len())].clone(), after));
                }
                8 if !watchers.is_empty() && rng.u8(..4) == 0 => drop(watchers.swap_remove(rng.usize(..watchers.len()))),
                // The whole store is replaced by one that has everything.
                9 if rng.u8(..8) == 0 => {
                    waiting.clear();
                    watches.replace(watches.new_feed(history.len() as Version), None);
                }
                _ => if let Some(watcher) = rng.choice(&mut watchers) {
                    watcher.read(&watches);
                }
            }
        }
        waiting.into_iter().for_each(record);
        watches.advance(history.len() as Version);
        while watches.hand_out() {}
        for watcher in &mut watchers {
            while watcher.read(&watches) {}
            let wanted = history.iter().filter(|change| watcher.filter.matches(&change.entry));
            let wanted: Vec<Version> = wanted.map(|change| change.entry.version).filter(|version| *version > watcher.since).collect();
            prop_assert_eq!(&watcher.seen, &wanted, "{:?} since {}", watcher.filter, watcher.since);
            prop_assert_eq!(watcher.watch.position(), watcher.since.max(history.len() as Version));
        }
        drop(watchers);
        prop_assert!(!watches.is_watched());
        let registry = watches.0.registry.lock();
        prop_assert!(registry.is_empty());
    }
}

/// Keeps out a watch that gets a transaction in two parts where it pauses to let others write.
#[test]
fn a_watch_that_catches_up_gets_groups_whole() {
    let watches = watches(1 << 20, 1 << 20);
    let last = SCAN_MAX as Version + 1;
    let group = Group { first: last - 2, last };
    // A page ends after that many changes, whether they are wanted or not.
    (1..group.first).for_each(|version| watches.record(change("b", version), Group::single(version)));
    (group.first..=last).for_each(|version| watches.record(change("a", version), group));
    watches.advance(last);
    let mut watcher = Watcher::open(&watches, Filter::Key("a".into()), Some(0));
    assert!(watcher.read(&watches));
    assert_eq!(watcher.seen, [last - 2, last - 1, last], "the page would end within the group");
}

/// Keeps out a follower whose watches stay silent after it has joined a cluster with lower versions.
#[test]
fn watches_follow_versions_that_go_back() {
    let watches = watches(1_000, 1_000);
    watches.replace(watches.new_feed(100), None);
    let mut old = Watcher::open(&watches, Filter::Key("a".into()), None);
    assert!(old.watch.next().now_or_never().is_none());
    watches.replace(watches.new_feed(5), None);
    std::assert_matches!(old.watch.next().now_or_never(), Some(Watched::Lagged));
    let mut new = Watcher::open(&watches, Filter::Key("a".into()), None);
    new.read(&watches);
    watches.record(change("a", 6), Group::single(6));
    watches.advance(6);
    watches.hand_out();
    new.read(&watches);
    assert_eq!(new.seen, [6]);
}

/// Keeps out a watch that goes on in another history, because the versions happen to fit.
#[test]
fn watches_end_with_their_history() {
    let watches = watches(1_000, 1_000);
    watches.replace(watches.new_feed(5), None);
    let open = || Watcher::open(&watches, Filter::Key("a".into()), Some(5));
    let (mut live, unread) = (open(), open());
    assert!(live.watch.next().now_or_never().is_none());
    watches.end_history();
    watches.replace(watches.new_feed(5), None);
    let mut new = open();
    watches.record(change("a", 6), Group::single(6));
    watches.advance(6);
    watches.hand_out();
    for mut old in [live, unread] {
        std::assert_matches!(old.watch.next().now_or_never(), Some(Watched::Lagged));
        assert_eq!(old.watch.position(), 5);
    }
    new.read(&watches);
    assert_eq!(new.seen, [6]);
}

#[test]
fn watches_beyond_the_limit_are_refused() {
    let watches = watches(100, 100);
    let mut places: Vec<WatchPlace> = (0..5).map(|_| watches.enter().unwrap()).collect();
    assert_eq!(watches.enter().err().map(|refused| refused.reason), Some(Reason::Overloaded));
    places.pop();
    assert!(watches.enter().is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_reader_waits_until_a_version_is_final() {
    let watches = watches(1_000, 1_000);
    let tasks = Tasks::new();
    tasks.spawn_until_stopped("watches", watches.clone().dispatch());
    let place = watches.enter().unwrap();
    let deadline = Instant::now() + std::time::Duration::from_secs(1);
    assert!(!place.wait_until_final(1, deadline).await);
    let later = Instant::now() + std::time::Duration::from_secs(1);
    let advance = async {
        tokio::task::yield_now().await;
        watches.advance(2);
    };
    assert!(tokio::join!(place.wait_until_final(2, later), advance).0);
    tasks.cancel();
}
