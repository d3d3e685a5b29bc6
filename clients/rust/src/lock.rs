//! Locks and elections. `raw::Contender` has the protocol.

use std::fmt;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use crate::raw::{Contender, LockValue};
use crate::{BoxFuture, Client, Result, TIME_MAX, Value, Watch};

const TTL_DEFAULT: Duration = Duration::from_secs(10);

/// The wish for a lock, which is pursued while it is awaited. If that future is dropped, the lock may stay taken for its TTL.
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
    /// Until when it is held without another renewal. The task releases the lock when this is dropped.
    state: watch::Receiver<Result<Instant, Lost>>,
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
    fn of(value: &Value) -> Option<Leader> {
        value.parse().ok().map(|LockValue { holder, id }| Leader { value: holder, id })
    }
}

/// Follows the leaders of an election.
#[derive(Debug)]
pub struct Observer {
    watch: Watch,
    last: Option<Leader>,
}

impl Client {
    /// Acquires a lock. `name` is a key that has no other use.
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

    /// The present holder of a lock or leader of an election.
    pub async fn leader(&self, name: &str) -> Result<Option<Leader>> {
        Ok(self.get(name).await?.and_then(|entry| Leader::of(&entry.value)))
    }

    /// Follows an election for ever.
    pub async fn observe(&self, name: &str) -> Result<Observer> {
        Ok(Observer { watch: self.watch(name).initial().await?, last: None })
    }
}

impl Observer {
    /// The present leader, if there is one, and then each new one; not their renewals. It is cancel safe.
    pub async fn next(&mut self) -> Result<Leader> {
        loop {
            let leader = self.watch.next().await?.value.as_ref().and_then(Leader::of);
            if let Some(leader) = leader.filter(|leader| self.last.as_ref() != Some(leader)) {
                return Ok(self.last.insert(leader).clone());
            }
        }
    }
}

impl Acquire<'_> {
    /// For how long nobody else gets the lock after its holder has vanished, from a second on. 10 s by default.
    pub fn ttl(self, ttl: Duration) -> Self {
        Acquire { ttl, ..self }
    }

    /// Fails with [`Cause::Conflict`](crate::Cause::Conflict) if it is still held after this time; zero tries once. By default it waits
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
        let token =
            contender.acquire(wait.map(|wait| Instant::now() + wait.min(TIME_MAX)), client.timeout).await?;
        // So that reads under the lock show what earlier holders wrote.
        client.note(token);
        let (sender, state) = watch::channel(Ok(contender.held_until()));
        #[expect(clippy::disallowed_methods, reason = "the lock owns the task, which ends with it")]
        let task = tokio::spawn(hold(contender, sender, client.timeout));
        Ok(Lock { token, ttl, state, task })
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
    state: watch::Sender<Result<Instant, Lost>>,
    patience: Duration,
) -> Result<(), Lost> {
    let lost = loop {
        let renewed = tokio::select! {
            biased;
            () = state.closed() => return contender.release(patience).await,
            renewed = contender.renew_when_due() => renewed,
        };
        match renewed {
            Ok(()) => drop(state.send(Ok(contender.held_until()))),
            Err(lost) => break lost,
        }
    };
    let _ = state.send(Err(lost.clone()));
    // The key may still be there. It stays while its holder may be working.
    state.closed().await;
    let _ = contender.release(Duration::ZERO).await;
    Err(lost)
}

impl Lock {
    /// The fencing token, which is above that of every earlier holder. A holder that was paused may resume after its lock has expired,
    /// so a resource must reject a token below the highest that it has seen.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Whether the key is gone, or was not renewed for two thirds of the TTL. Another holder may begin after the last third.
    pub fn is_lost(&self) -> bool {
        // By the clock too: the task may be starved, or wake later after a pause.
        !matches!(*self.state.borrow(), Ok(held_until) if Instant::now() < held_until)
    }

    /// Waits until the lock [is lost](Lock::is_lost).
    pub async fn lost(&self) -> Lost {
        let mut state = self.state.clone();
        loop {
            let held_until = match &*state.borrow_and_update() {
                Ok(held_until) => *held_until,
                Err(lost) => return lost.clone(),
            };
            // The task says why, unless its runtime is stuck or gone.
            let overdue_at = held_until + self.ttl / 60;
            tokio::select! {
                biased;
                Ok(()) = state.changed() => {}
                () = sleep_until(overdue_at) => return Lost::unrenewed((held_until + self.ttl / 3).into_std()),
            }
        }
    }

    /// Releases the lock, or leaves it to expire if no node responds. Fails if it was lost meanwhile.
    pub async fn release(self) -> Result<(), Lost> {
        drop(self.state);
        self.task.await.unwrap_or_else(|_| Err(Lost::unrenewed(std::time::Instant::now())))
    }
}

impl Lost {
    fn unrenewed(expires_at: std::time::Instant) -> Lost {
        Lost { reason: "it was not renewed in time".into(), expires_at }
    }
}
