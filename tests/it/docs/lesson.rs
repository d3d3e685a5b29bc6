//! The lesson in the papers, tried as it is written: each block of commands by a shell, on real clusters, and after each step what the
//! page says of it. Ports and files are those of this run, and benchmarks make three tenths of their writes, which takes half a minute in
//! all. Times are compared with each other, not with those of the page.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde_json::{Value, json};

use super::tour::{Tour, blocks, interrupt, start_cluster, temporary_file};
use crate::support::command::Guard;
use crate::support::turns;

/// How often a step is tried whose outcome is a time.
const ATTEMPTS_MAX: u32 = 5;

/// From the tour's "Without Docker". scripts/docker_test/docs.sh runs the page with compose.
const EQUIVALENTS: [(&str, &str); 6] = [
    ("leader:5000", "localhost:8000"),
    ("local-only", "$token"),
    ("n0:5000", "localhost:9000"),
    ("n2:5000", "localhost:9002"),
    ("kill n0", "kill node1"),
    ("transfer n0", "transfer node1"),
];

/// The second terminal, and what the first one runs.
struct Lesson {
    terminal: Tour,
    cluster: Option<Guard>,
    /// The port that the page gives to the first node, and those that the nodes have.
    ports: (usize, Vec<String>),
}

impl Lesson {
    /// Runs a block of the page. Returns what it prints.
    fn run(&mut self, block: &str) -> String {
        if block.contains(" up --wait") || block.contains(" down ") {
            if let Some(mut cluster) = self.cluster.take() {
                assert_eq!(interrupt(&mut cluster.0), 0, "Ctrl-C stops it");
            }
            if block.contains("MAX_DELAY=30ms ") {
                self.start("--max-delay 30ms --durability memory", 8000);
            } else if block.contains("raft.yml up") {
                self.start("--mode raft", 9000);
            }
            return String::new();
        }
        let block =
            &EQUIVALENTS.iter().fold(block.to_owned(), |block, (with, without)| block.replace(with, without));
        let output = self.terminal.shell(&self.renumbered(block)).output().unwrap();
        let (shown, errors) =
            (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        assert!(output.status.success(), "{block}\n{shown}\n{errors}");
        shown.into_owned()
    }

    fn start(&mut self, options: &str, first_port: usize) {
        let (cluster, ports) = start_cluster(&self.terminal, &format!("quorate cluster {options}"));
        let token = self.terminal.last_word_of("CLUSTER_TOKEN");
        self.terminal.prelude = format!("token={token}\nexport QUORATE_URL=http://localhost:{}\n", ports[0]);
        (self.cluster, self.ports) = (Some(cluster), (first_port, ports));
    }

    /// The text with the ports of this run, and fewer writes.
    fn renumbered(&self, text: &str) -> String {
        let (first, ports) = &self.ports;
        let mut changed = String::new();
        let mut rest = text;
        while let Some(begin) = rest.find(|c: char| c.is_ascii_digit()) {
            let end = rest[begin..].find(|c: char| !c.is_ascii_digit()).map_or(rest.len(), |end| begin + end);
            let (before, digits) = (&rest[..begin], &rest[begin..end]);
            changed.push_str(before);
            let number: usize = digits.parse().unwrap();
            match number.checked_sub(*first).and_then(|nth| ports.get(nth)) {
                Some(port) => changed.push_str(port),
                None if before.ends_with("--writes ") => changed.push_str(&(number * 3 / 10).to_string()),
                None => changed.push_str(digits),
            }
            rest = &rest[end..];
        }
        changed + rest
    }
}

/// The answers among the lines of an output.
fn answers(shown: &str) -> Vec<Value> {
    shown.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

/// The rows of a table by their quorum: the numbers after it, NaN for a `-`.
fn table(shown: &str) -> BTreeMap<usize, Vec<f64>> {
    let rows = shown.lines().filter_map(|line| {
        let mut cells = line.split_whitespace();
        let quorum = cells.next()?.parse().ok()?;
        let number =
            |cell: &str| if cell == "-" { Some(f64::NAN) } else { cell.replace(',', "").parse().ok() };
        let numbers: Vec<f64> = cells.filter_map(number).collect();
        (numbers.len() >= 5).then_some((quorum, numbers))
    });
    rows.collect()
}

/// Whether a time is what was predicted. Few writes were measured, and the machine does other work.
fn is_close(measured_ms: f64, predicted_ms: f64) -> bool {
    (measured_ms - predicted_ms).abs() < 5.0 + 0.3 * predicted_ms
}

#[test]
#[ignore = "compares times, so it runs alone: run scripts/test_full.sh"]
fn the_lesson_works_word_for_word() {
    turns::take_all();
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/lesson.md")).unwrap();
    let printed = temporary_file("lesson");
    let terminal =
        Tour { ports: Vec::new(), printed: printed.clone(), prelude: String::new(), counts_followers: true };
    let mut lesson = Lesson { terminal, cluster: None, ports: (0, Vec::new()) };
    let steps: Vec<&str> = page.split("\n## ").skip(1).collect();
    assert_eq!(steps.len(), 8);
    let mut predicted = BTreeMap::new();
    for (number, step) in (1..).zip(steps) {
        assert!(step.starts_with(&format!("{number}. ")), "{step}");
        let mut attempt = || {
            let commands = blocks(step).into_iter().filter(|block| block.language == "sh");
            let shown: Vec<String> = commands.map(|block| lesson.run(&block.text)).collect();
            check(number, &shown.iter().map(String::as_str).collect::<Vec<_>>(), &mut predicted);
        };
        // Predictions and measurements differ while the machine turns to other work. A reader would try again, too.
        let is_of_times = [3, 4, 5, 6].contains(&number);
        let mut has_passed = || is_of_times && catch_unwind(AssertUnwindSafe(&mut attempt)).is_ok();
        if !(1..ATTEMPTS_MAX).any(|_| has_passed()) {
            attempt();
        }
    }
    std::fs::remove_file(printed).unwrap();
}

/// Compares what the commands of a step have shown with what the page says of it. `predicted` is kept from step to step.
fn check(number: usize, shown: &[&str], predicted: &mut BTreeMap<usize, Vec<f64>>) {
    match (number, shown) {
        (1, ["", shown]) => writes_and_reads(&answers(shown)),
        (2, [shown]) => traces(&answers(shown)),
        (3, [shown]) => *predicted = predicts(shown),
        (4, [shown]) => {
            let measured = table(shown);
            assert_eq!(measured.keys().collect::<Vec<_>>(), [&1, &3, &5]);
            for (quorum, numbers) in &measured {
                assert!(is_close(numbers[1], predicted[quorum][0]), "{quorum}: {measured:?}, {predicted:?}");
            }
            assert!(measured[&5][1] > 1.5 * measured[&1][1], "{measured:?}");
        }
        (5, [stale, fresh]) => catches_stale_reads(&answers(stale), &answers(fresh)),
        (6, [shown]) => slows_down_one_follower(shown),
        (7, [outage, after]) => takes_the_quorum_away(&answers(outage), &answers(after)),
        (8, ["", shown, ""]) => elects_a_leader(shown),
        _ => panic!("step {number} has other blocks than this test knows: {shown:?}"),
    }
}

fn writes_and_reads(answers: &[Value]) {
    let [written, read] = answers else { panic!("{answers:?}") };
    let wanted = json!({"status":"success","key":"greeting","value":"hello","version":1,"quorum":3,"node_id":"leader"});
    for (name, value) in wanted.as_object().unwrap() {
        assert_eq!(&written[name], value, "{written}");
    }
    assert!(written["acks"].as_u64() >= Some(3), "{written}");
    assert!(read["value"] == "hello" || read["error"] == "key_not_found", "{read}");
    assert_eq!(read["node_id"], "follower3");
}

fn traces(answers: &[Value]) {
    let acks = answers[0]["acknowledged_by"].as_array().unwrap();
    let times: Vec<f64> = acks.iter().map(|ack| ack["ms"].as_f64().unwrap()).collect();
    // It waits for the third.
    assert!(times.len() >= 3 && times.is_sorted(), "{answers:?}");
    assert!(answers[0]["latency_ms"].as_f64().unwrap() >= times[2], "{answers:?}");
}

/// Columns: p50, p95, p99, stale at once, 99 % fresh after, losses survived.
fn predicts(shown: &str) -> BTreeMap<usize, Vec<f64>> {
    let predicted = table(shown.split_once("QUORUM").unwrap_or_else(|| panic!("{shown}")).1);
    assert_eq!(predicted.len(), 5, "{shown}");
    let column = |nth: usize| predicted.values().map(|row| row[nth]).collect::<Vec<f64>>();
    assert!(column(0).is_sorted() && column(1).is_sorted(), "larger quorums cost time: {shown}");
    assert!(column(3).iter().rev().is_sorted(), "and buy fresher reads: {shown}");
    assert!(column(3)[0] > 60.0 && column(3)[4] == 0.0, "{shown}");
    assert_eq!(column(5), [1.0, 2.0, 3.0, 4.0, 5.0], "{shown}");
    predicted
}

fn catches_stale_reads(stale: &[Value], fresh: &[Value]) {
    let [config, red, blue, reads @ ..] = stale else { panic!("{stale:?}") };
    assert_eq!((&config["status"], reads.len()), (&json!("success"), 5), "{stale:?}");
    let is_old = |read: &&Value| read["value"] == "red" && read["version"] == red["version"];
    let is_new = |read: &&Value| read["value"] == "blue" && read["version"] == blue["version"];
    let (old, new) = (reads.iter().filter(is_old).count(), reads.iter().filter(is_new).count());
    assert!(old >= 1 && new >= 1 && old + new == 5, "{stale:?}");
    let [reads @ .., config] = fresh else { panic!("{fresh:?}") };
    assert!(reads.len() == 5 && reads.iter().all(|read| read["value"] == "green"), "{fresh:?}");
    assert_eq!(config["write_quorum"], 3, "{config}");
}

fn slows_down_one_follower(shown: &str) {
    let (before, after) = shown.split_once("QUORUM").unwrap_or_else(|| panic!("{shown}"));
    assert_eq!(table(before).len(), 1, "{shown}");
    let (predicted, measured) = after.split_once("\"success\"").unwrap_or_else(|| panic!("{shown}"));
    let (predicted, measured) = (table(predicted), table(measured));
    assert_eq!(measured.keys().collect::<Vec<_>>(), [&1, &3, &4, &5], "{shown}");
    for (quorum, numbers) in &measured {
        assert!(is_close(numbers[1], predicted[quorum][0]), "{quorum}: {shown}");
        assert_eq!(numbers[1] > 100.0, *quorum == 5, "only those who wait for all notice it: {shown}");
    }
}

fn takes_the_quorum_away(outage: &[Value], after: &[Value]) {
    let [ada, bob] = outage else { panic!("{outage:?}") };
    assert_eq!(
        (&ada["error"], &bob["error"]),
        (&json!("quorum_timeout"), &json!("unavailable")),
        "{outage:?}"
    );
    assert!(bob["message"].as_str().unwrap().contains("nothing was stored"), "{bob}");
    let [again, bobs, seat] = after else { panic!("{after:?}") };
    assert_eq!(
        (&again["error"], &again["version"]),
        (&json!("version_mismatch"), &ada["version"]),
        "{after:?}"
    );
    assert_eq!((&bobs["status"], &seat["value"]), (&json!("success"), &json!("Ada")), "{after:?}");
}

fn elects_a_leader(shown: &str) {
    let medians: Vec<f64> = shown.lines().filter_map(|line| Some(table(line).values().next()?[1])).collect();
    assert!(medians.len() == 2 && medians[0] > medians[1], "a sync costs time: {shown}");
    let written = &answers(shown)[0];
    assert!(written["status"] == "success" && written["node_id"] != "node1", "{shown}");
    let is_down = |line: &str| line.contains("node1") && line.contains("down");
    // A busy machine may need more than one election.
    assert!(shown.lines().any(is_down) && !shown.contains("term 1,"), "{shown}");
}
