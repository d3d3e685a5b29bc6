//! What else the leader does when it stores an entry: it drops tombstones, and times some writes. No quorum
//! depends on either.

use tokio::time::Instant;

use super::WriteOptions;
use crate::address::PeerUrl;
use crate::mode::Mode;
use crate::observe::{AwaitedSyncs, NewRow};
use crate::replication::quorum::backlog::BacklogEntry;
use crate::replication::quorum::leader::{Core, Leader};
use crate::replication::quorum::progress::Progress;
use crate::replication::quorum::syncs::SyncGoal;
use crate::store::{Key, Version};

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
        on_disk: Option<SyncGoal>,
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
        let disks = bits(members, |progress| progress.is_serving() && progress.directory().is_some());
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
            syncs: on_disk.map(|goal| AwaitedSyncs { followers: disks, through: goal.through }),
        };

        self.env.observer.recorder().begin(row, serving_bits(members));
        true
    }

    /// Adds the fsync that `link`'s follower has just reported to the rows of the `disk` writes that it counts for.
    /// Nothing has changed for the versions up to `above`.
    pub(in crate::replication::quorum::leader) fn time_sync(&self, core: &Core, link: usize, above: Version) {
        let member = self.members(core).get(link).filter(|progress| progress.is_complete());
        if let Some(synced) = member.and_then(Progress::on_disk) {
            let has_synced = |version, through| SyncGoal { version, through }.is_within(synced);
            self.env.observer.recorder().synced(link, above, has_synced, Instant::now());
        }
    }
}

/// The followers that are complete and up, as a set of links.
pub(crate) fn serving_bits(members: &[Progress]) -> u64 {
    bits(members, Progress::is_serving)
}

fn bits(members: &[Progress], is_meant: impl Fn(&Progress) -> bool) -> u64 {
    let meant = members.iter().enumerate().filter(|(_, progress)| is_meant(progress));
    meant.fold(0, |bits, (link, _)| bits | 1 << link)
}
