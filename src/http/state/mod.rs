//! The state that the routes share.

mod body_budget;
pub(crate) mod counters;
mod leader_view;
pub(crate) mod listing;
mod live;
mod load;

use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;

use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::codec::error::ApiError;
use super::codec::{body, json};
use super::turns::Turns;
use crate::config::{Limits, MemoryConfig};
use crate::machine::Machine;
use crate::machine::watch::WatchPlace;
use crate::observe::Observer;
use crate::reason::Unavailable;
use crate::replication::backup::Backups;
use crate::replication::quorum::DurabilityStatus;
use crate::replication::status::{ClusterView, Role};
use crate::replication::{Evidence, Replication, Writes, WritesState};
use crate::security::{Security, SecurityStatus};
use crate::store::Store;
use crate::tasks::Tasks;
use crate::wire::{ClientUrls, Faults, PeerUrl, Reassembly, Relay};
use body_budget::BodyBudget;
use counters::Traffic;
use leader_view::LeaderView;
use listing::Listings;
use live::Live;
pub(super) use live::{Published, Restriction, STREAMS_MAX};
pub(crate) use load::Load;

/// Requests to `/api/nodes` that are relayed at a time. Each takes a second connection, which `MAX_CONNECTIONS` does not count.
pub(super) const RELAYS_MAX: usize = 64;

/// The parts of a node that the routes need.
pub(crate) struct ApiSetup {
    /// In every answer.
    pub node_id: String,
    /// `CLUSTER_NAME`.
    pub cluster_name: Option<String>,
    /// The address that it listens on.
    pub addr: SocketAddr,
    /// Its address among the nodes.
    pub advertise: PeerUrl,
    /// Its certificates and tokens.
    pub security: Security,
    /// Its way to the routes of other nodes.
    pub relay: Relay,
    /// The addresses at which clients reach this node and the others.
    pub client_urls: ClientUrls,
    /// Sizes and times of requests.
    pub limits: Limits,
    /// The limits on memory.
    pub memory: MemoryConfig,
    /// `PEER_STREAM`.
    pub peer_stream: bool,
    /// `CONSUL_API`.
    pub consul_api: bool,
    /// The mode that carries out the requests.
    pub replication: Replication,
    /// Serves all that needs no confirmation by other nodes.
    pub machine: Machine,
    /// The places of backups.
    pub backups: Backups,
    /// Names under which browsers may open this node.
    pub allowed_hosts: Vec<String>,
    /// Origins whose pages may call this node.
    pub cors_origins: Vec<String>,
    /// The place where the node records its measurements.
    pub observer: Observer,
    /// The switch of the generated load.
    pub load: Load,
    /// The faults that are set by hand, if that is allowed.
    pub faults: Option<Faults>,
    /// Owns what runs for connections, and ends it with them.
    pub tasks: Tasks,
}

/// What every handler gets: the parts of the node, and what requests leave behind for each other.
pub(crate) struct Api {
    setup: ApiSetup,
    pub(super) traffic: Traffic,
    pub(super) live: Live,
    pub(super) leader_view: LeaderView,
    /// One for each request that may still be relayed.
    pub(super) relays: Arc<Semaphore>,
    /// The long listings that are read.
    pub(super) listings: Listings,
    pub(super) turns: Arc<Turns>,
    pub(super) bodies: BodyBudget,
    /// Why that API does not work here, and until when that is shown.
    pub(super) consul_problem: Mutex<Option<(Instant, String)>>,
    /// Messages of peers that arrive in parts.
    pub(super) parts: Mutex<Reassembly>,
    /// One: the thread that asks the system about the data folder.
    pub(super) storage_readings: Arc<Semaphore>,
}

impl Deref for Api {
    type Target = ApiSetup;

    fn deref(&self) -> &ApiSetup {
        &self.setup
    }
}

impl Api {
    /// `paths` are those of all routes.
    pub(super) fn new(setup: ApiSetup, paths: &[String]) -> Api {
        let turns = Arc::<Turns>::default();
        Api {
            traffic: Traffic::new(paths),
            live: Live::new(),
            leader_view: LeaderView::default(),
            relays: Arc::new(Semaphore::new(RELAYS_MAX)),
            listings: Listings::new(&setup.limits),
            bodies: BodyBudget::new(setup.memory.bodies_bytes(), &setup.limits, turns.clone()),
            turns,
            consul_problem: Mutex::default(),
            parts: Mutex::default(),
            storage_readings: Arc::new(Semaphore::new(1)),
            setup,
        }
    }

    /// The machine's store, if this node may serve it.
    pub(super) fn own_store(&self) -> Result<Arc<Store>, Unavailable> {
        self.replication.check_serving()?;
        Ok(self.machine.store())
    }

    /// Takes a place for a watch, if this node may serve one.
    pub(super) fn enter_watch(&self) -> Result<WatchPlace, Unavailable> {
        let place = self.machine.watches.enter()?;
        self.replication.admit_watch()?;
        Ok(place)
    }

    /// The status of the replication, with what else makes this node `degraded`.
    pub(super) fn status(&self) -> ClusterView {
        self.status_with(self.security.status().as_ref())
    }

    fn status_with(&self, files: Option<&SecurityStatus>) -> ClusterView {
        let status = self
            .machine
            .store_warning(&self.memory)
            .into_iter()
            .fold(self.replication.status(), ClusterView::degraded);
        let problems =
            files.into_iter().flat_map(|files| files.defects.iter().chain(&files.rejected)).cloned();
        let of_consul = self.consul_problem.lock().clone().filter(|(until, _)| Instant::now() < *until);
        let problems =
            problems.chain(of_consul.map(|(_, problem)| problem)).chain(self.turns.overload.problem());
        problems.fold(self.backups.with_warning(status), ClusterView::degraded)
    }

    /// The status, after a follower has asked its leader for what [`Api::writes`] and [`Api::client_url`] need.
    pub(super) async fn informed_status(&self) -> ClusterView {
        self.informed_status_with(self.security.status().as_ref()).await
    }

    /// The same for a response that also shows `files`: read again, they could contradict it after a reload.
    pub(super) async fn informed_status_with(&self, files: Option<&SecurityStatus>) -> ClusterView {
        let status = self.status_with(files);
        let Some(leader) = status.leader.as_ref().filter(|_| status.role != Role::Leader) else {
            return status;
        };
        self.leader_view.refresh(leader, &self.relay, &self.tasks).await;
        self.status_with(files)
    }

    /// Whether writes work.
    pub(super) fn writes(&self, status: &ClusterView) -> Writes {
        let mut writes = status.without_replicas().writes(Evidence {
            rejection: self.replication.takes_writes().err(),
            store_free_bytes: self.machine.scarce_store_bytes(&self.memory),
            write_bytes_max: self.limits.max_body_bytes,
            has_faults: self.faults.as_ref().is_some_and(Faults::has_any),
            listens_on_loopback: self.addr.ip().to_canonical().is_loopback(),
            leader: status.leader.as_ref().map(|leader| self.leader_view.report(leader)).unwrap_or_default(),
        });
        if let Some(DurabilityStatus::Leader(leader)) = self.replication.durability()
            && let Some(note) = leader.note().filter(|_| writes.state != WritesState::Stopped)
        {
            writes.detail = format!("{} {note}", writes.detail);
        }
        writes
    }

    /// The address at which clients reach the node that other nodes reach at `url`.
    pub(super) fn client_url(&self, url: &str) -> String {
        // Followers rarely hear from each other, so the leader's word is the newer one. What it says of itself comes with its messages.
        let listed = self.leader_view.find(|node| node.url == url && node.role != "leader");
        let listed = listed.filter(|node| {
            node.node_id.as_ref() != Some(&self.node_id) && self.replication.role() != Role::Leader
        });
        listed
            .and_then(|node| node.client_url)
            .or_else(|| self.client_urls.of(url))
            .unwrap_or_else(|| url.to_owned())
    }

    /// The limits for the JSON of a request.
    pub(super) fn bounds(&self) -> json::Bounds {
        let Limits { max_json_depth, max_number_chars, .. } = self.limits;
        json::Bounds { depth_max: max_json_depth, number_chars_max: max_number_chars }
    }

    /// Rejects a request that no handler gets. Its body is read first, so that the client sees the response.
    pub(super) async fn refuse(&self, request: Request, failure: ApiError) -> Response {
        let (head, body) = request.into_parts();
        body::refuse(&head.headers, body, self.limits.header_timeout, failure).await.into_response()
    }

    /// Counts an error, and writes it in this node's name, or `as_text` for a client of Consul.
    pub(super) fn render(&self, failure: ApiError, as_text: bool) -> Response {
        if let Some(reason) = failure.reason() {
            self.traffic.refused(reason);
        }
        let failure = failure.for_clients(&self.client_urls).in_cluster(|| self.replication.cluster_id());
        if as_text { failure.render_text() } else { failure.render(&self.node_id) }
    }
}
