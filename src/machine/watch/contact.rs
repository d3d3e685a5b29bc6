//! Ends the watches of a node that is out of touch with a leader: to their readers, its silence would mean that nothing changes.
//!
//! Each mode says what being in touch means. Only a failure that lasts counts, so an election or a lost message ends no watch.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::Watches;
use crate::reason::Unavailable;

/// The shortest time between two checks of a node that is in touch.
const CONTACT_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Intervals for which every check must fail.
const CONTACT_INTERVALS_MAX: u32 = 3;
/// The time between two checks while watches are rejected: a node that is ready again must accept them.
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Paces the checks of one node, and draws the conclusion from them.
pub(crate) struct ContactMonitor {
    watches: Watches,
    interval: Duration,
    /// The start of the first check that failed since the last success.
    failing_since: Option<Instant>,
    has_interrupted: bool,
}

impl ContactMonitor {
    /// `timeout` is the time after which the mode takes a silent node for down.
    pub(crate) fn new(watches: Watches, timeout: Duration) -> ContactMonitor {
        let interval = timeout.max(CONTACT_INTERVAL_MIN);
        ContactMonitor { watches, interval, failing_since: None, has_interrupted: false }
    }

    /// The time between two checks.
    pub(crate) fn interval(&self) -> Duration {
        self.interval
    }

    /// Returns true if the next result matters to a reader: a watch is open, or new ones are rejected.
    pub(crate) fn has_readers(&self) -> bool {
        self.has_interrupted || self.watches.is_watched()
    }

    /// Runs a check, acts on its result, and waits until the next one is due.
    pub(crate) async fn observe(&mut self, check: impl Future<Output = Result<(), Unavailable>>) {
        let began = Instant::now();
        match (check.await, self.failing_since) {
            (Ok(()), _) => {
                self.failing_since = None;
                if std::mem::take(&mut self.has_interrupted) {
                    self.watches.resume();
                    tracing::info!("watches are accepted again");
                }
            }
            // One failure is never enough, however long it took: this process may have been paused.
            (Err(_), None) => self.failing_since = Some(began),
            (Err(_), Some(since)) if since.elapsed() < self.interval * CONTACT_INTERVALS_MAX => {}
            (Err(cause), Some(_)) => {
                if !std::mem::replace(&mut self.has_interrupted, true) {
                    tracing::info!(reason = %cause.reason, "watches are ended and rejected: {cause}");
                }
                self.watches.interrupt(&cause);
            }
        }
        sleep_until(began + if self.has_interrupted { RECHECK_INTERVAL } else { self.interval }).await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use futures::FutureExt;
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::config::Limits;
    use crate::machine::watch::{Filter, Watched};
    use crate::reason::Reason;

    fn failure() -> Result<(), Unavailable> {
        Err(Unavailable::new(Reason::NoLeader, "no leader"))
    }

    /// Shows G14.
    #[tokio::test(start_paused = true)]
    async fn only_a_lasting_failure_ends_watches() {
        let watches = Watches::new(&Limits::default());
        let open = || watches.enter().unwrap().open(Filter::Prefix("".into()), None).unwrap();
        let mut monitor = ContactMonitor::new(watches.clone(), Duration::ZERO);
        // One waits in the registry, and the other has not been read yet.
        let (mut live, mut unread) = (open(), open());
        assert!(live.next().now_or_never().is_none());

        monitor.observe(sleep(Duration::from_mins(1)).map(|()| failure())).await;
        for _ in 0..2 {
            monitor.observe(ready(Ok(()))).await;
            for _ in 0..CONTACT_INTERVALS_MAX {
                monitor.observe(ready(failure())).await;
            }
        }
        assert!(live.next().now_or_never().is_none() && watches.enter().is_ok());

        monitor.observe(ready(failure())).await;
        assert_eq!(watches.enter().err().map(|rejected| rejected.reason), Some(Reason::NoLeader));
        for watch in [&mut live, &mut unread] {
            std::assert_matches!(watch.next().await, Watched::Lagged);
            assert_eq!(watch.interruption().map(|cause| cause.reason), Some(Reason::NoLeader));
        }

        monitor.observe(ready(Ok(()))).await;
        assert!(timeout(Duration::from_secs(1), open().next()).await.is_err(), "it waits for changes");
    }
}
