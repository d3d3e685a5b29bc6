//! Compare-and-swap on what other clients have written: preferably on a version whose writer has had no response yet, or never will.

use quorate::store::Version;

use super::{Change, KEYS, Member, Sim, data_of};

impl Sim {
    /// Reads the keys at any member, and makes a write, delete or transaction at `member` depend on one of them.
    pub(super) async fn swap(
        &self,
        rng: &mut fastrand::Rng,
        nth: usize,
        member: &Member,
        known: &mut [Version; KEYS],
    ) {
        let reader = self.places[rng.usize(..self.places.len())].member();
        let Some(data) = reader.and_then(|reader| data_of(&reader.raft)) else { return };
        let unacknowledged = {
            let oracle = &mut self.inner.lock().oracle;
            for (key, known) in known.iter_mut().enumerate() {
                let (asked, shown) = (oracle.ask(key, None, None), data.get(&key).copied());
                oracle.glimpsed(asked, 0, shown);
                *known = shown.map_or(0, |(version, _)| version);
            }
            data.keys().copied().find(|key| !oracle.is_acknowledged(*key, known[*key]))
        };
        if unacknowledged.is_some() {
            self.network.count("conditions on unacknowledged versions");
        }
        let key = unacknowledged.unwrap_or_else(|| rng.usize(..KEYS));
        if rng.bool() {
            return self.transact(rng, nth, member, known, Some(key)).await;
        }
        let change = Change { key, is_delete: rng.u8(..4) == 0, if_version: Some(known[key]), quorum: None };
        if let Some(version) = self.change(nth, member, change).await {
            known[key] = version;
        }
    }
}
