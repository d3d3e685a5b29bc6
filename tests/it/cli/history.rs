//! What `history` and the dry runs show of a change.

use serde_json::json;

use super::bulk::{ask, done, lines, numbered};
use super::tree::remarks;
use crate::support::command::quorate;
use crate::support::consul;
use crate::support::processes::Cluster;
use crate::support::terminal::Terminal;

/// Keeps out a list that shows the same text before and after.
#[test]
fn the_history_and_a_dry_run_show_where_long_values_differ() {
    let cluster = Cluster::start(1, 1, &[("CONSUL_API", "1")]);
    let node = &cluster.nodes[0];
    let file = |port| format!("{}port: {port}\n", "# The settings of the shop.\n".repeat(5));
    for port in [5432, 6432] {
        consul::done(node, "PUT /v1/kv/shop.yaml", &file(port));
    }

    let listing = done(node, &["history"], "");
    assert!(listing.contains(r#"port: 5432\n" -> …"#) && !listing.contains("$text"), "{listing}");
    let version = node.get("/read?key=shop.yaml").unwrap().ok()["version"].to_string();
    let mut dry_run =
        quorate(&["revert", "--change", &version, "--dry-run"], &[("QUORATE_URL", &node.url())]);
    Terminal::run(&mut dry_run, 80).wait_for(r#"port: 6432\n" -> …"#);

    let diff = done(node, &["history", "--diff", "--limit", "1"], "");
    let header =
        format!("\n--- shop.yaml (before version {version})\n+++ shop.yaml (after version {version})\n");
    assert!(diff.contains(&header), "{diff}");
    assert!(diff.ends_with(" # The settings of the shop.\n-port: 5432\n+port: 6432\n"), "{diff}");
}

#[test]
fn a_limit_that_cuts_a_transaction_says_how_many_changes_it_has() {
    let cluster = Cluster::start(1, 1, &[]);
    let node = &cluster.nodes[0];
    node.write("", "older", json!(1));
    done(node, &["import", "-"], &lines(&numbered("d/", 12)));

    let older = "there are older changes: raise --limit\n";
    let cut = remarks(node, &["history", "--limit", "5"], "");
    assert_eq!(cut, format!("transaction 2-14 has 12 changes here, of which the list shows 5\n{older}"));
    assert_eq!(remarks(node, &["history", "--limit", "12"], ""), older);

    let report = String::from_utf8(ask(&node.url(), &["doctor"], b"").1).unwrap();
    assert!(report.contains("the leader's key history reaches back"), "{report}");
}
