//! `quorate-client` with TLS, a client certificate and tokens.

use std::fs;
use std::time::Duration;

use quorate_client::{Cause, Client, Consistency};

use super::Secured;
use crate::client::{keys_become, run};
use crate::support::processes::{TIME_LIMIT, dead_url};

/// Keeps out a client that must be restarted for a new token or CA, or that follows a 421 into clear text.
#[test]
fn the_library_takes_new_tokens_and_certificates_from_their_files() {
    let mut secured = Secured::configured("quorum", &[]);
    let [reader, writer] = ["read", "write"].map(|role| secured.caller(role, role, &["app/"]).token.unwrap());
    secured.start();
    secured.command(&["certs", "--dir", &secured.path("other"), "node"]);
    let [token, ca] = ["app.token", "trusted.pem"].map(|name| secured.path(name));
    fs::write(&token, format!("\u{feff}{reader}\r\n")).unwrap();
    fs::copy(secured.path("other/ca.pem"), &ca).unwrap();
    // A follower, without a scheme.
    let builder = Client::builder().urls([secured.node(1).addr().to_string()]).timeout(TIME_LIMIT);
    let builder = builder.cert(secured.path("client.pem")).key(secured.path("client.key"));
    let store = builder.ca(&ca).token_file(&token).build().unwrap();
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let get = || store.get("app/a").consistency(Consistency::Latest);
        let untrusted = get().await.unwrap_err();
        assert!(
            untrusted.is(Cause::NoConnection) && untrusted.message().contains("certificate"),
            "{untrusted}"
        );
        fs::copy(secured.path("ca.pem"), &ca).unwrap();
        assert_eq!(get().await, Ok(None));

        assert!(store.put("app/a", 1).await.unwrap_err().is(Cause::Denied));
        assert_eq!(store.mirror("app/").await.unwrap().list(), []);
        fs::write(&token, writer).unwrap();
        store.put("app/a", 1).await.unwrap();
        let mut watch = store.watch_prefix("app/").initial().await.unwrap();
        assert_eq!(watch.next().await.unwrap().key, "app/a");

        fs::copy(secured.path("other/ca.pem"), &ca).unwrap();
        let dropped = store.with_timeout(Duration::from_millis(500)).get("app/a").await;
        assert!(dropped.unwrap_err().is(Cause::NoConnection), "a CA that was dropped is no longer trusted");
    });
}

#[test]
fn a_token_with_a_prefix_may_queue_for_its_own_locks_only() {
    let mut secured = Secured::configured("raft", &[]);
    let token = secured.caller("app", "write", &["app/"]).token.unwrap();
    secured.start();
    let builder = Client::builder().urls([secured.node(1).addr().to_string()]).timeout(TIME_LIMIT);
    let store = builder.ca(secured.path("ca.pem")).token(token).build().unwrap();
    let lock = || store.lock("app/job").ttl(Duration::from_secs(3600)).into_future();
    run(async {
        let first = lock().await.unwrap();
        let (second, ()) = tokio::join!(lock(), async {
            keys_become(&store, "_quorate/probe/lock/app/job#", 1).await;
            drop(first);
        });
        second.unwrap().release().await.unwrap();
        for other in ["_quorate/probe/lock/job#1", "_quorate/probe/lock/app#1", "_quorate/probe/lock/"] {
            assert!(store.put(other, 0).await.unwrap_err().is(Cause::Denied), "{other}");
            assert!(store.list(other).await.unwrap_err().is(Cause::Denied), "{other}");
        }
    });
}

#[test]
fn debug_output_shows_no_token() {
    let store = Client::builder().urls([dead_url()]).token("qt_secret").build().unwrap();
    let store = store.with_timeout(Duration::from_millis(100));
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let calls =
            format!("{store:?} {:?} {:?} {:?}", store.get("k"), store.lock("k"), store.watch_prefix(""));
        let shown = format!("{calls} {:?}", store.put("k", 1).await.unwrap_err());
        assert!(!shown.contains("qt_secret"), "{shown}");
    });
}
