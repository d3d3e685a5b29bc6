//! The crate `quorate-client` against real clusters.

mod balancer;
mod calls;
mod crowds;
mod examples;
mod failover;
mod locks;
mod mirrors;
mod mixups;
mod outages;
mod reads;
mod responses;
mod runtimes;
mod silence;
mod tunnel;

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_client::{Builder, Client, Consistency};

use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, TIME_LIMIT};

const HOUR: Duration = Duration::from_secs(3600);
/// A watch's position is soon forgotten.
const SETTINGS: [(&str, &str); 1] = [("WATCH_HISTORY_BYTES", "4KiB")];

/// Three nodes.
enum Store {
    Quorum(Cluster),
    Raft(Members),
}

impl Store {
    fn quorum() -> Store {
        Store::Quorum(Cluster::start(2, 1, &SETTINGS))
    }

    fn raft() -> Store {
        Store::Raft(Members::started(3, &SETTINGS))
    }

    fn leader(&self) -> usize {
        match self {
            Store::Quorum(_) => 0,
            Store::Raft(members) => members.leader(),
        }
    }

    fn kill_and_restart_leader(&mut self) {
        let leader = self.leader();
        self.kill(&[leader]);
        self.restart(&[leader]);
        self.nodes.iter().for_each(Process::wait_ready);
    }
}

impl Deref for Store {
    type Target = Cluster;
    fn deref(&self) -> &Cluster {
        match self {
            Store::Quorum(cluster) => cluster,
            Store::Raft(members) => members,
        }
    }
}

impl DerefMut for Store {
    fn deref_mut(&mut self) -> &mut Cluster {
        match self {
            Store::Quorum(cluster) => cluster,
            Store::Raft(members) => members,
        }
    }
}

/// Makes two tests of each function that takes a [`Store`].
macro_rules! in_both_modes {
    ($($test:ident),+) => {
        $(mod $test {
            #[test]
            fn in_quorum_mode() {
                super::$test(super::Store::quorum());
            }

            #[test]
            fn in_raft_mode() {
                super::$test(super::Store::raft());
            }
        })+
    };
}
use in_both_modes;

fn urls(cluster: &Cluster) -> Vec<String> {
    cluster.nodes.iter().map(Process::url).collect()
}

/// With time for a failover on a busy machine.
fn builder(urls: impl IntoIterator<Item = impl AsRef<str>>) -> Builder {
    Client::builder().urls(urls).timeout(TIME_LIMIT)
}

/// A client, and what it has said.
fn noting(urls: Vec<String>) -> (Client, Arc<Mutex<Vec<String>>>) {
    let notices = Arc::new(Mutex::new(Vec::new()));
    let noted = notices.clone();
    (builder(urls).on_notice(move |line| noted.lock().push(line.to_owned())).build().unwrap(), notices)
}

/// Waits until so many keys have this prefix.
pub(crate) async fn keys_become(store: &Client, prefix: &str, count: usize) {
    while store.list(prefix).consistency(Consistency::Latest).await.unwrap().len() != count {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Runs a future to its end. The client's own tasks have another thread, so the future may block.
pub(crate) fn run<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(TIME_LIMIT * 5, future).await.expect("it hangs") })
}

/// Waits for a condition, within the time of [`run`].
async fn within(holds: impl Fn() -> bool) {
    while !holds() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
