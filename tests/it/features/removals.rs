//! A member that an operator has removed stays removed, and no removal stops the cluster.

use serde_json::json;

use crate::support::command::run;
use crate::support::members::Members;
use crate::support::processes::{TOKEN, until};

/// A learner has never voted, so its own directory does not keep it out. Only the replicated state can.
/// Shows R10.
#[test]
fn a_removed_learner_is_not_admitted_again_by_any_leader() {
    let mut members = Members::new(4, &[("SNAPSHOT_EVERY", "10")]);
    members.restart(&[0, 1, 2]);
    members.wait_voters(3);
    // It asks to join, and no entry reaches it.
    let deaf = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    members.nodes[3].set("ADVERTISE", &deaf.local_addr().unwrap().to_string());
    members.restart(&[3]);
    let leader = members.leader_of(&[0, 1, 2]);
    until("it is a learner", || {
        let body = members.nodes[leader].get("/cluster/members")?.body;
        let is_learner =
            body["members"].as_array().is_some_and(|all| all.iter().any(|one| one["kind"] == "learner"));
        if is_learner { Ok(()) } else { Err(body.to_string()) }
    });
    members.kill(&[3]);
    assert_eq!(members.nodes[leader].text("DELETE", "/cluster/members/n3", None).0, 200);
    until("a snapshot has the removal", || {
        members.nodes[leader].post("/write", &json!({"key": "k", "value": 1}))?;
        let snapshot =
            std::fs::read_to_string(members.folder().join(format!("n{leader}/snapshot"))).unwrap_or_default();
        if snapshot.contains(r#""removed":["#) { Ok(()) } else { Err(snapshot) }
    });
    members.kill(&[0, 1, 2]);
    members.restart(&[0, 1, 2]);
    members.wait_voters(3);

    members.nodes[3].unset("ADVERTISE");
    members.restart(&[3]);
    until("it learns that it was removed", || {
        let response = members.nodes[3].get("/read?key=k")?;
        if response.body["reason"] == "removed" { Ok(()) } else { Err(format!("{response:?}")) }
    });
    let leader = &members.nodes[members.leader_of(&[0, 1, 2])];
    let invited = leader.post("/cluster/members", &json!({"url": members.nodes[3].url()})).unwrap();
    assert!(
        invited.body["message"].as_str().is_some_and(|message| message.contains("removed")),
        "{invited:?}"
    );
    assert_eq!(leader.get("/cluster/members").unwrap().body["members"].as_array().unwrap().len(), 3);
}

/// Keeps out a mistyped `members remove` that stopped all writes for good.
#[test]
fn a_change_that_would_leave_no_responding_majority_is_rejected() {
    let mut members = Members::started(3, &[]);
    let leader = members.leader();
    let [dead, alive] = [1, 2].map(|nth| (leader + nth) % 3);
    let url = members.nodes[alive].url();
    let command = |args: &[&str]| run(args, &[("QUORATE_URL", &url), ("CLUSTER_TOKEN", TOKEN)]);
    let name = |node: usize| format!("n{node}");
    // At once, before the leader has missed a heartbeat.
    members.kill(&[dead]);
    let mistakes =
        [(&["members", "remove"][..], alive), (&["members", "remove"], leader), (&["transfer"], dead)];
    std::thread::scope(|threads| {
        for (args, node) in mistakes {
            threads.spawn(move || {
                let (code, _, said) = command(&[args, &[&name(node)]].concat());
                let names_it = said.contains(&format!("nothing was changed: n{dead} at "));
                assert!(code == 5 && names_it, "{args:?} n{node}: {code} {said}");
            });
        }
    });
    members.nodes[alive].write_eventually("k", 1);
    for asked in [leader, alive] {
        until("the list shows who is down", || {
            let (_, list, said) = run(&["members", "--url", &members.nodes[asked].url()], &[]);
            let is_shown = said == format!("n{dead} is down\n") && list.lines().count() == 4;
            if is_shown { Ok(()) } else { Err(list + &said) }
        });
    }

    for node in [dead, leader] {
        let (code, _, said) = command(&["members", "remove", &name(node)]);
        assert_eq!(code, 0, "{said}");
    }
    members.nodes[alive].write_eventually("k", 2);
}
