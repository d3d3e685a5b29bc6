//! Consul's sessions and locks, as Patroni and Vault rely on them.
//!
//! A client counts on a lock from its acknowledgement until it *sends* the release, or until the session's
//! life is over, measured from when it *sent* the last acknowledged renewal. In that time, and during the lock
//! delay after a session's end, nobody else may acquire the lock.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use quorate::store::consul::{Behavior, Item, Op, Session, SessionEnd, SessionId, Verb};
use quorate::store::{Intent, Key, TransactionResult};
use tokio::time::{Instant, sleep};

use super::{Client, LASTING};

const LOCKS: usize = 6;
const TTL: &str = "1s";
/// Twice the TTL.
const LIFE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Locks(Mutex<Claims>);

/// What the clients count on.
#[derive(Default)]
struct Claims {
    holders: BTreeMap<Key, SessionId>,
    lives: BTreeMap<SessionId, Life>,
}

struct Life {
    /// The session does not end before this.
    until: Instant,
    lock_delay: Duration,
}

impl Claims {
    fn life(&mut self, id: SessionId) -> &mut Life {
        self.lives.get_mut(&id).expect("it was created")
    }

    fn is_alive(&self, id: SessionId) -> bool {
        Instant::now() < self.lives[&id].until
    }

    fn acquired(&mut self, id: SessionId, key: Key) {
        // The response may have taken so long that the lock has rightly passed on.
        if self.is_alive(id)
            && let Some(other) = self.holders.insert(key.clone(), id).filter(|other| *other != id)
        {
            let Life { until, lock_delay } = self.lives[&other];
            assert!(Instant::now() >= until, "{key} has two holders: {other} and {id}");
            assert!(Instant::now() >= until + lock_delay, "{id} has {key} within the lock delay of {other}");
        }
    }
}

/// The names are so long that a session's end takes several steps: see [`super::Workload::max_body_bytes`].
fn keys() -> Vec<Key> {
    (0..LOCKS).map(|nth| format!("{LASTING}lock/{nth:030}").into()).collect()
}

fn on(verb: Verb, keys: &[Key], id: SessionId) -> Intent {
    let op = |key: &Key| Op { verb, key: key.clone(), session: id.to_string(), ..Op::default() };
    Intent::Consul(keys.iter().map(op).collect())
}

impl Locks {
    /// Creates a session, works with it, and destroys it or lets it expire.
    pub async fn use_session(&self, client: &Client<'_>) -> Option<()> {
        let id = self.create(client).await?;
        // Its first failure ends the work: a release of unknown outcome could undo a later acquisition.
        let has_worked = self.work(client, id).await.is_some();
        audit(client).await;
        match client.draw(|rng| rng.u8(..12)) {
            0 => None,
            1 | 2 if has_worked => {
                // A renewal that races with the expiry.
                sleep(LIFE.mul_f64(0.8 + client.draw(fastrand::Rng::f64) / 2.0)).await;
                self.renew(client, id).await?;
                self.work(client, id).await
            }
            _ => self.destroy(client, id).await,
        }
    }

    async fn create(&self, client: &Client<'_>) -> Option<SessionId> {
        let id = SessionId { random: client.unique(), number: 0 };
        let lock_delay = Duration::from_secs(client.draw(|rng| rng.u8(..6) == 0).into());
        let mut session = Session::default();
        (session.ttl, session.lock_delay_ns) = (TTL.to_owned(), lock_delay.as_nanos() as u64);
        session.behavior = [Behavior::Release, Behavior::Delete][client.draw(|rng| rng.usize(..2))];
        self.0.lock().lives.insert(id, Life { until: Instant::now() + LIFE, lock_delay });
        assert!(client.send(session.create(id)).await.done_even_if_full()?.succeeded, "{id} is taken");
        Some(id)
    }

    async fn work(&self, client: &Client<'_>, id: SessionId) -> Option<()> {
        for _ in 0..client.draw(|rng| rng.u8(2..8)) {
            let held = self.0.lock().holders.iter().find(|held| *held.1 == id).map(|held| held.0.clone());
            match (client.draw(|rng| rng.u8(..6)), held) {
                (0, _) => self.renew(client, id).await?,
                (1, Some(key)) => self.as_holder(client, Verb::CheckSession, key, id).await?,
                (2, Some(key)) => {
                    self.0.lock().holders.remove(&key);
                    self.as_holder(client, Verb::Unlock, key, id).await?;
                }
                _ => self.acquire(client, id).await?,
            }
        }
        Some(())
    }

    async fn acquire(&self, client: &Client<'_>, id: SessionId) -> Option<()> {
        let count = client.draw(|rng| rng.usize(1..=2));
        let keys = client.draw(|rng| rng.choose_multiple(keys(), count));
        let is_acquired = client.send(on(Verb::Lock, &keys, id)).await.done()?.succeeded;
        client.count(if is_acquired { "locks acquired" } else { "locks denied" });
        keys.into_iter().filter(|_| is_acquired).for_each(|key| self.0.lock().acquired(id, key));
        Some(())
    }

    async fn as_holder(&self, client: &Client<'_>, verb: Verb, key: Key, id: SessionId) -> Option<()> {
        let holds = client.send(on(verb, &[key], id)).await.done_even_if_full()?.succeeded;
        assert!(holds || !self.0.lock().is_alive(id), "{id} lives, and has lost a lock");
        holds.then(|| client.count(if verb == Verb::Unlock { "locks released" } else { "locks confirmed" }))
    }

    async fn renew(&self, client: &Client<'_>, id: SessionId) -> Option<()> {
        let sent_at = Instant::now();
        let is_renewed = client.send(Intent::RenewSession(id)).await.done_even_if_full()?.succeeded;
        assert!(is_renewed || !self.0.lock().is_alive(id), "{id} has expired early");
        client.count(if is_renewed { "sessions renewed" } else { "sessions expired" });
        is_renewed.then(|| self.0.lock().life(id).until = sent_at + LIFE)
    }

    /// Each step of the end races with another acquisition.
    async fn destroy(&self, client: &Client<'_>, id: SessionId) -> Option<()> {
        let until = self.0.lock().life(id).until.min(Instant::now());
        self.0.lock().life(id).until = until;
        let lock = || on(Verb::Lock, &client.draw(|rng| rng.choose_multiple(keys(), 1)), id);
        loop {
            let (step, _) = client.race(Intent::EndSession(SessionEnd { id, expired: None }), lock()).await;
            let step = step.done_even_if_full()?;
            if SessionEnd::is_over(&step) {
                break;
            }
            client.count("sessions that end in several steps");
        }
        let revival = if client.draw(fastrand::Rng::bool) { lock() } else { Intent::RenewSession(id) };
        assert!(
            !client.send(revival).await.done_even_if_full()?.succeeded,
            "{id} has ended, and still works"
        );
        assert!(!holders(&client.read(&keys()).await?).contains(&id), "{id} has ended, and holds a lock");
        client.count("sessions destroyed");
        Some(())
    }
}

fn holders(locks: &[TransactionResult]) -> Vec<SessionId> {
    locks.iter().filter_map(|lock| Item::parse(lock.value.as_ref()?.as_str(), lock.version).session).collect()
}

/// Checks that the session of each holder exists, which covers expiries too. Returns the number of held locks.
pub async fn audit(client: &Client<'_>) -> Option<usize> {
    let ids = holders(&client.read(&keys()).await?);
    let read = client.read(&[keys(), ids.iter().map(|id| id.key()).collect()].concat()).await?;
    let (held_by, records) = (holders(&read[..LOCKS]), &read[LOCKS..]);
    for (id, record) in ids.iter().zip(records).filter(|(id, _)| held_by.contains(id)) {
        assert!(record.value.is_some(), "{id} has ended, and holds a lock");
        client.count("holders seen");
    }
    Some(held_by.len())
}
