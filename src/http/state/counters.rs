//! Counts requests: by route and status, how long they took, and why they were refused. `/metrics` and the rates on the dashboard
//! read it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::Extension;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;

use crate::http::codec::error::sent_status;
use crate::observe::DurationBuckets;
use crate::reason::Reason;

/// The counts of all routes.
pub(crate) struct Traffic {
    /// Sorted by path.
    routes: Vec<RouteTraffic>,
    /// Requests without a route. Their paths are no labels, since clients could make any number of them.
    other: RouteTraffic,
    /// In the order of [`Reason::ALL`].
    refusals: [AtomicU64; Reason::ALL.len()],
    outcomes: OutcomeCounts,
}

/// The counts of one route.
#[derive(Default)]
pub(crate) struct RouteTraffic {
    /// As in the description of the API.
    pub path: String,
    by_status: Mutex<BTreeMap<u16, u64>>,
    /// The time until the response began.
    pub durations: DurationBuckets,
}

impl RouteTraffic {
    /// Responses by status, without those that there were none of.
    pub(crate) fn by_status(&self) -> BTreeMap<u16, u64> {
        self.by_status.lock().clone()
    }
}

/// The outcomes of the requests that read or change a key.
#[derive(Debug, Default)]
struct OutcomeCounts {
    writes: AtomicU64,
    reads: AtomicU64,
    refused: AtomicU64,
    unknown: AtomicU64,
    /// Writes with status 503.
    unavailable: AtomicU64,
}

/// Requests of clients since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    /// Writes and deletes that were acknowledged.
    pub writes: u64,
    /// Reads that were answered, those of keys that do not exist included.
    pub reads: u64,
    /// Requests that were refused: nothing was stored.
    pub refused: u64,
    /// Writes whose outcome is unknown.
    pub unknown: u64,
}

impl Traffic {
    /// No requests yet. `paths` are those of all routes.
    pub(crate) fn new(paths: &[String]) -> Traffic {
        let route = |path: &str| RouteTraffic { path: path.to_owned(), ..RouteTraffic::default() };
        let mut routes: Vec<RouteTraffic> = paths.iter().map(|path| route(path)).collect();
        routes.sort_by(|a, b| a.path.cmp(&b.path));
        Traffic {
            routes,
            other: route("other"),
            refusals: Default::default(),
            outcomes: OutcomeCounts::default(),
        }
    }

    /// The number of the route with this pattern.
    pub(crate) fn find(&self, path: &str) -> Option<usize> {
        self.routes.binary_search_by(|route| route.path.as_str().cmp(path)).ok()
    }

    pub(crate) fn route(&self, number: Option<usize>) -> &RouteTraffic {
        number.map_or(&self.other, |number| &self.routes[number])
    }

    /// Counts a response, which began so long after the headers of its request had come. `status` is the native one, which tells a
    /// rejection from an unknown outcome. `is_write` is `None` if the request concerns no key.
    pub(crate) fn count(
        &self,
        route: &RouteTraffic,
        is_write: Option<bool>,
        status: StatusCode,
        took: Duration,
    ) {
        *route.by_status.lock().entry(sent_status(&route.path, status).as_u16()).or_default() += 1;
        route.durations.record(took);
        let OutcomeCounts { writes, reads, refused, unknown, unavailable } = &self.outcomes;
        let outcome = match (is_write, status.as_u16()) {
            (None, _) => return,
            (Some(true), 200) => writes,
            (Some(true), 503) => {
                unavailable.fetch_add(1, Ordering::Relaxed);
                refused
            }
            (Some(true), 504) => unknown,
            (Some(false), 200 | 304 | 404) => reads,
            _ => refused,
        };
        outcome.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a write to `/api/command` that got 503. Only its body tells it from a read.
    pub(crate) fn count_unavailable_command(&self) {
        self.outcomes.unavailable.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a request that was refused for this reason.
    pub(crate) fn refused(&self, reason: Reason) {
        self.refusals[reason as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Refusals by their reasons, without those that there were none for.
    pub(crate) fn refusals(&self) -> impl Iterator<Item = (Reason, u64)> {
        let counts = self.refusals.iter().map(|count| count.load(Ordering::Relaxed));
        Reason::ALL.iter().copied().zip(counts).filter(|(_, count)| *count > 0)
    }

    /// Every route that was asked for.
    pub(crate) fn by_route(&self) -> impl Iterator<Item = &RouteTraffic> {
        self.routes.iter().chain([&self.other]).filter(|route| !route.by_status.lock().is_empty())
    }

    /// The writes that got status 503. The counts by route cannot tell them from the reads of `/kv`.
    pub(crate) fn unavailable_writes(&self) -> u64 {
        self.outcomes.unavailable.load(Ordering::Relaxed)
    }

    /// The requests that read or change a key, those to `/api/command` left out.
    pub(crate) fn totals(&self) -> Totals {
        let OutcomeCounts { writes, reads, refused, unknown, .. } = &self.outcomes;
        let [writes, reads, refused, unknown] =
            [writes, reads, refused, unknown].map(|count| count.load(Ordering::Relaxed));
        Totals { writes, reads, refused, unknown }
    }
}

/// Marks the response to a transaction that only reads. Its method and path are those of a write.
#[derive(Clone)]
pub(crate) struct OnlyReads;

/// Has a response counted as that of a read.
pub(crate) fn count_as_read(response: impl IntoResponse) -> Response {
    (Extension(OnlyReads), response).into_response()
}

/// Returns true for a change of a key, and false for a read of one.
pub(crate) fn is_write(method: &Method, path: &str) -> Option<bool> {
    match (method, path) {
        (
            &Method::POST,
            "/write" | "/delete" | "/delete_prefix" | "/increment" | "/txn" | "/lease" | "/lease/keep_alive"
            | "/lease/revoke",
        ) => Some(true),
        (&Method::GET | &Method::HEAD, "/read") => Some(false),
        (&Method::PUT, "/v1/txn") => Some(true),
        _ if !path.starts_with("/kv/") && !path.starts_with("/v1/kv") => None,
        (&Method::PUT | &Method::DELETE, _) => Some(true),
        (&Method::GET | &Method::HEAD, _) => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_counted_by_route_and_outcome() {
        let traffic =
            Traffic::new(&["/write", "/read", "/delete", "/kv/{*key}", "/raft/append"].map(str::to_owned));
        let count = |method: Method, path: Option<&str>, status: u16| {
            let status = StatusCode::from_u16(status).unwrap();
            let route = traffic.route(path.and_then(|path| traffic.find(path)));
            traffic.count(route, is_write(&method, &route.path), status, Duration::from_millis(1));
        };
        count(Method::POST, Some("/write"), 200);
        count(Method::POST, Some("/write"), 504);
        count(Method::GET, Some("/read"), 404);
        count(Method::POST, Some("/delete"), 503);
        count(Method::POST, Some("/raft/append"), 200);
        count(Method::GET, None, 404);
        assert_eq!(traffic.totals(), Totals { writes: 1, reads: 1, refused: 1, unknown: 1 });
        count(Method::PUT, Some("/kv/{*key}"), 504);
        count(Method::GET, Some("/kv/{*key}"), 504);
        assert_eq!(traffic.totals(), Totals { writes: 1, reads: 1, refused: 2, unknown: 2 });
        let counted: Vec<String> =
            traffic.by_route().map(|route| format!("{} {:?}", route.path, route.by_status())).collect();
        assert_eq!(
            counted.join(", "),
            "/delete {503: 1}, /kv/{*key} {504: 2}, /raft/append {200: 1}, /read {404: 1}, /write {200: 1, 504: 1}, other {404: 1}"
        );
    }
}
