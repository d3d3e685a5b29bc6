//! Transactions that attach a key to a lease in either branch, while that lease is revoked.

use std::time::Duration;

use quorate::store::{
    Change, Comparison, Expected, Intent, Key, LeaseId, Transaction, TransactionOp, Ttl, Value,
};
use tokio::time::Instant;

use super::{Client, EXPIRING};

const TTL: Duration = Duration::from_secs(2);

/// The write happens exactly if it comes before the lease's end, and its key is gone afterwards.
pub async fn write(client: &Client<'_>) -> Option<()> {
    let lease = LeaseId::new(Ttl::new(TTL).expect("it is long enough"), client.unique());
    let (key, expires_at) = (Key::from(format!("{EXPIRING}{lease}")), Instant::now() + TTL);
    client.send(lease.renewal(false)).await.done()?;

    let takes_then = client.draw(fastrand::Rng::bool);
    let mut write = Transaction { retry: client.maybe_retry_key(), ..Transaction::default() };
    write.change_with(lease, key.clone(), Change::put(Value::from_json_text("0")));
    write.comparisons = vec![Comparison { key: key.clone(), expected: Expected::Exists(!takes_then) }];
    write.otherwise = [write.then.clone(), vec![TransactionOp::Read { key: lease.key() }]].concat();
    let (written, revoked) = client.race(Intent::RequireLeases(1, write), lease.revocation()).await;

    let revoked = revoked.done_even_if_full()?;
    if let Some(written) = written.done().filter(|_| Instant::now() < expires_at) {
        let is_within = written.version < revoked.version;
        assert_eq!(
            (written.results[1].version > 0, written.succeeded),
            (is_within, is_within && takes_then),
            "{lease}: {written:?} and {revoked:?}"
        );
        client.count(if is_within { "writes within their lease" } else { "writes after their lease" });
    }
    assert_eq!(client.read(&[key]).await?[0].version, 0, "a key outlives {lease}");
    Some(())
}
