//! The renewals of a lease.

use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;

use super::{Attempts, Effect, Moment, NodeRequest, Nodes, QueryParams, Retry};
use crate::error::{Error, Result};

/// One of them may wait for a silent node until the next is due.
pub const RENEWALS_PER_TTL: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A second renewal does no harm, so the next node is asked after an unknown outcome too.
pub fn renewal(lease: &str) -> Result<NodeRequest<'static>> {
    let request = NodeRequest::post("/lease/keep_alive", QueryParams::default(), &json!({"lease": lease}))?;
    Ok(request.retried(Retry::Conditional))
}

/// Outlasts any outage: a lease does not expire while there is no leader, so only the cluster can say that it has ended.
pub async fn renew_until_ended(nodes: &Nodes, renewal: &NodeRequest<'_>, period: Duration) -> Error {
    let (nodes, mut is_failing) = (nodes.urgent(), false);
    loop {
        let sent_at = Moment::now();
        let failure = match nodes.quiet(is_failing).send_to_leader(renewal, &mut Attempts::default()).await {
            Ok((_, response)) if response.is_success() => {
                if std::mem::take(&mut is_failing) {
                    nodes.notify("the lease is renewed again");
                }
                sent_at.aged(period).await;
                continue;
            }
            Ok((_, response)) => response.error(Effect::Change),
            Err(failure) => failure,
        };
        if !failure.is_transient() && !failure.is(crate::Cause::StoreFull) {
            return failure;
        }
        nodes.quiet(is_failing).notify(&format!("{}; trying again", failure.first_line()));
        is_failing = true;
        sleep(RETRY_PAUSE).await;
    }
}
