//! The crate `quorate-client` against real clusters.

mod calls;
mod examples;
mod failover;
mod responses;

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use quorate_client::{Builder, Client};

use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, TIME_LIMIT};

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

/// Runs a future to its end. The client's own tasks have another thread, so the future may block.
fn run<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(TIME_LIMIT * 5, future).await.expect("it hangs") })
}

/// Waits for a condition, within the time of [`run`].
async fn within(holds: impl Fn() -> bool) {
    while !holds() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
