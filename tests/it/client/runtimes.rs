//! One client on several tokio runtimes.

use std::time::Duration;

use futures::future::join_all;
use quorate_client::Client;
use tokio::runtime::{Builder, Runtime};

use super::tunnel::Tunnel;
use super::{HOUR, builder, run, within};
use crate::support::processes::Cluster;

pub(super) fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

async fn put_at_once(store: &Client) {
    for done in join_all((0..8).map(|nth| store.put("k", nth).into_future())).await {
        done.unwrap();
    }
}

/// Keeps out calls that hung on the connections of a runtime that idles.
#[test]
fn an_idle_runtime_holds_up_no_other() {
    let cluster = Cluster::start(1, 1, &[]);
    let store = builder([cluster.nodes[0].url()]).timeout(HOUR).build().unwrap();
    let idle = runtime();
    let mut watch = idle.block_on(async {
        put_at_once(&store).await;
        let mut watch = store.watch("later").await.unwrap();
        assert!(tokio::time::timeout(Duration::from_millis(50), watch.next()).await.is_err());
        watch
    });

    run(async {
        put_at_once(&store).await;
        let version = store.put("later", 1).await.unwrap();
        assert_eq!(watch.next().await.unwrap().version, version);
    });
    idle.block_on(put_at_once(&store));
}

#[test]
fn connections_end_with_their_runtime_and_tasks_with_their_client() {
    let cluster = Cluster::start(1, 1, &[]);
    let tunnel = Tunnel::to(&cluster.nodes[0]);
    let store = builder([&tunnel.url]).build().unwrap();
    for _ in 0..5 {
        runtime().block_on(put_at_once(&store));
    }

    run(async {
        within(|| tunnel.connections() == 0).await;
        put_at_once(&store).await;
        drop(store);
        within(|| tokio::runtime::Handle::current().metrics().num_alive_tasks() == 0).await;
    });
}
