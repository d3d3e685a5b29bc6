//! Collects rows: for a sample of all writes, when which follower had them. PURE: the time is an argument.
//!
//! ```text
//!   write ──Sampler──▶ open row ──delivered, once per follower──▶ settled row ──▶ predictions
//! ```
//!
//! A row is settled once it has its quorum, and every follower has acknowledged its write, and synced it if it is
//! a `disk` write, or is down. At the latest it is settled when no client would wait any more, and what has not
//! come by then counts as infinitely late. Until it has its quorum, a row counts as the write does: it takes a
//! follower that returns, and forgets one that restarts.
//!
//! Rows settle in the order of their writes. If the fast ones were taken first, the newest rows would lack
//! their slow acknowledgements, and slow followers would look fast. Only a row that waits for nothing but a
//! follower's return lets later ones pass.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::buckets::DurationBuckets;
use super::rows::{FollowerTimes, NEVER, Probe, Row};
use super::{micros, mix};
use crate::mode::{Durability, Mode};
use crate::store::Key;

/// The target for recorded writes per second. Above it, one write in k is recorded. A row costs the leader some microseconds, and
/// more of them would say little more: writes of the same moment share their messages.
const ROWS_PER_SECOND_MAX: f64 = 1_000.0;

/// The time for which writes are counted before k is chosen again. A burst is recorded whole for that long.
const RATE_WINDOW: Duration = Duration::from_millis(100);

/// Decides which writes are recorded. It is asked for every write, so it takes no lock and reads no clock.
#[derive(Debug)]
pub(crate) struct Sampler {
    /// One write in that many; 0: none.
    every: u64,
    counted: u64,
    window_began: Option<Instant>,
}

impl Sampler {
    /// A sampler that takes nothing if `is_on` is false.
    pub(crate) fn new(is_on: bool) -> Sampler {
        Sampler { every: u64::from(is_on), counted: 0, window_began: None }
    }

    /// Returns true if the write of `version` is recorded.
    pub(crate) fn takes(&mut self, version: u64, now: Instant) -> bool {
        if self.every == 0 {
            return false;
        }
        self.counted += 1;
        let elapsed = now.saturating_duration_since(*self.window_began.get_or_insert(now));
        if elapsed >= RATE_WINDOW {
            let rate = self.counted as f64 / elapsed.as_secs_f64();
            self.every = (rate / ROWS_PER_SECOND_MAX).ceil().max(1.0) as u64;
            (self.counted, self.window_began) = (0, Some(now));
        }
        // Hashed, not every k-th: if clients take turns, every k-th write could come from the same client.
        self.every == 1 || mix(version).is_multiple_of(self.every)
    }

    /// One write in that many is recorded now.
    pub(crate) fn every(&self) -> u64 {
        self.every
    }
}

/// A write whose row begins.
#[derive(Debug)]
pub(crate) struct NewRow {
    /// Its version.
    pub version: u64,
    /// Its key.
    pub key: Key,
    /// Bytes of its entry.
    pub bytes: usize,
    /// The time at which it arrived at the leader.
    pub arrived_at: Instant,
    /// Followers that it waits for.
    pub quorum: usize,
    /// The time for which it waits for them.
    pub timeout: Duration,
    /// The mode of the cluster.
    pub mode: Mode,
    /// Raft mode: when a majority had it on disk.
    pub committed_at: Option<Instant>,
    /// The names of all followers, in the order of their links.
    pub followers: Vec<Arc<str>>,
    /// See [`super::Observer::take_cycle_us`].
    pub cycle_us: Option<u64>,
    /// `None` unless it is a `disk` write in quorum mode.
    pub syncs: Option<AwaitedSyncs>,
}

/// The fsyncs that a `disk` write waits for.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AwaitedSyncs {
    /// The followers with a disk that are up, and have not synced it yet.
    pub followers: FollowerBits,
    /// A follower counts once it has synced the write, and every version up to this one.
    pub through: u64,
}

/// A recorded entry that has left for a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SentEntry {
    /// Its version.
    pub version: u64,
    /// The delay that was drawn for it.
    pub delay: Duration,
}

/// A message with entries, and its acknowledgement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ack {
    /// The follower, by its link.
    pub follower: usize,
    /// The number of the message.
    pub batch: u64,
    /// The time at which it left.
    pub sent_at: Instant,
    /// The time at which its acknowledgement arrived.
    pub acked_at: Instant,
}

/// A message that was acknowledged, with what it says about recorded writes.
#[derive(Debug)]
pub(crate) struct Delivery {
    /// The message.
    pub ack: Ack,
    /// The time from its arrival at the follower until its entries could be read there, as the follower says.
    pub applied_in: Duration,
    /// Its recorded entries.
    pub entries: Vec<SentEntry>,
}

/// A follower that has a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Acknowledgement {
    /// Its name.
    pub node_id: Arc<str>,
    /// The time from the write's arrival at the leader until the acknowledgement arrived there.
    pub after: Duration,
    /// The same until it reported the fsync of a `disk` write, if it has.
    pub synced_after: Option<Duration>,
}

/// A set of followers, by their links.
type FollowerBits = u64;

#[derive(Debug)]
struct OpenRow {
    row: Row,
    cycle_us: Option<u64>,
    arrived_at: Instant,
    /// No client waits any longer.
    given_up_at: Instant,
    /// Followers whose acknowledgement is still to come.
    awaited: FollowerBits,
    /// Followers whose acknowledgement was expected.
    serving: FollowerBits,
    syncs: AwaitedSyncs,
}

impl OpenRow {
    /// Returns true if the row shows all that its client waits for.
    fn has_quorum(&self) -> bool {
        let Row { followers, quorum, durability, .. } = &self.row;
        let acks = followers.iter().filter(|times| times.ack_us.is_some()).count();
        let syncs = followers.iter().filter(|times| times.synced_us.is_some()).count();
        acks >= *quorum && (*durability != Some(Durability::Disk) || syncs >= *quorum)
    }

    fn takes_ack(&self, follower: usize, now: Instant) -> bool {
        let is_needed = || self.row.followers[follower].ack_us.is_none() && !self.has_quorum();
        now <= self.given_up_at && (self.awaited & (1 << follower) != 0 || is_needed())
    }

    fn takes_sync(&self, follower: usize, now: Instant) -> bool {
        let is_missing =
            self.row.durability == Some(Durability::Disk) && self.row.followers[follower].synced_us.is_none();
        is_missing
            && now <= self.given_up_at
            && (self.syncs.followers & (1 << follower) != 0 || !self.has_quorum())
    }

    fn acked(&mut self, ack: &Ack, delay: Duration) {
        let since = |at: Instant| micros(at.saturating_duration_since(self.arrived_at));
        let times = &mut self.row.followers[ack.follower];
        if times.ack_us.is_none() {
            times.delay_us = micros(delay);
            times.sent_us = Some(since(ack.sent_at));
            times.ack_us = Some(since(ack.acked_at));
            times.batch = Some(ack.batch);
            // Until it is known when the write became visible there.
            self.awaited |= 1 << ack.follower;
        }
    }

    fn visible(&mut self, follower: usize, from: Instant, until: Instant) {
        if self.row.followers[follower].ack_us.is_none() {
            return;
        }
        let since = |at: Instant| micros(at.saturating_duration_since(self.arrived_at));
        let until_us = since(until);
        self.row.followers[follower].visible_us = Some([since(from).min(until_us), until_us]);
        self.awaited &= !(1 << follower);
    }
}

/// A row that waits for no follower any more.
#[derive(Debug)]
struct SettledRow {
    row: Arc<Row>,
    cycle_us: Option<u64>,
}

/// The rows of a leader: the newest settled ones, and those that are still open.
#[derive(Debug)]
pub(crate) struct RowRecorder {
    /// The arrival of the first recorded write: times of arrival count from here.
    began_at: Option<Instant>,
    /// The same limit for settled and for open rows.
    rows_max: usize,
    open: VecDeque<OpenRow>,
    settled: VecDeque<SettledRow>,
    acks: AckTimes,
}

/// Latencies of all recorded writes since the start, for `/metrics`.
#[derive(Debug, Default)]
pub(crate) struct AckTimes {
    /// The times that each quorum took, from 1.
    pub by_quorum: Vec<DurationBuckets>,
    /// The times that each follower took.
    pub by_follower: BTreeMap<Arc<str>, DurationBuckets>,
}

impl AckTimes {
    fn record(&mut self, row: &Row) {
        if self.by_quorum.len() < row.followers.len() {
            self.by_quorum.resize_with(row.followers.len(), DurationBuckets::default);
        }
        let latencies_us = row.latencies_us().into_iter().take_while(|latency_us| *latency_us != NEVER);
        for (buckets, latency_us) in self.by_quorum.iter().zip(latencies_us) {
            buckets.record(Duration::from_micros(latency_us));
        }
        for times in &row.followers {
            let Some(ack_us) = times.ack_us else { continue };
            let took = Duration::from_micros(ack_us);
            match self.by_follower.get(&times.node_id) {
                Some(buckets) => buckets.record(took),
                None => self.by_follower.entry(times.node_id.clone()).or_default().record(took),
            }
        }
    }
}

impl RowRecorder {
    /// A recorder without rows that keeps `rows_max` of them.
    pub(crate) fn new(rows_max: usize) -> RowRecorder {
        RowRecorder {
            began_at: None,
            rows_max,
            open: VecDeque::new(),
            settled: VecDeque::new(),
            acks: AckTimes::default(),
        }
    }

    /// Begins a row. `serving` are the followers that take entries now, for which it waits even beyond its quorum.
    /// Returns whether there is one: if too many rows are open, this one is left out.
    pub(crate) fn begin(&mut self, begun: NewRow, serving: FollowerBits) -> bool {
        self.settle(serving, begun.arrived_at);
        // In raft mode batches may overlap when the leader changes, and the outcomes of the later one may be handled first.
        let is_newest = self.open.back().is_none_or(|newest| newest.row.version < begun.version)
            && self.settled.back().is_none_or(|newest| newest.row.version < begun.version);
        if self.open.len() >= self.rows_max || !is_newest {
            return false;
        }
        let began_at = *self.began_at.get_or_insert(begun.arrived_at);
        let durability = if begun.syncs.is_some() { Durability::Disk } else { Durability::Memory };
        let row = Row {
            version: begun.version,
            key: begun.key,
            bytes: begun.bytes as u64,
            mode: begun.mode,
            durability: (begun.mode == Mode::Quorum).then_some(durability),
            arrived_us: micros(begun.arrived_at.saturating_duration_since(began_at)),
            quorum: begun.quorum,
            timeout_us: micros(begun.timeout),
            answered_us: None,
            commit_us: begun.committed_at.map(|at| micros(at.saturating_duration_since(begun.arrived_at))),
            followers: begun.followers.into_iter().map(FollowerTimes::never).collect(),
            probes: Vec::new(),
        };
        self.open.push_back(OpenRow {
            row,
            cycle_us: begun.cycle_us,
            arrived_at: begun.arrived_at,
            given_up_at: begun.arrived_at + begun.timeout,
            awaited: serving,
            serving,
            syncs: begun.syncs.unwrap_or_default(),
        });
        true
    }

    /// Records that a follower has acknowledged a message.
    pub(crate) fn delivered(&mut self, delivery: &Delivery) {
        let Delivery { ack, applied_in, entries } = delivery;
        // It cannot be read before it has arrived and was applied, nor after the acknowledgement has come back.
        let applied_at = ack.sent_at + *applied_in;
        for entry in entries {
            if let Some(open) = self.awaiting(entry.version, ack.follower, ack.acked_at) {
                open.acked(ack, entry.delay);
                open.visible(ack.follower, applied_at, ack.acked_at);
            }
        }
    }

    /// Records that a follower has acknowledged an entry, which left after this delay. Only the first acknowledgement counts.
    pub(crate) fn acked(&mut self, version: u64, ack: &Ack, delay: Duration) {
        if let Some(open) = self.awaiting(version, ack.follower, ack.acked_at) {
            open.acked(ack, delay);
        }
    }

    /// Records between which instants an entry that a follower has acknowledged became readable there. Nothing more is
    /// expected of it then.
    pub(crate) fn visible(&mut self, version: u64, follower: usize, from: Instant, until: Instant) {
        if let Some(open) = self.awaiting(version, follower, until) {
            open.visible(follower, from, until);
        }
    }

    /// Records that a follower has reported an fsync. `has_synced` takes the version of a `disk` write and its
    /// [`AwaitedSyncs::through`]. Nothing has changed for the versions up to `above`.
    pub(crate) fn synced(
        &mut self,
        follower: usize,
        above: u64,
        has_synced: impl Fn(u64, u64) -> bool,
        now: Instant,
    ) {
        let first = self.open.partition_point(|open| open.row.version <= above);
        for open in self.open.range_mut(first..) {
            if open.takes_sync(follower, now) && has_synced(open.row.version, open.syncs.through) {
                open.row.followers[follower].synced_us = Some(micros(now - open.arrived_at));
                open.syncs.followers &= !(1 << follower);
            }
        }
    }

    /// Records that a follower has installed a snapshot, which acknowledges each version that it `holds`.
    pub(crate) fn installed(&mut self, follower: usize, holds: impl Fn(u64) -> bool, now: Instant) {
        let ack = Ack { follower, batch: 0, sent_at: now, acked_at: now };
        for open in &mut self.open {
            if open.takes_ack(follower, now) && holds(open.row.version) {
                open.acked(&ack, Duration::ZERO);
                open.visible(follower, now, now);
            }
        }
    }

    /// Records that a follower has restarted, and so no longer counts for the writes that still wait.
    pub(crate) fn forget(&mut self, follower: usize, now: Instant) {
        for open in self.open.iter_mut().filter(|open| now <= open.given_up_at && !open.has_quorum()) {
            let times = &mut open.row.followers[follower];
            *times = FollowerTimes::never(times.node_id.clone());
        }
    }

    /// The index of a write's row among the open ones.
    fn open_index(&self, version: u64) -> Option<usize> {
        // Versions are in order, because rows begin in the order in which these are assigned.
        self.open.binary_search_by_key(&version, |open| open.row.version).ok()
    }

    /// The index of a write's row among the settled ones.
    fn settled_index(&self, version: u64) -> Option<usize> {
        self.settled.binary_search_by_key(&version, |settled| settled.row.version).ok()
    }

    /// The open row of a write, if it still waits for this follower at that time.
    fn awaiting(&mut self, version: u64, follower: usize, now: Instant) -> Option<&mut OpenRow> {
        let at = self.open_index(version)?;
        Some(&mut self.open[at]).filter(|open| open.takes_ack(follower, now))
    }

    /// Returns true if the row of this write is open.
    pub(crate) fn is_open(&self, version: u64) -> bool {
        self.open_index(version).is_some()
    }

    /// Settles the oldest rows, up to the first that still waits for a follower of `serving`.
    pub(crate) fn settle(&mut self, serving: FollowerBits, now: Instant) {
        // Writes that wait for a follower which is down must not keep all later ones from being recorded.
        let is_full = self.open.len() >= self.rows_max;
        let mut at = 0;
        while let Some(open) = self.open.get(at) {
            let is_awaited = now <= open.given_up_at;
            if is_awaited && (open.awaited | open.syncs.followers) & serving != 0 {
                break;
            }
            if is_awaited && !is_full && !open.has_quorum() {
                at += 1;
            } else if let Some(open) = self.open.remove(at) {
                self.keep(open);
            }
        }
    }

    fn keep(&mut self, OpenRow { row, cycle_us, .. }: OpenRow) {
        let answered_us = row.kth_ack_us(row.quorum).filter(|ack_us| *ack_us <= row.timeout_us);
        self.acks.record(&row);
        let at =
            self.settled.iter().rposition(|other| other.row.version < row.version).map_or(0, |at| at + 1);
        self.settled.insert(at, SettledRow { row: Arc::new(Row { answered_us, ..row }), cycle_us });
        if self.settled.len() > self.rows_max {
            self.settled.pop_front();
        }
    }

    /// The times that acknowledgements took, over all rows that have settled.
    pub(crate) fn ack_times(&self) -> &AckTimes {
        &self.acks
    }

    /// The settled rows, oldest first.
    pub(crate) fn settled(&self) -> Vec<Arc<Row>> {
        self.settled.iter().map(|settled| settled.row.clone()).collect()
    }

    /// The cycles of the settled rows.
    pub(crate) fn cycles_us(&self) -> Vec<Option<u64>> {
        self.settled.iter().map(|settled| settled.cycle_us).collect()
    }

    /// The row of a write, open or settled.
    pub(crate) fn row(&self, version: u64) -> Option<&Row> {
        match self.open_index(version) {
            Some(at) => Some(&self.open[at].row),
            None => Some(&self.settled[self.settled_index(version)?].row),
        }
    }

    /// The followers that have acknowledged a write so far, in the order in which they did.
    /// `None` if no row is kept of it.
    pub(crate) fn acknowledged_by(&self, version: u64) -> Option<Vec<Acknowledgement>> {
        let acks = self.row(version)?.followers.iter();
        let acks = acks.filter_map(|times| {
            Some(Acknowledgement {
                node_id: times.node_id.clone(),
                // The report of an fsync may overtake the acknowledgement, and says no less.
                after: Duration::from_micros(times.ack_us.into_iter().chain(times.synced_us).min()?),
                synced_after: times.synced_us.map(Duration::from_micros),
            })
        });
        let mut acks: Vec<_> = acks.collect();
        acks.sort_by_key(|ack| ack.after);
        Some(acks)
    }

    /// The key of a write whose row is kept, when it arrived, and the followers that were up then.
    pub(crate) fn target(&self, version: u64) -> Option<(Key, Instant, Vec<Arc<str>>)> {
        // The newest rows are open: this is asked as soon as the write is answered.
        let at = self.open_index(version)?;
        let OpenRow { row, arrived_at, serving, .. } = &self.open[at];
        let followers = row.followers.iter().enumerate().filter(|(nth, _)| serving & (1 << nth) != 0);
        let names = followers.map(|(_, times)| times.node_id.clone()).collect();
        Some((row.key.clone(), *arrived_at, names))
    }

    /// Adds a read that was made to find out whether a follower showed the write of `version` yet.
    pub(crate) fn probed(&mut self, version: u64, probe: Probe) {
        if let Some(at) = self.open_index(version) {
            self.open[at].row.probes.push(probe);
        } else if let Some(at) = self.settled_index(version) {
            // A few times a second: whoever reads the rows now keeps the old one.
            Arc::make_mut(&mut self.settled[at].row).probes.push(probe);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FOLLOWERS: usize = 3;
    const ALL: FollowerBits = 0b111;

    fn begin(rows: &mut RowRecorder, version: u64, arrived_at: Instant, serving: FollowerBits) -> bool {
        rows.begin(new_row(version, arrived_at), serving)
    }

    fn new_row(version: u64, arrived_at: Instant) -> NewRow {
        NewRow {
            version,
            key: "k".into(),
            bytes: 1,
            arrived_at,
            quorum: 2,
            timeout: Duration::from_secs(1),
            mode: Mode::Quorum,
            committed_at: None,
            followers: (0..FOLLOWERS).map(|nth| format!("f{nth}").into()).collect(),
            cycle_us: Some(version),
            syncs: None,
        }
    }

    fn delivery(follower: usize, versions: &[u64], sent_at: Instant, took: Duration) -> Delivery {
        let entries = versions.iter().map(|version| SentEntry { version: *version, delay: Duration::ZERO });
        let (batch, applied_in) = (versions[0], Duration::ZERO);
        let ack = Ack { follower, batch, sent_at, acked_at: sent_at + took };
        Delivery { ack, applied_in, entries: entries.collect() }
    }

    proptest! {
        /// Keeps out rows without their slow acknowledgements: slow followers would look fast.
        /// Shows Q19.
        #[test]
        fn rows_settle_in_order_with_all_their_acknowledgements(
            order in Just((0..30_u64 * FOLLOWERS as u64).collect::<Vec<_>>()).prop_shuffle(), down_after in 0usize..90,
        ) {
            let (mut rows, start) = (RowRecorder::new(100), Instant::now());
            (1..=30).for_each(|version| assert!(begin(&mut rows, version, start, ALL)));
            let mut acked = Vec::new();
            for (nth, message) in order.iter().enumerate() {
                let (version, follower) = (message / 3 + 1, (message % 3) as usize);
                // From some moment on the last follower is down.
                let serving = if nth >= down_after { 0b011 } else { ALL };
                if serving & (1 << follower) != 0 {
                    rows.delivered(&delivery(follower, &[version], start, Duration::from_micros(nth as u64)));
                    acked.push((version, follower));
                }
                rows.settle(serving, start);
                let settled = rows.settled();
                prop_assert!(settled.iter().map(|row| row.version).eq(1..=settled.len() as u64));
                for row in &settled {
                    let has = |follower| acked.contains(&(row.version, follower));
                    let complete = (0..FOLLOWERS).all(|follower| has(follower) || nth >= down_after && follower == 2);
                    prop_assert!(complete, "{row:?}");
                    let acks = row.followers.iter().filter(|times| times.ack_us.is_some()).count();
                    prop_assert_eq!(row.answered_us.is_some(), acks >= 2);
                }
            }
            prop_assert_eq!(rows.settled().len(), 30);
        }
    }

    #[test]
    fn a_follower_that_is_down_is_infinitely_late_and_stays_so() {
        let (mut rows, start) = (RowRecorder::new(10), Instant::now());
        begin(&mut rows, 7, start, 0b011);
        for follower in [0, 1] {
            rows.delivered(&delivery(follower, &[7], start, Duration::from_millis(2)));
        }
        rows.delivered(&delivery(2, &[7], start, Duration::from_millis(3)));
        rows.settle(ALL, start);
        assert_eq!(
            rows.settled()[0].followers.iter().map(|times| times.ack_us).collect::<Vec<_>>(),
            [Some(2_000), Some(2_000), None]
        );
        assert_eq!(rows.acknowledged_by(7).unwrap().len(), 2);
        assert_eq!(rows.acknowledged_by(8), None);
    }

    /// Keeps out a write that has succeeded, and whose row says that it has timed out.
    #[test]
    fn a_follower_that_returns_counts_while_the_quorum_is_missing() {
        let (mut rows, start) = (RowRecorder::new(10), Instant::now());
        let after = |ms: u64| start + Duration::from_millis(ms);
        let syncs = Some(AwaitedSyncs { followers: 0b011, through: 0 });
        rows.begin(NewRow { syncs, ..new_row(7, start) }, 0b011);
        rows.delivered(&delivery(0, &[7], start, Duration::from_millis(1)));
        rows.synced(0, 0, |_, _| true, after(2));
        rows.settle(0b001, after(3));

        rows.delivered(&delivery(2, &[7], start, Duration::from_millis(4)));
        rows.settle(0b101, after(4));
        rows.synced(2, 0, |_, _| true, after(5));
        rows.settle(0b101, after(5));
        let row = &rows.settled()[0];
        assert_eq!((row.answered_us, row.on_disk_us(2)), (Some(4_000), Some(5_000)));
    }

    /// Keeps out successful writes without a row for as long as an earlier one waits.
    #[test]
    fn a_row_that_waits_for_a_return_lets_later_ones_pass() {
        let (mut rows, start) = (RowRecorder::new(10), Instant::now());
        let versions = |rows: &RowRecorder| Vec::from_iter(rows.settled().iter().map(|row| row.version));
        begin(&mut rows, 6, start, ALL);
        rows.begin(NewRow { quorum: 3, ..new_row(7, start) }, ALL);
        begin(&mut rows, 8, start, ALL);
        for follower in [0, 1] {
            rows.delivered(&delivery(follower, &[6, 7, 8], start, Duration::from_millis(1)));
        }
        rows.settle(0b011, start);
        assert_eq!(versions(&rows), [6, 8]);

        rows.delivered(&delivery(2, &[7], start, Duration::from_millis(9)));
        rows.settle(ALL, start);
        assert_eq!((versions(&rows), rows.cycles_us()), (vec![6, 7, 8], vec![Some(6), Some(7), Some(8)]));
        assert_eq!(rows.row(7).unwrap().answered_us, Some(9_000));
    }

    /// Keeps out a row that counts what a follower has lost, and so ends before its write.
    #[test]
    fn a_follower_that_restarts_counts_from_its_snapshot_on() {
        let (mut rows, start) = (RowRecorder::new(10), Instant::now());
        let after = |ms: u64| start + Duration::from_millis(ms);
        for version in [7, 8] {
            begin(&mut rows, version, start, 0b011);
        }
        rows.delivered(&delivery(0, &[7], start, Duration::from_millis(1)));
        rows.delivered(&delivery(1, &[7, 8], start, Duration::from_millis(1)));

        rows.forget(1, after(2));
        rows.delivered(&delivery(0, &[8], start, Duration::from_millis(3)));
        rows.installed(1, |_| false, after(4));
        rows.installed(1, |_| true, after(9));
        rows.settle(ALL, after(9));
        let answered_us = Vec::from_iter(rows.settled().iter().map(|row| row.answered_us));
        assert_eq!(answered_us, [Some(1_000), Some(9_000)]);
    }

    /// Keeps out a recorder that stops because one acknowledgement never comes: its follower restarted before
    /// anybody noticed, and got the write with a snapshot.
    #[test]
    fn a_row_waits_no_longer_than_a_client() {
        let (mut rows, start) = (RowRecorder::new(10), Instant::now());
        begin(&mut rows, 1, start, ALL);
        [0, 1].iter().for_each(|f| rows.delivered(&delivery(*f, &[1], start, Duration::from_millis(2))));
        rows.settle(ALL, start + Duration::from_millis(999));
        assert_eq!(rows.settled().len(), 0);
        rows.delivered(&delivery(2, &[1], start, Duration::from_hours(1)));
        rows.settle(ALL, start + Duration::from_millis(1_001));
        let settled = rows.settled();
        assert_eq!((settled[0].answered_us, settled[0].followers[2].ack_us), (Some(2_000), None));
    }

    /// Keeps out a `disk` write whose row lacks its slow fsyncs, or waits for a follower that has no disk.
    #[test]
    fn the_row_of_a_disk_write_settles_with_the_last_fsync() {
        let mut rows = RowRecorder::new(10);
        let start = Instant::now();
        let after = |ms: u64| start + Duration::from_millis(ms);
        let syncs = Some(AwaitedSyncs { followers: 0b011, through: 4 });
        rows.begin(NewRow { syncs, ..new_row(7, start) }, ALL);

        rows.synced(0, 0, |version, through| (version, through) == (7, 4), after(1));
        assert_eq!(rows.acknowledged_by(7).unwrap().len(), 1, "the fsync has overtaken the acknowledgement");

        (0..FOLLOWERS).for_each(|nth| rows.delivered(&delivery(nth, &[7], start, Duration::from_millis(2))));
        rows.synced(1, 0, |_, _| false, after(3));
        rows.settle(ALL, after(3));
        assert_eq!(rows.settled().len(), 0);

        (0..FOLLOWERS).for_each(|nth| rows.synced(nth, 6, |_, _| true, after(9)));
        rows.settle(ALL, after(9));
        let synced_us = Vec::from_iter(rows.settled()[0].followers.iter().map(|times| times.synced_us));
        assert_eq!(synced_us, [Some(1_000), Some(9_000), None]);
    }

    #[test]
    fn no_more_rows_are_kept_than_allowed() {
        let (mut rows, start) = (RowRecorder::new(10), Instant::now());
        for version in 1..=100 {
            begin(&mut rows, version, start, ALL);
        }
        assert_eq!((rows.open.len(), rows.settled().len()), (10, 0), "all of them still wait");
        rows.settle(0, start);
        (101..=151).for_each(|version| assert!(begin(&mut rows, version, start, 0)));
        assert_eq!((rows.open.len(), rows.settled().len()), (1, 10));
        assert!(rows.settled().iter().map(|row| Some(row.version)).eq(rows.cycles_us()));
    }

    #[test]
    fn of_many_writes_about_as_many_are_recorded_as_allowed() {
        let (mut sampler, start) = (Sampler::new(true), Instant::now());
        let taken = |sampler: &mut Sampler, per_second: u64| {
            let at = |nth: u64| {
                start
                    + Duration::from_secs(per_second)
                    + Duration::from_nanos(nth * 1_000_000_000 / per_second)
            };
            (0..per_second).filter(|nth| sampler.takes(*nth, at(*nth))).count()
        };
        assert_eq!(taken(&mut sampler, 500), 500);
        let many = taken(&mut sampler, 100_000);
        // A tenth of the second passes before the rate is known.
        assert!((800..12_000).contains(&many), "{many}");
        assert!(!Sampler::new(false).takes(1, start));
    }
}
