//! An operator who does what a node prints ends with a healthy cluster that has its data.

use std::fs;
use std::net::Ipv4Addr;

use serde_json::Value;

use crate::support::command::run;
use crate::support::durable::Durable;
use crate::support::members::Members;
use crate::support::network::has_own_network;
use crate::support::processes::{Cluster, Process, TOKEN, until};

/// Waits until the text at `pointer` in the node's `/health` has these words, and returns it.
fn says(node: &Process, pointer: &str, words: &str) -> String {
    until(words, || {
        let health = node.get("/health")?.body;
        let text = health.pointer(pointer).and_then(Value::as_str).filter(|text| text.contains(words));
        text.map(str::to_owned).ok_or(health.to_string())
    })
}

/// Runs a command line that begins with `quorate`, against `url`. Returns its exit code and its output.
fn type_in(line: &str, url: &str) -> (i32, String) {
    let args = Vec::from_iter(line.strip_prefix("quorate ").unwrap().split_whitespace());
    let (code, stdout, stderr) = run(&args, &[("QUORATE_URL", url), ("CLUSTER_TOKEN", TOKEN)]);
    (code, if code == 0 { stdout } else { stdout + &stderr })
}

/// Waits until a command prints these words, and returns all that it prints.
fn prints(line: &str, url: &str, words: &str) -> String {
    until(words, || {
        let text = type_in(line, url).1;
        if text.contains(words) { Ok(text) } else { Err(text) }
    })
}

#[track_caller]
fn between<'a>(text: &'a str, before: &str, after: &str) -> &'a str {
    let rest = text.split_once(before).unwrap_or_else(|| panic!("{before:?} is not in {text}")).1;
    rest.split(after).next().unwrap()
}

#[track_caller]
fn assert_once(text: &str, words: &str) {
    assert_eq!(text.matches(words).count(), 1, "{words:?} in {text}");
}

/// Waits until the running nodes are healthy, and checks that they hold exactly these keys.
fn assert_healthy_with(cluster: &Cluster, keys: &[&str]) {
    let running = Vec::from_iter(cluster.all().into_iter().filter(|node| cluster.nodes[*node].is_started()));
    for node in &running {
        says(&cluster.nodes[*node], "/status", "healthy");
    }
    assert_eq!(Vec::from_iter(cluster.converged(&running).into_keys()), keys);
}

fn restart_with(node: &mut Process, name: &str, value: &str) {
    node.kill();
    node.set(name, value);
    node.start();
}

/// Keeps out writes that are called safe only if the missing member returns with its data.
#[test]
fn a_raft_member_that_is_down_may_return_without_its_data() {
    let mut members = Members::started(3, &[]);
    members.nodes[0].write_eventually("k", [1]);
    members.kill(&[2]);
    fs::remove_dir_all(members.folder().join("n2")).unwrap();
    let advice = says(&members.nodes[0], "/writes/advice", "Start or reconnect n2.");
    says(&members.nodes[0], "/writes/detail", "Acknowledged writes are safe: ");
    members.restart(&[between(&advice, "reconnect n", ".").parse().unwrap()]);
    assert_healthy_with(&members, &["k"]);
}

/// Keeps out dead members that stay voters, until the second replacement stops writes.
#[test]
fn two_raft_members_are_replaced_by_nodes_with_new_names() {
    let mut members = Members::new(5, &[]);
    members.restart(&[0, 1, 2]);
    members.wait_voters(3);
    members.nodes[0].write_eventually("k", [1]);
    for (dead, successor) in [(2, 3), (1, 4)] {
        members.kill(&[dead]);
        says(&members.nodes[0], "/writes/advice", &format!("Start or reconnect n{dead}."));
        members.restart(&[successor]);
        says(&members.nodes[successor], "/message", "stays a learner");
        let url = members.nodes[successor].url();
        let report = prints("quorate doctor", &url, &format!("If n{dead} will not return"));
        let (code, output) = type_in(between(&report, "will not return, run `", "`"), &url);
        assert_eq!(code, 0, "{output}");
        members.wait_voters(3);
    }
    members.nodes[0].write_eventually("later", [2]);
    assert_healthy_with(&members, &["k", "later"]);
}

#[test]
fn a_follower_is_replaced_by_one_at_a_new_address() {
    let mut cluster = Cluster::start(3, 2, &[]);
    cluster.nodes[0].write_eventually("k", [1]);
    cluster.converged(&cluster.all());
    cluster.kill(&[3]);
    let expected =
        "If it will not return, restart the leader with an empty follower in its place in FOLLOWERS";
    says(&cluster.nodes[1], "/writes/advice", expected);
    let successor = cluster.add_follower(&[]);
    cluster.kill(&[0]);
    cluster.configure_leader(0, &[1, 2, successor], 2);
    cluster.restart(&[0]);
    assert_healthy_with(&cluster, &["k"]);
}

/// The address of a node's machine, in [`has_own_network`].
fn machine(node: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, 1 + node as u8)
}

/// Where the other machines call a node.
fn address(cluster: &Cluster, node: usize) -> String {
    format!("{}:{}", machine(node), cluster.nodes[node].addr().port())
}

/// Starts three members after a mistake in their settings, and gives each the settings that it names.
fn correct_addresses(named: [bool; 2], mistake: impl Fn(&mut Members, usize)) {
    let mut members =
        Members::new(3, &[("EXPECT_NODES", "3"), ("CLUSTER_TOKEN", TOKEN), ("ALLOW_ANONYMOUS", "1")]);
    (0..3).for_each(|node| mistake(&mut members, node));
    let addresses = [0, 1, 2].map(|node| address(&members, node));
    members.nodes.iter_mut().for_each(|node| node.set("PEERS", &addresses.join(",")));
    members.restart(&[0, 1, 2]);
    let messages =
        [0, 1, 2].map(|node| says(&members.nodes[node], "/message", "other machines cannot reach"));
    for (nth, node) in members.nodes.iter_mut().enumerate() {
        node.wait_for_log("other machines cannot reach");
        let advice = between(&messages[nth], ": set ", ". ");
        assert_eq!(["HOST=", "ADVERTISE"].map(|name| advice.contains(name)), named, "{advice}");
        assert!(!messages[nth].contains("BOOTSTRAP"), "{}", messages[nth]);
        if advice.contains("HOST=") {
            node.set("HOST", between(advice, "HOST=", ","));
        }
        if advice.contains("ADVERTISE to this machine's address") {
            node.set("ADVERTISE", &addresses[nth]);
        }
    }
    members.kill(&[0, 1, 2]);
    members.restart(&[0, 1, 2]);
    members.wait_voters(3);
    members.nodes[0].write_eventually("k", [1]);
    assert_healthy_with(&members, &["k"]);
}

/// Keeps out advice to start nodes that run, or to bootstrap.
#[test]
#[ignore = "needs ip and user namespaces: run scripts/test_full.sh"]
fn raft_members_on_loopback_name_the_setting() {
    if !has_own_network(&[0, 1, 2].map(machine)) {
        return;
    }
    correct_addresses([true, true], |_, _| {});
    correct_addresses([true, false], |members, node| {
        let own = address(members, node);
        members.nodes[node].set("ADVERTISE", &own);
    });
    correct_addresses([false, true], |members, node| {
        members.move_to_host(node, machine(node));
        let own = format!("localhost:{}", members.nodes[node].addr().port());
        members.nodes[node].set("ADVERTISE", &own);
    });
}

#[test]
#[ignore = "needs ip and user namespaces: run scripts/test_full.sh"]
fn followers_on_loopback_and_their_leader_name_the_setting() {
    if !has_own_network(&[0, 1, 2].map(machine)) {
        return;
    }
    let mut cluster = Durable::new(2, 1, &[]);
    let cluster = &mut cluster.cluster;
    let followers = [1, 2].map(|node| address(cluster, node)).join(",");
    cluster.nodes[0].set("FOLLOWERS", &followers);
    cluster.restart(&[0, 1, 2]);
    says(&cluster.nodes[0], "/message", "check its HOST");
    for node in &mut cluster.nodes[1..] {
        let advice = says(node, "/writes/advice", "HOST=");
        node.set("ALLOW_ANONYMOUS", "1");
        restart_with(node, "HOST", between(&advice, "HOST=", " "));
    }
    cluster.nodes[0].write_eventually("k", [1]);
    assert_healthy_with(cluster, &["k"]);
}

/// Keeps out a learner whose messages go to the leader, which then blames an emptied directory.
#[test]
fn a_node_with_the_address_of_its_leader_is_told_so() {
    let mut members = Members::new(2, &[]);
    let shared = format!("localhost:{}", members.nodes[0].addr().port());
    members.nodes.iter_mut().for_each(|node| node.set("ADVERTISE", &shared));
    let leader = members.nodes[0].url();
    members.nodes[1].set("PEERS", &leader);
    members.restart(&[0, 1]);
    says(&members.nodes[1], "/message", "give each node its own ADVERTISE");
    members.nodes[0].write_eventually("k", [1]);
    let own = members.nodes[1].url();
    restart_with(&mut members.nodes[1], "ADVERTISE", &own);
    members.wait_voters(2);
    assert_healthy_with(&members, &["k"]);
}

/// Keeps out separate clusters that are healthy, or only a warning with advice to check sound settings.
#[test]
fn nodes_that_each_formed_a_cluster_are_merged() {
    let mut members = Members::new(3, &[("PEERS", "")]);
    let urls = Vec::from_iter(members.nodes.iter().map(Process::url));
    let configure = |node: &mut Process| {
        node.set("EXPECT_NODES", "3");
        restart_with(node, "PEERS", &urls.join(","));
    };
    for (nth, node) in members.nodes.iter_mut().enumerate() {
        node.start();
        node.write_eventually(&format!("k{nth}"), [nth]);
        if nth == 0 {
            configure(node);
            node.wait_ready();
        }
    }
    // The others were down at its start, and greet nobody.
    says(&members.nodes[0], "/message", "belongs to another cluster");
    members.nodes[1..].iter_mut().for_each(configure);
    let reports = Vec::from_iter(urls.iter().map(|url| prints("quorate doctor", url, "To merge them")));
    for report in &reports {
        assert!(report.starts_with("bad   nodes"), "{report}");
        assert_once(report, "To merge them");
    }
    assert_once(&prints("quorate status", &urls[0], "To merge them"), "To merge them");

    let save = between(&reports[0], "each other one with `", "`");
    let saved = [1, 2].map(|node| prints(save, &urls[node], r#"{"count":1}"#));
    members.kill(&[1, 2]);
    for node in [1, 2] {
        fs::remove_dir_all(members.folder().join(format!("n{node}"))).unwrap();
    }
    members.restart(&[1, 2]);
    members.wait_voters(3);
    let (load, file) = (between(&reports[0], "Load the keys with `", "`"), members.folder().join("keys"));
    for keys in saved {
        fs::write(&file, keys).unwrap();
        let (code, output) = type_in(&format!("{load} {}", file.display()), &urls[0]);
        assert_eq!(code, 0, "{output}");
    }
    assert_healthy_with(&members, &["k0", "k1", "k2"]);
}

/// Restarts the leader with a wrong setting, and returns what it prints once its followers have had their time.
fn rejected_with(cluster: &mut Cluster, name: &str, value: &str) -> String {
    restart_with(&mut cluster.nodes[0], name, value);
    let leader = &cluster.nodes[0];
    until("it is overdue", || {
        let health = leader.get("/health")?.body;
        (health["recovery"]["overdue"] == true).then_some(()).ok_or(health.to_string())
    });
    let status = prints("quorate status", &leader.url(), "recovering: each of");
    assert_once(&status, "loses its data if it restarts");
    assert!(!status.contains("responded") && !status.contains("accept-loss"), "{status}");
    status
}

/// Keeps out advice to start followers that run: restarted, they are empty, and the cluster is healthy.
#[test]
fn a_leader_that_its_followers_reject_is_corrected_and_they_keep_running() {
    // The name is in the followers' settings, or only in their data.
    for of_followers in ["shop", ""] {
        let mut cluster = Cluster::start(2, 1, &[("CLUSTER_NAME", of_followers)]);
        restart_with(&mut cluster.nodes[0], "CLUSTER_NAME", "shop");
        cluster.nodes[0].write_eventually("k", [1]);
        assert_healthy_with(&cluster, &["k"]);
        let status = rejected_with(&mut cluster, "CLUSTER_NAME", "test");
        let setting = between(&status, "Restart the leader with its followers' ", ",");
        restart_with(&mut cluster.nodes[0], setting, between(&status, &format!("{setting} \""), "\""));
        assert_healthy_with(&cluster, &["k"]);
    }
}

#[test]
fn a_leader_with_another_token_is_corrected_and_its_followers_keep_running() {
    let mut cluster = Cluster::start(2, 1, &[]);
    cluster.nodes[0].write_eventually("k", [1]);
    let status = rejected_with(&mut cluster, "CLUSTER_TOKEN", "that-of-another-cluster");
    assert_once(&status, "Restart the leader with its followers' settings");
    restart_with(&mut cluster.nodes[0], between(&status, "rejects this node's ", " "), TOKEN);
    assert_healthy_with(&cluster, &["k"]);
}

/// Keeps out "try again" for a change that cannot succeed, and a leader that seems to ignore its new setting.
#[test]
fn an_outage_explains_why_a_lower_write_quorum_does_not_end_it() {
    let mut durable = Durable::started(3, 2, &[("CLUSTER_TOKEN", "")]);
    durable.leader().write_eventually("k", [1]);
    durable.cluster.converged(&durable.all());
    durable.cluster.kill(&[2, 3]);
    says(durable.leader(), "/message", "1 of 3 followers are up");

    let (status, body) = durable.leader().text("PUT", "/config", Some(r#"{"write_quorum":1}"#));
    assert!(status == 503 && body.contains("needs the old quorum") && body.contains("?quorum=1,"), "{body}");
    durable.leader().write("?quorum=1", "k", [2]);

    durable.cluster.kill(&[0]);
    durable.cluster.nodes[0].set("WRITE_QUORUM", "1");
    durable.cluster.restart(&[0]);
    says(durable.leader(), "/writes/detail", "the data was written with WRITE_QUORUM 2, so it takes 2");
}

/// Keeps out four forced recoveries in one output, and the leader's own epoch next to the one to give up.
#[test]
fn a_leader_that_waits_gives_each_remedy_once_and_both_lead_out() {
    for is_lost in [false, true] {
        let mut durable = Durable::started(3, 2, &[]);
        durable.leader().write_eventually("k", [1]);
        durable.cluster.converged(&durable.all());
        durable.stop_all();
        durable.cluster.restart(&[1, 0]);
        if is_lost {
            for node in [2, 3] {
                fs::remove_dir_all(durable.directory(node)).unwrap();
            }
            durable.cluster.restart(&[2, 3]);
        }
        let (leader, follower) = (durable.leader().url(), durable.cluster.nodes[1].url());
        says(durable.leader(), "/writes/detail", "1 of 3 followers responded with data");
        let mildest = if is_lost { "These hold nothing" } else { "Start or reconnect http" };
        let status = prints("quorate status", &leader, mildest);
        let report = prints("quorate doctor", &format!("{follower},{leader}"), mildest);
        let health = durable.leader().health();
        for text in [&status, &report] {
            for words in
                ["--accept-loss", "responded with data", health["recovery"]["epoch"].as_str().unwrap()]
            {
                assert_once(text, words);
            }
            assert!(!text.contains(health["epoch"].as_str().unwrap()), "{text}");
        }
        if is_lost {
            // The command names the leader.
            let (code, output) = type_in(between(&status, "at the leader: ", "\n"), &follower);
            assert_eq!(code, 0, "{output}");
        } else {
            for url in between(&status, "Start or reconnect ", ";").split(", ") {
                durable.cluster.nodes.iter_mut().find(|node| node.url() == url).unwrap().start();
            }
        }
        assert_healthy_with(&durable.cluster, &["k"]);
    }
}
