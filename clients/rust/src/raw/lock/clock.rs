//! Time that passes while the machine is suspended too. `Instant` and tokio's timers stand still then, and a lock's TTL does not.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// A sleeper notices within this time that its machine was suspended.
const SLEEP_MAX: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    monotonic: Instant,
    with_suspend: Duration,
}

impl Moment {
    pub(crate) fn now() -> Moment {
        Moment { monotonic: Instant::now(), with_suspend: with_suspend() }
    }

    pub(crate) fn elapsed(self) -> Duration {
        self.monotonic.elapsed().max(with_suspend().saturating_sub(self.with_suspend))
    }

    /// Waits until this moment is `age` ago.
    pub(crate) async fn aged(self, age: Duration) {
        while let Some(left) = age.checked_sub(self.elapsed()).filter(|left| !left.is_zero()) {
            sleep(left.min(SLEEP_MAX)).await;
        }
    }

    /// As if the machine was suspended for this time, for the calling thread.
    #[cfg(test)]
    pub(crate) fn suspend(time: Duration) {
        SUSPENDED.set(SUSPENDED.get() + time);
    }
}

#[cfg(test)]
thread_local!(static SUSPENDED: std::cell::Cell<Duration> = const { std::cell::Cell::new(Duration::ZERO) });

fn with_suspend() -> Duration {
    #[cfg(target_os = "linux")]
    let now = Duration::try_from(rustix::time::clock_gettime(rustix::time::ClockId::Boottime));
    // If it is set forward, a lock counts as lost too early, which is safe.
    #[cfg(not(target_os = "linux"))]
    let now = std::time::UNIX_EPOCH.elapsed();
    #[cfg(test)]
    let now = now.map(|now| now + SUSPENDED.get());
    now.unwrap_or_default()
}
