//! Changes of a running cluster under load: to TLS, and to new certificates, CAs and tokens.

use std::fs;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::{CLIENT_FILES, Caller, MODES, PEER_FILES, Secured, TOKEN_FILE, read_until, tls};
use crate::support::command::{quorate, run};
use crate::support::load::SetOnDrop;
use crate::support::local::LocalCluster;
use crate::support::processes::{TOKEN, until};
use crate::support::turns;

#[test]
fn a_running_cluster_moves_to_tls_and_tokens_without_losing_a_write() {
    turns::take_a_core();
    for mode in MODES {
        let mut secured = Secured::new(mode, &[("CLUSTER_TOKEN", TOKEN)]);
        let plain = Caller { tls: None, ..secured.root.clone() };
        secured.cluster.restart(&[0, 1, 2]);
        secured.wait_whole(&plain);
        let (addrs, is_over, written) =
            ([0, 1, 2].map(|nth| secured.node(nth).addr()), AtomicBool::new(false), AtomicU64::new(0));
        std::thread::scope(|scope| {
            let _stop = SetOnDrop(&is_over);
            scope.spawn(|| {
                for addr in addrs.iter().cycle().take_while(|_| !is_over.load(Ordering::Relaxed)) {
                    let request = format!("PUT /kv/{}", written.load(Ordering::Relaxed));
                    written.fetch_add(
                        u64::from(matches!(plain.try_ask(*addr, &request, "1"), Ok((200, _)))),
                        Ordering::Relaxed,
                    );
                    std::thread::sleep(std::time::Duration::from_millis(2));
                }
            });
            for (step, files) in [("prefer", PEER_FILES), ("require", &[]), ("require", TOKEN_FILE)] {
                for nth in 0..3 {
                    secured.node(nth).terminate();
                    secured.cluster.nodes[nth].exit();
                    secured.use_files(nth, files);
                    secured.cluster.nodes[nth].set("PEER_TLS", step);
                    secured.cluster.nodes[nth].start();
                    let (leader, before) = (secured.wait_whole(&plain), written.load(Ordering::Relaxed));
                    until("writes go on, and the leader knows which peers lack TLS", || {
                        let state = plain.try_json(secured.node(leader), "/health")?["security"].take();
                        let expected = if step == "prefer" && leader <= nth { 2 - nth } else { 0 };
                        let is_right = state["plain_peers"].as_array().map_or(0, Vec::len) == expected;
                        if is_right && written.load(Ordering::Relaxed) > before + 5 {
                            Ok(())
                        } else {
                            Err(state.to_string())
                        }
                    });
                }
            }
        });
        let leader = secured.node(secured.wait_whole(&plain));
        plain.done(leader, "PUT /kv/last?quorum=all", "1");
        let data = plain.done(leader, "GET /data", "")["data"].take();
        assert_eq!((0..written.into_inner()).find(|key| data[key.to_string()].is_null()), None, "{mode}");
    }
}

#[test]
fn with_tls_for_clients_alone_nodes_still_relay_to_those_that_check_tokens() {
    let mut secured = Secured::new("quorum", &[]);
    (0..3).for_each(|nth| secured.use_files(nth, &[CLIENT_FILES, TOKEN_FILE].concat()));
    secured.cluster.nodes[2].unset("AUTH_FILE");
    secured.cluster.restart(&[0, 1, 2]);
    until("a write reaches all", || {
        match secured.root.try_ask(secured.node(0).addr(), "PUT /kv/k?quorum=all", "0") {
            Ok((200, _)) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    assert_eq!(
        secured.root.ask(secured.node(0), "GET /api/nodes/n2/data", "").0,
        403,
        "it could check no prefix"
    );
    secured.root.done(secured.node(1), "PUT /api/nodes/leader/kv/k", "1");
    secured.root.done(secured.node(1), "GET /predict", "");
    let plain = Caller { tls: None, ..secured.root.clone() };
    assert_eq!(plain.ask(secured.node(0), "GET /data\nquorate-node: guessed", "").0, 400);
}

#[test]
fn a_bad_file_is_reported_and_keeps_the_old_one_and_a_dropped_ca_ends_its_connections() {
    let mut secured = Secured::configured("quorum", &[]);
    secured.start();
    let (root, leader) = (&secured.root, secured.node(0));
    let wait_problems = |count: usize| {
        until("the problems are known", || {
            let health = root.try_json(leader, "/health")?;
            if health["security"]["problems"].as_array().unwrap().len() == count {
                Ok(health)
            } else {
                Err(health.to_string())
            }
        })
    };
    let days = wait_problems(0)["security"]["expires_in_days"]["TLS_CERT"].as_i64();
    std::assert_matches!(days, Some(364 | 365));
    let sound =
        ["node.key", "tokens"].map(|name| (secured.path(name), fs::read(secured.path(name)).unwrap()));
    fs::copy(secured.path("client.key"), secured.path("node.key")).unwrap();
    fs::write(secured.path("tokens"), "{").unwrap();
    assert_eq!(wait_problems(3)["status"], "degraded");
    leader.wait_for_log("does not match the first certificate");
    root.done(leader, "PUT /kv/k?quorum=all", "1");
    let metrics = root.ask(leader, "GET /metrics", "").1;
    assert!(
        metrics.contains("quorate_security_reload_failures 3")
            && metrics.contains("expiry_days{setting=\"PEER_TLS_CA\"} 36"),
        "{metrics}"
    );
    sound.iter().for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    wait_problems(0);

    let old_peer = Caller { tls: Some(tls(secured.folder.path(), Some("node"), true)), ..root.clone() };
    let mut watch = old_peer.open(leader.addr(), "GET /watch", "").unwrap().1;
    root.done(leader, "PUT /kv/before", "1");
    read_until(&mut watch, &["before"]);
    let directory = secured.path("");
    secured.command(&["certs", "--dir", &directory, "--new-ca"]);
    assert!(run(&["certs", "--dir", &directory, "--drop-old-ca"], &[]).2.contains("run --renew first"));
    secured.command(&["certs", "--dir", &directory, "--renew"]);
    secured.command(&["certs", "--dir", &directory, "--drop-old-ca"]);
    let root = Caller { tls: Some(tls(secured.folder.path(), None, false)), ..root.clone() };
    until("the new CA is in force", || match root.try_ask(leader.addr(), "PUT /kv/k?quorum=all", "2") {
        Ok((200, _))
            if root.try_json(leader, "/health")?["security"]["problems"] == serde_json::json!([]) =>
        {
            Ok(())
        }
        other => Err(format!("{other:?}")),
    });
    until("the old certificate's connection ends", || {
        root.done(leader, "PUT /kv/after", "1");
        let mut line = String::new();
        match std::io::BufRead::read_line(&mut watch, &mut line) {
            Ok(1..) => Err(line),
            _ => Ok(()),
        }
    });
}

#[test]
fn the_commands_and_the_benchmark_work_on_a_secured_cluster() {
    let cluster = LocalCluster::start(&["--tls", "--mode", "raft", "--nodes", "3"]);
    let exported = cluster.printed.iter().find_map(|line| line.trim().strip_prefix("export ")).unwrap();
    let mut env: Vec<(&str, &str)> = exported.split(' ').map(|pair| pair.split_once('=').unwrap()).collect();
    env.push(("QUORATE_URL", &cluster.nodes[2].1));
    let leader = cluster.nodes[0].1.as_str();
    for args in [
        &["put", "k", "1"][..],
        &["get", "k", "--linearizable"],
        &["data"],
        &["status"],
        &["log"],
        &["predict"],
        &["members"],
        &["backup", "-"],
        &["lease", "grant", "9s"],
        &["lock", "l", "--", "/bin/true"],
        &[
            "bench",
            "--mode",
            "raft",
            "--leader",
            leader,
            "--writes",
            "50",
            "--warmup",
            "5",
            "--repeats",
            "1",
            "--value-bytes",
            "90000",
            "--writers",
            "2",
        ],
        &["transfer", "node2"],
    ] {
        let (code, _, stderr) = run(args, &env);
        assert_eq!(code, 0, "{args:?}: {stderr}");
    }
    let mut watch = quorate(&["watch", "--key", "k", "--initial"], &env);
    let mut watch = watch.stdout(std::process::Stdio::piped()).spawn().unwrap();
    let first = std::io::BufRead::lines(std::io::BufReader::new(watch.stdout.take().unwrap())).next();
    watch.kill().and_then(|()| watch.wait()).unwrap();
    assert!(first.unwrap().unwrap().contains("put\tk\t1"));
    let (code, _, stderr) = run(&["get", "k"], &env[..2]);
    assert!(code == 1 && stderr.contains("QUORATE_TOKEN"), "{stderr}");
    drop(cluster);
    let (code, stdout, stderr) =
        run(&["bench", "--tls", "--follower-count", "1", "--writes", "200", "--repeats", "1"], &[]);
    assert!(code == 0 && stdout.contains("every follower equals"), "{stdout}{stderr}");
}

#[test]
fn a_token_is_printed_once_and_its_file_keeps_comments_and_mode() {
    use std::os::unix::fs::PermissionsExt;
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("tokens");
    let token = |args: &[&str]| run(&[&["token"], args, &["--file", path.to_str().unwrap()]].concat(), &[]);
    let mode = || fs::metadata(&path).unwrap().permissions().mode() & 0o777;
    assert_eq!((token(&["list"]).0, token(&["init"]).0, mode()), (2, 0, 0o600));
    fs::write(&path, "# ours\r").unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
    let new = ["new", "--name", "app", "--role", "Write", "--prefix", "a b/"];
    let (code, printed, _) = token(&new);
    assert!(code == 0 && printed.starts_with("qt_") && printed.len() == 68, "{printed}");
    assert_eq!((token(&new).0, token(&["revoke", "--name", "none"]).0, token(&["init"]).0), (4, 3, 0));
    assert_eq!(token(&["new", "--name", "all", "--role", "read", "--prefix", ""]).0, 2);
    let text = fs::read_to_string(&path).unwrap();
    assert!(
        text.starts_with("# ours\n{")
            && text.lines().count() == 2
            && !text.contains(printed.trim())
            && mode() == 0o640,
        "{text}"
    );
    assert!(token(&["list"]).1.contains("app   write  \"a b/\""), "{:?}", token(&["list"]));
}
