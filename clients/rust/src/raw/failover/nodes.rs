//! The nodes of a cluster, in the order of their health: one that serves a request moves to the front, and one that fails or stays
//! silent to the end.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::hedges::Hedges;
use crate::error::{Cause, Result};
use crate::raw::{BaseUrl, Effect, Response, Transport};

/// Leaders that were named and are remembered. In containers, each restart may bring another address.
const NAMED_MAX: usize = 8;

/// Gets a line for people whenever a node is passed over, or something is waited for. It must not block.
pub type Notify = Arc<dyn Fn(&str) + Send + Sync>;

#[derive(Clone)]
pub(crate) struct Node {
    pub url: BaseUrl,
    /// For a leader that the user has not listed, the cluster of the node that has named it. From here, its URL may lead to another one.
    pub cluster_id: Option<String>,
}

/// The nodes of a cluster. Clones share the order in which they are asked.
#[derive(Clone)]
pub struct Nodes {
    pub(crate) transport: Transport,
    given: Arc<[BaseUrl]>,
    order: Arc<Mutex<Order>>,
    hedges: Arc<Mutex<Hedges>>,
    read_hedges: Arc<Mutex<Hedges>>,
    pub(super) is_urgent: bool,
    notify: Notify,
    believes_gateways: bool,
    /// False for a client, whose session says how fresh a read must be.
    pub(super) is_for_command: bool,
    /// The command runs under `quorate lock`.
    pub(super) is_under_lock: bool,
}

#[derive(Clone)]
struct Order {
    nodes: Vec<Node>,
    /// A node has responded, so the URLs are right, and whatever a gateway responds from now on is an outage.
    has_reached_node: bool,
}

impl Nodes {
    pub fn new(transport: Transport, urls: Vec<BaseUrl>, has_reached_node: bool, notify: Notify) -> Nodes {
        let nodes = urls.iter().map(|url| Node { url: url.clone(), cluster_id: None }).collect();
        let order = Arc::new(Mutex::new(Order { nodes, has_reached_node }));
        Nodes {
            transport,
            given: urls.into(),
            order,
            hedges: Arc::default(),
            read_hedges: Arc::default(),
            is_urgent: false,
            notify,
            believes_gateways: false,
            is_for_command: false,
            is_under_lock: false,
        }
    }

    /// The nodes of a command. [`Nodes::send`] and the start of a watch then avoid nodes that lag.
    pub fn for_command(self, is_under_lock: bool) -> Nodes {
        Nodes { is_for_command: true, is_under_lock, ..self }
    }

    /// The same nodes, with an order of their own and without notices.
    pub(crate) fn detached(&self) -> Nodes {
        let order = self.order().clone();
        Nodes { order: Arc::new(Mutex::new(order)), ..self.quiet(true) }
    }

    /// A gateway's rejection never counts as an outage: it would reject a body that is too large again.
    pub fn believing_gateways(self) -> Nodes {
        Nodes { believes_gateways: true, ..self }
    }

    /// The same nodes, each of which has this time to respond.
    pub(crate) fn with_timeout(&self, timeout: Duration) -> Nodes {
        let mut nodes = self.clone();
        nodes.transport.timeout = timeout;
        nodes
    }

    /// The same, if that is less than they have now.
    pub(crate) fn within(&self, timeout: Duration) -> Nodes {
        self.with_timeout(self.transport.timeout.min(timeout))
    }

    /// The same nodes, without notices if `is_quiet`.
    pub fn quiet(&self, is_quiet: bool) -> Nodes {
        if is_quiet { Nodes { notify: Arc::new(|_| {}), ..self.clone() } } else { self.clone() }
    }

    /// The same nodes, for requests that a lock or a lease depends on. Their hedges need no budget.
    pub(crate) fn urgent(&self) -> Nodes {
        Nodes { is_urgent: true, ..self.clone() }
    }

    /// The same nodes, with the budget of reads: writes that wait for a frozen leader use up theirs in vain.
    pub(crate) fn for_reads(&self) -> Nodes {
        Nodes { hedges: self.read_hedges.clone(), ..self.clone() }
    }

    pub(super) fn hedges(&self) -> MutexGuard<'_, Hedges> {
        self.hedges.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn notify(&self, line: &str) {
        (self.notify)(line);
    }

    fn order(&self) -> MutexGuard<'_, Order> {
        self.order.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The URLs that the user has listed.
    pub(crate) fn given(&self) -> &[BaseUrl] {
        &self.given
    }

    pub(crate) fn in_order(&self) -> Vec<Node> {
        self.order().nodes.clone()
    }

    pub(crate) fn has_reached_node(&self) -> bool {
        self.order().has_reached_node
    }

    pub(crate) fn note_reached(&self) {
        self.order().has_reached_node = true;
    }

    /// Asks this node first from now on.
    pub(super) fn prefer(&self, node: &Node) {
        let nodes = &mut self.order().nodes;
        nodes.retain(|known| known.url != node.url);
        nodes.insert(0, node.clone());
        let mut places = 0..NAMED_MAX;
        nodes.retain(|known| self.given.contains(&known.url) || places.next().is_some());
    }

    /// Asks this node last from now on.
    pub(super) fn demote(&self, url: &BaseUrl) {
        self.order().nodes.sort_by_key(|known| known.url == *url);
    }

    /// Notes what an attempt says about a node's health. What only shows that its URL does not work now becomes an error that lets the
    /// next one be tried.
    pub(super) fn judge(&self, Node { url, cluster_id }: &Node, sent: Result<Response>) -> Result<Response> {
        if sent.as_ref().map_or(true, Response::is_node_failure) {
            self.demote(url);
        }
        let is_outage = self.has_reached_node() && !self.believes_gateways;
        let response = match sent {
            Err(error) if !error.is_transient() && is_outage => return Err(error.into_unavailable()),
            sent => sent?,
        };
        let is_foreign = cluster_id.as_deref().is_some_and(|id| response.is_from_other_cluster(id));
        // Another cluster checks the token first.
        if is_foreign || (response.status == 401 && !self.given.contains(url)) {
            self.order().nodes.retain(|known| known.url != *url);
        }
        if is_foreign {
            return Err(response.error(Effect::Read).into_unavailable().map(|text| format!("{url}: {text}")));
        }
        // While a cluster moves to TLS, each node has two URLs, and the wrong one counts as not connected.
        if response.status == 400
            && response.code() == "tls_required"
            && self.given.iter().any(BaseUrl::is_https)
        {
            self.demote(url);
            return Err(response.error(Effect::Read).with(|rejection| rejection.cause = Cause::NoConnection));
        }
        Ok(response)
    }
}
