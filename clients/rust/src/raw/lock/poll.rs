//! A holder's reads of its own key between renewals, by which the commands notice that their lock was broken.
//!
//! A read only brings the next renewal forward, and that decides. So no stale node or failover can end a holder.
//!
//! Each read closes its connection. A watch, or reads on an open connection, would keep one of the node's slots
//! from ever being idle, so that holders could lock out all other clients.

use std::future::pending;
use std::time::Duration;

use serde::Deserialize;
use tokio::time::sleep;

use super::requests::send;
use super::{Contender, LockValue};
use crate::raw::{Attempts, Effect, NodeRequest, Nodes, QueryParams};
use crate::{Cause, Result, Value};

const POLL_PAUSE: Duration = Duration::from_millis(500);

impl Contender {
    /// Has the holder poll its key through `separate`, which must share no connection with the renewals.
    pub fn polling(self, separate: Nodes) -> Contender {
        let mut transport = separate.transport;
        transport.keeps_alive = false;
        Contender { poll_transport: Some(transport), ..self }
    }

    /// Completes if the key may have been deleted or replaced.
    pub(super) async fn doubted(&self) {
        let Some(transport) = &self.poll_transport else { return pending().await };
        let mut nodes = self.nodes.detached();
        nodes.transport = transport.clone();

        loop {
            sleep(POLL_PAUSE).await;
            match self.is_shown_as_holder(&nodes).await {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) if error.is(Cause::KeyNotFound) => return,
                Err(error) if error.is_transient() => {}
                // Each further read might add a line to the audit log.
                Err(_) => return pending().await,
            }
        }
    }

    async fn is_shown_as_holder(&self, nodes: &Nodes) -> Result<bool> {
        #[derive(Deserialize)]
        struct Found {
            value: Option<Value>,
        }

        let query = QueryParams::default().with("key", Some(&self.name)).with("consistency", Some("local"));
        let response =
            send(nodes, &NodeRequest::Get { path: "/read", query }, &mut Attempts::default()).await?;
        let Found { value } = response.parse(Effect::Read)?;
        Ok(value.as_ref().and_then(LockValue::parse).is_some_and(|lock| lock.id == self.own.id))
    }
}
