//! The renewals of a lease.

use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Attempts, Effect, NodeRequest, Nodes, QueryParams, Retry};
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
    let mut attempts = Attempts::default();
    loop {
        let sent_at = Instant::now();
        let failure = match nodes.send_to_leader(renewal, &mut attempts).await {
            Ok((url, response)) if response.is_success() => {
                nodes.prefer(&url);
                if std::mem::take(&mut attempts.is_quiet) {
                    nodes.notify("the lease is renewed again");
                }
                sleep_until(sent_at + period).await;
                continue;
            }
            Ok((_, response)) => response.error(Effect::Change),
            Err(failure) => failure,
        };
        if !failure.is_transient() && !failure.is(crate::Cause::StoreFull) {
            return failure;
        }
        nodes.remark(&attempts, &format!("{}; trying again", failure.first_line()));
        attempts.is_quiet = true;
        nodes.rotate();
        sleep(RETRY_PAUSE).await;
    }
}
