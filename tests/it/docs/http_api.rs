//! The `console` examples of docs/http-api.md for quorum mode, in their order on one cluster.

use serde_json::Value;

use super::tour::{Tour, blocks};
use crate::support::local::LocalCluster;

/// The lease in the last line of a text, if that is a response with one.
fn lease_in(text: &str) -> Option<String> {
    let response: Value = serde_json::from_str(text.lines().last()?).ok()?;
    response["lease"].as_str().map(str::to_owned)
}

#[test]
fn the_examples_of_the_http_api_are_true() {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/http-api.md")).unwrap();
    let cluster = LocalCluster::start(&[]);
    let tour = Tour::on(&cluster, &format!("CLUSTER_TOKEN={}\n", cluster.token));
    let mut examples = blocks(&page);
    examples.retain(|block| block.language == "console" && block.text.contains("localhost:800"));
    assert!(examples.len() > 15, "only {} examples were found", examples.len());
    // The page's lease, and the one that stands for it in this run.
    let mut leases: Option<(String, String)> = None;
    for example in examples {
        let text = match &leases {
            Some((written, granted)) => example.text.replace(written, granted),
            None => example.text,
        };
        let shown = tour.check(&text);
        leases = leases.or_else(|| lease_in(&text).zip(lease_in(&shown)));
    }
}
