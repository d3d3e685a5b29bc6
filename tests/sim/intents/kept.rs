//! Writes with `keep_ttl` of a key that has a TTL or a lease.

use std::time::Duration;

use quorate::store::{
    Action, Change, Comparison, Expected, KeptKeys, Key, LeaseId, Transaction, TransactionOp, Ttl, Value,
};
use tokio::time::{Instant, sleep};

use super::client::{change_all, expiring};
use super::{Client, EXPIRING};

const TTL: Duration = Duration::from_millis(1_500);

/// The key does not end early, and ends with its lease. The modes' oracles find a key that never expires.
pub async fn write(client: &Client<'_>) -> Option<()> {
    let lease = LeaseId::new(Ttl::new(TTL).expect("it is long enough"), client.unique());
    let (keys, expires_at) = ([Key::from(format!("{EXPIRING}{lease}"))], Instant::now() + TTL);
    let (put, is_leased) = (Change::put(Value::from_json_text("0")), client.draw(fastrand::Rng::bool));
    let mut create = change_all(&keys, expiring(TTL));
    if is_leased {
        client.send(lease.renewal(false)).await.done()?;
        create = Transaction::default();
        create.change_with(lease, keys[0].clone(), put.clone());
    }
    client.send(create).await.done()?;
    let write = || {
        let mut write = Transaction { retry: client.maybe_retry_key(), ..change_all(&keys, put.clone()) };
        write.comparisons.push(Comparison { key: keys[0].clone(), expected: Expected::Exists(true) });
        write.then.insert(0, TransactionOp::no_tie());
        Action::from(write).keeping_ttls(KeptKeys { then: keys.to_vec(), ..KeptKeys::default() })
    };
    for _ in 0..2 {
        sleep(Duration::from_millis(client.draw(|rng| rng.u64(..900)))).await;
        let written = client.race(write(), write()).await.0.done()?;
        assert!(written.succeeded || Instant::now() >= expires_at, "{keys:?} is gone too early");
    }
    if is_leased {
        client.send(lease.revocation()).await.done_even_if_full()?;
        assert_eq!(client.read(&keys).await?[0].version, 0, "a key outlives {lease}");
    }
    client.count(if is_leased { "leases kept" } else { "expiries kept" });
    Some(())
}
