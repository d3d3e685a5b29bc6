//! The metrics on which the critical alerts of `contrib/prometheus` depend.

use std::collections::BTreeSet;

use crate::support::processes::{Cluster, until};
use crate::support::raw::raw;

/// Keeps out `QuorateNoQuorum` on a healthy cluster.
#[test]
fn followers_of_one_name_have_a_series_each() {
    let cluster = Cluster::start(2, 2, &[("NODE_ID", "same")]);
    let (_, metrics) = cluster.nodes[0].text("GET", "/metrics", None);
    let series: BTreeSet<&str> =
        metrics.lines().filter(|line| line.starts_with("quorate_follower_up{")).collect();
    assert_eq!(series.len(), 2, "{series:?}");
}

/// Keeps out a histogram that has no quantiles, and so `QuorateDiskSlow` that never fires.
#[test]
fn every_histogram_ends_with_an_infinite_bucket() {
    let members = crate::support::members::Members::started(1, &[]);
    let (_, metrics) = members.nodes[0].text("GET", "/metrics", None);
    let lines: Vec<&str> = metrics.lines().collect();
    let is_last = |pair: &&[&str]| pair[0].contains("_bucket{") && !pair[1].contains("_bucket{");
    let last: Vec<&str> = lines.windows(2).filter(is_last).map(|pair| pair[0]).collect();
    assert!(last.iter().any(|line| line.starts_with("quorate_storage_fsync_seconds")), "{last:?}");
    assert!(last.iter().all(|line| line.contains(r#"le="+Inf""#)), "{last:?}");
}

#[test]
fn rejected_writes_are_counted_and_rejected_reads_are_not() {
    let mut cluster = Cluster::start(1, 1, &[]);
    cluster.kill(&[0, 1]);
    cluster.restart(&[0]);
    let leader = &cluster.nodes[0];
    until("the leader listens", || leader.get("/health"));
    for (method, target, body) in [
        ("POST", "/write", r#"{"key":"k","value":1}"#),
        ("POST", "/txn", r#"{"then":[{"op":"write","key":"k","value":1}]}"#),
        ("PUT", "/kv/k", "1"),
        ("DELETE", "/kv/k", ""),
        ("POST", "/api/command", r#"{"op":"write","key":"k","value":1}"#),
        ("POST", "/api/command", r#"{"op":"read","key":"k"}"#),
        ("GET", "/kv/k", ""),
    ] {
        assert_eq!(leader.text(method, target, Some(body)).0, 503, "{method} {target}");
    }
    let (_, metrics) = leader.text("GET", "/metrics", None);
    let count = metrics.lines().find_map(|line| line.strip_prefix("quorate_writes_unavailable_total "));
    assert_eq!(count.unwrap().parse(), Ok(5.0));
}

/// Keeps out a text that `promtool check metrics` cannot read.
#[tokio::test]
async fn both_formats_have_the_same_series_and_each_its_own_types() {
    let cluster = Cluster::start(1, 1, &[]);
    let scrape = async |accept: &str| {
        let request = format!("GET /metrics HTTP/1.1\r\nhost: x\r\naccept: {accept}\r\n\r\n");
        raw(cluster.nodes[1].addr(), request.as_bytes()).await
    };
    let names = |text: &str| -> BTreeSet<String> {
        let samples = text.lines().filter(|line| !line.starts_with('#'));
        samples.map(|line| line.split(['{', ' ']).next().unwrap().to_owned()).collect()
    };
    let bounds = |text: &str| -> BTreeSet<String> {
        text.split("le=\"").skip(1).map(|rest| rest.split('"').next().unwrap().to_owned()).collect()
    };
    let open = scrape("application/openmetrics-text;version=1.0.0,text/plain;version=0.0.4;q=0.5").await;
    assert!(open.head.contains("content-type: application/openmetrics-text"), "{}", open.head);
    assert!(open.body.contains("# TYPE quorate_build info\n") && open.body.ends_with("# EOF\n"));
    for accept in ["*/*", "text/plain", "application/openmetrics-text;q=0, */*"] {
        let plain = scrape(accept).await;
        assert!(plain.head.contains("content-type: text/plain; version=0.0.4"), "{}", plain.head);
        // Some series appear only with their first value.
        let later = scrape("application/openmetrics-text").await;
        assert_eq!(&names(&open.body) - &names(&plain.body), BTreeSet::new());
        assert_eq!(&names(&plain.body) - &names(&later.body), BTreeSet::new());
        assert!(bounds(&plain.body).contains("0.000032"), "{}", plain.body);
        assert_eq!(&bounds(&plain.body) - &bounds(&later.body), BTreeSet::new());
        for name in names(&plain.body) {
            let family = ["_bucket", "_sum", "_count"].iter().find_map(|suffix| name.strip_suffix(suffix));
            let (family, kind) = match family {
                Some(family) if plain.body.contains(&format!("{family}_bucket")) => (family, "histogram"),
                _ if name.ends_with("_total") => (&*name, "counter"),
                _ => (&*name, "gauge"),
            };
            for line in [format!("# HELP {family} "), format!("# TYPE {family} {kind}\n")] {
                assert!(plain.body.contains(&line), "{line} is not in {}", plain.body);
            }
        }
    }
}
