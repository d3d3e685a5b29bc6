//! The modules that make decisions have no clock, task, socket or log, so that they can be tested as plain functions.

use std::path::Path;

use crate::files::{files, read};
use crate::source::Source;

/// Files, relative to `src/`, whose production code names none of [`IMPURE`].
const PURE: &[&str] = &[
    "bench/compare.rs",
    "bench/ideal.rs",
    "bench/load/answer.rs",
    "bench/load/arrivals.rs",
    "bench/load/errors.rs",
    "bench/load/template.rs",
    "bench/report.rs",
    "bench/report/axis.rs",
    "bench/report/chart.rs",
    "bench/report/gallery.rs",
    "bench/report/numbers.rs",
    "bench/report/page.rs",
    "bench/report/picture.rs",
    "bench/report/table.rs",
    "bench/report/text.rs",
    "cli/logging/repeats.rs",
    "config/access.rs",
    "config/check.rs",
    "config/disk.rs",
    "config/fallback.rs",
    "config/in_force.rs",
    "config/member.rs",
    "config/memory.rs",
    "config/security.rs",
    "config/unknown.rs",
    "config/values.rs",
    "http/server/chunks.rs",
    "http/server/head.rs",
    "http/codec/json.rs",
    "http/codec/query.rs",
    "input/encoding.rs",
    "input/words.rs",
    "observe/buckets.rs",
    "observe/predict/bands.rs",
    "observe/predict/calibration.rs",
    "observe/predict/client.rs",
    "observe/predict/figures.rs",
    "observe/predict/mod.rs",
    "observe/predict/outlook.rs",
    "observe/predict/recommend.rs",
    "observe/predict/regime.rs",
    "observe/predict/sample.rs",
    "observe/predict/staleness.rs",
    "observe/predict/what_if.rs",
    "observe/predict/window.rs",
    "observe/recorder.rs",
    "observe/rows.rs",
    "replication/diagnosis.rs",
    "replication/quorum/backlog.rs",
    "replication/quorum/delay.rs",
    "replication/quorum/dependency.rs",
    "replication/quorum/follower/state.rs",
    "replication/quorum/follower/state/answers.rs",
    "replication/quorum/follower/state/replay.rs",
    "replication/quorum/follower/state/snapshot.rs",
    "replication/quorum/leader/precondition.rs",
    "replication/quorum/link/outbox.rs",
    "replication/quorum/progress.rs",
    "replication/quorum/recovery/addition.rs",
    "replication/quorum/recovery/cluster.rs",
    "replication/quorum/recovery/decide.rs",
    "replication/quorum/syncs.rs",
    "replication/quorum/tally.rs",
    "replication/quorum/version_set.rs",
    "replication/raft/types/dedup.rs",
    "replication/raft/machine/outcomes.rs",
    "replication/raft/types/proposal.rs",
    "replication/raft/cluster/timing.rs",
    "replication/raft/types/mod.rs",
    "replication/raft/cluster/voters.rs",
    "replication/verdict.rs",
    "store/ages.rs",
    "store/backup/mod.rs",
    "store/backup/write.rs",
    "store/collections/branch.rs",
    "store/entry.rs",
    "store/expiry.rs",
    "store/feed.rs",
    "store/footprint.rs",
    "store/txn/json_equality.rs",
    "store/lease.rs",
    "store/collections/btree.rs",
    "store/mod.rs",
    "store/collections/queue.rs",
    "store/reserved.rs",
    "store/idempotency/key.rs",
    "store/txn/mod.rs",
    "store/txn/leased.rs",
    "store/txn/resolution.rs",
    "store/view.rs",
    "units.rs",
    "wire/compact.rs",
    "wire/pace.rs",
    "wire/parts.rs",
    "../tools/measure/report.rs",
    "../tools/measure/rows.rs",
];

const IMPURE: &[&str] = &[
    "async",
    "await",
    "Instant::now",
    "SystemTime",
    "UNIX_EPOCH",
    "tracing",
    "Transport",
    "TcpStream",
    "spawn",
];

fn check_pure(name: &str, text: &str) -> Vec<String> {
    let code = Source::parse(name, text).production;
    let is_named =
        |word: &str| code.words.contains(word) || code.paths.iter().any(|path| path.ends_with(word));
    let named = IMPURE.iter().filter(|word| is_named(word));
    named.map(|word| format!("{name} must be pure but names {word}")).collect()
}

#[test]
fn pure_files_have_no_side_effects() {
    let wrong: Vec<String> =
        PURE.iter().flat_map(|name| check_pure(name, &read(Path::new("src").join(name)))).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    for path in files("src", ".rs") {
        let text = read(&path);
        let says_so = text.lines().take_while(|line| line.starts_with("//!")).any(|line| {
            let mut words = line.split(|c: char| !c.is_alphabetic());
            words.any(|word| word == "PURE" || word == "Pure")
        });
        let name = path.strip_prefix("src").unwrap().to_string_lossy().into_owned();
        assert!(
            !says_so || PURE.contains(&name.as_str()),
            "{name} says that it is pure, and is not in the list"
        );
    }
    assert_eq!(check_pure("x", "fn f() { Instant::now(); } // await").len(), 1);
    assert!(check_pure("x", "fn f(now: Instant) {}").is_empty());
    assert_eq!(check_pure("x", "async fn f() { g().await }").len(), 2);
    assert!(check_pure("x", "fn f() {} #[cfg(test)] mod tests { async fn g() {} }").is_empty());
    assert_eq!(check_pure("x", "#[cfg(test)] mod tests; fn f() { Instant::now(); }").len(), 1);
    assert_eq!(check_pure("x", "fn f() { assert!(Instant::now() > x); }").len(), 1);
}
