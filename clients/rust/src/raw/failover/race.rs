//! Hedged requests: while a node is silent the next one is asked too, and the first may still respond.
//!
//! A frozen node so costs a fraction of a second, and a slow cluster keeps its whole timeout. Nodes that are still silent when the race is
//! dropped are asked last from then on, so a caller with a timeout of its own fails over too.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::{Node, Nodes};
use crate::raw::{BaseUrl, NodeRequest, Response, Transport};
use crate::{BoxFuture, Result};

/// The longest silence before the next node is asked.
const HEDGE_MAX: Duration = Duration::from_millis(250);
/// How soon a race asks again for a hedge that the budget has denied.
const DENIED_PAUSE: Duration = Duration::from_millis(50);

type Ask<'a> = Box<dyn Fn(Transport, BaseUrl) -> BoxFuture<'a, Response> + Send + Sync + 'a>;

struct Flight<'a> {
    node: Node,
    response: BoxFuture<'a, Response>,
    has_progressed: Arc<AtomicBool>,
}

pub(crate) struct Race<'a> {
    nodes: &'a Nodes,
    ask: Ask<'a>,
    /// Who is yet to be asked.
    queue: VecDeque<Node>,
    /// Who is asked once more while another node is silent. That may be a frozen leader, which they are about to replace.
    again: VecDeque<Node>,
    flights: Vec<Flight<'a>>,
    hedge: Duration,
    is_serial: bool,
    started_at: Instant,
    launched_at: Instant,
    hedged_at: Option<Instant>,
    /// Silence means nothing before this time.
    due_at: Instant,
    deadline: Option<Instant>,
}

impl<'a> Race<'a> {
    pub(crate) fn new<F: Future<Output = Result<Response>> + Send + 'a>(
        nodes: &'a Nodes,
        queue: Vec<Node>,
        ask: impl Fn(Transport, BaseUrl) -> F + Send + Sync + 'a,
    ) -> Race<'a> {
        let now = Instant::now();
        Race {
            nodes,
            ask: Box::new(move |transport, url| Box::pin(ask(transport, url))),
            // The renewal of a lock has the time of two attempts, in which it must reach every node.
            hedge: HEDGE_MAX.min(nodes.transport.timeout * 2 / (queue.len() as u32 + 1)),
            is_serial: false,
            queue: queue.into(),
            again: VecDeque::new(),
            flights: Vec::new(),
            started_at: now,
            launched_at: now,
            hedged_at: None,
            due_at: now,
            deadline: None,
        }
    }

    /// For a long poll, whose response is due only then.
    pub(crate) fn due_at(mut self, due_at: Instant) -> Self {
        self.due_at = due_at;
        self
    }

    pub(super) fn until(mut self, deadline: Option<Instant>) -> Self {
        self.deadline = deadline;
        self
    }

    /// Bears this much more silence.
    pub(super) fn hedging_later(mut self, time: Duration) -> Self {
        self.hedge += time;
        self
    }

    /// For a change that cannot be repeated.
    pub(super) fn one_at_a_time(mut self, is_serial: bool) -> Self {
        self.is_serial = is_serial;
        self
    }

    /// The oldest attempt in flight.
    pub(crate) fn silent(&self) -> Option<&BaseUrl> {
        self.flights.first().map(|flight| &flight.node.url)
    }

    /// Who is asked next, if every attempt so far has failed.
    pub(crate) fn successor(&self) -> Option<&BaseUrl> {
        self.queue
            .front()
            .filter(|_| self.flights.is_empty() && !self.time_left().is_zero())
            .map(|node| &node.url)
    }

    /// Asks this node next, or else after all others, unless it is being asked.
    pub(super) fn add(&mut self, node: Node, is_next: bool) {
        if self.flights.iter().all(|flight| flight.node.url != node.url) {
            self.queue.retain(|queued| queued.url != node.url);
            self.again.retain(|queued| queued.url != node.url);
            self.queue.insert(if is_next { 0 } else { self.queue.len() }, node);
        }
    }

    pub(super) fn ask_again(&mut self, node: Node) {
        // Not for ever: two silent nodes would keep each other in the race.
        if self.started_at.elapsed() < self.nodes.transport.timeout {
            self.again.push_back(node);
        }
    }

    /// Only waits for the attempts in flight from now on.
    pub(super) fn stop_asking(&mut self) {
        self.queue.clear();
        self.again.clear();
    }

    fn time_left(&self) -> Duration {
        self.deadline.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(Instant::now()))
    }

    /// The outcome of the next attempt that ends; `None` if nobody is left.
    pub(crate) async fn next(&mut self) -> Option<(Node, Result<Response>)> {
        if self.is_serial && self.queue.len() > 1 {
            self.pass_silent_nodes().await;
        }
        self.next_landing().await
    }

    /// A change that cannot be repeated cannot leave a silent node either, so a request that changes nothing goes ahead.
    async fn pass_silent_nodes(&mut self) {
        let probe = |transport, url| async move { NodeRequest::get("/ready").send(&transport, &url).await };
        let heard =
            Race::new(self.nodes, self.queue.clone().into(), probe).until(self.deadline).next_landing().await;
        let place = heard.and_then(|(heard, _)| self.queue.iter().position(|node| node.url == heard.url));
        if let Some(place @ 1..) = place {
            self.nodes.notify(&format!("{} is silent; trying {}", self.queue[0].url, self.queue[place].url));
            self.queue.rotate_left(place);
        }
    }

    async fn next_landing(&mut self) -> Option<(Node, Result<Response>)> {
        self.launch();
        let mut pause = self.hedge;
        while !self.flights.is_empty() {
            let hedge_at = self.due_at.max(Instant::now()) + pause;
            let landing = poll_fn(|context| {
                for (nth, flight) in self.flights.iter_mut().enumerate() {
                    if let Poll::Ready(sent) = flight.response.as_mut().poll(context) {
                        return Poll::Ready((nth, sent));
                    }
                }
                Poll::Pending
            });
            if let Ok((nth, sent)) = timeout_at(hedge_at, landing).await {
                let node = self.flights.remove(nth).node;
                let sent = self.nodes.judge(&node, sent);
                if sent.as_ref().is_ok_and(Response::is_conclusive) {
                    self.nodes.hedges().earn(&node.url, nth > 0);
                }
                return Some((node, sent));
            }
            // A large response takes its time.
            let is_arriving =
                self.flights.iter().any(|flight| flight.has_progressed.swap(false, Ordering::Relaxed));
            let has_next = !self.queue.is_empty() || !self.again.is_empty();
            let is_denied = has_next && !self.is_serial && !is_arriving && !self.try_hedge();
            pause = if is_denied { DENIED_PAUSE } else { self.hedge };
        }
        None
    }

    fn try_hedge(&mut self) -> bool {
        let mut winner = None;
        if !self.nodes.is_urgent && !self.nodes.hedges().spend(&mut self.hedged_at, Instant::now()) {
            winner = self.nodes.hedges().winner(self.launched_at).cloned();
            if winner.as_ref().is_none_or(|url| self.flights.iter().any(|flight| flight.node.url == *url)) {
                return false;
            }
        }
        self.queue.append(&mut self.again);
        if let Some(place) = self.queue.iter().position(|node| Some(&node.url) == winner.as_ref()) {
            self.queue.rotate_left(place);
        }
        self.launch();
        true
    }

    fn launch(&mut self) {
        let time_left = self.time_left();
        let Some(node) = self.queue.pop_front().filter(|_| !time_left.is_zero()) else { return };
        self.launched_at = Instant::now();
        let (mut transport, has_progressed) =
            (self.nodes.transport.clone(), Arc::new(AtomicBool::new(false)));
        transport.timeout = transport.timeout.min(time_left);
        (transport.cluster_id, transport.has_progressed) =
            (node.cluster_id.clone(), Some(has_progressed.clone()));
        self.flights.push(Flight { response: (self.ask)(transport, node.url.clone()), node, has_progressed });
    }
}

impl Drop for Race<'_> {
    fn drop(&mut self) {
        if Instant::now() >= self.due_at {
            // The one that has been silent for longest comes last.
            self.flights.iter().rev().for_each(|flight| self.nodes.demote(&flight.node.url));
        }
    }
}
