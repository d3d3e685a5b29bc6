//! Locks and elections. `raw::Contender` has the protocol.

use std::fmt;
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::raw::{Contender, LockValue, Moment};
use crate::{BoxFuture, Cause, Client, Compare, Consistency, Error, Result, TIME_MAX, Watch};

const TTL_DEFAULT: Duration = Duration::from_secs(10);
const UNRENEWED: &str = "it was not renewed in time";

/// The wish for a lock, which is pursued while it is awaited. If that future is dropped, it leaves the queue in the background.
#[derive(Debug)]
#[must_use = "it does nothing until it is awaited"]
pub struct Acquire<'a> {
    client: &'a Client,
    name: String,
    ttl: Duration,
    wait: Option<Duration>,
    holder: Option<String>,
}

/// A lock or a leadership, which a task renews. Dropping it releases it in the background.
#[derive(Debug)]
#[must_use = "dropping it releases it"]
pub struct Lock {
    token: u64,
    ttl: Duration,
    held: Compare,
    /// When it was last written. The task releases the lock when this is dropped.
    state: watch::Receiver<Result<Moment, Lost>>,
    task: JoinHandle<Result<(), Lost>>,
}

/// The end of a lock that was not released.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lost {
    /// For people.
    pub reason: String,
    /// Nobody else has the lock before, unless its key was deleted or overwritten.
    pub expires_at: std::time::Instant,
}

impl fmt::Display for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the lock is lost: {}", self.reason)
    }
}

impl std::error::Error for Lost {}

/// The holder of a lock or the winner of an election.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// What it has said about itself.
    pub value: String,
    /// New each time that the lock is acquired.
    pub id: String,
}

impl Leader {
    fn of(LockValue { holder, id }: LockValue) -> Leader {
        Leader { value: holder, id }
    }
}

/// Follows the leaders of an election.
#[derive(Debug)]
pub struct Observer {
    watch: Watch,
    last: Option<Leader>,
    /// `last` is the state at the start, which is not reported yet.
    is_new: bool,
}

impl Client {
    /// Acquires a lock. `name` is a key that has no other use. Waiters get it in the order in which they came.
    ///
    /// ```no_run
    /// # async fn work(token: u64) {}
    /// # async fn example(store: quorate_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let lock = store.lock("job").await?;
    /// tokio::select! {
    ///     () = work(lock.token()) => {}
    ///     lost = lock.lost() => return Err(lost.into()),
    /// }
    /// lock.release().await?;
    /// # Ok(()) }
    /// ```
    pub fn lock(&self, name: impl Into<String>) -> Acquire<'_> {
        Acquire { client: self, name: name.into(), ttl: TTL_DEFAULT, wait: None, holder: None }
    }

    /// Becomes the leader: a [lock](Client::lock) whose holder is `value`, such as the leader's address.
    pub fn elect(&self, name: impl Into<String>, value: impl Into<String>) -> Acquire<'_> {
        self.lock(name).holder(value)
    }

    /// The present holder of a lock or leader of an election. A key that holds other data has none.
    pub async fn leader(&self, name: &str) -> Result<Option<Leader>> {
        self.leader_with(name, self.consistency).await
    }

    /// The same, read with this consistency.
    pub async fn leader_with(&self, name: &str, consistency: Consistency) -> Result<Option<Leader>> {
        let entry = self.get(name).consistency(consistency).await?;
        Ok(entry.and_then(|entry| LockValue::parse(&entry.value)).map(Leader::of))
    }

    /// Follows an election for ever.
    pub async fn observe(&self, name: &str) -> Result<Observer> {
        let mut watch = self.watch(name).initial().await?;
        let last =
            watch.poll().await?.pop().and_then(|event| LockValue::parse(&event.value?)).map(Leader::of);
        Ok(Observer { watch, last, is_new: true })
    }
}

impl Observer {
    /// The present leader, if there is one, and then each new one; not their renewals. It is cancel safe.
    pub async fn next(&mut self) -> Result<Leader> {
        loop {
            if let Some(leader) = self.next_state().await? {
                return Ok(leader);
            }
        }
    }

    /// Like [`Observer::next`], but also returns `None` whenever nobody leads, at the start too.
    pub async fn next_state(&mut self) -> Result<Option<Leader>> {
        let mut is_new = std::mem::take(&mut self.is_new);
        while !is_new {
            let leader = self.watch.next().await?.value.as_ref().and_then(LockValue::parse).map(Leader::of);
            is_new = std::mem::replace(&mut self.last, leader) != self.last;
        }
        Ok(self.last.clone())
    }
}

impl Acquire<'_> {
    /// For how long nobody else gets the lock after its holder has vanished, from a second on. 10 s by default.
    pub fn ttl(self, ttl: Duration) -> Self {
        Acquire { ttl, ..self }
    }

    /// Fails with [`Cause::Conflict`] if it is still held after this time; zero tries once. By default it waits
    /// as long as it takes, also through an outage and at a full store, and [says once why](crate::Builder::on_notice).
    pub fn wait(self, wait: Duration) -> Self {
        Acquire { wait: Some(wait), ..self }
    }

    /// Whom others see as the holder. By default the host and the process.
    pub fn holder(self, holder: impl Into<String>) -> Self {
        Acquire { holder: Some(holder.into()), ..self }
    }

    async fn acquire(self) -> Result<Lock> {
        let Acquire { client, name, ttl, wait, holder } = self;
        let mut contender = Contender::new(&client.nodes, name, ttl, holder);
        let (deadline, patience) = (wait.map(|wait| Instant::now() + wait.min(TIME_MAX)), client.timeout);
        let ((mut report, reported), held) = (oneshot::channel(), contender.held());
        // In a task from the start, so that it cleans up after a caller that gives up at any point.
        #[expect(clippy::disallowed_methods, reason = "the lock owns the task, which ends with it")]
        let task = tokio::spawn(async move {
            let acquired = tokio::select! {
                biased;
                () = report.closed() => return contender.release(patience).await,
                acquired = contender.acquire(deadline, patience) => acquired,
            };
            let (sender, state) = watch::channel(Ok(contender.written_at()));
            // If either has failed, `state` is dropped, which releases whatever there is.
            let _ = report.send(acquired.map(|token| (token, state)));
            hold(contender, sender, ttl, patience).await
        });
        let (token, state) =
            reported.await.map_err(|_| Error::new(Cause::Other, "the runtime has stopped"))??;
        // So that reads under the lock show what earlier holders wrote.
        client.note(token);
        Ok(Lock { token, ttl, held, state, task })
    }
}

impl<'a> IntoFuture for Acquire<'a> {
    type Output = Result<Lock>;
    type IntoFuture = BoxFuture<'a, Lock>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.acquire())
    }
}

async fn hold(
    mut contender: Contender,
    state: watch::Sender<Result<Moment, Lost>>,
    ttl: Duration,
    patience: Duration,
) -> Result<(), Lost> {
    while state.borrow().is_ok() {
        let renewed = tokio::select! {
            biased;
            () = state.closed() => return contender.release(patience).await,
            renewed = contender.renew_when_due() => renewed,
        };
        // A renewal that comes too late does not count: the holder may have seen the lock as lost.
        state.send_modify(|state| *state = renewed.and(current(state, ttl)).map(|_| contender.written_at()));
    }
    // The key may still be there. It stays while its holder may be working.
    state.closed().await;
    let _ = contender.release(Duration::ZERO).await;
    state.borrow().clone().map(drop)
}

/// The state by the clock too: the task may be starved, or wake later after a pause.
fn current(state: &Result<Moment, Lost>, ttl: Duration) -> Result<Moment, Lost> {
    match *state {
        Ok(written_at) if written_at.elapsed() >= ttl * 2 / 3 => Err(Lost::new(UNRENEWED, written_at, ttl)),
        _ => state.clone(),
    }
}

impl Lock {
    /// The fencing token, which is above that of every earlier holder. A holder that was paused may resume after its lock has expired,
    /// so a resource must reject a token below the highest that it has seen.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// A comparison that holds as long as this lock does, through its renewals. It makes a transaction safe from a holder that was
    /// paused.
    ///
    /// ```no_run
    /// # use quorate_client::{Op, Txn};
    /// # async fn example(store: quorate_client::Client) -> quorate_client::Result<()> {
    /// let lock = store.lock("job").await?;
    /// let done = store.txn(Txn::new().when([lock.held()]).then([Op::put("result", 7)])).await?;
    /// assert!(done.succeeded, "the lock was lost");
    /// # Ok(()) }
    /// ```
    pub fn held(&self) -> Compare {
        self.held.clone()
    }

    /// Whether the key is gone, or was not renewed for two thirds of the TTL, which includes any time for which the machine was
    /// suspended. Another holder may begin after the last third.
    ///
    /// If somebody deletes the key, another holder may begin at once. This one notices at its next renewal:
    /// within a third of the TTL, or two thirds if no node responds.
    pub fn is_lost(&self) -> bool {
        current(&self.state.borrow(), self.ttl).is_err()
    }

    /// Waits until the lock [is lost](Lock::is_lost).
    pub async fn lost(&self) -> Lost {
        let mut state = self.state.clone();
        loop {
            let written_at = match &*state.borrow_and_update() {
                Ok(written_at) => *written_at,
                Err(lost) => return lost.clone(),
            };
            // The task says why, unless its runtime is stuck or gone.
            tokio::select! {
                biased;
                Ok(()) = state.changed() => {}
                () = written_at.aged(self.ttl * 2 / 3 + self.ttl / 60) => return Lost::new(UNRENEWED, written_at, self.ttl),
            }
        }
    }

    /// Releases the lock, or leaves it to expire if no node responds. Fails if it was lost meanwhile. If this future is dropped, the
    /// release goes on in the background.
    pub async fn release(self) -> Result<(), Lost> {
        let state = current(&self.state.borrow(), self.ttl);
        drop(self.state);
        let released = self.task.await;
        let written_at = state?;
        released.unwrap_or_else(|_| Err(Lost::new(UNRENEWED, written_at, self.ttl)))
    }
}

impl Lost {
    pub(crate) fn new(reason: &str, written_at: Moment, ttl: Duration) -> Lost {
        let expires_at = std::time::Instant::now() + ttl.saturating_sub(written_at.elapsed());
        Lost { reason: reason.to_owned(), expires_at }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keeps out a holder that went on after its laptop woke up, until its timers had caught up.
    #[tokio::test]
    async fn a_lock_is_lost_after_a_suspend() {
        let (ttl, client) = (Duration::from_secs(3600), Client::new(["127.0.0.1:1"]).unwrap());
        let contender = || Contender::new(&client.nodes, "job".into(), ttl, None);
        let (own, mut of_command) = (contender(), contender());
        let ((sender, state), held) = (watch::channel(Ok(own.written_at())), own.held());
        #[expect(clippy::disallowed_methods, reason = "the lock owns the task")]
        let task = tokio::spawn(hold(own, sender, ttl, Duration::ZERO));
        let lock = Lock { token: 1, ttl, held, state, task };
        let suspend = async {
            tokio::task::yield_now().await;
            assert!(!lock.is_lost());
            Moment::suspend(ttl);
            assert!(lock.is_lost());
        };
        let woken = async { tokio::join!(lock.lost(), of_command.keep(), suspend) };
        let (lost, stopped, ()) = tokio::time::timeout(ttl / 60, woken).await.unwrap();
        assert!(lost.expires_at <= std::time::Instant::now() && stopped.reason.contains("was stopped"));
        assert!(lock.release().await.is_err());
    }
}
