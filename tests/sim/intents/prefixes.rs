//! Prefix deletes, each with a write that races with it.

use std::time::Duration;

use quorate::store::consul::{Op, Verb};
use quorate::store::{Intent, Key};
use tokio::time::Instant;

use super::client::{change_all, expiring};
use super::{Client, EXPIRING};

/// The keys expire, so that none is left of a delete that fails.
const TTL: Duration = Duration::from_secs(2);

/// Writes two keys, then deletes their prefix while a third is written: afterwards no key is older than the
/// delete. Takes fewer versions than [`crate::expiry::LEASE_VERSIONS`].
pub async fn delete(client: &Client<'_>) -> Option<()> {
    let prefix = format!("{EXPIRING}{:x}/", client.unique());
    let keys = ["a", "b", "c"].map(|name| Key::from(format!("{prefix}{name}")));
    let expires_at = Instant::now() + TTL;
    let are_written = client.send(change_all(&keys[..2], expiring(TTL))).await.done().is_some();
    let retry = client.maybe_retry_key();
    let intent = match client.draw(|rng| rng.u8(..3)) {
        0 => {
            Intent::Consul(vec![Op { verb: Verb::DeleteTree, key: prefix.as_str().into(), ..Op::default() }])
        }
        _ => Intent::DeletePrefix { prefix: prefix.clone(), retry },
    };
    let (raced, deleted) = client.race(change_all(&keys[2..], expiring(TTL)), intent).await;
    let deleted = deleted.done_even_if_full()?;
    if let Some(raced) = raced.done().filter(|_| are_written && Instant::now() < expires_at) {
        let held = 2 + usize::from(raced.version <= deleted.version);
        let count = deleted.results.iter().filter(|key| key.version > 0).count();
        assert_eq!(count, held, "{prefix}: {deleted:?} and {raced:?}");
    }
    assert!(deleted.succeeded, "{prefix} was not resolved");
    let left = client.read(&keys).await?;
    let has_survived = left.iter().any(|key| (1..=deleted.version).contains(&key.version));
    assert!(!has_survived, "{prefix} was deleted at version {}, and has {left:?}", deleted.version);
    client.count("deleted prefixes seen");
    Some(())
}
