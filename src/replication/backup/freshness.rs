//! Whether a node's own copy has every acknowledged write. A node that is cut off cannot tell from its own state.

use std::time::Duration;

use tokio::time::Instant;

use crate::reason::{Reason, Unavailable};
use crate::replication::Replication;
use crate::replication::outcome::{ReadError, ReadOptions};
use crate::replication::status::Role;

/// Waits until this node has every write that was acknowledged before the call, and a quorum has confirmed that.
pub(crate) async fn confirm_fresh(replication: &Replication, timeout: Duration) -> Result<(), Unavailable> {
    let confirmed = match replication {
        // It has all writes unless it was replaced, which a linearizable read of any key rules out.
        Replication::Quorum(_) if replication.role() == Role::Leader => {
            let min_acks = replication.status().write_quorum.map_or(1, |quorum| quorum as u64);
            match replication
                .read("", ReadOptions { min_acks: Some(min_acks), ..ReadOptions::default() })
                .await
            {
                Ok(_) | Err(ReadError::KeyNotFound) => Ok(()),
                Err(error) => Err(error.to_string()),
            }
        }
        _ => replication.catch_up(Instant::now() + timeout).await.map_err(|cause| cause.message),
    };
    confirmed.map_err(|cause| {
        Unavailable::new(Reason::NotCaughtUp, format!("this node's data may be stale ({cause})"))
    })
}
