//! The audit log of changes.

use super::{MODES, Secured};
use crate::cli::bulk::in_both_modes;

/// Keeps out a token that empties the store without a trace.
#[test]
fn a_delete_of_a_prefix_is_logged_with_its_token_by_every_route_and_other_changes_at_debug() {
    for (mode, level) in MODES.into_iter().zip(["debug", "info"]) {
        let log = format!("warn,quorate::audit={level}");
        let mut secured = Secured::configured(mode, &[("CONSUL_API", "1"), ("LOG", &log)]);
        let job = secured.caller("deploy-job", "write", &[]);
        secured.start();
        let nth = secured.wait_whole(&secured.root);
        let leader = secured.node(nth);
        let follower = secured.node((nth + 1) % 3);

        job.done(leader, "PUT /kv/a/1", r#""a-secret-value""#);
        job.done(leader, "POST /txn", r#"{"then":[{"op":"write","key":"b/\n","value":"a-secret-value"}]}"#);
        let version = job.done(leader, "POST /delete_prefix", r#"{"prefix":"a/"}"#)["version"].take();
        job.done(follower, "DELETE /v1/kv/b/?recurse", "");
        job.done(follower, "PUT /v1/txn", r#"[{"KV":{"Verb":"delete-tree","Key":"c/"}}]"#);
        let failing = r#"[{"KV":{"Verb":"delete-tree","Key":"kept/"}},{"KV":{"Verb":"get","Key":"none"}}]"#;
        assert_eq!(job.ask(follower, "PUT /v1/txn", failing).0, 409);
        job.done(leader, "POST /delete_prefix", r#"{"all":true}"#);

        let wanted = [&format!(r#""a/" version={version} "#), r#""b/" version="#, r#""c/" "#, r#""" "#];
        let log = super::until("all deletes are logged", || {
            let log = leader.log() + &follower.log();
            let has = |prefix: &&str| log.contains(&format!(r#"token="deploy-job" prefix={prefix}"#));
            if wanted.iter().all(has) { Ok(log) } else { Err(log) }
        });
        assert_eq!(log.matches("audit: delete of a prefix").count(), wanted.len(), "{log}");
        for keys in [r#"["a/1"]"#, r#"["b/\n"]"#] {
            assert_eq!(
                log.contains(&format!(r#"token="deploy-job" keys={keys}"#)),
                level == "debug",
                "{log}"
            );
        }
        assert!(!log.contains("a-secret"), "{log}");
    }
}

/// Keeps out an interrupted `delete --in-parts` that leaves no trace: only its first request names the prefix.
#[test]
fn a_delete_of_too_many_keys_is_logged_although_it_is_rejected() {
    in_both_modes(&[("MAX_BODY_BYTES", "1100"), ("LOG", "warn,quorate::audit=info")], |leader, _| {
        (0..40).for_each(|number| _ = leader.write("", &format!("d/{number}"), 1));
        assert_eq!(leader.text("POST", "/delete_prefix", Some(r#"{"prefix":"d/"}"#)).0, 400);

        super::until("the attempt is logged", || {
            let log = leader.log();
            if log.contains(r#"prefix="d/" outcome="rejected""#) { Ok(()) } else { Err(log) }
        });
    });
}
