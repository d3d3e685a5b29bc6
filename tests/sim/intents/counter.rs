//! Increments that race on one key.

use std::time::Duration;

use quorate::store::{Increment, Key, TransactionOutcome, Ttl};
use tokio::time::Instant;

use super::{Client, EXPIRING};

const TTL: Duration = Duration::from_secs(2);

/// Adds 1 and 10 to a new key. Whatever is retried, each sees either no other increment, or the other one once.
pub async fn increment(client: &Client<'_>) -> Option<()> {
    let key = Key::from(format!("{EXPIRING}{:x}/counter", client.unique()));
    let by = |by| Increment { key: key.clone(), by, ttl: Ttl::new(TTL), retry: client.maybe_retry_key() };
    let expires_at = Instant::now() + TTL;
    let (one, ten) = client.race(by(1), by(10)).await;

    let value = |outcome: &TransactionOutcome| {
        let read = outcome.results.last().and_then(|read| read.value.as_ref());
        read.and_then(|value| value.as_str().parse::<i64>().ok()).expect("the outcome has the new value")
    };
    let values = (value(&*one.done()?), value(&*ten.done()?));
    if Instant::now() < expires_at {
        assert!(matches!(values, (1, 11) | (11, 10)), "{key}: {values:?}");
        client.count("counters seen");
    }
    Some(())
}
