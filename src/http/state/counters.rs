//! Counts requests: by route and status, how long they took, and why they were refused. `/metrics` and the rates on the dashboard
//! read it. Every request comes here, so counting takes no lock, and threads do not count in the same place: two processors that
//! take one line of memory from each other with every request slow each other down more than all other counting does.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use axum::http::{Method, StatusCode};

use crate::observe::{BucketCounts, DurationBuckets};
use crate::replication::reason::Reason;
use crate::wire::PeerPath;

/// All statuses that a node answers with; the most frequent ones first, because they are searched from the front.
const STATUSES: [u16; 25] = [
    200, 404, 503, 504, 412, 400, 401, 403, 405, 408, 409, 410, 413, 414, 415, 417, 421, 422, 431, 304, 500,
    501, 505, 507, 0,
];

/// The place of a route in the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RouteId(usize);

impl RouteId {
    /// The place among [`Traffic::paths`].
    pub(crate) fn index(self) -> usize {
        self.0
    }
}

/// `/write`.
pub(crate) const WRITE: RouteId = RouteId(0);
/// `/read`.
pub(crate) const READ: RouteId = RouteId(1);
const FIRST_PEER: usize = 2;

/// The path of a route, as the description of the API has it.
#[derive(Debug)]
struct RoutePath {
    path: String,
    /// A part of the path is in braces, and stands for any text without a slash. One like `{*key}`, at the end, stands for all
    /// that follows. The first brace is here.
    parameter_at: Option<usize>,
}

impl RoutePath {
    fn new(path: &str) -> RoutePath {
        RoutePath { path: path.to_owned(), parameter_at: path.find('{') }
    }

    fn as_str(&self) -> &str {
        &self.path
    }

    /// Returns true if a request with this path is for the route.
    fn is_meant(&self, path: &str) -> bool {
        let Some(at) = self.parameter_at else { return self.path == path };
        // Every request is compared with all routes, and nearly all of them differ here.
        path.starts_with(&self.path[..at]) && self.fits(path)
    }

    fn fits(&self, path: &str) -> bool {
        if let Some((prefix, _)) = self.path.split_once("{*") {
            return path.strip_prefix(prefix).is_some_and(|rest| !rest.is_empty());
        }
        let is_same = |(asked, own): (&str, &str)| own.starts_with('{') || asked == own;
        path.split('/').count() == self.path.split('/').count()
            && path.split('/').zip(self.path.split('/')).all(is_same)
    }
}

/// The kind of a request, as far as its first line says.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestKind {
    /// The route.
    pub route: RouteId,
    /// The route between nodes that it is, if it is one.
    pub peer_path: Option<PeerPath>,
    /// True for a change of a key, false for a read of one; `None`: neither.
    is_write: Option<bool>,
}

/// Places to count in. More threads than that share them.
const SHARDS: usize = 8;

thread_local! {
    /// The place that this thread counts in.
    static SHARD: usize = {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        THREADS.fetch_add(1, Ordering::Relaxed) % SHARDS
    };
}

/// The counts of one route.
#[derive(Debug, Default)]
struct RouteTraffic {
    by_status: [AtomicU64; STATUSES.len()],
    durations: DurationBuckets,
}

/// The counts of some of the threads. The alignment keeps two of them out of one line of memory; processors also fetch the next line.
#[derive(Debug)]
#[repr(align(128))]
struct Shard {
    outcomes: OutcomeCounts,
    /// In the order of the routes.
    routes: Box<[RouteTraffic]>,
}

/// The counts of all routes.
pub(crate) struct Traffic {
    /// `/write`, `/read`, the routes between nodes, all others, and last the paths that are no route.
    routes: Vec<RoutePath>,
    shards: [Shard; SHARDS],
    /// In the order of [`Reason::ALL`].
    refusals: [AtomicU64; Reason::ALL.len()],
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

/// The counts of one route.
pub(crate) struct RouteCounts<'a> {
    /// As in the description of the API.
    pub path: &'a str,
    /// Answers by status, without those that there were none of.
    pub by_status: Vec<(u16, u64)>,
    /// The time until the answer began.
    pub durations: BucketCounts,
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
    /// No requests yet. `paths` are those of the API's description.
    pub(crate) fn new(paths: impl Iterator<Item = String>) -> Traffic {
        let first =
            ["/write", "/read"].into_iter().chain(PeerPath::ALL.map(PeerPath::as_str)).map(str::to_owned);
        let mut all: Vec<String> = first.collect();
        for path in paths {
            if !all.contains(&path) {
                all.push(path);
            }
        }
        all.push("other".to_owned());
        let shard = |_| Shard {
            outcomes: OutcomeCounts::default(),
            routes: all.iter().map(|_| RouteTraffic::default()).collect(),
        };
        Traffic {
            shards: std::array::from_fn(shard),
            routes: all.iter().map(|path| RoutePath::new(path)).collect(),
            refusals: Default::default(),
        }
    }

    /// The paths of all routes, as the description of the API has them, and last `other`.
    pub(crate) fn paths(&self) -> impl Iterator<Item = &str> {
        self.routes.iter().map(RoutePath::as_str)
    }

    /// The path of a route.
    pub(crate) fn path_of(&self, route: RouteId) -> &str {
        self.routes[route.0].as_str()
    }

    /// The kind of a request.
    pub(crate) fn kind_of(&self, method: &Method, path: &str) -> RequestKind {
        let peer_path = if method == Method::POST { PeerPath::of(path) } else { None };
        let route = self.route_of(method, path, peer_path);
        RequestKind { route, peer_path, is_write: is_write(method, path) }
    }

    /// The kind of a request whose head was refused.
    pub(crate) fn unreadable(&self) -> RequestKind {
        RequestKind { route: RouteId(self.routes.len() - 1), peer_path: None, is_write: None }
    }

    fn route_of(&self, method: &Method, path: &str, peer_path: Option<PeerPath>) -> RouteId {
        match (method, path, peer_path) {
            (&Method::POST, "/write", _) => WRITE,
            (&Method::GET, "/read", _) => READ,
            (_, _, Some(peer_path)) => {
                let nth = PeerPath::ALL.iter().position(|other| *other == peer_path);
                RouteId(FIRST_PEER + nth.unwrap_or_default())
            }
            _ => {
                let found = self.routes.iter().position(|route| route.is_meant(path));
                RouteId(found.unwrap_or(self.routes.len() - 1))
            }
        }
    }

    /// Counts an answer, which began so long after the last byte of its request had come.
    pub(crate) fn count(&self, kind: RequestKind, status: StatusCode, took: Duration) {
        let RequestKind { route, is_write, .. } = kind;
        let shard = &self.shards[SHARD.with(|shard| *shard)];
        let route = &shard.routes[route.0];
        let nth = STATUSES.iter().position(|known| *known == status.as_u16()).unwrap_or(STATUSES.len() - 1);
        route.by_status[nth].fetch_add(1, Ordering::Relaxed);
        route.durations.record(took);
        let OutcomeCounts { writes, reads, refused, unknown, unavailable } = &shard.outcomes;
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
        self.shards[SHARD.with(|shard| *shard)].outcomes.unavailable.fetch_add(1, Ordering::Relaxed);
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
    pub(crate) fn by_route(&self) -> impl Iterator<Item = RouteCounts<'_>> {
        self.routes.iter().enumerate().filter_map(|(nth, path)| {
            let shards = || self.shards.iter().map(|shard| &shard.routes[nth]);
            let count =
                |place: usize| shards().map(|route| route.by_status[place].load(Ordering::Relaxed)).sum();
            let counts = STATUSES.iter().enumerate().map(|(place, status)| (*status, count(place)));
            let by_status: Vec<(u16, u64)> = counts.filter(|(_, count)| *count > 0).collect();
            let durations = shards().map(|route| route.durations.read()).reduce(BucketCounts::add)?;
            (!by_status.is_empty()).then_some(RouteCounts { path: path.as_str(), by_status, durations })
        })
    }

    /// The writes that got status 503. The counts by route cannot tell them from the reads of `/kv`.
    pub(crate) fn unavailable_writes(&self) -> u64 {
        self.shards.iter().map(|shard| shard.outcomes.unavailable.load(Ordering::Relaxed)).sum()
    }

    /// The requests that read or change a key, those to `/api/command` left out.
    pub(crate) fn totals(&self) -> Totals {
        let sum = |counter: fn(&OutcomeCounts) -> &AtomicU64| {
            self.shards.iter().map(|shard| counter(&shard.outcomes).load(Ordering::Relaxed)).sum()
        };
        Totals {
            writes: sum(|counts| &counts.writes),
            reads: sum(|counts| &counts.reads),
            refused: sum(|counts| &counts.refused),
            unknown: sum(|counts| &counts.unknown),
        }
    }
}

/// Returns true for a change of a key, and false for a read of one.
fn is_write(method: &Method, path: &str) -> Option<bool> {
    match (method, path) {
        (&Method::POST, "/write" | "/delete" | "/txn" | "/lease" | "/lease/keep_alive" | "/lease/revoke") => {
            Some(true)
        }
        (&Method::GET | &Method::HEAD, "/read") => Some(false),
        _ if !path.starts_with("/kv/") => None,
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
        let paths = ["/write", "/delete", "/kv/{*key}", "/cluster/members/{node_id}"].map(str::to_owned);
        let traffic = Traffic::new(paths.into_iter());
        let count = |method: Method, path: &str, status: u16| {
            let kind = traffic.kind_of(&method, path);
            traffic.count(kind, StatusCode::from_u16(status).unwrap(), Duration::from_millis(1));
            traffic.routes[kind.route.0].as_str().to_owned()
        };
        assert_eq!(count(Method::POST, "/write", 200), "/write");
        assert_eq!(count(Method::POST, "/write", 504), "/write");
        assert_eq!(count(Method::GET, "/read", 404), "/read");
        assert_eq!(count(Method::POST, "/delete", 503), "/delete");
        assert_eq!(count(Method::POST, "/raft/append", 200), "/raft/append");
        assert_eq!(count(Method::DELETE, "/cluster/members/n1", 200), "/cluster/members/{node_id}");
        assert_eq!(count(Method::GET, "/nothing", 404), "other");
        assert_eq!(traffic.totals(), Totals { writes: 1, reads: 1, refused: 1, unknown: 1 });
        assert_eq!(count(Method::PUT, "/kv/a/b", 504), "/kv/{*key}");
        assert_eq!(count(Method::GET, "/kv/a/b", 504), "/kv/{*key}");
        assert_eq!(traffic.totals(), Totals { writes: 1, reads: 1, refused: 2, unknown: 2 });
        // What other threads count is counted as well.
        let threads = || {
            std::thread::scope(|threads| {
                (0..2 * SHARDS).for_each(|_| drop(threads.spawn(|| count(Method::GET, "/read", 200))))
            })
        };
        threads();
        assert_eq!(traffic.totals().reads, 1 + 2 * SHARDS as u64);
        let read = traffic.by_route().find(|route| route.path == "/read").unwrap();
        assert_eq!(
            (read.by_status[0], read.durations.count),
            ((200, 2 * SHARDS as u64), 1 + 2 * SHARDS as u64)
        );
    }

    #[test]
    fn a_path_is_recognized_with_any_name_in_it() {
        let remove = RoutePath::new("/cluster/members/{node_id}");
        assert!(remove.is_meant("/cluster/members/n1"));
        assert!(RoutePath::new("/kv/{*key}").is_meant("/kv/a/b"));
        for other in ["/cluster/members", "/cluster/members/n1/x", "/cluster", "/cluster/leader/n1"] {
            assert!(!remove.is_meant(other), "{other}");
        }
    }
}
