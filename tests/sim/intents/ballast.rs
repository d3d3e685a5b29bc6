//! Keys that fill the store to its limit, and expire. The other clients meet the full store meanwhile.

use std::time::Duration;

use quorate::store::consul::{Op, Verb};
use quorate::store::{Change, Key, Transaction};
use tokio::time::Instant;

use super::client::{Reply, change_all, expiring};
use super::{Client, EXPIRING};

/// `MAX_STORE_BYTES`. The keys that stay take up to two thirds of it.
pub const STORE_BYTES: usize = 8 << 10;
/// A key with a TTL counts for more than this.
const KEY_BYTES_MIN: usize = 300;
const TTL: Duration = Duration::from_secs(2);

/// Writes until no key fits. Then all acknowledged keys are there, no rejected one is, and a delete works.
pub async fn fill(client: &Client<'_>) -> Option<()> {
    let expires_at = Instant::now() + TTL;
    let (mut stored, mut rejected) = (Vec::new(), Vec::new());
    for count in [4, 1] {
        loop {
            let keys =
                Vec::from_iter((0..count).map(|_| Key::from(format!("{EXPIRING}{:x}", client.unique()))));
            let write = Transaction { retry: client.maybe_retry_key(), ..change_all(&keys, expiring(TTL)) };
            match client.send(write).await {
                Reply::Done(_) if Instant::now() < expires_at => stored.extend(keys),
                Reply::Full => break rejected.extend(keys),
                _ => return None,
            }
            assert!(stored.len() * KEY_BYTES_MIN <= STORE_BYTES, "the store outgrows its limit");
        }
    }
    let read = client.read(&[&*stored, &*rejected].concat()).await?;
    let (of_stored, of_rejected) = read.split_at(stored.len());
    assert!(of_rejected.iter().all(|key| key.version == 0), "a full store has stored some of {rejected:?}");
    if Instant::now() < expires_at {
        assert!(of_stored.iter().all(|key| key.version > 0), "a full store has lost some of {stored:?}");
        client.count("full stores read back");
    }
    let freed = stored.get(..client.draw(|rng| rng.usize(..2)))?;
    let delete = Transaction { retry: client.maybe_retry_key(), ..change_all(freed, Change::DELETE) };
    client.send(delete).await.done_even_if_full().map(drop)
}

/// Returns true once the keys of all scenarios have expired.
pub async fn is_gone(client: &Client<'_>) -> Option<bool> {
    let list = Op { verb: Verb::GetTree, key: EXPIRING.into(), ..Op::default() };
    Some(client.report(vec![list]).await?.results.is_empty())
}
