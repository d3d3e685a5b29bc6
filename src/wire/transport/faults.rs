//! Faults by hand: messages to another node are held back, lost or cut off, as an operator who wants to see what happens says.
//!
//! [`Fault`] decides what happens to one message, and is pure. [`FaultyTransport`] does it to real messages.
//! Faults concern the messages that this node sends, and their answers.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::units::format_duration;
use crate::wire::{Payload, PeerError, PeerPath, PeerResponse, PeerUrl, Transport, Versions};

/// The direction that is cut off.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cut {
    /// Neither.
    #[default]
    None,
    /// Messages do not arrive there.
    To,
    /// They arrive, and their answers do not come back.
    From,
    /// Nothing passes.
    Both,
}

/// A fault in the messages to one node.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Fault {
    /// The time for which they are held back: uniform between the two.
    pub delay: Option<(Duration, Duration)>,
    /// The share of them that is lost, from 0 to 1.
    pub loss: f64,
    /// The direction that is cut off.
    pub cut: Cut,
}

/// The outcome of one message under the faults that are set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageOutcome {
    /// It is held back for so long.
    pub delay: Duration,
    /// It does not arrive.
    pub is_lost: bool,
    /// Its answer does not come back.
    pub is_reply_lost: bool,
}

impl Fault {
    /// Draws the fate of one message.
    pub fn draw(&self, rng: &mut fastrand::Rng) -> MessageOutcome {
        let delay = self.delay.map_or_default(|(min, max)| min + (max - min).mul_f64(rng.f64()));
        MessageOutcome {
            delay,
            is_lost: matches!(self.cut, Cut::To | Cut::Both) || rng.f64() < self.loss,
            is_reply_lost: matches!(self.cut, Cut::From | Cut::Both),
        }
    }
}

/// Says what becomes of the messages: they "are cut off", for example.
impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Fault { delay, loss, cut } = *self;
        let cut = match cut {
            Cut::None => None,
            Cut::To => Some("do not arrive".to_owned()),
            Cut::From => Some("arrive, but their responses do not come back".to_owned()),
            Cut::Both => Some("are cut off".to_owned()),
        };
        let delay = delay.map(|(min, max)| {
            format!("are held back for {} to {}", format_duration(min), format_duration(max))
        });
        let loss = (loss > 0.0).then(|| format!("are lost in {:.0} % of all cases", loss * 100.0));
        let parts: Vec<String> = [cut, delay, loss].into_iter().flatten().collect();
        f.write_str(&parts.join(", "))
    }
}

/// The faults in force, by address. Cheap to clone; clones share them.
#[derive(Clone, Default)]
pub struct Faults(Arc<FaultTable>);

#[derive(Default)]
struct FaultTable {
    by_url: Mutex<BTreeMap<PeerUrl, Fault>>,
    /// There are some: every message asks.
    has_any: AtomicBool,
    /// Changes when a fault is set or removed.
    changed: watch::Sender<()>,
}

impl Faults {
    /// Returns true if any fault is set.
    pub(crate) fn has_any(&self) -> bool {
        // Relaxed: a message that is sent at the same moment may miss a new fault.
        self.0.has_any.load(Ordering::Relaxed)
    }

    /// The fault of messages to this node, if there is one.
    pub fn of(&self, to: &PeerUrl) -> Option<Fault> {
        if !self.has_any() {
            return None;
        }
        self.0.by_url.lock().get(to).copied()
    }

    /// The same with a receiver that hears of every later change. Without a fault it costs a message no more than `of`.
    fn watched(&self, to: &PeerUrl) -> Option<(Fault, watch::Receiver<()>)> {
        if !self.has_any() {
            return None;
        }
        // Under the lock under which faults change, so that no change comes between the two.
        let by_url = self.0.by_url.lock();
        by_url.get(to).map(|fault| (*fault, self.0.changed.subscribe()))
    }

    /// Replaces the fault of messages to this node; `None`, or one without an effect, removes it.
    pub(crate) fn set(&self, to: &PeerUrl, fault: Option<Fault>) {
        let mut by_url = self.0.by_url.lock();
        match fault.filter(|fault| *fault != Fault::default()) {
            Some(fault) => by_url.insert(to.clone(), fault),
            None => by_url.remove(to),
        };
        self.0.has_any.store(!by_url.is_empty(), Ordering::Relaxed);
        self.0.changed.send_replace(());
    }

    /// Removes all of them.
    pub(crate) fn clear(&self) {
        self.0.by_url.lock().clear();
        self.0.has_any.store(false, Ordering::Relaxed);
        self.0.changed.send_replace(());
    }
}

/// A transport whose messages have faults.
pub(crate) struct FaultyTransport {
    inner: Arc<dyn Transport>,
    faults: Faults,
    /// Quorum mode delays entries, not messages, and does so itself.
    holds_back: bool,
}

impl FaultyTransport {
    /// Messages of `inner` with these faults; without their delays unless `holds_back`.
    pub(crate) fn new(inner: Arc<dyn Transport>, faults: Faults, holds_back: bool) -> FaultyTransport {
        FaultyTransport { inner, faults, holds_back }
    }
}

impl Transport for FaultyTransport {
    fn versions(&self) -> Versions {
        self.inner.versions()
    }

    fn post(
        &self,
        to: &PeerUrl,
        path: PeerPath,
        body: Payload,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<PeerResponse, PeerError>> {
        let Some((fault, mut changed)) = self.faults.watched(to) else {
            return self.inner.post(to, path, body, deadline);
        };
        let fate = fault.draw(&mut fastrand::Rng::new());
        let delay = if self.holds_back { fate.delay } else { Duration::ZERO };
        let (inner, to, gives_up_at) = (self.inner.clone(), to.clone(), Instant::now() + deadline);
        async move {
            // Even a sleep of zero ends only with the next millisecond.
            if !delay.is_zero() {
                sleep(delay).await;
            }
            // The sender of a lost message waits until its deadline. A change of the faults ends that, because it has nothing else
            // under way, and would not notice that the way is free again.
            if fate.is_lost {
                let _ = timeout_at(gives_up_at, changed.changed()).await;
                return Err(PeerError::NoResponse("an injected fault dropped the message".into()));
            }
            let answer = inner.post(&to, path, body, deadline).await;
            if fate.is_reply_lost {
                let _ = timeout_at(gives_up_at, changed.changed()).await;
                return Err(PeerError::NoResponse("an injected fault dropped the response".into()));
            }
            answer
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn fates_are_as_the_fault_says(seed in any::<u64>(), min_ms in 0u64..50, width_ms in 0u64..50, loss in 0.0f64..=1.0) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (min, max) = (Duration::from_millis(min_ms), Duration::from_millis(min_ms + width_ms));
            let fault = Fault { delay: Some((min, max)), loss, cut: Cut::None };
            let fates: Vec<MessageOutcome> = (0..1_000).map(|_| fault.draw(&mut rng)).collect();
            prop_assert!(fates.iter().all(|fate| (min..=max).contains(&fate.delay) && !fate.is_reply_lost));
            let lost = fates.iter().filter(|fate| fate.is_lost).count() as f64 / 1_000.0;
            // Five standard deviations of a share of 1,000.
            prop_assert!((lost - loss).abs() < 0.08, "{lost}, not {loss}");
            let cut = Fault { cut: Cut::From, ..Fault::default() }.draw(&mut rng);
            prop_assert_eq!((cut.is_lost, cut.is_reply_lost), (false, true));
        }
    }

    struct Echo;

    impl Transport for Echo {
        fn post(
            &self,
            _: &PeerUrl,
            _: PeerPath,
            body: Payload,
            _: Duration,
        ) -> BoxFuture<'static, Result<PeerResponse, PeerError>> {
            async { PeerResponse::read(true, 200, None, body.into_bytes()) }.boxed()
        }
    }

    /// Keeps out a link in quorum mode that is a millisecond slower than the fault says.
    #[tokio::test(start_paused = true)]
    async fn messages_are_held_back_only_by_their_own_delay() {
        let (faults, url) = (Faults::default(), PeerUrl::parse("f:1").unwrap());
        let (min, max) = (Duration::from_millis(5), Duration::from_millis(9));
        faults.set(&url, Some(Fault { delay: Some((min, max)), ..Fault::default() }));
        for (holds_back, least) in [(false, Duration::ZERO), (true, min)] {
            let transport = FaultyTransport::new(Arc::new(Echo), faults.clone(), holds_back);
            let began = Instant::now();
            let _ =
                transport.post(&url, PeerPath::Replicate, Payload::default(), Duration::from_secs(1)).await;
            let took = began.elapsed();
            assert!((least..=max).contains(&took) && (holds_back || took.is_zero()), "{took:?}");
        }
    }

    /// Keeps out a link that stays blocked after it was repaired.
    #[tokio::test(start_paused = true)]
    async fn a_lost_message_is_given_up_when_the_fault_is_removed() {
        let (faults, url) = (Faults::default(), PeerUrl::parse("f:1").unwrap());
        faults.set(&url, Some(Fault { cut: Cut::Both, ..Fault::default() }));
        let transport = FaultyTransport::new(Arc::new(Echo), faults.clone(), false);
        let began = Instant::now();
        let lost = transport.post(&url, PeerPath::Replicate, Payload::default(), Duration::from_secs(11));
        let (lost, ()) = tokio::join!(lost, async {
            sleep(Duration::from_secs(1)).await;
            faults.clear();
        });
        assert!(lost.is_err());
        assert!(began.elapsed() < Duration::from_secs(2), "{:?}", began.elapsed());
    }

    #[test]
    fn removed_faults_are_gone() {
        let (faults, url) = (Faults::default(), PeerUrl::parse("f:1").unwrap());
        faults.set(&url, Some(Fault { loss: 1.0, ..Fault::default() }));
        assert!(faults.of(&url).is_some());
        faults.set(&url, None);
        assert_eq!(faults.of(&url), None);
    }
}
