//! Sends the whole store to a follower that the backlog cannot serve: a new one, one that restarted, or one that lags too
//! far behind. Entries flow meanwhile, so a snapshot need not outrun the backlog.
//!
//! Two kinds of follower get only what they lack: one whose store a starting leader has read ([`Addition`]), and one that returns with a
//! part of the leader's history ([`is_behind_only`]). One that returns from its disk still gets all if:
//!
//! - it is quarantined;
//! - the leader started more than once while it was down;
//! - it may hold writes that the leader did not recover;
//! - it missed a delete that the leader has forgotten. A leader remembers deletes since its own start, up to
//!   `BACKLOG_MAX_BYTES`.

use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::Instant;

use super::{Link, RETRY_WAIT_MAX};
use crate::observe::REPEATED;
use crate::replication::quorum::leader::Core;
use crate::replication::quorum::progress::{Brought, LinkState};
use crate::replication::quorum::recovery::Addition;
use crate::replication::status::diagnosis::{diagnose, diagnose_refusal};
use crate::store::{Checksum, Entry, Key, Store, Version};
use crate::wire::{
    Addressee, CompactWriter, Header, HeldState, Membership, Pace, Payload, PeerError, PeerPath,
    RefusalReason, SnapshotPart, SnapshotReply, SnapshotRequest, decode, encode,
};

/// Attempts in a row that get no response before the snapshot is abandoned. Another one begins after a heartbeat
/// interval.
const SNAPSHOT_TRIES: usize = 5;

/// Bytes of a page for a follower nearby. Clients wait while the leader reads and encodes a page: for a whole batch, milliseconds.
const PAGE_BYTES_NEARBY: usize = 128 << 10;
/// A distant follower gets one page in each round trip, so its pages have this many bytes for each millisecond of that.
const PAGE_BYTES_PER_MS: usize = 50 << 10;

/// A snapshot that is being sent.
struct Sending {
    header: Header,
    snapshot: u64,
    through: Version,
    memberships: Vec<Membership>,
    /// The pages hold only what is newer than this state.
    onto: Option<HeldState>,
    /// Those entries, if they were chosen when the leader started.
    addition: Option<Addition>,
}

/// A part of a snapshot, as a request.
struct EncodedPart {
    body: Payload,
    entries: usize,
    is_end: bool,
}

impl Sending {
    /// Encodes the beginning or the end.
    fn encode(&self, part: SnapshotPart) -> EncodedPart {
        let is_end = matches!(part, SnapshotPart::End { .. });
        let request = SnapshotRequest { header: self.header, snapshot: self.snapshot, part };
        EncodedPart { body: encode(&request).into(), entries: 0, is_end }
    }
}

impl Link {
    pub(super) async fn snapshots(&self) {
        loop {
            let begun = {
                let mut guard = self.shared.core.lock();
                let core = &mut *guard;
                if self.is_over(&core.phase) {
                    return;
                }
                let is_member = self.shared.is_member(core, self.index);
                let progress = &mut core.progress[self.index];
                match (progress.state(), progress.incarnation(), progress.is_reachable()) {
                    (LinkState::NeedsSnapshot, Some(to), true) if is_member => {
                        // Which version the snapshot covers is decided under the lock: every later write reaches the
                        // follower as an entry.
                        core.snapshots += 1;
                        let addition = core.findings.additions.take(to);
                        let through = addition.as_ref().map_or(core.version, |addition| addition.through);
                        progress.begin_snapshot(core.snapshots, through);
                        let brought = progress.brought();
                        let brought =
                            brought.filter(|brought| is_behind_only(*brought, core, &self.shared.store));
                        let onto = addition.as_ref().map(|addition| addition.onto);
                        Some(Sending {
                            header: Header { epoch: core.epoch, to },
                            snapshot: core.snapshots,
                            through,
                            memberships: core.record.memberships(),
                            onto: onto.or(brought.map(|brought| brought.state)),
                            addition,
                        })
                    }
                    _ => None,
                }
            };
            let Some(sending) = begun else {
                self.handle().snapshot.notified().await;
                continue;
            };
            if let Err(reason) = self.send_snapshot(&sending).await {
                tracing::info!(target: REPEATED, follower = %self.url(), reason, "a snapshot was given up");
                self.shared.core.lock().progress[self.index].snapshot_failed(sending.snapshot);
                tokio::time::sleep(self.shared.settings.limits.heartbeat_interval).await;
            }
        }
    }

    async fn send_snapshot(&self, sending: &Sending) -> Result<(), &'static str> {
        if self.shared.machine.hash_check.is_outvoted() {
            return Err("a majority contradicts this leader's data");
        }
        let begin = SnapshotPart::Begin {
            through: sending.through,
            memberships: sending.memberships.clone(),
            onto: sending.onto,
            is_former: self.index >= self.shared.follower_count(),
        };
        let mut pace = Pace::new(self.shared.settings.limits.batch_max_bytes);
        self.send_part(sending, sending.encode(begin), &mut pace).await?;
        if !self.shared.core.lock().progress[self.index].snapshot_begun(sending.snapshot) {
            return Err("the link has changed");
        }
        // Entries above the snapshot are sent beside its pages from now on.
        self.handle().stream.notify_one();

        let (count, checksum) = self.send_pages(sending, &mut pace).await?;
        // The pages may have one key of a transaction that was carried out meanwhile, and lack another. Both come as entries too.
        // If the follower installed the snapshot before it has them, and were all that is left then, half of it would remain.
        let through = self.shared.core.lock().version;
        let is_sending = |core: &Core| self.is_sending(core, sending.snapshot);
        if !self.shared.wait_for_follower(self.index, through, is_sending).await {
            return Err("the link has changed");
        }
        let end = SnapshotPart::End {
            count,
            checksum,
            ages: self.shared.machine.expirations.ages().report(Instant::now()),
            forgotten_through: {
                let at_start = self.shared.core.lock().findings.additions.forgotten_through;
                at_start.map(|at_start| at_start.max(self.shared.store.forgotten_through()))
            },
        };
        self.send_part(sending, sending.encode(end), &mut pace).await?;
        // A follower with a disk responds to the end only once it is synced.
        self.shared.synced(self.index, sending.header.to, Some(through), &[]);
        if !self.shared.installed(self.index, sending.snapshot) {
            return Err("the link has changed");
        }
        let what = if sending.onto.is_some() { "what it lacked was added" } else { "snapshot installed" };
        tracing::info!(follower = %self.url(), entries = count, through = sending.through, "in sync: {what}");
        Ok(())
    }

    /// Sends all pages. Returns the number of their entries, and their checksum.
    async fn send_pages(&self, sending: &Sending, pace: &mut Pace) -> Result<(u64, u32), &'static str> {
        let (mut checksum, mut count, mut after) = (Checksum::default(), 0, None::<Key>);
        let mut lacking = sending.addition.as_ref().map(|addition| addition.entries());
        let mut round_trip: Option<Duration> = None;
        for number in 0.. {
            let for_distance = round_trip.map_or(0, |time| time.as_millis() as usize * PAGE_BYTES_PER_MS);
            let bytes_max = for_distance.max(PAGE_BYTES_NEARBY).min(pace.batch_bytes());
            let page = match (&mut lacking, sending.onto) {
                (Some(entries), _) => next_page(entries, bytes_max),
                (None, Some(onto)) => {
                    newer_page(&self.shared.store, onto.applied_through, after.take(), bytes_max).await?
                }
                // The store changes between two pages. Whatever changes has a version above the snapshot's, and comes as an
                // entry too.
                (None, None) => self.shared.store.snapshot_page(after.as_deref(), bytes_max),
            };
            let Some(last) = page.last() else { break };
            after = Some(last.key.clone());
            let (entries, mut writer) =
                (page.len(), CompactWriter::snapshot_page(sending.header, sending.snapshot, number));
            count += entries as u64;
            for entry in page {
                checksum.add(&entry);
                writer.push(&entry.into());
            }
            let sent_at = Instant::now();
            self.send_part(sending, EncodedPart { body: writer.finish(), entries, is_end: false }, pace)
                .await?;
            // The shortest, because the others include pauses of a busy machine.
            round_trip = Some(sent_at.elapsed().min(round_trip.unwrap_or(Duration::MAX)));
        }
        Ok((count, checksum.finish()))
    }

    /// Sends a part, and again if there is no response or the follower is unavailable: the same one, since it may
    /// have arrived. `pace` learns from it for the parts to come.
    async fn send_part(
        &self,
        sending: &Sending,
        part: EncodedPart,
        pace: &mut Pace,
    ) -> Result<(), &'static str> {
        let EncodedPart { body, entries, is_end } = part;
        let to = Addressee::Node(sending.header.to.0);
        // A follower that installs a large store may be silent for long. It answers the last part at once when it gets that again; given
        // up, the whole store would be sent again, with the same end.
        let is_wanted = |core: &Core| match is_end {
            true => !self.is_over(&core.phase) && core.progress[self.index].is_sending(sending.snapshot),
            false => self.is_sending(core, sending.snapshot),
        };
        let mut tried: Pace = *pace;
        let mut silences: usize = 0;
        loop {
            if !is_wanted(&self.shared.core.lock()) {
                return Err("the link has changed");
            }
            let (url, sent_at, size) = (self.url(), Instant::now(), body.len());
            let timeout = tried.timeout(self.rpc_timeout(), size);
            let response =
                self.shared.env.transport.post(url, PeerPath::Snapshot, body.clone(), timeout).await;
            match response
                .and_then(|response| decode::<SnapshotReply>(&response.of(to)?).map_err(PeerError::Garbled))
            {
                Ok(_) => {
                    pace.answered(size, sent_at.elapsed());
                    return Ok(());
                }
                // A slow disk has to catch up. A new snapshot would give it all the same work again, for ever.
                Err(PeerError::Refused(refusal)) if refusal.reason == RefusalReason::Unavailable => {
                    silences = 0;
                    self.snapshot_refused(&diagnose_refusal(&refusal));
                    tokio::time::sleep(self.shared.settings.limits.heartbeat_interval).await;
                }
                Err(PeerError::Refused(refusal)) => {
                    if !self.handle_rejection(sending.header.to, &refusal) {
                        self.snapshot_refused(&diagnose_refusal(&refusal));
                    }
                    return Err("the follower rejected a part");
                }
                Err(error) => {
                    silences += 1;
                    if silences == SNAPSHOT_TRIES {
                        self.snapshot_refused(&diagnose(&error));
                        return Err("a part got no response");
                    }

                    // This part is sent again at the same size, so it gets more time. Only later parts can be smaller.
                    tried.timed_out(1, size, Duration::ZERO);
                    pace.timed_out(entries, size, Duration::ZERO);
                    tokio::time::sleep(RETRY_WAIT_MAX).await;
                }
            }
        }
    }

    /// Returns true if this snapshot is still wanted, and can arrive.
    fn is_sending(&self, core: &Core, snapshot: u64) -> bool {
        let progress = &core.progress[self.index];
        !self.is_over(&core.phase) && progress.is_sending(snapshot) && progress.is_reachable()
    }

    /// A snapshot is not accepted, for this reason. Logged once.
    fn snapshot_refused(&self, reason: &str) {
        let problem = format!("does not take a snapshot: it {reason}");
        if self.shared.core.lock().progress[self.index].snapshot_refused(problem.clone()) {
            tracing::warn!(follower = %self.url(), problem, "not brought up to date");
        }
    }
}

/// Returns true if a follower's store becomes the leader's with the entries that are newer than what it holds without gaps. It must hold no
/// write that the leader has given up, and the leader must have the tombstone of every delete that it lacks.
fn is_behind_only(Brought { state, highest_version }: Brought, core: &Core, store: &Store) -> bool {
    let is_inherited = || {
        core.findings
            .adopted
            .is_some_and(|found| found.data_epoch == state.data_epoch && highest_version <= found.through)
            && core
                .findings
                .additions
                .forgotten_through
                .is_some_and(|at_start| at_start <= state.applied_through)
    };
    (state.data_epoch == core.epoch || is_inherited()) && store.forgotten_through() <= state.applied_through
}

/// The next entries that are newer than version `above`, at most about `bytes_max`: at least one, if there is one. Reads the store in small
/// steps, because writes wait during each.
async fn newer_page(
    store: &Store,
    above: Version,
    mut after: Option<Key>,
    bytes_max: usize,
) -> Result<Vec<Entry>, &'static str> {
    let (mut page, mut bytes, half) = (Vec::new(), 0, bytes_max.div_ceil(2));
    while bytes < half {
        let step = store.snapshot_page(after.as_deref(), half.min(PAGE_BYTES_NEARBY));
        // Checked after the step, from which that tombstone would be missing.
        if store.forgotten_through() > above {
            return Err("the leader has forgotten a delete that the follower lacks");
        }
        let Some(last) = step.last() else { break };
        after = Some(last.key.clone());
        for entry in step.into_iter().filter(|entry| entry.version > above) {
            bytes += entry.size_bytes();
            page.push(entry);
        }
        yield_now().await;
    }
    Ok(page)
}

/// The next entries, until they reach `bytes_max`: at least one, if there is one.
fn next_page<'a>(entries: &mut impl Iterator<Item = &'a Entry>, bytes_max: usize) -> Vec<Entry> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    while bytes < bytes_max
        && let Some(entry) = entries.next()
    {
        bytes += entry.size_bytes();
        page.push(entry.clone());
    }
    page
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::store::{Change, Value};

    /// Keeps out a deleted key that stays at the follower, because its tombstone was dropped before the scan reached it.
    /// Shows Q2.
    #[tokio::test]
    async fn newer_entries_are_given_up_if_a_tombstone_among_them_is_dropped_meanwhile() {
        let store = Store::new();
        for (key, version) in [("a", 1), ("b", 2), ("c", 3)] {
            let change = Change::from((key != "c").then(|| Value::from_json_text("1")));
            store.apply(&Entry { key: key.into(), version, change });
        }
        assert_eq!(newer_page(&store, 2, None, 1).await.unwrap()[0].version, 3);
        let mut page = std::pin::pin!(newer_page(&store, 2, None, 1));
        assert!((&mut page).now_or_never().is_none());
        store.drop_tombstones(3);
        assert!(page.await.is_err());
    }
}
