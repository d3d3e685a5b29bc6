//! What else the leader does when it stores an entry: it drops tombstones, and times some writes. No quorum
//! depends on either.

use super::WriteOptions;
use crate::address::PeerUrl;
use crate::mode::Mode;
use crate::observe::NewRow;
use crate::replication::quorum::backlog::BacklogEntry;
use crate::replication::quorum::leader::{Core, Leader};
use crate::replication::quorum::progress::Progress;
use crate::store::Key;

impl Leader {
    /// Drops the tombstones that have left the backlog, and that W followers hold. A response that a key is
    /// missing depends on all of them.
    pub(super) fn drop_tombstones(&self, core: &Core) {
        if self.store.tombstones() > 0 {
            let unneeded = (core.backlog.floor() - 1).min(self.stable(core));
            self.store.drop_tombstones(unneeded);
        }
    }

    /// Returns true if the acknowledgements of this write are to be timed. In that case it begins their row,
    /// before any link can have sent the entry.
    pub(super) fn sample(
        &self,
        core: &mut Core,
        key: &Key,
        outgoing: &BacklogEntry,
        options: WriteOptions,
    ) -> bool {
        let version = outgoing.entry.version;
        let is_sampled = core.sampler.takes(version, outgoing.stored_at) || options.is_traced;
        if !is_sampled {
            return false;
        }

        let members = self.members(core);
        let name = |(progress, url): (&Progress, &PeerUrl)| match progress.node_id() {
            Some(name) => name.clone(),
            None => url.as_str().into(),
        };
        let row = NewRow {
            version,
            key: key.clone(),
            bytes: outgoing.bytes as usize,
            arrived_at: outgoing.stored_at,
            quorum: self.quorum_of(options.quorum),
            timeout: self.settings.limits.write_timeout,
            mode: Mode::Quorum,
            committed_at: None,
            followers: members.iter().zip(&self.membership.followers).map(name).collect(),
            cycle_us: self.env.observer.take_cycle_us(),
        };

        self.env.observer.recorder().begin(row, serving_bits(members));
        true
    }
}

/// The followers that are complete and up, as a set of links.
pub(crate) fn serving_bits(members: &[Progress]) -> u64 {
    let serving = members.iter().enumerate().filter(|(_, progress)| progress.is_serving());
    serving.fold(0, |bits, (link, _)| bits | 1 << link)
}
