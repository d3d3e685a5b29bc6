//! What both modes share of the requests that their leader resolves (`store/txn/resolution.rs`).

use super::outcome::{Committed, Request, WriteFailure};
use crate::config::Limits;
use crate::store::consul::SessionEnd;
use crate::store::{GroupLimits, Intent};

/// A resolved transaction may be this many times `MAX_BODY_BYTES`.
const GROUP_BODIES_MAX: usize = 8;

/// A message between nodes always has room for a batch and one body. More is taken only where that leaves most of it, and of the backlog.
pub(crate) fn group_limits(limits: &Limits) -> GroupLimits<'static> {
    let room =
        limits.max_peer_body_bytes.saturating_sub(limits.batch_max_bytes).min(limits.backlog_max_bytes);
    let body_bytes = limits.max_body_bytes;
    let bytes = (room / 4).clamp(body_bytes, body_bytes.saturating_mul(GROUP_BODIES_MAX));
    GroupLimits { body_bytes, bytes, keys: usize::MAX, time_left: &|_| None }
}

/// Takes all steps of a session's end, for a client or because its TTL is over.
pub(crate) async fn end_session<Done: Future<Output = Result<Committed, WriteFailure>>>(
    end: SessionEnd,
    submit: impl Fn(Request) -> Done,
) -> Result<(), WriteFailure> {
    loop {
        let step = submit(Request::new(Intent::EndSession(end))).await?;
        if step.written.transaction.as_deref().is_none_or(SessionEnd::is_over) {
            return Ok(());
        }
    }
}
