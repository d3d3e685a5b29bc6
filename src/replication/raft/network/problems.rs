//! Records why members do not accept this node's messages, for `/health` and the log. Decides nothing.
//!
//! Heartbeats and entries are distinguished. A member that answers heartbeats but refuses all entries, because of a
//! limit or its disk, is not up.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::replication::raft::types::StorageId;
use crate::replication::status::diagnosis::diagnose;
use crate::wire::PeerError;

/// The kind of a message, by the members that can answer it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MessageKind {
    /// A heartbeat, or another message that every member can answer.
    Contact,
    /// Entries of the log.
    Entries,
}

#[derive(Default)]
struct Failures {
    contact: Option<String>,
    entries: Option<FailingEntries>,
    /// The term in which this node leads, and the time at which the oldest entries were sent that the member has not accepted in it.
    unaccepted_since: Option<(u64, Instant)>,
    /// When it last accepted entries.
    accepted_at: Option<Instant>,
}

/// Entries that are not accepted.
struct FailingEntries {
    since: Instant,
    /// For so long that the member is down.
    is_down: bool,
    problem: String,
}

/// The failures since each member last accepted something.
#[derive(Default)]
pub(crate) struct Problems(Mutex<HashMap<StorageId, Failures>>);

impl Problems {
    /// Records that entries are being sent to this member by the leader of `term`.
    pub(crate) fn sends_entries(&self, to: StorageId, term: u64) {
        let mut members = self.0.lock();
        let unaccepted = &mut members.entry(to).or_default().unaccepted_since;
        // Messages of an earlier term may have been cancelled.
        if unaccepted.is_none_or(|(of, _)| of != term) {
            *unaccepted = Some((term, Instant::now()));
        }
    }

    /// Records the outcome of a message to member `to`. Entries that fail for `down_after`, without a success in between,
    /// make it down.
    pub(crate) fn record<T>(
        &self,
        to: StorageId,
        sent: MessageKind,
        result: &Result<T, PeerError>,
        down_after: Duration,
    ) {
        let now = Instant::now();
        let mut members = self.0.lock();
        let failures = members.entry(to).or_default();
        match (sent, result) {
            (_, Ok(_)) => {
                failures.contact = None;
                if sent == MessageKind::Entries {
                    (failures.entries, failures.unaccepted_since) = (None, None);
                    failures.accepted_at = Some(now);
                }
            }
            (MessageKind::Contact, Err(error)) => failures.contact = Some(diagnose(error)),
            (MessageKind::Entries, Err(error)) => {
                let failing = failures.entries.get_or_insert_with(|| FailingEntries {
                    since: now,
                    is_down: false,
                    problem: String::new(),
                });
                failing.problem = diagnose(error);
                // This is never true for the first failure, which may be a single lost message.
                failing.is_down |= now.saturating_duration_since(failing.since) >= down_after;
            }
        }
    }

    /// Returns true if this member has accepted entries after that moment.
    pub(crate) fn has_accepted_since(&self, member: StorageId, since: Instant) -> bool {
        self.0.lock().get(&member).is_some_and(|failures| failures.accepted_at > Some(since))
    }

    /// Why this member did not accept the last message, if it did not.
    pub(crate) fn of(&self, member: StorageId) -> Option<String> {
        let members = self.0.lock();
        let failures = members.get(&member)?;
        failures.contact.clone().or_else(|| Some(failures.entries.as_ref()?.problem.clone()))
    }

    /// Returns true if this member is down because it accepts no entries: it refuses them, or has not confirmed any for `time_max`.
    pub(crate) fn accepts_no_entries(&self, member: StorageId, time_max: Duration) -> bool {
        let members = self.0.lock();
        members.get(&member).is_some_and(|failures| {
            failures.entries.as_ref().is_some_and(|failing| failing.is_down)
                || failures.unaccepted_since.is_some_and(|(_, since)| since.elapsed() > time_max)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed() -> Result<(), PeerError> {
        Err(PeerError::Garbled("status 413".into()))
    }

    const DOWN_AFTER: Duration = Duration::from_millis(250);

    #[tokio::test(start_paused = true)]
    async fn a_member_that_refuses_entries_is_named() {
        let problems = Problems::default();
        problems.record(1, MessageKind::Entries, &failed(), DOWN_AFTER);
        tokio::time::sleep(DOWN_AFTER).await;
        problems.record(1, MessageKind::Contact, &Ok(()), DOWN_AFTER);
        let refuses_entries = |member| problems.accepts_no_entries(member, Duration::MAX);
        assert!(!refuses_entries(1), "once may be chance");
        problems.record(1, MessageKind::Entries, &failed(), DOWN_AFTER);
        problems.record(1, MessageKind::Contact, &Ok(()), DOWN_AFTER);
        assert!(refuses_entries(1) && !refuses_entries(2));
        assert!(problems.of(1).is_some_and(|problem| problem.contains("413")));
        problems.record(1, MessageKind::Entries, &Ok(()), DOWN_AFTER);
        assert!(!refuses_entries(1));
        assert_eq!(problems.of(1), None);
    }

    /// Keeps out a member whose disk hangs and that counts as up, because large entries may be on their way for long.
    #[tokio::test(start_paused = true)]
    async fn a_member_that_confirms_no_entries_for_long_is_down() {
        let (problems, time_max) = (Problems::default(), Duration::from_secs(2));
        problems.sends_entries(1, 3);
        tokio::time::sleep(time_max).await;
        problems.record(1, MessageKind::Contact, &Ok(()), DOWN_AFTER);
        problems.sends_entries(1, 3);
        assert!(!problems.accepts_no_entries(1, time_max));
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert!(problems.accepts_no_entries(1, time_max));
        problems.record(1, MessageKind::Entries, &Ok(()), DOWN_AFTER);
        assert!(!problems.accepts_no_entries(1, time_max));
    }

    #[test]
    fn the_last_answer_counts_for_contact() {
        let problems = Problems::default();
        problems.record(1, MessageKind::Contact, &failed(), DOWN_AFTER);
        assert!(problems.of(1).is_some());
        problems.record(1, MessageKind::Contact, &Ok(()), DOWN_AFTER);
        assert_eq!(problems.of(1), None);
    }
}
