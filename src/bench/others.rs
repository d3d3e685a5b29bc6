//! The CPU time that other processes take during a run: with much of it, the figures describe the machine's queues and not the
//! cluster.

use std::fs;
use std::time::Duration;

use super::cost::{TICK, cpu_of, own_cpu};

/// With a larger share of all cores the figures are spoiled: a quarter of a core, of two.
pub(super) const SHARE_MAX: f64 = 0.125;

/// The shortest time over which ticks of 10 ms give a useful share.
const SAMPLE_TIME: Duration = Duration::from_millis(250);
/// Samples in one pause of the load.
const SAMPLES_MAX: usize = 6;

/// CPU time since the machine started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CpuClocks {
    /// Of all cores, idle or not.
    all: Duration,
    /// Without idle time, but with what a hypervisor has taken.
    busy: Duration,
    /// Of this process and the nodes.
    ours: Duration,
}

impl CpuClocks {
    /// `None` if `/proc` does not tell.
    pub(super) fn read(nodes: &[u32]) -> Option<CpuClocks> {
        CpuClocks::parse(&fs::read_to_string("/proc/stat").ok()?, own_cpu() + cpu_of(nodes)?)
    }

    /// Reads the first line of `/proc/stat`. Its fourth and fifth figures are idle time, and those from the ninth repeat others.
    fn parse(stat: &str, ours: Duration) -> Option<CpuClocks> {
        let figures = stat.lines().next()?.strip_prefix("cpu ")?.split_ascii_whitespace().take(8);
        let time = |ticks: &str| {
            Some(Duration::from_millis(ticks.parse::<u64>().ok()?.checked_mul(TICK.as_millis() as u64)?))
        };
        let times: Vec<Duration> = figures.map(time).collect::<Option<_>>()?;
        let all: Duration = times.iter().sum();
        Some(CpuClocks { all, busy: all - times.get(3..5)?.iter().sum::<Duration>(), ours })
    }

    /// The share of all cores that others have used since `before`. `None` if that is too short a time.
    pub(super) fn share_since(self, before: CpuClocks) -> Option<f64> {
        let all = self.all.checked_sub(before.all).filter(|all| *all >= SAMPLE_TIME)?;
        let others = self.busy.checked_sub(before.busy)?.saturating_sub(self.ours.checked_sub(before.ours)?);
        Some(others.div_duration_f64(all).min(1.0))
    }
}

/// The share that others use during a pause of the load. Only then can nodes whose processes are unknown be told from others.
pub(super) async fn share_in_pause() -> Option<f64> {
    lasting_share(async || {
        let before = CpuClocks::read(&[])?;
        // A little longer, because the last tick may not be counted yet.
        tokio::time::sleep(SAMPLE_TIME + 2 * TICK).await;
        CpuClocks::read(&[])?.share_since(before)
    })
    .await
}

/// A burst can fill one sample, such as Docker's start of this container or its health checks of the nodes.
/// So a high share counts only if it lasts.
async fn lasting_share(mut sample: impl AsyncFnMut() -> Option<f64>) -> Option<f64> {
    let mut least = sample().await?;
    for _ in 1..SAMPLES_MAX {
        if least > SHARE_MAX {
            least = least.min(sample().await?);
        }
    }
    Some(least)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keeps out a warning on a machine that runs nothing but the cluster's health checks.
    #[tokio::test]
    async fn a_burst_does_not_count_but_a_lasting_load_does() {
        for (samples, expected) in [(&[0.9, 0.4, 0.05][..], 0.05), (&[0.9, 0.5, 0.6, 0.5, 0.7, 0.6], 0.5)] {
            let mut samples = samples.iter().copied();
            assert_eq!(lasting_share(async || samples.next()).await, Some(expected));
        }
    }

    #[test]
    fn others_are_what_is_neither_idle_nor_ours() {
        let clocks =
            |stat: &str, ours_ms: u64| CpuClocks::parse(stat, Duration::from_millis(ours_ms)).unwrap();
        let before = clocks("cpu  100 10 20 5000 300 3 2 5 70 70\ncpu0 1 1 1 1\n", 500);
        // Of 2 s, 0.5 s were idle, and 0.1 s were stolen.
        let after = "cpu  200 30 40 5040 310 3 2 15 99 99\n";
        assert_eq!(clocks(after, 1_500).share_since(before), Some(0.25));
        assert_eq!(clocks(after, 2_010).share_since(before), Some(0.0), "ticks are coarser than our clocks");
        assert_eq!(clocks("cpu  110 10 20 5000 300 3 2 5\n", 500).share_since(before), None);
        assert_eq!(CpuClocks::parse("cpu  1 2 3\n", Duration::ZERO), None);
        assert!(CpuClocks::read(&[]).is_some_and(|now| now.busy <= now.all));
    }
}
