//! Compare-and-swap on what other clients have written: preferably on a version that W followers do not hold yet, and that may be lost
//! with the leader.

use quorate::store::Version;

use super::{KEYS, LeaderHandle, Sim, WriteWish, data_of};

impl Sim {
    /// Reads the keys at the leader or a follower, and makes a write, delete or transaction depend on one of them.
    pub(super) async fn swap(
        &self,
        rng: &mut fastrand::Rng,
        leader: &LeaderHandle,
        known: &mut [Version; KEYS],
    ) {
        let reader = match rng.u8(..3) {
            0 => self.network.node(&leader.members[rng.usize(..leader.members.len())]),
            _ => Some(leader.quorum.clone()),
        };
        let Some(data) = reader.as_ref().and_then(data_of) else { return };
        let unacknowledged = {
            let inner = &mut *self.inner.lock();
            inner.transactions.judge(&data).count(&self.network);
            for (key, known) in known.iter_mut().enumerate() {
                let shown = data.get(&key).copied();
                inner.oracle.shown(key, shown);
                *known = shown.map_or(0, |(version, _)| version);
            }
            rng.choose_multiple((0..KEYS).filter(|key| known[*key] > inner.oracle.floor(*key)), 1).pop()
        };
        if unacknowledged.is_some() {
            self.network.count("conditions on unacknowledged versions");
        }
        let key = unacknowledged.unwrap_or_else(|| rng.usize(..KEYS));
        if rng.bool() {
            return self.transact(rng, leader, known, Some(key)).await;
        }
        let wish = WriteWish { key, is_delete: rng.u8(..4) == 0, if_version: Some(known[key]), quorum: None };
        self.write(leader, known, wish).await;
    }
}
