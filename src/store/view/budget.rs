//! The memory that several views share for the contents that are preserved for them.
//!
//! A view needs the old contents of each key once, so one copy of the store is enough for it however much is overwritten. Views that are
//! read at the same time mostly preserve the same values, which are in memory once and so are counted once.

use std::collections::BTreeMap;

use super::size;
use crate::store::{Key, Versioned};

/// A shorter value is counted for each view: tracking it would take about as much memory as the value.
const SHARED_BYTES_MIN: usize = 128;

/// Allows the size of the store, and `spare_bytes` on top.
pub(crate) struct ViewBudget {
    spare_bytes: usize,
    used_bytes: usize,
    /// The number of times that each value is preserved, by its address.
    holders: BTreeMap<usize, usize>,
}

impl ViewBudget {
    /// Nothing is preserved yet.
    pub(crate) fn new(spare_bytes: usize) -> ViewBudget {
        ViewBudget { spare_bytes, used_bytes: 0, holders: BTreeMap::new() }
    }

    pub(super) fn add(&mut self, key: &Key, held: Option<&Versioned>) {
        let is_counted = address(held).is_some_and(|address| {
            let holders = self.holders.entry(address).or_default();
            *holders += 1;
            *holders > 1
        });
        self.used_bytes += size(key, held.filter(|_| !is_counted));
    }

    pub(super) fn remove(&mut self, key: &Key, held: Option<&Versioned>) {
        let is_still_held = address(held).is_some_and(|address| {
            let others = self.holders.remove(&address).map_or(0, |holders| holders - 1);
            if others > 0 {
                self.holders.insert(address, others);
            }
            others > 0
        });
        self.used_bytes -= size(key, held.filter(|_| !is_still_held));
    }

    pub(super) fn is_exceeded(&self, store_bytes: usize) -> bool {
        self.used_bytes.saturating_sub(self.spare_bytes) > store_bytes
    }
}

fn address(held: Option<&Versioned>) -> Option<usize> {
    let text = held?.change.value()?.as_str();
    (text.len() >= SHARED_BYTES_MIN).then(|| text.as_ptr().addr())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;
    use crate::store::{Entry, PointInTimeView, Store, Value, ViewError};

    /// Writes 100 keys of 50 kB, or deletes them.
    fn write_all(store: &Store, is_live: bool) {
        for key in 0..100 {
            let change = is_live.then(|| Value::from_json_text(&"1".repeat(50_000))).into();
            store.apply(&Entry {
                key: format!("k{key:02}").into(),
                version: store.highest_version() + 1,
                change,
            });
        }
        store.drop_tombstones(store.highest_version());
    }

    fn open(store: &Arc<Store>, budget: &Arc<Mutex<ViewBudget>>) -> Arc<PointInTimeView> {
        let view = store.open_listing("", None, 0);
        view.charge_to(budget.clone());
        view
    }

    #[test]
    fn views_of_one_state_survive_its_deletion_and_return_it_in_pages() {
        let (store, budget) = (Arc::new(Store::new()), Arc::new(Mutex::new(ViewBudget::new(100_000))));
        write_all(&store, true);
        let views = [(); 8].map(|()| open(&store, &budget));
        write_all(&store, false);
        for view in &views {
            let pages: Vec<_> = std::iter::repeat_with(|| view.next_page(1).unwrap())
                .take_while(|page| !page.is_empty())
                .collect();
            assert!(pages.len() >= 4, "5 MB in {} pages", pages.len());
            assert!(pages.concat().iter().map(|entry| entry.version).eq(1..=100));
        }
        assert_eq!(budget.lock().used_bytes, 0);
    }

    /// Shows G2.
    #[test]
    fn views_of_different_states_keep_one_copy_and_the_oldest_gives_way() {
        let (store, budget) = (Arc::new(Store::new()), Arc::new(Mutex::new(ViewBudget::new(100_000))));
        write_all(&store, true);
        let views = [(); 3].map(|()| {
            let view = open(&store, &budget);
            write_all(&store, true);
            assert!(budget.lock().used_bytes < 5_200_000);
            view
        });
        let overflowed = Some(ViewError::Overflowed);
        assert_eq!(views.map(|view| view.failure()), [overflowed, overflowed, None]);
        let budget = budget.lock();
        assert_eq!((budget.used_bytes, budget.holders.len()), (0, 0));
    }
}
