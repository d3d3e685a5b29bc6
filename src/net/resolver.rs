//! Resolves host names without depending on a healthy DNS server.
//!
//! `getaddrinfo` blocks, cannot be cancelled, and may take longer than any message waits. So each name is looked up once at a time, on a
//! thread of its own, and the result is kept even if every caller has given up. While a lookup is slow or fails, the last good addresses
//! serve. Such an address may belong to another node by now, so a name is looked up again while its connections are in use.
//!
//! "No such name" is a result, not a failure. It withdraws the addresses from new connections, and leaves those that exist alone: the name of a
//! container or pod also goes while it restarts or is not ready.

use std::io;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::thread;
use std::time::Duration;

use dashmap::DashMap;
use dns_lookup::LookupErrorKind;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// How long a lookup delays connections to a name that has known addresses. A healthy server responds within it, so a node that has
/// moved is found at the first attempt.
const LOOKUP_PATIENCE: Duration = Duration::from_millis(50);

/// The time between two lookups of a name whose connections are in use.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// Names that are remembered: far more than a cluster has nodes.
const NAMES_MAX: usize = 1_024;

type Lookup = dyn Fn(&str) -> io::Result<Vec<IpAddr>> + Send + Sync;

/// The names that were asked for, with their last results.
pub(crate) struct Resolver {
    lookup: Arc<Lookup>,
    names: DashMap<String, watch::Sender<Name>, ahash::RandomState>,
}

#[derive(Default)]
struct Name {
    /// Sorted, because a DNS server may shuffle them and callers take turns by position.
    addresses: Vec<IpAddr>,
    /// The name does not exist, so `addresses` are only those that it had last.
    is_gone: bool,
    /// Why the last lookup failed.
    error: String,
    /// The start of the lookup in flight.
    pending_since: Option<Instant>,
    /// The end of the last lookup.
    looked_up_at: Option<Instant>,
    /// The lookups that have withdrawn an address.
    moves: u64,
}

impl Resolver {
    /// The resolver of this process, which asks the system.
    pub(crate) fn system() -> Arc<Resolver> {
        static SYSTEM: LazyLock<Arc<Resolver>> = LazyLock::new(|| {
            Resolver::new(|name| match dns_lookup::lookup_host(name) {
                Ok(addresses) => Ok(addresses.collect()),
                Err(error) if matches!(error.kind(), LookupErrorKind::NoName | LookupErrorKind::NoData) => {
                    Err(io::Error::new(io::ErrorKind::NotFound, error.to_string()))
                }
                Err(error) => Err(io::Error::other(error.to_string())),
            })
        });
        SYSTEM.clone()
    }

    /// A resolver that asks `lookup`, which may block. [`io::ErrorKind::NotFound`] means that there is no such name.
    pub(crate) fn new(
        lookup: impl Fn(&str) -> io::Result<Vec<IpAddr>> + Send + Sync + 'static,
    ) -> Arc<Resolver> {
        Arc::new(Resolver { lookup: Arc::new(lookup), names: DashMap::default() })
    }

    /// At least one address of `host`. Until a first lookup has succeeded, this takes as long as the lookup does.
    pub(crate) async fn resolve(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        if self.names.len() >= NAMES_MAX {
            self.names.retain(|_, name| name.borrow().pending_since.is_some());
        }
        let name = self.names.entry(host.to_owned()).or_default().clone();
        let mut result = name.subscribe();
        let since = self.look_up(host, &name);
        if name.borrow().usable().is_empty() {
            let _ = result.changed().await;
        } else {
            let _ = timeout_at(since + LOOKUP_PATIENCE, result.changed()).await;
        }
        let name = name.borrow();
        let kind = if name.is_gone { io::ErrorKind::NotFound } else { io::ErrorKind::Other };
        match name.usable() {
            [] => Err(io::Error::new(kind, name.error.clone())),
            addresses => Ok(addresses.to_vec()),
        }
    }

    /// Returns true if the last word of DNS is that `host` does not exist.
    pub(crate) fn is_gone(&self, host: &str) -> bool {
        self.names.get(host).is_some_and(|name| name.borrow().is_gone)
    }

    /// How often `host` has lost an address. A connection that was made at another count may lead to a stranger. Keeps the count
    /// current for as long as it is called, and never waits.
    pub(crate) fn moves(&self, host: &str) -> u64 {
        let Some(name) = self.names.get(host) else { return 0 };
        let Name { moves, looked_up_at, .. } = *name.borrow();
        if looked_up_at.is_some_and(|at| at.elapsed() >= REFRESH_INTERVAL) {
            self.look_up(host, &name);
        }
        moves
    }

    /// Starts a lookup unless one is in flight, and returns its start.
    fn look_up(&self, host: &str, name: &watch::Sender<Name>) -> Instant {
        let (now, mut since) = (Instant::now(), None);
        // Only results wake those who wait.
        name.send_if_modified(|name| {
            since = name.pending_since;
            name.pending_since.get_or_insert(now);
            false
        });
        if since.is_none() {
            self.start_lookup(host, name);
        }
        since.unwrap_or(now)
    }

    fn start_lookup(&self, host: &str, name: &watch::Sender<Name>) {
        let (lookup, host, own) = (self.lookup.clone(), host.to_owned(), name.clone());
        let look_up = move || {
            let found = lookup(&host);
            own.send_modify(|name| name.record(found));
        };
        if let Err(error) = thread::Builder::new().name("resolver".into()).spawn(look_up) {
            name.send_modify(|name| name.record(Err(error)));
        }
    }
}

impl Name {
    fn usable(&self) -> &[IpAddr] {
        if self.is_gone { &[] } else { &self.addresses }
    }

    fn record(&mut self, found: io::Result<Vec<IpAddr>>) {
        (self.pending_since, self.looked_up_at) = (None, Some(Instant::now()));
        match found {
            Ok(addresses) if addresses.is_empty() => self.error = "the name has no address".into(),
            Ok(addresses) => {
                self.moves += u64::from(self.addresses.iter().any(|old| !addresses.contains(old)));
                (self.addresses, self.is_gone) = (addresses, false);
                self.addresses.sort_unstable();
            }
            Err(error) => {
                self.is_gone |= error.kind() == io::ErrorKind::NotFound;
                self.error = error.to_string();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;

    use parking_lot::Mutex;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn a_slow_or_failing_lookup_takes_one_thread_and_the_last_addresses_serve() {
        let (results, wait) = mpsc::channel();
        let (wait, lookups) = (Mutex::new(wait), Arc::new(AtomicUsize::new(0)));
        let counted = lookups.clone();
        let resolver = Resolver::new(move |host| match host {
            "slow" => {
                counted.fetch_add(1, Ordering::Relaxed);
                wait.lock().recv().map_err(io::Error::other)?
            }
            "good" => Ok(vec![[10, 0, 0, 9].into()]),
            _ => Err(io::Error::other("no such name")),
        });
        let finish = async |result| {
            let mut name = resolver.names.get("slow").unwrap().subscribe();
            results.send(result).unwrap();
            name.changed().await.unwrap();
        };
        for _ in 0..100 {
            assert!(timeout(Duration::from_millis(1), resolver.resolve("slow")).await.is_err());
        }
        assert_eq!(resolver.resolve("good").await.unwrap().len(), 1, "other names do not wait");
        assert_eq!(resolver.resolve("bad").await.unwrap_err().to_string(), "no such name");
        // It ends after all callers have given up.
        let (first, moved) = (vec![IpAddr::from([10, 0, 0, 1])], vec![IpAddr::from([10, 0, 0, 2])]);
        finish(Ok(first.clone())).await;
        assert_eq!(lookups.load(Ordering::Relaxed), 1);
        assert_eq!(resolver.resolve("slow").await.unwrap(), first, "while the next lookup hangs");
        finish(Err(io::Error::other("the server is down"))).await;
        assert_eq!(resolver.resolve("slow").await.unwrap(), first, "after it has failed");
        finish(Ok(moved.clone())).await;
        assert_eq!(resolver.resolve("slow").await.unwrap(), moved);
    }
}
