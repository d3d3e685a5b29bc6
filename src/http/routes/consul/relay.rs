//! Passes a request to the leader, because most programs know one address, and no client of Consul follows a 421.
//!
//! There is no queue, in which a renewal could wait behind the requests of other clients. A client's connection has one request at a time,
//! so `MAX_CONNECTIONS` bounds the connections to the leader too.
//!
//! A write is sent again only if a starting leader has handed it back. Each request in flight takes one of the
//! leader's connections, and a second open file here.

use std::time::Duration;

use axum::http::header::{
    AUTHORIZATION, CONTENT_LENGTH, CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::Response;
use tokio::time::Instant;

use super::call::{Call, Early};
use super::headers::{INDEX, KNOWN_LEADER, LAST_CONTACT};
use crate::http::codec::error::{ApiError, Code};
use crate::http::codec::relay::streamed;
use crate::http::middleware::delayed::{HAND_BACK, HANDED_BACK, check_departure};
use crate::http::routes::nodes::{TIMEOUT_MARGIN, only, unanswered};
use crate::http::server::departure::Departure;
use crate::observe::REPEATED;
use crate::reason::Reason;
use crate::wire::{RELAYED, SENDER_HEADER};

/// The time for which `/health` shows that the leader has rejected a request for lack of the API.
const PROBLEM_SHOWN: Duration = Duration::from_mins(1);

const REQUEST_HEADERS: [HeaderName; 2] = [AUTHORIZATION, HeaderName::from_static(SENDER_HEADER)];
const RESPONSE_HEADERS: [HeaderName; 7] = [
    CONTENT_LENGTH,
    CONTENT_SECURITY_POLICY,
    CONTENT_TYPE,
    X_CONTENT_TYPE_OPTIONS,
    INDEX,
    KNOWN_LEADER,
    LAST_CONTACT,
];

impl Call {
    /// The node that the client has asked, if that has relayed the request.
    pub(super) fn relayed_by(&self) -> Option<&str> {
        str::from_utf8(self.head.headers.get(RELAYED)?.as_bytes()).ok()
    }

    /// Ends the handler with the leader's response, at a follower in quorum mode.
    pub(super) async fn or_at_leader(&self) -> Result<(), Early> {
        if self.api.replication.is_quorum_follower() {
            Err(Early::Relayed(self.relay().await?.into()))
        } else {
            Ok(())
        }
    }

    /// The leader's response. A blocking query has waited here already.
    pub(super) async fn relay(&self) -> Result<Response, ApiError> {
        Box::pin(self.pass_on()).await
    }

    async fn pass_on(&self) -> Result<Response, ApiError> {
        let Call { api, head, body, parameters } = self;
        let leader = api.replication.leader_url().filter(|_| !head.headers.contains_key(RELAYED));
        let leader = leader.ok_or_else(|| {
            ApiError::unavailable(Reason::NoLeader, "No cluster leader is known: nothing was done, try again")
        })?;
        // An error quotes the URL, so the token stays out of it.
        let passed = parameters.0.iter().filter(|(name, _)| !matches!(&**name, "token" | "index" | "wait"));
        let query = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(passed).finish();
        // The client's URL parser would turn a backslash into a slash.
        let target = format!("{}?{query}", head.uri.path().replace('\\', "%5C"));
        let mut headers = only(&head.headers, &REQUEST_HEADERS);
        let name = HeaderValue::from_bytes(api.node_id.as_bytes());
        headers.insert(RELAYED, name.unwrap_or(HeaderValue::from_static("-")));
        if !head.method.is_safe() {
            headers.insert(HAND_BACK, HeaderValue::from_static("1"));
        }

        // The leader may read first, and take a second commit.
        let time = api.limits.read_timeout + api.limits.write_timeout * 2 + TIMEOUT_MARGIN;
        let send =
            |headers| api.relay.pass_on(head.method.clone(), (&leader, &target), headers, body.clone(), time);
        let mut sent = send(headers.clone()).await;
        if matches!(&sent, Ok((status, ..)) if *status == HANDED_BACK) {
            check_departure(&Departure::of(head)).await?;
            headers.remove(HAND_BACK);
            sent = send(headers).await;
        }
        let (status, headers, download) =
            sent.map_err(|error| unanswered("the leader", &head.method, error))?;

        *api.consul_problem.lock() = None;
        // Its client would take this 404 for a missing key.
        if status == StatusCode::NOT_FOUND
            && headers.get(CONTENT_TYPE).is_some_and(|kind| kind == "application/json")
        {
            let message =
                format!("the leader {leader} does not serve Consul's API: start it with CONSUL_API=1");
            tracing::warn!(target: REPEATED, "{message}");
            *api.consul_problem.lock() = Some((Instant::now() + PROBLEM_SHOWN, message.clone()));
            return Err(ApiError::new(Code::Internal, message));
        }
        let mut response = Response::new(streamed(download, ()));
        (*response.status_mut(), *response.headers_mut()) = (status, only(&headers, &RESPONSE_HEADERS));
        Ok(response)
    }
}
