//! Whether a rollback is safe: `quorate doctor` says so beforehand.

use crate::support::command::run;
use crate::support::consul::Consul;
use crate::support::processes::until;

/// Waits until the check `rollback` has this text, and returns its line.
fn wait_for_verdict(url: &str, args: &[&str], text: &str) -> String {
    until(&format!("the doctor says {text:?}"), || {
        let (code, report, _) = run(&[&["doctor", "--url", url], args].concat(), &[]);
        let line = report.lines().find(|line| line.split_whitespace().nth(1) == Some("rollback"));
        let line = line.filter(|line| line.contains(text)).ok_or_else(|| report.clone())?;
        assert!(code == 1 || !line.starts_with("bad"), "{report}");
        Ok(line.to_owned())
    })
}

/// Keeps out a rollback that stopped all writes without a warning.
#[test]
fn a_rollback_is_safe_only_to_a_compatible_release_and_while_all_nodes_respond() {
    Consul::in_both_modes(&[], |consul| {
        let url = consul.follower().url();
        let to_last = ["--rollback-to", "0.12.0"];
        assert!(wait_for_verdict(&url, &to_last, "  safe to 0.12.0").starts_with("ok"));
        assert!(wait_for_verdict(&url, &[], "safe to 0.12.0, but to no older").starts_with("ok"));

        let too_far = wait_for_verdict(&url, &["--rollback-to", "0.11.0"], "Roll back to 0.12.0 first");
        assert!(too_far.starts_with("bad") && !too_far.contains("safe"), "{too_far}");
        for wrong in ["0.100.0", "0.12", "latest"] {
            let (code, _, said) = run(&["doctor", "--url", &url, "--rollback-to", wrong], &[]);
            assert!(code == 2 && said.contains("such as 0.12.0"), "{said}");
        }

        let other = consul.cluster.nodes.iter().position(|node| node.url() != url).unwrap();
        consul.cluster.nodes[other].stop();
        assert!(wait_for_verdict(&url, &to_last, "not safe to 0.12.0").starts_with("bad"));
    });
}
