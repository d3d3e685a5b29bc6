//! Checks that the settings leave enough time for the measured round trips and disk syncs. PURE.
//!
//! Heartbeats and entries may take as long as they need, but the settings limit elections. A candidate has
//! `ELECTION_TIMEOUT_MIN` for one round of vote requests, in which it and the voters each sync a vote. And openraft's
//! leader accepts writes only for `ELECTION_TIMEOUT_MAX` after it *sent* the last heartbeat that a majority answered,
//! which may be two round trips ago. Both settings are fixed when a node starts, so the node can only recommend other
//! values.

use std::time::Duration;

use crate::replication::raft::types::settings::Settings;
use crate::storage::CommitStats;

/// The recommended settings, in percent of the measured times.
const MARGIN_PERCENT: u32 = 150;
/// Recommended values are multiples of this.
const STEP: Duration = Duration::from_millis(50);
/// The shortest heartbeat interval that is recommended.
const HEARTBEAT_MIN: Duration = Duration::from_millis(50);

/// Commits after which a disk is judged by its slowest ones.
const COMMITS_JUDGED_MIN: u64 = 100;
/// Recent commits after which it is judged by their median.
const RECENT_JUDGED_MIN: usize = 8;

/// The 99th percentile of the time for a commit, or the median of the newest ones if that is longer. Zero until there were enough
/// commits.
pub(crate) fn sync_time(stats: &CommitStats) -> Duration {
    // The 99th percentile of fewer commits is the slowest one.
    let summary = stats.commit.summary().filter(|_| stats.commit.count() >= COMMITS_JUDGED_MIN);
    let slowest = summary.map_or_default(|summary| Duration::from_secs_f64(summary.p99_us / 1e6));
    let median = stats.recent_median().filter(|_| stats.recent.len() >= RECENT_JUDGED_MIN);
    slowest.max(median.unwrap_or_default())
}

/// The round trip from which the settings leave too little time for an election, a leader's lease or a forwarded write.
pub(crate) fn round_trip_max(settings: &Settings, sync: Duration) -> Duration {
    let election = settings.member.election_timeout_min.saturating_sub(2 * sync);
    let lease = settings.member.election_timeout_max.saturating_sub(settings.limits.heartbeat_interval) / 2;
    let write = (settings.limits.write_timeout / 2).saturating_sub(sync);
    election.min(lease).min(write)
}

/// Returns the settings to use instead, as a sentence, if the current ones leave too little time.
pub(crate) fn advice(settings: &Settings, round_trip: Duration, sync: Duration) -> Option<String> {
    let election = round_trip + 2 * sync;
    let lease = 2 * round_trip + settings.limits.heartbeat_interval;
    // A write at a follower takes one round trip to the leader, and one from there to a majority.
    let write = 2 * round_trip + 2 * sync;
    if round_trip < round_trip_max(settings, sync) {
        return None;
    }
    // Half of the lease is enough for the minimum, because the maximum is at least twice as long.
    let min =
        round_up(election.max(lease / 2) * MARGIN_PERCENT / 100).max(settings.member.election_timeout_min);
    let max = (min * 2).max(settings.member.election_timeout_max);
    let heartbeat =
        round_up(min / 4).max(HEARTBEAT_MIN).min(settings.limits.heartbeat_interval.max(HEARTBEAT_MIN));
    // A write has to outlast an election, which begins up to twice ELECTION_TIMEOUT_MAX after the last contact.
    let write = round_up(4 * max + write).max(settings.limits.write_timeout);
    Some(format!(
        "a round trip to a majority takes {} and a sync up to {}: elections may fail and writes wait; set \
         HEARTBEAT_INTERVAL={} ELECTION_TIMEOUT_MIN={} ELECTION_TIMEOUT_MAX={} WRITE_TIMEOUT={} on all members and restart \
         them one by one",
        text(round_trip),
        text(sync),
        text(heartbeat),
        text(min),
        text(max),
        text(write)
    ))
}

fn round_up(duration: Duration) -> Duration {
    let steps = duration.as_micros().div_ceil(STEP.as_micros());
    STEP * u32::try_from(steps).unwrap_or(u32::MAX)
}

/// As a setting is written.
fn text(duration: Duration) -> String {
    format!("{}ms", duration.as_millis())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Limits, MemberConfig};

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn defaults() -> Settings {
        Settings {
            node_id: "n1".into(),
            member: MemberConfig::default(),
            limits: Limits { heartbeat_interval: ms(50), ..Limits::default() },
            restore: None,
        }
    }

    #[test]
    fn near_members_with_fast_disks_need_no_advice() {
        assert_eq!(advice(&defaults(), ms(1), ms(10)), None);
        assert_eq!(advice(&defaults(), ms(60), ms(20)), None);
    }

    #[test]
    fn a_long_way_or_a_slow_disk_says_what_to_set() {
        for (round_trip, sync) in [(150, 1), (400, 1), (1, 100), (1, 400), (300, 400)] {
            let said = advice(&defaults(), ms(round_trip), ms(sync));
            assert!(said.is_some_and(|said| said.contains("ELECTION_TIMEOUT_MIN=")), "{round_trip} {sync}");
        }
    }

    /// The recommended settings must be enough, and a node must start with them.
    #[test]
    fn the_advice_leaves_nothing_to_advise() {
        for (round_trip, sync) in [(150, 1), (400, 1), (1, 100), (1, 400), (300, 400), (60, 50), (2_000, 900)]
        {
            let said = advice(&defaults(), ms(round_trip), ms(sync)).unwrap();
            let setting = |name: &str| {
                let text = said.split(&format!("{name}=")).nth(1).unwrap().split(' ').next().unwrap();
                ms(text.trim_end_matches("ms").parse().unwrap())
            };
            let mut settings = defaults();
            settings.limits.heartbeat_interval = setting("HEARTBEAT_INTERVAL");
            settings.limits.write_timeout = setting("WRITE_TIMEOUT");
            settings.member.election_timeout_min = setting("ELECTION_TIMEOUT_MIN");
            settings.member.election_timeout_max = setting("ELECTION_TIMEOUT_MAX");
            assert!(settings.limits.heartbeat_interval < settings.member.election_timeout_min, "{said}");
            assert!(settings.member.election_timeout_min < settings.member.election_timeout_max, "{said}");
            assert_eq!(advice(&settings, ms(round_trip), ms(sync)), None, "{said}");
        }
    }
}
