//! The runtime of openraft: tokio, except for random numbers and the order in which waiting tasks are woken.
//!
//! openraft draws its election timeouts from its runtime. Here that is the thread's [`fastrand`] generator: random in
//! production, seeded in a simulation. Tokio's watch channel wakes the tasks that wait for a value in a random order;
//! [`WatchChannel`] wakes them in the order in which they began to wait. So a cluster on tokio's paused clock repeats
//! the same run from the same seed.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use openraft::OptionalSend;
use openraft::async_runtime::AsyncRuntime;
use openraft::async_runtime::watch::{self as contract, RecvError, SendError};
use openraft_rt_tokio::TokioRuntime;
use rand_core::TryRng;
use tokio::sync::{Notify, watch};

/// The runtime. Never built: openraft uses the functions only.
#[derive(Debug)]
pub struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = ThreadRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = WatchChannel;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        // In a box, so that tokio's code is not compiled again for each future.
        TokioRuntime::spawn(futures::FutureExt::boxed(future))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> ThreadRng {
        ThreadRng
    }

    fn new(threads: usize) -> Runtime {
        Runtime(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

/// Draws from the thread's generator.
pub struct ThreadRng;

impl TryRng for ThreadRng {
    type Error = !;

    fn try_next_u32(&mut self) -> Result<u32, !> {
        Ok(fastrand::u32(..))
    }

    fn try_next_u64(&mut self) -> Result<u64, !> {
        Ok(fastrand::u64(..))
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), !> {
        fastrand::fill(bytes);
        Ok(())
    }
}

/// A channel that holds one value and notifies of its changes. Tokio's channel holds the value; waiting is done here.
pub struct WatchChannel;

/// The tasks that wait for a change, woken in the order in which they began to wait.
#[derive(Clone, Default)]
struct Waiters(Arc<Notify>);

/// Wakes all of them when a sender is dropped, because it may have been the last.
#[derive(Clone)]
struct WakeAtEnd(Waiters);

impl Drop for WakeAtEnd {
    fn drop(&mut self) {
        self.0.0.notify_waiters();
    }
}

/// Sets the value.
pub struct WatchSender<T> {
    // Dropped before the waiting tasks are woken.
    value: watch::Sender<T>,
    end: WakeAtEnd,
}

/// Sees the value.
pub struct WatchReceiver<T> {
    value: watch::Receiver<T>,
    waiting: Waiters,
}

/// A channel that holds `init`.
pub(crate) fn channel<T>(init: T) -> (WatchSender<T>, WatchReceiver<T>) {
    let (sender, receiver) = watch::channel(init);
    let waiting = Waiters::default();
    (
        WatchSender { value: sender, end: WakeAtEnd(waiting.clone()) },
        WatchReceiver { value: receiver, waiting },
    )
}

impl<T> Clone for WatchSender<T> {
    fn clone(&self) -> WatchSender<T> {
        WatchSender { value: self.value.clone(), end: self.end.clone() }
    }
}

impl<T> Clone for WatchReceiver<T> {
    fn clone(&self) -> WatchReceiver<T> {
        WatchReceiver { value: self.value.clone(), waiting: self.waiting.clone() }
    }
}

impl contract::Watch for WatchChannel {
    type Sender<T: Send + Sync> = WatchSender<T>;
    type Receiver<T: Send + Sync> = WatchReceiver<T>;
    type Ref<'a, T: Send + 'a> = watch::Ref<'a, T>;

    fn channel<T: Send + Sync>(init: T) -> (WatchSender<T>, WatchReceiver<T>) {
        channel(init)
    }
}

impl<T: Send + Sync> contract::WatchSender<WatchChannel, T> for WatchSender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        self.value.send(value).map_err(|unsent| SendError(unsent.0))?;
        // The value changes first: a task that was woken before would see the old one, and sleep through the change.
        self.end.0.0.notify_waiters();
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let is_modified = self.value.send_if_modified(modify);
        if is_modified {
            self.end.0.0.notify_waiters();
        }
        is_modified
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.value.borrow()
    }

    fn subscribe(&self) -> WatchReceiver<T> {
        WatchReceiver { value: self.value.subscribe(), waiting: self.end.0.clone() }
    }
}

impl<T: Send + Sync> contract::WatchReceiver<WatchChannel, T> for WatchReceiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            // Registers before the check, so that no change is missed between the check and the wait.
            let mut woken = std::pin::pin!(self.waiting.0.notified());
            woken.as_mut().enable();
            if self.value.has_changed().unwrap_or(true) {
                // The value has changed, or there is no sender: in either case this returns at once.
                return self.value.changed().await.map_err(|_| RecvError(()));
            }
            // A dropped clone of the sender wakes the tasks as well, so the check is repeated after each wake-up.
            woken.await;
        }
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.value.borrow()
    }

    fn borrow_and_update(&mut self) -> watch::Ref<'_, T> {
        self.value.borrow_and_update()
    }
}

#[cfg(test)]
mod tests {
    use contract::WatchReceiver;
    use openraft_rt::testing::Suite;
    use parking_lot::Mutex;

    use super::*;

    #[test]
    fn openrafts_own_suite() {
        Suite::<Runtime>::test_all();
    }

    /// Keeps out tokio's lot: it wakes those who wait in another order each time.
    /// Shows R21.
    #[tokio::test(start_paused = true)]
    async fn those_who_wait_are_woken_in_the_order_in_which_they_came() {
        let (sender, receiver) = channel(0);
        let woken = Arc::new(Mutex::new(Vec::new()));
        let tasks = crate::tasks::Tasks::new();
        for nth in 0..32 {
            let (mut receiver, woken) = (receiver.clone(), woken.clone());
            tasks.spawn("waiter", async move {
                let changed = receiver.changed().await;
                woken.lock().push((nth, changed.is_ok()));
            });
        }
        tokio::task::yield_now().await;
        contract::WatchSender::send(&sender, 1).unwrap();
        assert!(tasks.join(Duration::from_secs(1)).await);
        assert_eq!(*woken.lock(), (0..32).map(|nth| (nth, true)).collect::<Vec<_>>());
        drop(sender);
        assert!(receiver.clone().changed().await.is_ok(), "the last value is seen before the end");
    }
}
