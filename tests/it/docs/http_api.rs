//! The examples of docs/http-api.md for quorum mode, in their order on one cluster.

use serde_json::Value;

use super::tour::{Tour, blocks};
use crate::support::files::Folder;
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

#[test]
#[ignore = "needs jq and node: run scripts/test_full.sh"]
fn the_programs_for_bytes_get_them_back() {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/http-api.md")).unwrap();
    let section = page.split_once("\n### Bytes\n").unwrap().1.split("\n### ").next().unwrap();
    let [_, javascript, jq, raw] = &blocks(section)[..] else { panic!("there are other examples") };
    let (cluster, folder) = (LocalCluster::start(&[]), Folder::new());
    let run = |script: &str| {
        let mut shell = Tour::on(&cluster, "set -eo pipefail\n").shell(script);
        let output = shell.current_dir(folder.path()).output().unwrap();
        assert!(output.status.success(), "{script}{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    let printed = run(&format!("node --input-type=module <<'END'\n{}END", javascript.text));
    assert_eq!(printed, javascript.text.rsplit_once("// ").unwrap().1);
    std::fs::write(folder.path().join("icon.png"), Vec::from_iter(0..=u8::MAX)).unwrap();
    for example in [jq, raw] {
        run(&format!("{}cmp icon.png copy.png; rm copy.png", example.text));
    }
}
