//! Whether a rollback is safe: `quorate doctor` says so beforehand, and a member that is too old is not ready.

use crate::support::command::run;
use crate::support::consul::{Consul, done};
use crate::support::processes::{TOKEN, until};
use crate::support::raw::exchange;

const BUILD_0_3_0: &str = r#"{"version":"0.3.0","protocol":3,"protocol_min":2,"features":["ttl","transactions","idempotency","quorum_change","legacy_keys","removals","resolution","replicas","sessions"]}"#;

/// Waits until the check `rollback` has this text, and returns its line.
fn wait_for_verdict(consul: &Consul, args: &[&str], text: &str) -> String {
    let url = consul.cluster.nodes[0].url();
    until(&format!("the doctor says {text:?}"), || {
        let (code, report, _) = run(&[&["doctor", "--url", &url], args].concat(), &[]);
        let line = report.lines().find(|line| line.split_whitespace().nth(1) == Some("rollback"));
        let line = line.filter(|line| line.contains(text)).ok_or_else(|| report.clone())?;
        assert!(code == 1 || !line.starts_with("bad"), "{report}");
        Ok(line.to_owned())
    })
}

/// Keeps out a rollback that stopped all writes without a warning.
#[test]
fn the_doctors_advice_leads_to_a_safe_rollback() {
    Consul::in_both_modes(&[], |consul| {
        let to_0_3_0 = ["--rollback-to", "0.3.0"];
        wait_for_verdict(consul, &to_0_3_0, "  safe to 0.3.0");
        let id = consul.hold_17_locks();
        assert!(wait_for_verdict(consul, &[], "safe to 0.4.0, but to no older").starts_with("ok"));
        assert!(wait_for_verdict(consul, &to_0_3_0, "End the sessions").starts_with("bad"));
        wait_for_verdict(consul, &["--rollback-to", "0.4.0"], "  safe to 0.4.0");

        let leader = consul.leader();
        done(&consul.cluster.nodes[leader], &format!("PUT /v1/session/destroy/{id}"), "");
        assert!(wait_for_verdict(consul, &to_0_3_0, "Restart that node").starts_with("bad"));
        consul.cluster.nodes[leader].stop();
        let url = consul.cluster.nodes[(leader + 1) % 3].url();
        let (code, report, _) = run(&[&["doctor", "--url", &url][..], &to_0_3_0].concat(), &[]);
        assert!(code == 1 && report.contains("not safe to 0.3.0"), "{report}");
        consul.cluster.restart(&[leader]);
        wait_for_verdict(consul, &to_0_3_0, "  safe to 0.3.0");
    });
}

/// Keeps out a member that was rolled back too far and passed `/ready`: it needs a read index for that.
/// Shows V1.
#[test]
fn a_member_that_lacks_a_feature_in_use_gets_no_read_index() {
    let consul = Consul::start("raft", &[]);
    let is_rejected_for_its_build = || {
        let headers = format!(
            "content-type: application/json\r\nauthorization: Bearer {TOKEN}\r\nquorate-build: {BUILD_0_3_0}\r\n"
        );
        let leader = &consul.cluster.nodes[consul.leader()];
        exchange(leader.addr(), "POST /raft/read_index", &headers, "{}").body.contains("`unlisted_sessions`")
    };
    assert!(!is_rejected_for_its_build());
    consul.hold_17_locks();
    assert!(is_rejected_for_its_build());
}
