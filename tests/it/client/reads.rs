//! Reads of several keys, and of missing ones.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_client::{Cause, Consistency, Op, Txn};

use super::{Store, builder, in_both_modes, run};
use crate::support::command::run as command;
use crate::support::processes::{Cluster, Process};
use crate::support::proxy::Proxies;

in_both_modes!(several_keys_are_read_in_their_order, a_missing_key_takes_one_request_and_stays_missing);

/// The URL of a proxy before a node, and the requests that have passed it.
fn recording(proxies: &Proxies, node: &Process) -> (String, Arc<Mutex<Vec<String>>>) {
    let requests = Arc::new(Mutex::new(Vec::new()));
    let noted = requests.clone();
    let note = move |request: &[u8], response| {
        noted.lock().push(String::from_utf8_lossy(request).into_owned());
        response
    };
    (proxies.rewriting(node.addr(), Arc::new(note)).to_string(), requests)
}

fn several_keys_are_read_in_their_order(cluster: Store) {
    let (proxies, leader) = (Proxies::new(), &cluster.nodes[cluster.leader()]);
    let (url, requests) = recording(&proxies, leader);
    let store = builder([url]).build().unwrap();
    leader.write("", "a", 1);
    leader.write("", "b", ());

    run(async {
        let entries = store.get_many(["b", "none", "a", "b"]).await.unwrap();
        assert!(matches!(&requests.lock()[..], [only] if !only.contains("idempotency-key")), "{requests:?}");

        let (a, b) = (store.get("a").await.unwrap(), store.get("b").await.unwrap());
        assert!(a.is_some() && b.is_some());
        assert_eq!(entries, [b.clone(), None, a, b]);
        assert_eq!(store.get_many([""; 0]).await, Ok(Vec::new()));
        let too_many = store.get_many((0..129).map(|nth| nth.to_string())).await;
        assert!(too_many.unwrap_err().is(Cause::Invalid));
    });
}

fn a_missing_key_takes_one_request_and_stays_missing(cluster: Store) {
    let (proxies, leader) = (Proxies::new(), &cluster.nodes[cluster.leader()]);
    let (url, requests) = recording(&proxies, leader);
    leader.write("", "gone", 1);
    let deleted = leader.post("/delete", &serde_json::json!({"key": "gone"})).unwrap().ok()["version"].take();

    for first in [Consistency::Session, Consistency::Latest] {
        let store = builder([&url]).consistency(Consistency::Session).build().unwrap();
        run(async {
            assert_eq!(store.get("gone").consistency(first).await, Ok(None));
            assert_eq!(store.get("gone").await, Ok(None));
        });
        let sent = std::mem::take(&mut *requests.lock());
        assert!(
            matches!(&sent[..], [_, next] if next.contains(&format!("min_version={deleted}"))),
            "{sent:?}"
        );
    }
}

#[test]
fn a_transaction_that_only_reads_has_no_unknown_outcome() {
    let (cluster, proxies) = (Cluster::start(1, 1, &[]), Proxies::new());
    let (reads, writes) =
        (r#"{"else":[{"op":"read","key":"k"}]}"#, r#"{"else":[{"op":"delete","key":"k"}]}"#);
    for (status, body, code) in [(502, "", 5), (200, "{}", 1)] {
        let response = format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        let url = proxies.rewriting(cluster.nodes[0].addr(), Arc::new(move |_, _| response.clone().into()));
        let url = url.to_string();

        let store = builder([&url]).timeout(Duration::from_millis(500)).build().unwrap();
        let error = run(store.txn(Txn::new().then([Op::get("k")])).into_future()).unwrap_err();
        assert!(error.cause().is_some(), "{error:?}");
        assert_eq!([reads, writes].map(|txn| command(&["txn", txn, "--url", &url], &[]).0), [code, 6]);
    }

    // As any linearizable read, it goes on to the leader.
    assert_eq!(command(&["txn", reads, "--url", &cluster.nodes[1].url()], &[]).0, 0);
}
