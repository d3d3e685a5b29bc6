//! What a read reflects if it names no guarantee.

use serde_json::json;

use crate::support::command::run;
use crate::support::members::Members;
use crate::support::processes::{Cluster, Process, TOKEN, until};
use crate::support::raw::exchange;

#[test]
fn a_raft_member_that_is_cut_off_serves_only_local_reads() {
    let members = Members::started(3, &[("READ_TIMEOUT", "200ms")]);
    let node = &members.nodes[(members.leader() + 1) % 3];
    let version = node.write("", "k", 1);
    until("it has applied the write", || node.data()?.get("k").map(drop).ok_or_else(String::new));
    members.nodes.iter().filter(|other| other.pid() != node.pid()).for_each(Process::freeze);

    for target in ["/read?key=k&", "/kv/k?", "/data?"] {
        assert!(node.text("GET", target.trim_end_matches(['&', '?']), None).0 >= 503, "{target}");
        for named in ["consistency=local".to_owned(), format!("min_version={version}")] {
            assert_eq!(node.text("GET", &format!("{target}{named}"), None).0, 200, "{target}{named}");
        }
    }
    assert_ne!(run(&["get", "k", "--url", &node.url()], &[]).0, 0);
    assert_eq!(run(&["get", "k", "--local", "--url", &node.url()], &[]).1, "1\n");
}

#[test]
fn in_quorum_mode_one_url_is_a_copy_and_several_are_the_cluster() {
    let cluster = Cluster::start(2, 1, &[("ALLOW_FAULTS", "1")]);
    let (leader, lagging) = (&cluster.nodes[0], &cluster.nodes[2]);
    leader.write("?quorum=2", "k", "old");
    let name = lagging.health()["node_id"].take();
    let fault = json!({"cut": "both"}).to_string();
    let headers = format!("content-type: application/json\r\nauthorization: Bearer {TOKEN}\r\n");
    let target = format!("PUT /faults/{}", name.as_str().unwrap());
    assert_eq!(exchange(leader.addr(), &target, &headers, fault).status, 200);
    leader.write("", "k", "new");

    let get = |urls: &[&Process], options: &[&str]| {
        let urls = Vec::from_iter(urls.iter().map(|node| node.url())).join(",");
        run(&[&["get", "k", "--text"], options].concat(), &[("QUORATE_URL", &urls)]).1
    };
    assert_eq!(get(&[lagging], &[]), "old");
    assert_eq!(get(&[lagging], &["--linearizable"]), "new");
    assert_eq!(get(&[lagging, &cluster.nodes[1]], &[]), "new");
    assert_eq!(get(&[lagging, leader], &["--local"]), "old");

    assert_eq!(lagging.get("/data?consistency=linearizable").unwrap().status, 421);
    assert_eq!(leader.get("/data?consistency=linearizable").unwrap().ok()["data"]["k"]["value"], "new");
    crate::client::run(async {
        let store = quorate_client::Client::new([lagging.url()]).unwrap();
        assert_eq!(store.get("k").await.unwrap().unwrap().value.parse::<String>().unwrap(), "new");
    });
}
