//! A holder's reads of its own key between renewals, by which the commands notice that their lock was broken.
//!
//! A read only brings the next renewal forward, and that decides. So no stale node or failover can end a holder.
//!
//! The reads use the connection of the renewals, where a watch would need a second one. That connection is then
//! never idle, and a node at its limit could not close it for another client. So a holder polls only while its
//! node allows that.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::requests::send;
use super::{Contender, LockValue};
use crate::raw::{Attempts, Effect, NodeRequest, Nodes, QueryParams};
use crate::{Cause, Result, Value};

const POLL_PAUSE: Duration = Duration::from_millis(250);

impl Contender {
    /// Has the holder poll its key.
    pub fn polling(mut self) -> Contender {
        self.nodes.transport.may_poll = Some(Arc::default());
        self
    }

    /// Completes if the key may have been deleted or replaced. The next renewal is due at `renewal_age`.
    pub(super) async fn doubted(&self, renewal_age: Duration) {
        let nodes = self.nodes.detached();
        let mut round_trip = Duration::ZERO;
        while nodes.transport.may_poll() {
            sleep(POLL_PAUSE).await;
            // The renewal would cancel a read in flight, and so close the connection that it needs.
            if self.written_at.elapsed() + POLL_PAUSE.max(round_trip * 2) >= renewal_age {
                break;
            }

            let sent_at = Instant::now();
            match self.is_shown_as_holder(&nodes).await {
                Ok(true) => round_trip = sent_at.elapsed(),
                Ok(false) => return,
                Err(error) if error.is(Cause::KeyNotFound) => return,
                Err(error) if error.is_transient() => {}
                // Each further read might add a line to the audit log.
                Err(_) => break,
            }
        }
        pending().await
    }

    async fn is_shown_as_holder(&self, nodes: &Nodes) -> Result<bool> {
        #[derive(Deserialize)]
        struct Found {
            value: Option<Value>,
        }

        let query = QueryParams::default().with("key", Some(&self.name));
        let response =
            send(nodes, &NodeRequest::Get { path: "/read", query }, &mut Attempts::default()).await?;
        let Found { value } = response.parse(Effect::Read)?;
        Ok(value.as_ref().and_then(LockValue::parse).is_some_and(|lock| lock.id == self.own.id))
    }
}
