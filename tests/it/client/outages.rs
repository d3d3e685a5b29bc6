//! What a call repeats and reports when a leader or a response is missing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_client::{Cause, Consistency, Error};

use super::{HOUR, builder, run, urls};
use crate::cli::bulk::in_both_modes;
use crate::support::processes::Cluster;
use crate::support::proxy::Proxies;

const BAD_GATEWAY: &[u8] = b"HTTP/1.1 502 Bad Gateway\r\ncontent-length: 0\r\n\r\n";
const BRIEF: Duration = Duration::from_millis(900);

fn has_age(request: &[u8]) -> bool {
    String::from_utf8_lossy(request).contains("quorate-retry-age")
}

/// Keeps out an increment that counted twice, because its repeat came after the record was evicted.
#[test]
fn the_key_of_an_unknown_outcome_never_counts_twice() {
    in_both_modes(&[("IDEMPOTENCY_MAX", "4")], |leader, _| {
        let (proxies, ages) = (Proxies::new(), Arc::new(Mutex::new(Vec::new())));
        let noted = ages.clone();
        let lose = move |request: &[u8], _| {
            noted.lock().push(has_age(request));
            BAD_GATEWAY.to_vec()
        };
        let losing = proxies.rewriting(leader.addr(), Arc::new(lose));
        let losing = builder([losing.to_string()]).timeout(BRIEF).build().unwrap();
        let store = builder([leader.url()]).build().unwrap();
        run(async {
            let error = losing.increment("n", 1).await.unwrap_err();
            let Error::OutcomeUnknown { idempotency_key: Some(key), .. } = error else { panic!("{error:?}") };
            assert!(!ages.lock()[0], "a first attempt has no age");
            assert_eq!(store.increment("n", 1).idempotency_key(&key).await.unwrap().value.parse(), Ok(1));

            for _ in 0..10 {
                store.increment("other", 1).await.unwrap();
            }
            let late = store.with_timeout(BRIEF).increment("n", 1).idempotency_key(&key).await;
            assert_eq!(late.unwrap_err().cause(), None);
            assert_eq!(store.get("n").await.unwrap().unwrap().value.parse(), Ok(1));
        });
    });
}

/// Keeps out a claim whose outcome stayed unknown for ever, once its record was evicted.
#[test]
fn the_repeat_of_a_claim_has_no_age() {
    let (cluster, proxies) = (Cluster::start(1, 1, &[]), Proxies::new());
    let ages = Arc::new(Mutex::new(Vec::new()));
    let (noted, is_first) = (ages.clone(), AtomicBool::new(true));
    let lose = move |request: &[u8], response| {
        if !request.starts_with(b"POST /write") {
            return response;
        }
        noted.lock().push(has_age(request));
        if is_first.swap(false, SeqCst) { BAD_GATEWAY.to_vec() } else { response }
    };
    let url = proxies.rewriting(cluster.nodes[0].addr(), Arc::new(lose));
    let store = builder([url.to_string()]).build().unwrap();

    run(async { store.lock("job").ttl(HOUR).await.unwrap().release().await.unwrap() });
    assert_eq!(*ages.lock(), [false, false]);
}

/// Keeps out "no connection", although a follower has responded.
#[test]
fn without_a_leader_the_response_of_a_follower_is_the_cause() {
    let mut cluster = Cluster::start(1, 1, &[]);
    cluster.nodes[0].write("", "k", 1);
    cluster.kill(&[0]);
    let store = builder(urls(&cluster)).timeout(Duration::from_secs(2)).build().unwrap();
    run(async {
        let (get, list, put) = tokio::join!(store.get("k"), store.list(""), store.put("k", 2));
        for (error, is_read) in
            [(get.unwrap_err(), true), (list.unwrap_err(), true), (put.unwrap_err(), false)]
        {
            assert!(error.is(Cause::Unavailable), "{error:?}");
            assert_eq!(error.message().contains("Consistency::Stale"), is_read, "{error}");
        }
        assert!(store.get("k").consistency(Consistency::Stale).await.unwrap().is_some());
    });
}

#[test]
fn a_missing_or_wrong_token_names_the_way_to_give_one() {
    let cluster = Cluster::start(1, 1, &[("ALLOW_ANONYMOUS", "0")]);
    for builder in [builder(urls(&cluster)), builder(urls(&cluster)).token("wrong")] {
        let error = run(builder.build().unwrap().get("k").into_future()).unwrap_err();
        assert!(error.is(Cause::Denied) && error.message().contains("Builder::token"), "{error}");
        assert!(!error.message().contains("Bearer"), "{error}");
    }
}
