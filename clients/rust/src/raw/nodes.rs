//! Failover: one round of a request through the nodes.
//!
//! The next node is asked only after one that has certainly stored nothing: no connection, another leader, `unavailable`, or no response
//! to a request that changes nothing. A request that is safe to repeat also moves on after an unknown outcome.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::{BaseUrl, Effect, NodeRequest, Response, Transport};
use crate::error::{Cause, Error, Result, invalid};

/// Times that a request follows the word of a node that another one leads: the leadership may move meanwhile.
const LEADER_HOPS_MAX: usize = 3;

/// Gets a line for people whenever a node is passed over, or something is waited for. It must not block.
pub type Notify = Arc<dyn Fn(&str) + Send + Sync>;

/// The nodes of a cluster. Clones share the order in which they are asked.
#[derive(Clone)]
pub struct Nodes {
    pub(crate) transport: Transport,
    order: Arc<Mutex<Order>>,
    notify: Notify,
}

struct Order {
    urls: Vec<BaseUrl>,
    /// A node has responded, so the URLs are right, and whatever a gateway responds from now on is an outage.
    has_reached_node: bool,
}

/// What the rounds of one request have in common.
#[derive(Default)]
pub struct Attempts {
    /// The last attempt that may have been applied without a response.
    pub(crate) unknown: Option<Error>,
    pub(crate) deadline: Option<Instant>,
    /// A round has failed and said why. The next ones would only repeat it.
    pub(crate) is_quiet: bool,
}

impl Attempts {
    pub(crate) fn until(deadline: Instant) -> Attempts {
        Attempts { deadline: Some(deadline), ..Attempts::default() }
    }

    fn time_left(&self) -> Duration {
        self.deadline.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(Instant::now()))
    }
}

impl Nodes {
    pub fn new(transport: Transport, urls: Vec<BaseUrl>, has_reached_node: bool, notify: Notify) -> Nodes {
        Nodes { transport, order: Arc::new(Mutex::new(Order { urls, has_reached_node })), notify }
    }

    fn order(&self) -> MutexGuard<'_, Order> {
        self.order.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn urls(&self) -> Vec<BaseUrl> {
        self.order().urls.clone()
    }

    pub(crate) fn has_reached_node(&self) -> bool {
        self.order().has_reached_node
    }

    /// Asks this node first from now on, and those last that came before it: they could not do it.
    pub fn prefer(&self, url: &BaseUrl) {
        let mut order = self.order();
        order.has_reached_node = true;
        match order.urls.iter().position(|known| known == url) {
            Some(place) => order.urls.rotate_left(place),
            None => order.urls.insert(0, url.clone()),
        }
    }

    /// Asks the first node last. A 504 ends a round at the node that gave it, which may be the only one that is cut off.
    pub(crate) fn rotate(&self) {
        let urls = &mut self.order().urls;
        let first = urls.len().min(1);
        urls.rotate_left(first);
    }

    /// The same nodes, each of which has at most this time to respond.
    pub(crate) fn within(&self, timeout: Duration) -> Nodes {
        Nodes { transport: self.transport.within(timeout), ..self.clone() }
    }

    /// The same nodes in an order of their own. A watch stays with any node that serves it, and must not lead writes there.
    pub(super) fn detached(&self) -> Nodes {
        Nodes::new(self.transport.clone(), self.urls(), self.has_reached_node(), self.notify.clone())
    }

    pub(crate) fn notify(&self, line: &str) {
        (self.notify)(line);
    }

    pub(super) fn remark(&self, attempts: &Attempts, line: &str) {
        if !attempts.is_quiet {
            self.notify(line);
        }
    }

    /// Sends a request to the first node that can do it, and returns that node with its response, whatever that says.
    pub async fn send(&self, request: &NodeRequest<'_>) -> Result<(BaseUrl, Response)> {
        self.send_in_turn(request, &mut Attempts::default(), false).await
    }

    /// The same, and goes on to the leader that another node names.
    pub async fn send_to_leader(
        &self,
        request: &NodeRequest<'_>,
        attempts: &mut Attempts,
    ) -> Result<(BaseUrl, Response)> {
        let (mut url, mut response) = self.send_in_turn(request, attempts, true).await?;
        for _ in 0..LEADER_HOPS_MAX {
            let mut leaders = response.leaders(&self.transport);
            leaders.retain(|leader| *leader != url);
            let mut leaders = leaders.into_iter();
            let (Some(mut leader), other) = (leaders.next(), leaders.next()) else { break };
            if attempts.time_left().is_zero() {
                break;
            }
            self.remark(attempts, &format!("{url} is not the leader; asking {leader}"));
            let mut sent = self.attempt(&leader, request, attempts).await;
            // Among the nodes, as in a container, the address for clients may lead nowhere.
            if let Some(other) =
                other.filter(|_| sent.as_ref().is_err_and(|error| error.is(Cause::NoConnection)))
            {
                self.remark(attempts, &format!("{leader} cannot be reached; trying {other}"));
                sent = self.attempt(&other, request, attempts).await;
                leader = other;
            }
            (url, response) = (leader, sent?);
        }
        match &attempts.unknown {
            Some(unknown) if request.retry_key().is_some() && !response.covers_earlier_attempts() => {
                Err(unknown.clone())
            }
            _ => Ok((url, response)),
        }
    }

    async fn send_in_turn(
        &self,
        request: &NodeRequest<'_>,
        attempts: &mut Attempts,
        seeks_leader: bool,
    ) -> Result<(BaseUrl, Response)> {
        // Of several nodes that could not do it, one that responded says more than one that was not there.
        let mut responded: Option<(BaseUrl, Response)> = None;
        let (urls, mut failures) = (self.urls(), Vec::new());
        let is_lead = |response: &Response| seeks_leader && response.status == 421;
        // If one of them may have done it, a rejection of the next one says only that it was not done there.
        let is_open = |attempts: &Attempts| attempts.unknown.is_some() && request.retry_key().is_some();
        for (nth, url) in urls.iter().enumerate() {
            let reason = match self.attempt(url, request, attempts).await {
                Ok(response)
                    if is_open(attempts) && !response.covers_earlier_attempts() && !is_lead(&response) =>
                {
                    format!("{url} has responded with {} {}", response.status, response.code())
                }
                Ok(response) if response.has_stored_nothing() && urls.len() > 1 => {
                    let reason = response.error(request.effect()).to_string();
                    if is_lead(&response) || !responded.as_ref().is_some_and(|(_, earlier)| is_lead(earlier))
                    {
                        responded = Some((url.clone(), response));
                    }
                    reason
                }
                Ok(response) => return Ok((url.clone(), response)),
                Err(failure @ Error::OutcomeUnknown { .. }) if !request.may_be_repeated() => {
                    return Err(failure);
                }
                Err(failure) => {
                    responded.take_if(|(_, earlier)| is_open(attempts) && !is_lead(earlier));
                    let reason = failure.first_line().to_owned();
                    failures.push(failure);
                    reason
                }
            };
            match urls.get(nth + 1).filter(|_| !attempts.time_left().is_zero()) {
                Some(next) => self.remark(attempts, &format!("{reason}; trying {next}")),
                None => break,
            }
        }
        // An unknown outcome before all else, then a failure that may pass.
        let rank = |failure: &Error| match failure.cause() {
            None => 3,
            Some(Cause::Unavailable) => 2,
            Some(Cause::NoConnection) => 0,
            Some(_) => 1,
        };
        let earlier = attempts.unknown.clone().filter(|_| is_open(attempts));
        let most_telling = earlier.into_iter().chain(failures).max_by_key(rank);
        responded.ok_or_else(|| most_telling.unwrap_or_else(|| invalid("no URL names a node")))
    }

    /// Sends a request to this node alone.
    pub(super) async fn attempt(
        &self,
        url: &BaseUrl,
        request: &NodeRequest<'_>,
        attempts: &mut Attempts,
    ) -> Result<Response> {
        let sent = self.judge(request.send(&self.transport.within(attempts.time_left()), url).await);
        if let Err(unknown @ Error::OutcomeUnknown { .. }) = &sent {
            attempts.unknown = Some(unknown.clone());
        }
        sent
    }

    /// Turns what only shows that this URL does not work now into an error that lets the next one be tried.
    pub(super) fn judge(&self, sent: Result<Response>) -> Result<Response> {
        match sent {
            // While a cluster moves to TLS, each node has two URLs, and the wrong one counts as not connected.
            Ok(response)
                if response.status == 400
                    && response.code() == "tls_required"
                    && self.order().urls.iter().any(BaseUrl::is_https) =>
            {
                Err(response.error(Effect::Read).with(|rejection| rejection.cause = Cause::NoConnection))
            }
            Err(error) if !error.is_transient() && self.has_reached_node() => Err(error.into_unavailable()),
            sent => sent,
        }
    }
}
