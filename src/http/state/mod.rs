//! The state that the routes share.

mod body_budget;
pub(crate) mod counters;
pub(crate) mod listing;
mod live;

use std::ops::Deref;
use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::http::HeaderMap;
use axum::response::Response;
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::codec::error::ApiError;
use super::codec::{body, json};
use crate::config::{Limits, MemoryConfig};
use crate::input::Content;
use crate::observe::Observer;
use crate::replication::Replication;
use crate::replication::backup::Backups;
use crate::replication::status::ClusterStatus;
use crate::tasks::Tasks;
use crate::wire::{Faults, Reassembly};
use body_budget::BodyBudget;
use counters::Traffic;
use listing::Listings;
use live::Live;
pub(super) use live::STREAMS_MAX;

/// The parts of a node that the routes need.
pub(crate) struct ApiSetup {
    /// In every answer.
    pub node_id: String,
    /// The token that peers must send, if it is set.
    pub cluster_token: Option<String>,
    /// Sizes and times of requests.
    pub limits: Limits,
    /// The limits on memory.
    pub memory: MemoryConfig,
    /// `PEER_STREAM`.
    pub peer_stream: bool,
    /// The mode that carries out the requests.
    pub replication: Replication,
    /// The places of backups.
    pub backups: Backups,
    /// Names under which browsers may open this node.
    pub allowed_hosts: Vec<String>,
    /// Origins whose pages may call this node.
    pub cors_origins: Vec<String>,
    /// The place where the node records its measurements.
    pub observer: Observer,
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
    /// The long listings that are read.
    pub(super) listings: Listings,
    pub(super) bodies: BodyBudget,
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
        Api {
            traffic: Traffic::new(paths),
            live: Live::new(),
            listings: Listings::new(&setup.limits),
            bodies: BodyBudget::new(setup.memory.bodies_bytes(), &setup.limits),
            parts: Mutex::default(),
            storage_readings: Arc::new(Semaphore::new(1)),
            setup,
        }
    }

    /// Reads the body of a client's request.
    pub(super) fn read_body(
        &self,
        headers: &HeaderMap,
        body: Body,
    ) -> impl Future<Output = Result<Bytes, ApiError>> {
        self.bodies.read(headers, body, |body| {
            body::read(headers, body, self.limits.max_body_bytes, self.limits.header_timeout)
                .map(|read| body::decode(headers, read?, Content::Json, self.limits.max_body_bytes))
        })
    }

    /// The same for a value, whose type the caller has checked.
    pub(super) fn read_value(
        &self,
        headers: &HeaderMap,
        body: Body,
        content: Content,
    ) -> impl Future<Output = Result<Bytes, ApiError>> {
        self.bodies.read(headers, body, move |body| {
            body::read_text(headers, body, self.limits.max_body_bytes, self.limits.header_timeout)
                .map(move |read| body::decode(headers, read?, content, self.limits.max_body_bytes))
        })
    }

    /// The same for a body of any type, which is returned as it came.
    pub(super) fn read_text(
        &self,
        headers: &HeaderMap,
        body: Body,
    ) -> impl Future<Output = Result<Bytes, ApiError>> {
        self.bodies.read(headers, body, |body| {
            body::read_text(headers, body, self.limits.max_body_bytes, self.limits.header_timeout)
        })
    }

    /// The status of the replication, with what else makes this node `degraded`.
    pub(super) fn status(&self) -> ClusterStatus {
        self.backups
            .with_warning(self.replication.with_store_warning(self.replication.status(), &self.memory))
    }

    /// The limits for the JSON of a request.
    pub(super) fn bounds(&self) -> json::Bounds {
        let Limits { max_json_depth, max_number_chars, .. } = self.limits;
        json::Bounds { depth_max: max_json_depth, number_chars_max: max_number_chars }
    }

    /// Answers a request that no handler gets. Its body is read first, so that the client sees the answer.
    pub(super) async fn refuse(&self, request: Request, failure: ApiError) -> Response {
        let (head, body) = request.into_parts();
        self.answer(Err(body::refuse(&head.headers, body, self.limits.header_timeout, failure).await))
    }

    /// Adds the name of this node to an error.
    pub(super) fn answer(&self, result: Result<Response, ApiError>) -> Response {
        result.unwrap_or_else(|failure| {
            if let Some(reason) = failure.reason() {
                self.traffic.refused(reason);
            }
            failure.into_response(&self.node_id)
        })
    }
}
