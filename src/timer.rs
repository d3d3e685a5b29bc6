//! Timers with microsecond precision, and their replacement in a simulation.
//!
//! `tokio::time::sleep` wakes on whole milliseconds, ten times the smallest delay a node injects (docs/architecture/2-quorum.md,
//! "The delay is real"). [`ExactTimers`] use Linux's timerfd; [`TokioTimers`] tokio's own clock, which a test can pause.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::FutureExt;
use futures::future::BoxFuture;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use tokio::io::unix::AsyncFd;
use tokio::time::Instant;

/// Milliseconds since 1970; 0 on a clock that is set before that, where epochs grow by their other rule.
pub(crate) fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Makes timers.
pub trait Timers: Send + Sync + 'static {
    /// One timer, for one task.
    fn timer(&self) -> Box<dyn Timer>;
}

/// Waits for an instant, as exactly as it can.
pub trait Timer: Send {
    /// Completes at `at`, or soon after. Cancelling it and asking again is fine.
    fn sleep_until(&mut self, at: Instant) -> BoxFuture<'_, ()>;
}

/// Timers on tokio's own clock: whole milliseconds, but under the control of a test that pauses time.
pub struct TokioTimers;

impl Timers for TokioTimers {
    fn timer(&self) -> Box<dyn Timer> {
        Box::new(TokioTimer)
    }
}

struct TokioTimer;

impl Timer for TokioTimer {
    fn sleep_until(&mut self, at: Instant) -> BoxFuture<'_, ()> {
        tokio::time::sleep_until(at).boxed()
    }
}

/// Timers on Linux's timerfd: a hundred microseconds take about 125 (docs/architecture/2-quorum.md, "The delay is real").
pub(crate) struct ExactTimers;

impl Timers for ExactTimers {
    fn timer(&self) -> Box<dyn Timer> {
        match ExactTimer::new() {
            Ok(timer) => Box::new(timer),
            Err(error) => {
                // For example because there are no file descriptors left. A late timer is better than none, but it must
                // be logged.
                tracing::warn!(%error, "no exact timer: injected delays will be whole milliseconds");
                Box::new(TokioTimer)
            }
        }
    }
}

/// Linux's timerfd: readable once its time is over.
pub(crate) struct TimerFd(OwnedFd);

impl TimerFd {
    /// A timer that is not set.
    pub(crate) fn new() -> io::Result<TimerFd> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        Ok(TimerFd(timerfd_create(TimerfdClockId::Monotonic, flags)?))
    }

    /// Sets it, whether or not it was set before. A duration of zero would disarm it: it would never fire.
    pub(crate) fn set(&self, duration: Duration) -> io::Result<()> {
        let value = Timespec {
            tv_sec: i64::try_from(duration.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: duration.subsec_nanos().into(),
        };
        let once = Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value: value };
        timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &once)?;
        Ok(())
    }
}

impl AsRawFd for TimerFd {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

struct ExactTimer {
    fd: AsyncFd<TimerFd>,
    /// The instant it was set to last: a task that was woken by something else may ask for it again.
    set_to: Option<Instant>,
}

impl ExactTimer {
    fn new() -> io::Result<ExactTimer> {
        // Its replacement is an `unsafe fn`. The deprecated function is unsound only for types that lie about the
        // descriptor they own, and `TimerFd` does not.
        #[expect(deprecated, reason = "sound for TimerFd, and without unsafe code")]
        let fd = AsyncFd::new(TimerFd::new()?)?;
        Ok(ExactTimer { fd, set_to: None })
    }

    fn set(&mut self, at: Instant, duration: Duration) -> io::Result<()> {
        if self.set_to == Some(at) {
            return Ok(());
        }
        self.fd.get_ref().set(duration)?;
        self.set_to = Some(at);
        Ok(())
    }

    /// Waits until it has fired at `at`. The descriptor is never read, which would take two system calls: each expiry is an event of its own
    /// for epoll, and the clock shows whether it is this one or that of a cancelled wait.
    async fn wait(&mut self, at: Instant) -> io::Result<()> {
        loop {
            self.fd.readable().await?.clear_ready();
            if Instant::now() >= at {
                return Ok(());
            }
        }
    }
}

impl Timer for ExactTimer {
    fn sleep_until(&mut self, at: Instant) -> BoxFuture<'_, ()> {
        async move {
            let duration = at.saturating_duration_since(Instant::now());
            // A timerfd set to zero is disarmed and would never fire.
            if duration.is_zero() {
                return;
            }
            let rung = match self.set(at, duration) {
                Ok(()) => self.wait(at).await,
                Err(error) => Err(error),
            };
            if let Err(error) = rung {
                tracing::warn!(%error, "the exact timer failed");
                tokio::time::sleep_until(at).await;
            }
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keeps out the millisecond wheel: `tokio::time::sleep(0.2 ms)` takes more than 1 ms.
    /// Shows Q17.
    #[tokio::test]
    async fn the_exact_timer_is_never_early_and_rarely_late() {
        let mut timer = ExactTimers.timer();
        let asked = Duration::from_micros(200);
        // A busy machine makes most wake-ups late, and the wheel all of them.
        let mut prompt = 0;
        for _ in 0..5_000 {
            let start = Instant::now();
            timer.sleep_until(start + asked).await;
            let real = start.elapsed();
            assert!(real >= asked, "early: {real:?}");
            prompt += usize::from(real < Duration::from_micros(900));
            if prompt == 20 {
                return;
            }
        }
        panic!("only {prompt} were not late");
    }

    #[tokio::test]
    async fn a_cancelled_wait_does_not_shorten_the_next() {
        let mut timer = ExactTimers.timer();
        let start = Instant::now();
        let mut short = timer.sleep_until(start + Duration::from_micros(500));
        assert!(futures::poll!(&mut short).is_pending());
        drop(short);
        let at = start + Duration::from_millis(5);
        timer.sleep_until(at).await;
        assert!(Instant::now() >= at);
    }
}
