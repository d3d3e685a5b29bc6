//! The report on the terminal: a table, and a line for whatever a table has no room for. Pure.

use std::time::Duration;

use super::numbers::{millis, more_millis, round, short_millis, spread, thousands};
use super::{Cost, QuorumFigures, Report, Settings, table};
use crate::bench::converge::Convergence;
use crate::bench::ideal::Uniform;
use crate::bench::load::{OpenLoop, RunLength};
use crate::bench::others::SHARE_MAX;
use crate::mode::{Durability, Mode};
use crate::observe::LatencySummary;

impl Report {
    /// The report for people.
    pub(crate) fn text(&self) -> String {
        let mut text = describe(self);
        text.push_str("\n\n");
        text.push_str(&self.section(&self.quorums));
        if !self.disk_quorums.is_empty() {
            text.push_str(&format!("\nwith durability=disk:\n\n{}", self.section(&self.disk_quorums)));
        }
        if let Some(note) = memory_note(&self.settings) {
            text.push_str(&format!("{note}\n"));
        }
        if let Some(warning) = busy_machine(self) {
            text.push_str(&format!("warning: {warning}\n"));
        }
        text
    }

    /// The table of these measurements, and the lines below it.
    fn section(&self, quorums: &[QuorumFigures]) -> String {
        let mut text = String::new();
        text.push_str(&table::plain(&rows(quorums, &self.settings)));
        text.push('\n');
        for row in quorums {
            let quorum = row.quorum;
            if let Some(errors) = row.errors.describe() {
                let without = if row.latency.is_some() { ", which no latency includes" } else { "" };
                text.push_str(&format!("quorum {quorum}: errors{without}: {errors}\n"));
            }
            if let Some(open_loop) = row.open_loop.as_ref().filter(|open_loop| !open_loop.is_held) {
                text.push_str(&format!("quorum {quorum}: {}\n", describe_problem(open_loop)));
            }
        }
        if let Some(line) = equality(quorums, self) {
            text.push_str(&line);
            text.push('\n');
        }
        if let Some(line) = costs(quorums) {
            text.push_str(&line);
            text.push('\n');
        }
        text
    }
}

/// Says that the figures are not those of a default write, if the run has measured no such write.
pub(super) fn memory_note(settings: &Settings) -> Option<&'static str> {
    is_memory_only(settings).then_some(
        "The writes asked for durability=memory, because the subject is the delays and a busy disk flattens the curve.\n\
         A cluster's default is disk, and --durability disk measures that.",
    )
}

fn is_memory_only(settings: &Settings) -> bool {
    settings.durability == Some(Durability::Memory) && !settings.adds_disk
}

/// That other processes have spoiled the figures, if they have.
pub(super) fn busy_machine(report: &Report) -> Option<String> {
    let percent = 100.0 * report.others_cpu_share.filter(|share| *share > SHARE_MAX)?;
    let when = if report.settings.is_own_cluster { "during" } else { "before and after" };
    Some(format!(
        "other processes used {percent:.0} % of this machine's CPU time {when} the run, so expect latencies to be too high \
         and throughput too low; repeat it on an idle machine"
    ))
}

/// The writes of each quorum, over all its repetitions. A run that ended early made fewer than it planned.
fn amount(report: &Report) -> String {
    if let (RunLength::Duration(each), None) = (report.settings.length, &report.failure) {
        return format!("{} s of writes", round(each.as_secs_f64() * report.settings.repeats as f64, 3));
    }

    let rows = report.quorums.iter().chain(&report.disk_quorums);
    let counts = rows.map(|row| row.latency.map_or(0, |latency| latency.count) + row.errors.count());
    let least = counts.clone().min().unwrap_or(0);
    let most = counts.max().unwrap_or(0);
    let from = if least < most { format!("{} to ", thousands(least as f64)) } else { String::new() };
    format!("{from}{} {}", thousands(most as f64), if most == 1 { "write" } else { "writes" })
}

/// The run in two lines: the load, and the cluster.
pub(super) fn describe(report: &Report) -> String {
    describe_with(report, &format!("the leader {}", report.settings.leader))
}

/// The description for a chart, whose readers have no use for an address.
pub(super) fn subtitle(report: &Report) -> String {
    describe_with(report, "a leader")
}

fn describe_with(report: &Report, leader: &str) -> String {
    let settings = &report.settings;
    let amount = amount(report);
    let (keys, bytes, writers) = (thousands(settings.keys as f64), settings.value_bytes, settings.writers);
    let load = match settings.rate_per_s {
        None => format!("{writers} at a time"),
        Some(rate) => format!(
            "open loop, {} writes/s over {writers} writers, latency from when a write was due",
            thousands(rate)
        ),
    };
    let cluster = match settings.is_own_cluster {
        true if settings.mode == Mode::Raft => {
            format!(
                "a raft cluster of its own: {} members, each with its log on disk",
                settings.followers.len() + 1
            )
        }
        true => format!("a cluster of its own: a leader and {} followers", settings.followers.len()),
        false => format!("{leader} and {} followers", settings.followers.len()),
    };
    let delays = settings.delay.map_or(String::new(), |delay| format!(", {} delay to each", range(delay)));
    let durability = match settings.durability {
        // Otherwise `memory_note` says it.
        Some(durability) if !is_memory_only(settings) => format!("; durability={durability}"),
        _ => String::new(),
    };
    format!("{amount} of {bytes} bytes on {keys} keys for each quorum; {load}\n{cluster}{delays}{durability}")
}

/// Why an open loop cannot be said to have asked for its rate.
pub(super) fn describe_problem(open_loop: &OpenLoop) -> String {
    let not_begun = match open_loop.not_begun {
        0 => String::new(),
        count => format!(", and {} were not begun when time was up", thousands(count as f64)),
    };
    format!(
        "the rate was not held: {} of {} writes/s were begun, up to {} ms late{not_begun}",
        thousands(open_loop.begun_per_s),
        thousands(open_loop.rate),
        short_millis(Some(open_loop.max_lag_us))
    )
}

/// The table: two lines for its head, and one for each quorum.
fn rows(figures: &[QuorumFigures], settings: &Settings) -> Vec<Vec<String>> {
    type Column = ([&'static str; 2], fn(&QuorumFigures) -> String);
    fn latency(row: &QuorumFigures, of: fn(&LatencySummary) -> f64) -> String {
        millis(row.latency.as_ref().map(of))
    }
    let mut columns: Vec<Column> = vec![
        (["", "quorum"], |row| row.quorum.to_string()),
        (["mean", "ms"], |row| latency(row, |latency| latency.mean_us)),
        (["p50", "ms"], |row| latency(row, |latency| latency.p50_us)),
    ];
    if settings.repeats > 1 {
        columns.push((["(least–most)", "ms"], |row| least_and_most(row, millis)));
    }
    columns.extend::<[Column; 4]>([
        (["p95", "ms"], |row| latency(row, |latency| latency.p95_us)),
        (["p99", "ms"], |row| latency(row, |latency| latency.p99_us)),
        (["", "writes/s"], |row| thousands(row.writes_per_s)),
        (["", "errors"], |row| thousands(row.errors.count() as f64)),
    ]);
    // Nothing is delayed in raft mode: what is left are the figures of the writes themselves.
    if settings.mode == Mode::Quorum {
        columns.extend::<[Column; 5]>([
            (["ideal", "mean ms"], |row| millis(row.ideal.map(|ideal| ideal.mean_us))),
            (["above", "ideal"], |row| {
                more_millis(
                    row.latency.zip(row.ideal).map(|(latency, ideal)| latency.mean_us - ideal.mean_us),
                )
            }),
            (["delay", "drawn"], |row| millis(row.delay.map(|delay| delay.asked_mean_us))),
            (["delay", "real"], |row| millis(row.delay.map(|delay| delay.injected_mean_us))),
            (["delay", "p99 ms"], |row| {
                millis(row.delay.and_then(|delay| delay.injected_p99_us_since_start))
            }),
        ]);
    }
    let head = |line: usize| columns.iter().map(|(head, _)| head[line].to_owned()).collect();
    let body = figures.iter().map(|row| columns.iter().map(|(_, cell)| cell(row)).collect());
    [head(0), head(1)].into_iter().chain(body).collect()
}

/// The range of the injected delays.
pub(super) fn range(delay: Uniform) -> String {
    let millis = |delay: Duration| round(delay.as_secs_f64() * 1e3, 3);
    format!("{} to {} ms", millis(delay.min), millis(delay.max))
}

/// The least and the greatest median of the repetitions, each formatted by `millis`.
pub(super) fn least_and_most(row: &QuorumFigures, millis: fn(Option<f64>) -> String) -> String {
    let spread = spread(row.repeats.iter().map(|repeat| repeat.p50_us));
    spread.map_or("-".into(), |[_, least, most]| format!("{}–{}", millis(Some(least)), millis(Some(most))))
}

/// That all followers equal the leader, if they do after each quorum.
pub(super) fn equality(rows: &[QuorumFigures], report: &Report) -> Option<String> {
    let mut slowest_ms: f64 = 0.0;
    let mut last = None;
    for row in rows {
        let Convergence::Equal { keys, waited_ms, .. } = row.convergence else { return None };
        slowest_ms = slowest_ms.max(waited_ms);
        last = Some(keys);
    }
    let scope = match (report.is_sampled, &report.failure) {
        (false, _) => "",
        (true, None) => "; a sample each time, and all at the end",
        (true, Some(_)) => "; only a sample, because the run ended early",
    };
    Some(format!(
        "every follower equals the leader after each quorum: {} keys, values and versions (waited at most {} ms){scope}",
        thousands(last? as f64),
        round(slowest_ms.ceil(), 0)
    ))
}

/// The processor time of the load and of the nodes.
fn costs(rows: &[QuorumFigures]) -> Option<String> {
    let writes: u64 = rows.iter().filter_map(|row| row.latency).map(|latency| latency.count).sum();
    let total = |seconds: f64| Cost::new(Duration::from_secs_f64(seconds), writes).us_per_write;
    let generator_s: f64 = rows.iter().map(|row| row.generator_cpu.seconds).sum();
    let nodes_s: Option<f64> = rows.iter().map(|row| row.nodes_cpu.map(|cost| cost.seconds)).sum();
    let generator = format!("the load took {generator_s:.2} s CPU, {:.1} µs a write", total(generator_s)?);
    Some(match nodes_s.and_then(|seconds| Some((seconds, total(seconds)?))) {
        Some((seconds, us)) => format!("{generator}; all nodes together {seconds:.2} s, {us:.1} µs a write"),
        None => generator,
    })
}

#[cfg(test)]
mod tests {
    use super::super::sample::{failed_row, report, row};
    use super::*;

    #[test]
    fn the_report_for_people() {
        let text = report(vec![row(1), row(2)]).text();
        let expected = "\
1,000 writes of 64 bytes on 100 keys for each quorum; 16 at a time
a cluster of its own: a leader and 5 followers, 0.1 to 1 ms delay to each

         mean    p50    p95    p99                      ideal   above  delay  delay   delay
quorum     ms     ms     ms     ms  writes/s  errors  mean ms   ideal  drawn   real  p99 ms
     1  0.500  0.500  0.950  0.990    12,346       0    0.300  +0.201      -      -       -
     2  1.001  1.000  1.901  1.981    12,346       0    0.300  +0.701      -      -       -

every follower equals the leader after each quorum: 100 keys, values and versions (waited at most 4 ms)
the load took 0.02 s CPU, 10.0 µs a write; all nodes together 0.05 s, 25.0 µs a write
";
        // Quantiles are good to 0.1 %: the last digit may be another one.
        let blur = |text: &str| text.replace("1.901", "1.900").replace("1.981", "1.980");
        assert_eq!(blur(&text), blur(expected), "\n{text}");
    }

    #[test]
    fn the_amount_is_what_all_repetitions_wrote() {
        let mut report = report(vec![row(1), row(2)]);
        report.settings.repeats = 8;
        report.settings.length = RunLength::Requests(125);
        assert_eq!(amount(&report), "1,000 writes");

        report.settings.length = RunLength::Duration(Duration::from_millis(500));
        assert_eq!(amount(&report), "4 s of writes");

        report.quorums.push(failed_row(3));
        report.failure = Some("interrupted".into());
        assert_eq!(amount(&report), "1 to 1,000 writes");
    }

    #[test]
    fn in_raft_mode_the_table_has_no_delays() {
        let mut report = report(vec![QuorumFigures { ideal: None, p50_above_ideal_us: None, ..row(2) }]);
        report.settings.mode = Mode::Raft;
        report.settings.delay = None;
        let text = report.text();
        assert!(
            text.contains("\na raft cluster of its own: 6 members, each with its log on disk\n"),
            "{text}"
        );
        assert!(text.contains("\nquorum     ms     ms     ms     ms  writes/s  errors\n"), "{text}");
        assert!(!text.contains("delay") && !text.contains("ideal"), "{text}");
    }

    #[test]
    fn errors_and_a_rate_not_held_are_told() {
        let mut failed = failed_row(3);
        failed.open_loop = Some(OpenLoop::judge(1000.0, 101, 7, Duration::from_millis(500), None));
        let mut report = report(vec![failed]);
        report.settings.rate_per_s = Some(1000.0);
        let text = report.text();
        assert!(text.contains("open loop, 1,000 writes/s over 16 writers"), "{text}");
        assert!(text.contains("\n     3     -"), "{text}");
        assert!(
            text.contains("quorum 3: errors: 1 × 503 unavailable; the first: 503 unavailable: too <few>")
        );
        assert!(
            text.contains("the rate was not held: 200 of 1,000 writes/s were begun, up to 0 ms late, and 7")
        );
        assert!(!text.contains("CPU"), "{text}");
    }

    #[test]
    fn a_busy_machine_is_warned_of_in_the_text_and_on_the_page() {
        for (share, is_warned) in [(None, false), (Some(0.1), false), (Some(0.47), true)] {
            let report = Report { others_cpu_share: share, ..report(vec![row(1)]) };
            for text in [report.text(), report.files().unwrap().remove(0).1] {
                assert_eq!(text.contains("other processes used"), is_warned, "{text}");
                assert_eq!(text.contains("used 47 % of this machine"), is_warned, "{text}");
            }
        }
    }

    #[test]
    fn a_run_in_memory_says_that_the_default_is_disk() {
        for (durability, adds_disk, is_noted) in [
            (Some(Durability::Memory), false, true),
            (Some(Durability::Memory), true, false),
            (Some(Durability::Disk), false, false),
            (None, false, false),
        ] {
            let mut report = report(vec![row(1)]);
            report.settings.durability = durability;
            report.settings.adds_disk = adds_disk;

            for text in [report.text(), report.files().unwrap().remove(0).1] {
                assert_eq!(text.contains("--durability disk measures that"), is_noted, "{text}");
            }
        }
    }

    #[test]
    fn the_page_says_why_replicas_end_up_equal_only_where_messages_overtake_each_other() {
        for (mode, is_said) in [(Mode::Quorum, true), (Mode::Raft, false)] {
            let mut report = report(vec![row(1)]);
            report.settings.mode = mode;
            let page = report.files().unwrap().remove(0).1;
            assert_eq!(page.contains("keeps its highest version"), is_said, "{page}");
        }
    }

    #[test]
    fn the_sample_of_an_interrupted_run_is_called_one() {
        let report = Report { is_sampled: true, failure: Some("interrupted".into()), ..report(vec![row(1)]) };
        assert!(report.text().contains("only a sample"), "{}", report.text());
    }

    #[test]
    fn a_difference_is_not_called_equal() {
        let mut different = row(1);
        different.convergence = Convergence::Different { keys: 3, different: 1, first: vec!["k".into()] };
        assert!(!report(vec![different, row(2)]).text().contains("equals"));
    }
}
