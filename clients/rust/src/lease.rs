//! Leases: keys that end together, at the latest when their owner has vanished.

use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use crate::raw::{Effect, Moment, RENEWALS_PER_TTL, millis, renew_until_ended, renewal};
use crate::{Cause, Client, Error, Result, Value, Write};

/// A lease that a task keeps alive, also through an outage. Dropping it revokes it in the background.
#[derive(Debug)]
#[must_use = "dropping it revokes it"]
pub struct Lease {
    id: String,
    /// Why it has ended. The task revokes it when this is dropped.
    ended: watch::Receiver<Option<Error>>,
    task: JoinHandle<Result<()>>,
}

impl Client {
    /// A lease whose keys are deleted when it is revoked or dropped, or `ttl` after the process has vanished.
    ///
    /// ```no_run
    /// # async fn example(store: quorate_client::Client) -> quorate_client::Result<()> {
    /// let lease = store.lease(std::time::Duration::from_secs(5)).await?;
    /// store.put("services/web/a", "10.0.0.7:8080").lease(&lease).await?;
    /// println!("no longer announced: {}", lease.lost().await);
    /// # Ok(()) }
    /// ```
    pub async fn lease(&self, ttl: Duration) -> Result<Lease> {
        let ((end, ended), (grant, granted), client) =
            (watch::channel(None), oneshot::channel(), self.clone());
        #[expect(clippy::disallowed_methods, reason = "the lease owns the task, which ends with it")]
        let task = tokio::spawn(async move {
            // Here, so that it is revoked even if the caller gives up before the response.
            let sent_at = Moment::now();
            let lease = client.grant(ttl).await;
            let _ = grant.send(lease.clone());
            let (lease, period) = (lease?, ttl / RENEWALS_PER_TTL);
            let request = renewal(&lease)?;
            let renewing = async {
                sent_at.aged(period).await;
                renew_until_ended(&client.nodes.within(period), &request, period).await
            };
            tokio::select! {
                biased;
                () = end.closed() => {}
                error = renewing => drop(end.send(Some(error))),
            }
            end.closed().await;
            client.revoke(lease).await
        });
        Ok(Lease { id: granted.await.map_err(|_| runtime_stopped())??, ended, task })
    }

    /// Creates a lease that the caller keeps alive, and returns its id.
    pub fn grant(&self, ttl: Duration) -> Write<'_, String> {
        #[derive(Deserialize)]
        struct Granted {
            lease: String,
        }
        self.change("/lease", Value::new(&json!({"ttl": millis(ttl)})), |done| {
            done?.parse(Effect::Change).map(|Granted { lease }| lease)
        })
    }

    /// Gives a lease its whole TTL again. Fails with [`Cause::LeaseNotFound`] if it has ended.
    pub async fn keep_alive(&self, lease: &str) -> Result<()> {
        let request = renewal(lease)?;
        let mut urgent = self.clone();
        urgent.nodes = self.nodes.urgent();
        urgent.call_at_once(self.deadline(), || request.clone()).await.map(drop)
    }

    /// Ends a lease, and deletes its keys atomically. That it has ended already is no error.
    pub fn revoke(&self, lease: impl Into<String>) -> Write<'_, ()> {
        self.change("/lease/revoke", Value::new(&json!({"lease": lease.into()})), |done| match done {
            Err(error) if error.is(Cause::LeaseNotFound) => Ok(()),
            done => done.map(drop),
        })
    }
}

impl Lease {
    /// Its name in the cluster.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Whether [`Lease::lost`] would return now.
    pub fn is_lost(&self) -> bool {
        self.ended.borrow().is_some() || self.ended.has_changed().is_err()
    }

    /// Waits until a node says that the lease has ended, or rejects its renewal for good. A lease is no lock: if
    /// no node can be reached, its keys may be gone long before this returns.
    pub async fn lost(&self) -> Error {
        let ended = self.ended.clone().wait_for(Option::is_some).await.ok().and_then(|ended| ended.clone());
        ended.unwrap_or_else(runtime_stopped)
    }

    /// Ends it now, and waits until its keys are deleted.
    pub async fn revoke(self) -> Result<()> {
        drop(self.ended);
        self.task.await.unwrap_or_else(|_| Err(runtime_stopped()))
    }
}

impl AsRef<str> for Lease {
    fn as_ref(&self) -> &str {
        &self.id
    }
}

fn runtime_stopped() -> Error {
    Error::new(Cause::Other, "the runtime that renewed the lease has stopped")
}
