//! How long a run takes, and the turns of one whose length nobody has named. Pure.
//!
//! A machine's speed drifts within seconds, by more than one quorum differs from the next. Short turns
//! spread that drift evenly over the quorums.

use std::time::Duration;

use super::load::RunLength;
use super::settings::{Settings, TimePlan};

/// The length of a turn, unless writes are too slow for it.
const TURN: Duration = Duration::from_millis(30);
/// Writes of each writer in a turn. During the last one, other writers are idle already.
const WRITES_PER_WRITER_MIN: u64 = 10;
/// Writes of each quorum, however long they take.
const WRITES_MIN: u64 = 100;
/// Compared with a write that takes this long, the machine's speed and a new connection do not matter.
pub(super) const SLOW_WRITE: Duration = Duration::from_millis(50);

impl TimePlan {
    /// Sets the length of a turn, its warm-up, and the least number of repetitions. A write of the `cases`
    /// that take turns needs `latency` on average.
    pub(super) fn apply(self, settings: &mut Settings, cases: usize, latency: Duration) {
        let writers = settings.writers as u64;
        let writes_in = |time: Duration| (time.div_duration_f64(latency) * writers as f64) as u64;
        let warmup = self.warmup_writes.unwrap_or(if latency < SLOW_WRITE { writers } else { 0 });
        let wanted = writes_in(TURN).max(WRITES_PER_WRITER_MIN * writers).max(warmup);
        let time = (self.total / cases as u32).saturating_sub(drain(settings, latency));
        let affordable = writes_in(time).saturating_sub(warmup).max(WRITES_MIN).max(writers);
        let writes = wanted.min(affordable);
        settings.length = RunLength::Requests(writes);
        (settings.warmup_writes, settings.repeats) = (warmup, WRITES_MIN.div_ceil(writes));
    }

    /// Returns true if one more repetition ends closer to the planned time than these have.
    pub(super) fn has_room(self, repeats: u64, elapsed: Duration) -> bool {
        elapsed + elapsed.div_f64(2.0 * repeats as f64) < self.total
    }
}

/// The time of all turns, if a write needs `latency` on average.
pub(super) fn expected_time(settings: &Settings, cases: usize, latency: Duration) -> Duration {
    let closed_s = |writes: u64| writes.div_ceil(settings.writers as u64) as f64 * latency.as_secs_f64();
    let measured_s = match (settings.length, settings.rate_per_s) {
        (RunLength::Duration(duration), _) => duration.as_secs_f64(),
        (RunLength::Requests(writes), None) => closed_s(writes),
        (RunLength::Requests(writes), Some(rate)) => closed_s(writes).max(writes as f64 / rate),
    };
    let turn_s = closed_s(settings.warmup_writes) + measured_s + drain(settings, latency).as_secs_f64();
    let all = Duration::try_from_secs_f64(turn_s * cases as f64 * settings.repeats as f64);
    all.unwrap_or(Duration::MAX).max(settings.time_plan.map_or_default(|plan| plan.total))
}

/// The time at the end of a turn in which the last writes reach the slowest follower.
fn drain(settings: &Settings, latency: Duration) -> Duration {
    settings.delay.map_or_default(|delay| delay.max.saturating_sub(latency / settings.writers as u32))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::ideal::Uniform;
    use crate::bench::report::sample;

    const PLAN: TimePlan = TimePlan { total: Duration::from_secs(20), warmup_writes: None };

    fn settings(writers: usize, latency: Duration) -> Settings {
        let delay = Some(Uniform { min: Duration::ZERO, max: 2 * latency });
        Settings { writers, delay, ..sample::report(Vec::new()).settings }
    }

    /// Keeps out a run of 21 hours with delays of a second.
    #[test]
    fn a_plan_exceeds_its_time_only_for_a_hundred_writes_of_each_quorum() {
        for writers in [1, 3, 10, 16, 1000] {
            for latency in [50, 1_000, 30_000, 500_000, 5_000_000].map(Duration::from_micros) {
                let mut settings = Settings { time_plan: Some(PLAN), ..settings(writers, latency) };
                PLAN.apply(&mut settings, 5, latency);
                let RunLength::Requests(writes) = settings.length else { panic!("{settings:?}") };
                assert!(writes * settings.repeats >= 100 && writes >= writers as u64, "{settings:?}");
                let needed = 5 * latency * (100u32.div_ceil(writers as u32) + 2);
                let expected = expected_time(&settings, 5, latency);
                assert!(expected <= needed.max(PLAN.total).mul_f64(1.4), "{expected:?} for {settings:?}");
            }
        }
    }

    #[test]
    fn turns_are_short_and_keep_a_named_warm_up() {
        let latency = Duration::from_millis(1);
        let mut settings = settings(1, latency);
        PLAN.apply(&mut settings, 5, latency);
        assert_eq!((settings.length, settings.warmup_writes), (RunLength::Requests(30), 1));
        TimePlan { warmup_writes: Some(300), ..PLAN }.apply(&mut settings, 5, latency);
        assert_eq!((settings.length, settings.warmup_writes), (RunLength::Requests(300), 300));
        assert!(PLAN.has_room(1, Duration::from_secs(13)) && !PLAN.has_room(1, Duration::from_secs(14)));
    }

    #[test]
    fn the_expected_time_follows_the_named_length() {
        let latency = Duration::from_millis(500);
        for (length, rate_per_s, seconds) in [
            (RunLength::Requests(100), None, 29),
            (RunLength::Requests(100), Some(1.0), 504),
            (RunLength::Duration(Duration::from_secs(10)), None, 54),
            (RunLength::Requests(u64::MAX), Some(0.001), u64::MAX),
        ] {
            let settings = Settings { length, rate_per_s, warmup_writes: 0, ..settings(10, latency) };
            assert_eq!(expected_time(&settings, 5, latency).as_secs(), seconds);
        }
    }
}
