//! What cannot work is not put in force, and what has stopped working is reported.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, Issuer, KeyPair};
use rustix::process::Signal;

use super::issuing::{issuer, params};
use super::{CLIENT_FILES, Caller, MODES, PEER_FILES, Secured, TOKEN_FILE};
use crate::support::command::{Guard, quorate, run};
use crate::support::processes::{TOKEN, until};
use crate::support::slow_links::SlowLink;

const HERE: &[&str] = &["127.0.0.1"];
const DAY: i64 = 86_400;

impl Secured {
    /// Replaces `node.pem`, and keeps its key.
    fn renew(&self, params: &CertificateParams, by: &Issuer<'_, KeyPair>, chain: &str) {
        let key = KeyPair::from_pem(&fs::read_to_string(self.path("node.key")).unwrap()).unwrap();
        let own = params.signed_by(&key, by).unwrap().pem();
        fs::write(self.path("node.pem"), [own.trim_end(), chain].concat()).unwrap();
    }

    /// Waits until a node's `/health` has this text at this JSON pointer.
    fn wait_for(&self, caller: &Caller, nth: usize, pointer: &str, text: &str) -> serde_json::Value {
        until(text, || {
            let health = caller.try_json(self.node(nth), "/health")?;
            let found = health.pointer(pointer).is_some_and(|found| found.to_string().contains(text));
            if found { Ok(health) } else { Err(health.to_string()) }
        })
    }
}

/// Shows G23.
#[test]
fn a_certificate_that_would_not_work_replaces_none_and_a_chain_with_a_spare_does() {
    for mode in MODES {
        // In quorum mode the followers then know their address only from their callers.
        let mut secured =
            Secured::configured(mode, if mode == "quorum" { &[("HOST", "0.0.0.0")] } else { &[] });
        let leader = secured.node(0).addr().to_string();
        secured.cluster.nodes[0].set("ADVERTISE", &leader);
        secured.start();
        let ca = issuer(&secured.folder);
        let mut for_clients = params(None, HERE, DAY);
        for_clients.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        for (wrong, why) in
            [(params(None, &["n0"], DAY), "not valid for 127.0.0.1"), (for_clients, "only for clients")]
        {
            secured.renew(&wrong, &ca, "");
            for nth in 0..3 {
                assert_eq!(
                    secured.wait_for(&secured.root, nth, "/security/problems", why)["status"],
                    "degraded"
                );
            }
        }
        let key = KeyPair::generate().unwrap();
        let [expired, middle] = [-60, 30 * DAY].map(|seconds| params(Some("middle"), &[], seconds));
        let chain = [&middle, &expired].map(|middle| middle.signed_by(&key, &ca).unwrap().pem()).concat();
        secured.renew(&params(None, HERE, 20 * DAY - 60), &Issuer::new(middle, key), &chain);
        for nth in 0..3 {
            secured.wait_for(&secured.root, nth, "/security/expires_in_days/PEER_TLS_CERT", "19");
        }
        secured.wait_whole(&secured.root);
    }
}

/// Shows G23.
#[test]
fn a_certificate_that_expires_in_use_is_reported_until_it_is_renewed() {
    let mut secured = Secured::new("raft", &[]);
    let ca = issuer(&secured.folder);
    secured.renew(&params(None, HERE, 2), &ca, "");
    secured.use_files(0, PEER_FILES);
    secured.cluster.nodes[0].start();
    let health = secured.wait_for(&Caller::default(), 0, "/message", "the certificate has expired");
    assert_ne!(health["status"], "healthy");
    secured.node(0).wait_for_log("the certificate has expired");
    assert!(run(&["doctor", "--url", &secured.node(0).url()], &[]).1.contains("PEER_TLS_CERT has expired"));
    secured.renew(&params(None, HERE, DAY), &ca, "");
    secured.wait_for(&Caller::default(), 0, "/security/problems", "[]");
}

/// A message has 500 ms: enough for a round trip, but not for a handshake as well.
#[test]
fn a_handshake_may_take_longer_than_a_message() {
    let mut secured =
        Secured::new("quorum", &[("HEARTBEAT_INTERVAL", "100ms"), ("MAX_MISSED_HEARTBEATS", "5")]);
    let links = Vec::from_iter(secured.cluster.nodes[1..].iter_mut().map(SlowLink::to));
    links.iter().for_each(|link| link.round_trip(Duration::from_millis(300)));
    let followers = Vec::from_iter(links.iter().map(|link| link.addr().to_string()));
    secured.cluster.nodes[0].set("FOLLOWERS", &followers.join(","));
    for nth in [2, 1, 0] {
        secured.use_files(nth, PEER_FILES);
        secured.cluster.nodes[nth].start();
    }
    secured.node(0).write_eventually("k", 1);
}

#[test]
fn doctor_finds_a_node_with_other_tokens() {
    let mut secured = Secured::configured("quorum", &[]);
    secured.caller("gone", "write", &[]);
    fs::copy(secured.path("tokens"), secured.path("copy")).unwrap();
    secured.command(&["token", "revoke", "--name", "gone"]);
    secured.use_files(2, &[("AUTH_FILE", "copy")]);
    secured.start();
    // Without a scheme, and with the line end of an editor.
    let (url, ca) = (secured.node(0).addr().to_string(), secured.path("ca.pem"));
    let token = format!("{}\r\n", secured.root.token.as_ref().unwrap());
    let (code, report, stderr) = run(&["doctor", "--url", &url, "--ca", &ca, "--token", &token], &[]);
    assert!(code == 1 && report.contains("the digest of AUTH_FILE"), "{report}{stderr}");
}

#[test]
fn a_watch_outlives_the_rotation_of_its_token_file() {
    let mut secured = Secured::configured("quorum", &[]);
    let (file, old) = (secured.path("app.token"), secured.caller("app", "read", &[]));
    fs::write(&file, format!("\u{feff}{}\r\n", old.token.as_ref().unwrap())).unwrap();
    secured.start();
    let (url, ca) = (format!("https://{}", secured.node(0).addr()), secured.path("ca.pem"));
    let mut command =
        quorate(&["watch", "--from", "0", "--url", &url, "--ca", &ca, "--token-file", &file], &[]);
    let mut watch = Guard(command.stdout(Stdio::piped()).spawn().unwrap());
    let mut lines = BufReader::new(watch.0.stdout.take().unwrap()).lines().map(Result::unwrap);
    secured.root.done(secured.node(0), "PUT /kv/before", "1");
    assert!(lines.any(|line| line.contains("before")));
    fs::write(&file, secured.command(&["token", "rotate", "--name", "app"])).unwrap();
    secured.command(&["token", "revoke", "--name", "app", "--old"]);
    // The revocation cuts off a listing that has begun.
    until("the old token is revoked", || match old.try_ask(secured.node(0).addr(), "GET /data", "") {
        Ok((401, _)) => Ok(()),
        other => Err(format!("{other:?}")),
    });
    secured.root.done(secured.node(0), "PUT /kv/after", "1");
    assert!(lines.any(|line| line.contains("after")), "the watch has ended");
}

#[test]
fn the_cluster_token_is_rotated_without_a_restart() {
    for mode in MODES {
        let mut secured = Secured::new(mode, &[]);
        fs::write(secured.path("cluster"), format!("{TOKEN}\n")).unwrap();
        for nth in 0..3 {
            secured.cluster.nodes[nth].unset("CLUSTER_TOKEN");
            secured.use_files(nth, &[("CLUSTER_TOKEN_FILE", "cluster")]);
        }
        secured.root = Caller::default();
        secured.start();
        let steps = [
            (format!("{TOKEN}\nnew"), "new", 404),
            (format!("new\n{TOKEN}"), TOKEN, 404),
            ("new".into(), TOKEN, 401),
        ];
        for (lines, token, expected) in steps {
            fs::write(secured.path("cluster"), lines).unwrap();
            let caller = Caller::default().with_token(Some(token));
            for nth in 0..3 {
                until("the file is in force", || match caller.ask(secured.node(nth), "DELETE /faults", "") {
                    (status, _) if status == expected => Ok(()),
                    other => Err(other.1),
                });
            }
            let report = run(&["doctor", "--url", &secured.node(0).url()], &[]).1;
            assert_eq!(report.contains("it accepts 2 cluster tokens"), expected != 401, "{report}");
        }
        secured.node(secured.wait_whole(&secured.root)).write_eventually("k", 1);
    }
}

/// Keeps out `#production` as an admin's token, and a command that sends it.
#[test]
fn comments_in_the_cluster_token_file_are_no_tokens() {
    let mut secured = Secured::new("quorum", &[]);
    let file = secured.path("cluster");
    fs::write(&file, format!("#production\n# since May\n{TOKEN}\n")).unwrap();
    secured.cluster.nodes[0].unset("CLUSTER_TOKEN");
    secured.use_files(0, &[("CLUSTER_TOKEN_FILE", "cluster")]);
    secured.root = Caller::default();
    secured.start();
    let leader = secured.node(0);
    let backup = |token| Caller::default().with_token(token).ask(leader, "GET /backup", "").0;
    assert_eq!([None, Some("#production"), Some(TOKEN)].map(backup), [401, 401, 200]);
    let (code, _, said) =
        run(&["backup", &secured.path("saved"), "--url", &leader.url(), "--token-file", &file], &[]);
    assert_eq!(code, 0, "{said}");

    let wait_for_problem = |text: &str| {
        until("/health shows it", || {
            let problems = leader.health()["security"]["problems"].to_string();
            if problems.contains(text) { Ok(()) } else { Err(problems) }
        });
        leader.wait_for_log(text);
    };
    fs::write(&file, "#production\n").unwrap();
    wait_for_problem("it holds no token");
    assert_eq!([None, Some("#production"), Some(TOKEN)].map(backup), [401, 401, 200]);
    fs::write(&file, "#secret\n").unwrap();
    wait_for_problem("its only line begins with #");
    assert_eq!([None, Some(TOKEN)].map(backup), [401, 401]);
    assert_ne!(backup(Some("#secret")), 401);
}

#[test]
fn only_the_signals_that_mean_it_end_a_node_with_success() {
    let mut secured = Secured::new("quorum", &[("LOG", "info")]);
    let node = &mut secured.cluster.nodes[1];
    node.start();
    node.wait_for_log("listening on");
    [Signal::HUP, Signal::USR1, Signal::USR2, Signal::ALARM]
        .into_iter()
        .for_each(|signal| node.signal(signal));
    node.wait_for_log("SIGALRM is ignored");
    node.get("/health").unwrap().ok();
    node.signal(Signal::QUIT);
    assert_eq!(node.exit().code(), Some(131));
}

#[test]
fn commands_find_the_scheme_that_works_and_name_the_one_that_does_not() {
    let mut secured = Secured::new("quorum", &[]);
    (0..3).for_each(|nth| secured.use_files(nth, PEER_FILES));
    secured.use_files(0, CLIENT_FILES);
    secured.cluster.nodes.iter_mut().for_each(|node| node.start());
    let (both, ca) = (format!("http://{0},https://{0}", secured.node(0).addr()), secured.path("ca.pem"));
    until("a write passes", || match run(&["put", "k", "1", "--url", &both, "--ca", &ca], &[]) {
        (0, ..) => Ok(()),
        (2, _, stderr) => panic!("{stderr}"),
        (.., stderr) => Err(stderr),
    });
    secured.node(1).wait_ready();
    let (code, _, stderr) =
        run(&["get", "k", "--url", &secured.node(1).addr().to_string(), "--ca", &ca], &[]);
    assert!(code == 7 && stderr.contains("does not speak TLS"), "{stderr}");
}

#[tokio::test]
async fn a_denial_has_its_challenge_and_the_audit_log_names_the_sender_behind_a_relay() {
    let mut secured = Secured::new("quorum", &[]);
    (0..3).for_each(|nth| secured.use_files(nth, TOKEN_FILE));
    let reader = secured.caller("reader", "read", &[]).token.unwrap();
    secured.root.tls = None;
    secured.start();
    let from = std::net::IpAddr::from([127, 0, 0, 9]);
    let tls = rustls::ClientConfig::clone(&super::tls(secured.folder.path(), None, false));
    let client = reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .no_proxy()
        .local_address(from)
        .build()
        .unwrap();
    let url = format!("{}/api/nodes/leader/kv/k", secured.node(1).url());
    for (token, error) in [
        (None, ""),
        (Some("wrong"), r#", error="invalid_token""#),
        (Some(&reader), r#", error="insufficient_scope""#),
    ] {
        let request = client.delete(&url).header("quorate-sender", "192.0.2.1:1");
        let response = token
            .into_iter()
            .fold(request, |request, token| request.bearer_auth(token))
            .send()
            .await
            .unwrap();
        assert_eq!(response.headers()["www-authenticate"], format!(r#"Bearer realm="quorate"{error}"#));
    }
    secured.node(0).wait_for_log("from=127.0.0.9:");
    assert!(secured.node(0).log().contains("via=127.0.0.1:") && !secured.node(1).log().contains("192.0.2.1"));
}
