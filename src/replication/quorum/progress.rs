//! A follower as its leader knows it: the state machine of a link. PURE.
//!
//! ```text
//!              promised                    begin_snapshot              snapshot_begun
//!   Unknown ──────────────▶ NeedsSnapshot ────────────────▶ Beginning ────────────────▶ Staging
//!      ▲                       ▲   ▲                            │ snapshot_failed          │ │
//!      │ restarted             │   └────────────────────────────┴──────────────────────────┘ │
//!      │ (from any state)      │ fell_behind                                                 │ installed
//!      └───────────────────    └──────────────────────── Complete ◀──────────────────────────┘
//! ```
//!
//! Entries are sent in *Staging* and *Complete* while the follower is up. They are not sent in *Beginning*: the leader
//! has chosen the version that the snapshot covers, and an entry above it that arrived before the snapshot's first part
//! would be acknowledged, and then discarded with the previous stage.
//!
//! Invariants: `held` has no meaning before *Staging*. Acknowledgements count (for quorums, reads, admission) only in
//! *Complete*, and then all at once.
//!
//! *Up* means that entries are accepted: the follower answers heartbeats (`reachable`), and entries sent to it do not
//! fail all the time (`failing`). Otherwise writes could wait for a follower that never acknowledges them. Entries are
//! sent as long as it is reachable, so that the leader notices when the failure ends.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::version_set::VersionSet;
use crate::replication::status::NodeState;
use crate::store::Version;
use crate::wire::{HeldState, Incarnation, PromiseReply};

/// The heartbeats whose round trips are kept.
const ROUND_TRIPS_KEPT: usize = 8;

/// The state of a link: see the drawing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkState {
    /// This start of the follower has not promised this epoch.
    Unknown,
    /// It has promised this epoch, but has no store in it that could be brought up to date.
    NeedsSnapshot,
    /// The beginning of a snapshot is under way.
    Beginning {
        /// The snapshot's number.
        snapshot: u64,
        /// The version it covers.
        through: Version,
    },
    /// The pages are under way, and live entries beside them.
    Staging {
        /// The snapshot's number.
        snapshot: u64,
    },
    /// It holds a whole store.
    Complete,
}

/// The store with which a follower has promised.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Brought {
    /// What a snapshot names to add to it.
    pub(crate) state: HeldState,
    /// It has no version above this one.
    pub(crate) highest_version: Version,
}

impl Brought {
    /// `None` from a blank follower.
    pub(crate) fn of(reply: &PromiseReply) -> Option<Brought> {
        let state = reply.complete.as_ref()?.held();
        Some(Brought { state, highest_version: reply.highest_version? })
    }
}

/// One follower, as the leader knows it.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    state: LinkState,
    incarnation: Option<Incarnation>,
    node_id: Option<Arc<str>>,
    held: VersionSet,
    /// Until a snapshot is installed or discarded.
    brought: Option<Brought>,
    /// The id of the data directory with which it promised last. It outlasts a restart, as the directory does.
    directory: Option<Incarnation>,
    synced: VersionSet,
    missed: u32,
    missed_max: u32,
    /// It answers heartbeats, and does not refuse them.
    reachable: bool,
    /// Entries are not accepted.
    failing: Option<Failing>,
    /// Why it would reject entries, as its last heartbeat says.
    stalled: Option<String>,
    session: u64,
    confirmed: u64,
    snapshots: u64,
    problem: Option<String>,
    // Kept apart from `problem`, which every answered heartbeat clears.
    snapshot_problem: Option<String>,
    last_contact: Option<Instant>,
    /// Newest first.
    round_trips: VecDeque<Duration>,
}

/// A failure that lasts: entries are not accepted.
#[derive(Clone, Debug)]
struct Failing {
    since: Instant,
    /// The problem has lasted so long that the follower counts as down.
    is_down: bool,
    problem: String,
}

impl Progress {
    /// A follower without any contact yet. It counts as down after `missed_max` missed heartbeats in a row.
    pub(crate) fn new(missed_max: u32) -> Progress {
        Progress {
            state: LinkState::Unknown,
            incarnation: None,
            node_id: None,
            held: VersionSet::default(),
            brought: None,
            directory: None,
            synced: VersionSet::default(),
            missed: 0,
            missed_max,
            reachable: false,
            failing: None,
            stalled: None,
            session: 0,
            confirmed: 0,
            snapshots: 0,
            problem: None,
            snapshot_problem: None,
            last_contact: None,
            round_trips: VecDeque::new(),
        }
    }

    /// The state of the link.
    pub(crate) fn state(&self) -> LinkState {
        self.state
    }

    /// The follower's incarnation, once known.
    pub(crate) fn incarnation(&self) -> Option<Incarnation> {
        self.incarnation
    }

    /// The follower's name, once known.
    pub(crate) fn node_id(&self) -> Option<&Arc<str>> {
        self.node_id.as_ref()
    }

    /// The versions that it has acknowledged. They count only if [`Progress::is_complete`].
    pub(crate) fn held(&self) -> &VersionSet {
        &self.held
    }

    /// The store that a snapshot may add to.
    pub(crate) fn brought(&self) -> Option<Brought> {
        self.brought
    }

    /// Records the store with which it has promised, or that it does not hold that one any more.
    pub(crate) fn set_brought(&mut self, brought: Option<Brought>) {
        // A late response to another promise must not bring it back.
        self.brought = brought.filter(|_| !self.is_complete());
    }

    /// The id of its data directory, if it has one.
    pub(crate) fn directory(&self) -> Option<Incarnation> {
        self.directory
    }

    /// Records the directory that it has named in a promise.
    pub(crate) fn set_directory(&mut self, directory: Option<Incarnation>) {
        self.directory = directory;
    }

    /// It has synced every version up to this one; `None` without a disk. It counts only if [`Progress::is_complete`].
    pub(crate) fn synced(&self) -> Option<Version> {
        self.on_disk().map(VersionSet::through)
    }

    /// All versions that it has synced, also above a gap; `None` without a disk.
    pub(crate) fn on_disk(&self) -> Option<&VersionSet> {
        self.directory.map(|_| &self.synced)
    }

    /// A later leader finds every version up to this one here, if it finds any data. Without a disk a restart leaves none.
    pub(crate) fn kept(&self) -> Version {
        self.synced().unwrap_or(self.held.through())
    }

    /// Records that it has synced every version up to `through`, and the ranges `above`. Returns whether that is new.
    pub(crate) fn note_synced(&mut self, through: Version, above: &[(Version, Version)]) -> bool {
        self.synced.extend(through, above) && self.directory.is_some()
    }

    /// Records how long a heartbeat took.
    pub(crate) fn note_round_trip(&mut self, took: Duration) {
        self.round_trips.truncate(ROUND_TRIPS_KEPT - 1);
        self.round_trips.push_front(took);
    }

    /// The shortest of the last heartbeats, which included no other waiting.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.round_trips.iter().min().copied()
    }

    /// Heartbeats missed in a row.
    pub(crate) fn missed(&self) -> u32 {
        self.missed
    }

    /// Returns true if it answers, and accepts entries.
    pub(crate) fn is_up(&self) -> bool {
        self.reachable
            && self.stalled.is_none()
            && !self.failing.as_ref().is_some_and(|failing| failing.is_down)
    }

    /// Returns true if it answers heartbeats: it may accept what is sent to it.
    pub(crate) fn is_reachable(&self) -> bool {
        self.reachable
    }

    /// Returns true if its acknowledgements count.
    pub(crate) fn is_complete(&self) -> bool {
        self.state == LinkState::Complete
    }

    /// Returns true if it counts for admission.
    pub(crate) fn is_serving(&self) -> bool {
        self.is_up() && self.is_complete()
    }

    /// Returns true if entries may be sent to it.
    pub(crate) fn is_streaming(&self) -> bool {
        self.reachable && matches!(self.state, LinkState::Staging { .. } | LinkState::Complete)
    }

    /// Changes whenever a link must check again what the follower lacks.
    pub(crate) fn session(&self) -> u64 {
        self.session
    }

    /// The highest round of confirmations it has answered.
    pub(crate) fn confirmed(&self) -> u64 {
        self.confirmed
    }

    /// Snapshots it has installed.
    pub(crate) fn snapshots(&self) -> u64 {
        self.snapshots
    }

    /// Why it is not used, or not brought up to date.
    pub(crate) fn problem(&self) -> Option<&str> {
        let failing = self.failing.as_ref().filter(|failing| failing.is_down);
        let text = failing.map(|failing| failing.problem.as_str()).or(self.problem.as_deref());
        text.or(self.stalled.as_deref()).or(self.snapshot_problem.as_deref())
    }

    /// The time of its last answer.
    pub(crate) fn last_contact(&self) -> Option<Instant> {
        self.last_contact
    }

    /// Records that it has answered at this time, whatever the answer was.
    pub(crate) fn record_contact(&mut self, now: Instant) {
        self.last_contact = Some(now);
    }

    /// Records that a snapshot was not accepted. Returns whether the reason is new.
    pub(crate) fn snapshot_refused(&mut self, problem: String) -> bool {
        let is_news = self.snapshot_problem.as_ref() != Some(&problem);
        self.snapshot_problem = Some(problem);
        is_news
    }

    /// Records that it refuses heartbeats or promises, so it cannot be used. Returns whether that is new.
    pub(crate) fn mark_unusable(&mut self, problem: String) -> bool {
        // It has responded, so nobody must take it for dead, and replace it: it may have the only copy of a write.
        self.missed = 0;
        let was_reachable = self.went_down();
        // `||` skips its right side, so the call that must always run is on the left.
        self.set_problem(problem) || was_reachable
    }

    /// Records why it does not answer, for people. Returns whether that is new.
    pub(crate) fn set_problem(&mut self, problem: String) -> bool {
        let is_news = self.problem.as_ref() != Some(&problem);
        self.problem = Some(problem);
        is_news
    }

    /// Records that entries were not accepted at `now`. The follower counts as down once that lasts for `down_after`
    /// without an acknowledgement in between, because a single failure may be caused by a pause of this leader's own
    /// process. Returns whether it is down now and was not before.
    pub(crate) fn entries_failed(&mut self, problem: String, now: Instant, down_after: Duration) -> bool {
        let was_up = self.is_up();
        let failing = self.failing.get_or_insert_with(|| Failing {
            since: now,
            is_down: false,
            problem: String::new(),
        });
        failing.problem = problem;
        failing.is_down |= now.saturating_duration_since(failing.since) >= down_after;
        was_up && failing.is_down
    }

    /// Records why it would reject entries, or that it would not. Returns whether one has turned into the other.
    pub(crate) fn set_stalled(&mut self, problem: Option<String>) -> bool {
        std::mem::replace(&mut self.stalled, problem).is_some() != self.stalled.is_some()
    }

    /// Records that it has acknowledged entries.
    pub(crate) fn entries_accepted(&mut self) {
        self.failing = None;
    }

    /// The follower's state as `/health` shows it: it is catching up while it answers and is not complete.
    pub(crate) fn node_state(&self) -> NodeState {
        match () {
            () if !self.is_up() => NodeState::Down,
            () if self.is_complete() => NodeState::Up,
            () => NodeState::CatchingUp,
        }
    }

    /// Records that this start of the follower has promised the leader's epoch.
    pub(crate) fn promised(&mut self, incarnation: Incarnation, node_id: String) {
        if self.incarnation != Some(incarnation) {
            self.restarted();
            self.incarnation = Some(incarnation);
        }
        self.node_id = Some(node_id.into());
        // Several promises may be in flight. A later answer of the same start must not undo what the first one began.
        if self.state == LinkState::Unknown {
            self.state = LinkState::NeedsSnapshot;
        }
        self.alive();
    }

    /// Records that the follower has restarted, and has forgotten everything.
    pub(crate) fn restarted(&mut self) {
        self.state = LinkState::Unknown;
        self.incarnation = None;
        self.held = VersionSet::default();
        self.synced = VersionSet::default();
        self.confirmed = 0;
        self.brought = None;
        self.failing = None;
        self.stalled = None;
        self.snapshot_problem = None;
        self.session += 1;
    }

    /// It has answered.
    pub(crate) fn alive(&mut self) {
        self.missed = 0;
        self.problem = None;
        if !self.reachable {
            self.reachable = true;
            // It is unknown whether messages that were under way when it went down have arrived.
            self.session += 1;
        }
    }

    /// Records a heartbeat interval without an answer. Returns whether the follower counts as down now.
    pub(crate) fn note_missed(&mut self) -> bool {
        self.missed = self.missed.saturating_add(1);
        self.missed >= self.missed_max && self.went_down()
    }

    /// Records that it has not answered for long enough to count as down. Returns whether it was reachable.
    pub(crate) fn went_down(&mut self) -> bool {
        std::mem::replace(&mut self.reachable, false)
    }

    /// Records the answer to a heartbeat that was sent when `round` rounds of confirmation had been requested.
    pub(crate) fn confirm(&mut self, round: u64) {
        // Several heartbeats are in flight, and their answers may overtake one another.
        self.confirmed = self.confirmed.max(round);
    }

    /// Records that the entries it lacks are no longer in the backlog.
    pub(crate) fn fell_behind(&mut self) {
        self.state = LinkState::NeedsSnapshot;
        self.session += 1;
    }

    /// Begins a snapshot that covers `through`. No entry above it has been sent that this stage could lack.
    pub(crate) fn begin_snapshot(&mut self, snapshot: u64, through: Version) {
        assert_eq!(self.state, LinkState::NeedsSnapshot, "Q6: a snapshot begins where none is needed");
        assert!(self.incarnation.is_some(), "Q3: a snapshot for a follower that has promised nothing");
        self.state = LinkState::Beginning { snapshot, through };
    }

    /// Records that the follower stages the snapshot, so entries may be sent.
    pub(crate) fn snapshot_begun(&mut self, snapshot: u64) -> bool {
        match self.state {
            LinkState::Beginning { snapshot: current, through } if current == snapshot => {
                self.state = LinkState::Staging { snapshot };
                // Acknowledgements of earlier batches may still arrive. They credit the follower with nothing that the
                // stage lacks: no version above `through` was handed out before this.
                self.held = VersionSet::through_only(through);
                self.session += 1;
                true
            }
            _ => false,
        }
    }

    /// Returns true if `snapshot` is still the one that is being sent.
    pub(crate) fn is_sending(&self, snapshot: u64) -> bool {
        match self.state {
            LinkState::Beginning { snapshot: current, .. } | LinkState::Staging { snapshot: current } => {
                current == snapshot
            }
            _ => false,
        }
    }

    /// Records that it did not arrive completely, and another one is needed.
    pub(crate) fn snapshot_failed(&mut self, snapshot: u64) {
        // If the follower has restarted meanwhile, the state must stay Unknown: the new start has promised nothing yet.
        if self.is_sending(snapshot) {
            self.state = LinkState::NeedsSnapshot;
        }
    }

    /// Records that the follower has installed it. From now on everything that it holds counts.
    pub(crate) fn installed(&mut self, snapshot: u64) -> bool {
        // The follower may have restarted or fallen behind again while the answer to the last part was under way.
        if self.state != (LinkState::Staging { snapshot }) {
            return false;
        }
        assert!(self.incarnation.is_some(), "Q3: a snapshot was installed by nobody");
        self.state = LinkState::Complete;
        self.brought = None;
        self.snapshot_problem = None;
        self.snapshots += 1;
        true
    }

    /// Records that it holds `version`. Returns whether that is new.
    pub(crate) fn acked(&mut self, version: Version) -> bool {
        self.held.insert(version)
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = self.node_id.as_deref().unwrap_or("?");
        write!(
            f,
            "{node} {} {:?} held={}+{}",
            self.node_state(),
            self.state,
            self.held.through(),
            self.held.ranges()
        )
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn complete() -> Progress {
        let mut progress = Progress::new(3);
        progress.promised(Incarnation(1), "f".into());
        progress.begin_snapshot(1, 10);
        assert!(progress.snapshot_begun(1));
        assert!(progress.installed(1));
        progress
    }

    /// Shows Q6.
    #[test]
    fn acknowledgements_count_only_once_the_snapshot_is_installed() {
        let mut progress = Progress::new(3);
        progress.promised(Incarnation(1), "f".into());
        assert!(!progress.is_streaming(), "no snapshot, no entries");
        progress.begin_snapshot(1, 10);
        assert!(!progress.is_streaming(), "entries above 10 would be lost with the stage before");
        progress.snapshot_begun(1);
        assert!(progress.is_streaming() && !progress.is_serving());
        progress.acked(12);
        progress.installed(1);
        assert!(progress.is_serving());
        assert!(progress.held().contains(12) && !progress.held().contains(11));
    }

    /// Shows Q3.
    #[test]
    fn another_incarnation_starts_from_nothing() {
        let mut progress = complete();
        progress.confirm(7);
        progress.promised(Incarnation(2), "f".into());
        assert_eq!(
            (progress.state(), progress.held().through(), progress.confirmed()),
            (LinkState::NeedsSnapshot, 0, 0)
        );
    }

    #[test]
    fn the_same_incarnation_promising_again_keeps_what_it_holds() {
        let mut progress = complete();
        progress.promised(Incarnation(1), "f".into());
        assert!(progress.is_complete());
    }

    /// Shows Q16.
    #[test]
    fn missed_heartbeats_in_a_row_make_a_follower_down() {
        let mut progress = complete();
        assert!(!progress.note_missed() && !progress.note_missed());
        progress.alive();
        assert!(!progress.note_missed() && !progress.note_missed());
        assert!(progress.note_missed());
        assert_eq!(progress.node_state(), NodeState::Down);
        assert!(!progress.note_missed(), "down is reported once");
        let session = progress.session();
        progress.alive();
        assert!(progress.is_serving() && progress.session() > session);
    }

    /// Shows Q16.
    #[test]
    fn one_that_refuses_heartbeats_is_down_at_once_and_says_why() {
        let mut progress = complete();
        assert!(progress.mark_unusable("another token".into()));
        assert!(!progress.mark_unusable("another token".into()), "said once");
        assert!(progress.mark_unusable("another protocol".into()), "another reason is news");
        assert!(progress.mark_unusable("another token".into()));
        assert!(!progress.is_serving() && !progress.is_streaming());
        assert_eq!((progress.node_state(), progress.problem()), (NodeState::Down, Some("another token")));
        progress.alive();
        assert_eq!((progress.node_state(), progress.problem()), (NodeState::Up, None));
    }

    /// Shows Q16.
    #[test]
    fn one_that_answers_heartbeats_and_takes_no_entries_is_down() {
        let (now, down_after) = (Instant::now(), Duration::from_millis(500));
        let mut progress = complete();
        assert!(!progress.entries_failed("too large".into(), now, down_after), "once may be chance");
        progress.alive();
        assert!(progress.entries_failed("too large".into(), now + down_after, down_after));
        assert!(!progress.entries_failed("too large".into(), now + down_after, down_after), "said once");
        progress.alive();
        assert!(!progress.is_serving(), "heartbeats alone do not make it up");
        assert_eq!((progress.node_state(), progress.problem()), (NodeState::Down, Some("too large")));
        assert!(progress.is_streaming(), "or nobody would notice that it takes entries again");
        progress.entries_accepted();
        assert_eq!((progress.node_state(), progress.problem()), (NodeState::Up, None));
        assert!(!progress.entries_failed("lost".into(), now + 3 * down_after, down_after));
    }

    #[test]
    fn another_start_of_it_has_not_failed_yet() {
        let now = Instant::now();
        let mut progress = complete();
        assert!(progress.entries_failed("too large".into(), now, Duration::ZERO));
        progress.promised(Incarnation(2), "f".into());
        assert_eq!((progress.node_state(), progress.problem()), (NodeState::CatchingUp, None));
    }

    #[derive(Clone, Debug)]
    enum Event {
        Promised(u64),
        Restarted,
        Alive,
        Missed,
        Refuses,
        EntriesFailed,
        FellBehind,
        Begin,
        Begun(u64),
        Failed(u64),
        Installed(u64),
        Acked(u64),
    }

    fn event() -> impl Strategy<Value = Event> {
        prop_oneof![
            1 => (1u64..3).prop_map(Event::Promised),
            1 => Just(Event::Restarted),
            1 => Just(Event::Alive),
            1 => Just(Event::Missed),
            1 => Just(Event::Refuses),
            1 => Just(Event::EntriesFailed),
            1 => Just(Event::FellBehind),
            3 => Just(Event::Begin),
            3 => (0u64..4).prop_map(Event::Begun),
            1 => (0u64..4).prop_map(Event::Failed),
            3 => (0u64..4).prop_map(Event::Installed),
            3 => (1u64..30).prop_map(Event::Acked),
        ]
    }

    proptest! {
        /// Late and lost answers in any order never make a follower count that has not installed a snapshot since
        /// it last started over.
        /// Shows Q6.
        #[test]
        fn it_is_complete_only_through_a_whole_snapshot(events in proptest::collection::vec(event(), 0..60)) {
            let (mut progress, mut number, mut begun, mut installed) = (Progress::new(2), 0u64, None, false);
            for event in events {
                match event {
                    Event::Promised(incarnation) => {
                        if progress.incarnation() != Some(Incarnation(incarnation)) { installed = false; }
                        progress.promised(Incarnation(incarnation), "f".into());
                    }
                    Event::Restarted => { progress.restarted(); installed = false; }
                    Event::Alive => progress.alive(),
                    Event::Missed => { progress.note_missed(); }
                    Event::Refuses => { progress.mark_unusable("no".into()); }
                    Event::EntriesFailed => {
                        progress.entries_failed("no".into(), Instant::now(), Duration::ZERO);
                        prop_assert!(!progress.is_serving());
                    }
                    Event::FellBehind if progress.is_complete() => { progress.fell_behind(); installed = false; }
                    Event::FellBehind => {}
                    Event::Begin if progress.state() == LinkState::NeedsSnapshot => {
                        number += 1;
                        progress.begin_snapshot(number, number * 5);
                    }
                    Event::Begin => {}
                    Event::Begun(back) => {
                        let snapshot = number.saturating_sub(back);
                        if progress.snapshot_begun(snapshot) {
                            prop_assert_eq!(snapshot, number);
                            prop_assert_eq!(progress.held().through(), number * 5);
                            begun = Some(snapshot);
                        }
                    }
                    Event::Failed(back) => progress.snapshot_failed(number.saturating_sub(back)),
                    Event::Installed(back) => {
                        let snapshot = number.saturating_sub(back);
                        if progress.installed(snapshot) {
                            prop_assert_eq!(begun, Some(snapshot));
                            installed = true;
                        }
                    }
                    Event::Acked(version) => { if progress.is_streaming() { progress.acked(version); } }
                }
                prop_assert_eq!(progress.is_complete(), installed, "{}", progress);
            }
        }
    }
}
