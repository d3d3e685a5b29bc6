//! The requests of locks and their queues. Each call is one round through the nodes.

use super::Moment;
use crate::raw::{Attempts, NodeRequest, Nodes, QueryParams, Response, Retry, random_id};
use crate::{Error, Result, Txn, TxnResult};

/// Anything but a success is an error.
pub(super) async fn send(
    nodes: &Nodes,
    request: &NodeRequest<'_>,
    attempts: &mut Attempts,
) -> Result<Response> {
    let (_, response) = nodes.send_to_leader(request, attempts).await?;
    if response.is_success() {
        return Ok(response);
    }
    let failure = response.error(request.effect());
    attempts.note(&failure);
    Err(failure)
}

/// Runs a transaction whose repeat does no harm.
pub(super) async fn transact(nodes: &Nodes, txn: Txn, attempts: &mut Attempts) -> Result<TxnResult> {
    let retry = if txn.is_read_only() { Retry::ReadOnly } else { Retry::Conditional };
    let request = NodeRequest::post("/txn", QueryParams::default(), &txn.into_body()?)?.retried(retry);
    TxnResult::of(send(nodes, &request, attempts).await, request.effect())
}

/// A request that creates a key. It is repeated until its outcome is known, since a late copy would otherwise leave a key that nobody owns.
#[derive(Default)]
pub(super) struct Creation {
    /// With the time of its first attempt.
    open: Option<(NodeRequest<'static>, Moment)>,
    attempts: Attempts,
}

impl Creation {
    pub(super) fn of(request: NodeRequest<'static>) -> Creation {
        Creation {
            open: Some((request.retried(Retry::Ageless(random_id())), Moment::now())),
            ..Creation::default()
        }
    }

    pub(super) fn unknown(&self) -> Option<Error> {
        self.attempts.unknown.clone()
    }

    /// Sends the request, if one is open, and returns its response and the earliest time of its effect. It is cancel safe.
    pub(super) async fn settle(&mut self, nodes: &Nodes) -> Result<Option<(Response, Moment)>> {
        let Some((request, sent_at)) = &self.open else { return Ok(None) };
        let outcome =
            send(nodes, request, &mut self.attempts).await.map(|response| Some((response, *sent_at)));
        if !outcome.as_ref().is_err_and(Error::is_transient) {
            *self = Creation::default();
        }
        outcome
    }

    /// Makes sure that it takes no effect later.
    pub(super) async fn close(&mut self, nodes: &Nodes) -> Result<()> {
        self.settle(nodes).await.err().filter(Error::is_transient).map_or(Ok(()), Err)
    }
}
