//! `report.html`: all results of a run, on one page that needs no other file. The latency and the verdict come first; the rest is folded.
//!
//! Pure, and maud's one address, which escapes whatever is put into the page: error messages and names of machines are
//! other people's text. Owns the order of the results. Refuses to run anything: there are no scripts in it.

use std::time::Duration;

use maud::{DOCTYPE, Html, html};

use super::numbers::{round, short_difference, short_millis, significant, thousands};
use super::picture::Picture;
use super::text::{busy_machine, describe, describe_problem, equality, least_and_most, memory_note, range};
use super::{QuorumFigures, Report, Settings};
use crate::bench::converge::Convergence;
use crate::bench::load::RunLength;
use crate::bench::machine::MachineInfo;
use crate::mode::Mode;
use crate::observe::LatencySummary;
use crate::wire::PeerUrl;

const STYLE: &str = include_str!("page.css");

/// Only for quorum mode: a raft member applies its log in order.
const WHY_EQUAL: &str = "Messages overtake each other, but the replicas end up equal because the leader gives every \
                         write a version, and on every node each key keeps its highest version.";

/// The page, with these pictures in it as they are drawn.
pub(super) fn page(report: &Report, pictures: &[(Picture, String)]) -> String {
    let figure = |name: &str| {
        let picture = pictures.iter().find(|(picture, _)| picture.name == name);
        picture.map_or_else(Html::default, figure)
    };
    let rows = &report.quorums;
    let markup = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { "quorate bench, " (report.began) }
                style { (Html::from_already_escaped_const(STYLE)) }
            }
            body {
                h1 { "What each write quorum costs" }
                @if report.failure.is_some() { (verdict(report)) }
                @if let Some(means) = ends(rows, |latency| latency.mean_us) {
                    p.result { "On average, a write took " (means) "." }
                }
                section.lead {
                    (figure("latency"))
                    div {
                        h2 { "Mean latency" }
                        (by_durability(report, means))
                        p.settings { (describe(report)) }
                        @if let Some(note) = memory_note(&report.settings) { p.settings { (note) } }
                    }
                }
                @for warning in warnings(report) { p.warning { (warning) } }
                @if report.failure.is_none() { (verdict(report)) }
                section.lead {
                    (figure("percentiles"))
                    div {
                        h2 { "Percentiles" }
                        @if let Some(medians) = ends(rows, |latency| latency.p50_us) {
                            p { "Half of the writes took at most " (medians) "." }
                        }
                        (by_durability(report, percentiles))
                    }
                }
                (folded("Latency in detail", &html! {
                    (latency(rows))
                    div.pair { (figure("distribution")) (figure("tail")) }
                }))
                (folded("Throughput and CPU time", &html! {
                    (throughput(rows))
                    @if report.settings.rate_per_s.is_some() { (open_loop(rows)) }
                    div.pair { (figure("throughput")) }
                }))
                @if report.settings.mode == Mode::Quorum {
                    (folded("Injected delay", &html! { (delay(rows)) div.pair { (figure("delay")) } }))
                }
                (folded("Consistency and errors", &html! { (convergence(rows)) (errors(rows)) }))
                @if !report.disk_quorums.is_empty() {
                    (folded("With durability=disk", &html! {
                        (latency(&report.disk_quorums))
                        (throughput(&report.disk_quorums))
                        (convergence(&report.disk_quorums))
                        (errors(&report.disk_quorums))
                    }))
                }
                (folded("Settings and machine", &html! {
                    p.command { code { (report.command) } }
                    div.pair { (pairs(&settings(&report.settings))) (pairs(&machine(report))) }
                    @if !report.settings.is_own_cluster {
                        p { "This machine generated the load. The nodes may have run elsewhere." }
                    }
                }))
            }
        }
    };
    markup.into_string()
}

fn figure((picture, svg): &(Picture, String)) -> Html {
    html! {
        figure {
            (Html::from_already_escaped(svg.clone()))
            figcaption { (picture.caption) " " a href={ (picture.name) ".svg" } { (picture.name) ".svg" } }
        }
    }
}

fn folded(title: &str, content: &Html) -> Html {
    html! { details { summary { (title) } (content) } }
}

/// Whether the followers have ended up with the leader's data. Only a run that came to its end can pass.
fn verdict(report: &Report) -> Html {
    let rows = [&report.quorums[..], &report.disk_quorums].concat();
    let differs = rows.iter().any(|row| matches!(row.convergence, Convergence::Different { .. }));
    let (state, headline, detail) = match (&report.failure, equality(&rows, report)) {
        (None, Some(equal)) if report.settings.mode == Mode::Quorum => {
            ("good", "Consistent", format!("Checked that {equal}. {WHY_EQUAL}"))
        }
        (None, Some(equal)) => ("good", "Consistent", format!("Checked that {equal}.")),
        (failure, _) => (
            "bad",
            if differs {
                "Inconsistent: a follower differs from the leader"
            } else {
                "Consistency not verified"
            },
            format!(
                "This run failed; the figures cover only what was measured before.\n{}",
                failure.as_deref().unwrap_or_default()
            ),
        ),
    };
    html! { p.verdict.(state) { strong { (headline) } (detail) } }
}

/// What makes the figures mean less than they seem to. None of it may be folded away.
fn warnings(report: &Report) -> Vec<String> {
    let mut warnings = Vec::new();
    if report.machine.build == Some("debug") {
        warnings.push("This was a debug build. Its figures say little about a release build.".into());
    }
    warnings.extend(busy_machine(report).map(|warning| format!("Warning: {warning}.")));
    let rows = || report.quorums.iter().chain(&report.disk_quorums);
    if let failed @ 1.. = rows().map(|row| row.errors.count()).sum::<u64>() {
        warnings
            .push(format!("{} of the writes failed. No latency includes them.", thousands(failed as f64)));
    }
    warnings.extend(rows().filter_map(|row| {
        let open_loop = row.open_loop.as_ref().filter(|open_loop| !open_loop.is_held)?;
        Some(format!("With quorum {} {}.", row.quorum, describe_problem(open_loop)))
    }));
    warnings
}

/// The first and the last quorum with one figure each.
fn ends(rows: &[QuorumFigures], figure_us: fn(LatencySummary) -> f64) -> Option<String> {
    let figure = |row: &QuorumFigures| Some((row.quorum, figure_us(row.latency?)));
    let describe = |(quorum, us)| format!("{} ms with quorum {quorum}", short_millis(Some(us)));
    let (first, last) = (rows.iter().find_map(figure)?, rows.iter().rev().find_map(figure)?);
    let and_last = if first == last { String::new() } else { format!(" and {}", describe(last)) };
    Some(format!("{}{and_last}", describe(first)))
}

/// A table of the quorums, and a second one if they were also measured with `durability=disk`.
fn by_durability(report: &Report, table: fn(&[QuorumFigures]) -> Html) -> Html {
    html! {
        (table(&report.quorums))
        @if !report.disk_quorums.is_empty() {
            h2 { "With durability=disk" }
            (table(&report.disk_quorums))
        }
    }
}

fn means(rows: &[QuorumFigures]) -> Html {
    table(&["mean, ms", "ideal mean, ms", "writes/s"], rows, |row| {
        vec![
            short_millis(row.latency.map(|latency| latency.mean_us)),
            short_millis(row.ideal.map(|ideal| ideal.mean_us)),
            significant(row.writes_per_s),
        ]
    })
}

fn percentiles(rows: &[QuorumFigures]) -> Html {
    table(&["p50, ms", "ideal p50, ms", "p95, ms", "p99, ms"], rows, |row| {
        vec![
            short_millis(row.latency.map(|latency| latency.p50_us)),
            short_millis(row.ideal.map(|ideal| ideal.p50_us)),
            short_millis(row.latency.map(|latency| latency.p95_us)),
            short_millis(row.latency.map(|latency| latency.p99_us)),
        ]
    })
}

/// A table with a line for each quorum.
fn table(head: &[&str], rows: &[QuorumFigures], cells: impl Fn(&QuorumFigures) -> Vec<String>) -> Html {
    html! {
        div.wide {
            table {
                tr { th { "quorum" } @for name in head { th { (name) } } }
                @for row in rows {
                    tr { td { (row.quorum) } @for cell in cells(row) { td { (cell) } } }
                }
            }
        }
    }
}

fn latency(rows: &[QuorumFigures]) -> Html {
    let head = [
        "writes",
        "mean, ms",
        "p50, ms",
        "its least–most, ms",
        "p95, ms",
        "p99, ms",
        "longest, ms",
        "ideal p50, ms",
        "above it, ms",
        "ideal p99, ms",
    ];
    table(&head, rows, |row| {
        let of = |figure: fn(&LatencySummary) -> f64| short_millis(row.latency.as_ref().map(figure));
        vec![
            thousands(row.latency.map_or(0.0, |latency| latency.count as f64)),
            of(|latency| latency.mean_us),
            of(|latency| latency.p50_us),
            least_and_most(row, short_millis),
            of(|latency| latency.p95_us),
            of(|latency| latency.p99_us),
            of(|latency| latency.max_us),
            short_millis(row.ideal.map(|ideal| ideal.p50_us)),
            short_difference(row.p50_above_ideal_us),
            short_millis(row.ideal.map(|ideal| ideal.p99_us)),
        ]
    })
}

fn throughput(rows: &[QuorumFigures]) -> Html {
    let head = ["writes/s", "errors", "seconds", "load: CPU µs a write", "nodes: CPU µs a write"];
    table(&head, rows, |row| {
        let micros = |us: Option<f64>| us.map_or("-".into(), significant);
        vec![
            significant(row.writes_per_s),
            thousands(row.errors.count() as f64),
            significant(row.seconds),
            micros(row.generator_cpu.us_per_write),
            micros(row.nodes_cpu.and_then(|cost| cost.us_per_write)),
        ]
    })
}

fn open_loop(rows: &[QuorumFigures]) -> Html {
    let head =
        ["requested, writes/s", "begun, writes/s", "late on average, ms", "late at most, ms", "not begun"];
    table(&head, rows, |row| match &row.open_loop {
        None => vec!["-".to_owned(); head.len()],
        Some(open_loop) => vec![
            thousands(open_loop.rate),
            thousands(open_loop.begun_per_s),
            short_millis(Some(open_loop.mean_lag_us)),
            short_millis(Some(open_loop.max_lag_us)),
            thousands(open_loop.not_begun as f64),
        ],
    })
}

fn delay(rows: &[QuorumFigures]) -> Html {
    let head = [
        "messages",
        "drawn, mean, ms",
        "real, mean, ms",
        "longer by, ms",
        "real, p50 so far, ms",
        "real, p99 so far, ms",
    ];
    table(&head, rows, |row| {
        let delay = row.delay.as_ref();
        vec![
            delay.map_or("-".into(), |delay| thousands(delay.count as f64)),
            short_millis(delay.map(|delay| delay.asked_mean_us)),
            short_millis(delay.map(|delay| delay.injected_mean_us)),
            short_difference(delay.map(|delay| delay.injected_mean_us - delay.asked_mean_us)),
            short_millis(delay.and_then(|delay| delay.injected_p50_us_since_start)),
            short_millis(delay.and_then(|delay| delay.injected_p99_us_since_start)),
        ]
    })
}

fn convergence(rows: &[QuorumFigures]) -> Html {
    let describe = |convergence: &Convergence| match convergence {
        Convergence::Equal { keys, version, waited_ms } => format!(
            "yes: {} keys, values and versions, up to version {}; waited {} ms",
            thousands(*keys as f64),
            thousands(*version as f64),
            round(waited_ms.ceil(), 0)
        ),
        other => format!("NO: {}", other.failure().unwrap_or_default()),
    };
    sentences("after quorum", rows.iter().map(|row| (row.quorum, describe(&row.convergence))).collect())
}

fn errors(rows: &[QuorumFigures]) -> Html {
    let lines: Vec<(usize, String)> =
        rows.iter().filter_map(|row| Some((row.quorum, row.errors.describe()?))).collect();
    match lines.is_empty() {
        true => html! { p { "No write that was measured failed." } },
        false => sentences("quorum", lines),
    }
}

fn sentences(head: &str, lines: Vec<(usize, String)>) -> Html {
    html! {
        table {
            tr { th { (head) } th.text {} }
            @for (quorum, sentence) in lines { tr { td { (quorum) } td.text { (sentence) } } }
        }
    }
}

fn pairs(pairs: &[(&str, String)]) -> Html {
    html! {
        table {
            @for (name, value) in pairs { tr { td.text { (name) } td.text { (value) } } }
        }
    }
}

fn settings(settings: &Settings) -> Vec<(&'static str, String)> {
    let seconds = |duration: Duration| format!("{} s", round(duration.as_secs_f64(), 3));
    let amount = match settings.length {
        RunLength::Requests(writes) => ("writes for each quorum and repetition", thousands(writes as f64)),
        RunLength::Duration(duration) => ("time for each quorum and repetition", seconds(duration)),
    };
    let delay = match settings.delay {
        Some(delay) => range(delay),
        None if settings.mode == Mode::Raft => "none".into(),
        None => "not known".into(),
    };
    vec![
        ("mode", settings.mode.as_str().to_owned()),
        ("cluster", if settings.is_own_cluster { "its own, started for this" } else { "given" }.into()),
        ("leader", settings.leader.to_string()),
        ("followers", settings.followers.iter().map(PeerUrl::as_str).collect::<Vec<_>>().join("\n")),
        ("delay to each follower", delay),
        ("repetitions, in turn", settings.repeats.to_string()),
        amount,
        ("warm-up writes before them", thousands(settings.warmup_writes as f64)),
        (
            "loop",
            match settings.rate_per_s {
                None => "closed: a writer waits for its response".into(),
                Some(rate) => format!("open: {} writes/s, latency from when each was due", thousands(rate)),
            },
        ),
        ("writers", thousands(settings.writers as f64)),
        ("keys", thousands(settings.keys as f64)),
        ("key prefix", settings.key_prefix.clone()),
        ("bytes of a value", thousands(settings.value_bytes as f64)),
        ("seed of keys and values", settings.seed.to_string()),
        ("time for a write", seconds(settings.request_timeout)),
        ("time for followers to become equal", seconds(settings.converge_timeout)),
    ]
}

fn machine(report: &Report) -> Vec<(&'static str, String)> {
    let MachineInfo { processor, cores, memory_bytes, system, kernel, .. } = &report.machine;
    let known = |value: Option<String>| value.unwrap_or_else(|| "not known".into());
    let gib = |bytes: u64| format!("{} GiB", round(bytes as f64 / f64::from(1 << 30), 1));
    vec![
        ("processor", known(processor.clone())),
        ("processors it may use", known(cores.map(|cores| cores.to_string()))),
        ("memory", known(memory_bytes.map(gib))),
        ("system", known(system.clone())),
        ("kernel", known(kernel.clone())),
        ("architecture", report.machine.architecture.to_owned()),
        ("load average when it began", known(report.machine.load_average_1m.map(|load| load.to_string()))),
        ("program", report.program.clone()),
        ("compiler", known(report.machine.compiler.map(str::to_owned))),
        ("build", known(report.machine.build.map(str::to_owned))),
        ("commit", known(report.machine.commit.map(str::to_owned))),
        ("began (UTC)", report.began.clone()),
    ]
}

#[cfg(test)]
mod tests {
    use super::super::sample::{delayed_row, failed_row, report, row};
    use super::*;
    use crate::bench::load::OpenLoop;

    fn page_of(report: &Report) -> String {
        let page = report.files().unwrap().swap_remove(0).1;
        // It needs nothing else, and runs nothing.
        for word in ["<script", "<link", "<img", "<iframe", " src=", "url(", "@import", "onload"] {
            assert!(!page.contains(word), "{word} is in it");
        }
        assert_eq!(page.matches("<svg ").count(), 6);
        let links = Vec::from_iter(page.split(" href=\"").skip(1).filter_map(|rest| rest.split('"').next()));
        assert!(links.len() == 6 && links.iter().all(|link| Report::file_names().any(|name| name == *link)));
        assert!(!page.contains("NaN"));
        for tag in ["html", "body", "table", "tr", "td", "th", "figure", "svg", "h2", "p", "details"] {
            let opened =
                page.matches(&format!("<{tag}>")).count() + page.matches(&format!("<{tag} ")).count();
            assert_eq!(opened, page.matches(&format!("</{tag}>")).count(), "<{tag}> and </{tag}>");
        }
        page
    }

    #[test]
    fn everything_that_was_measured_is_told() {
        let mut report = report(vec![delayed_row(1), delayed_row(2)]);
        let page = page_of(&report);
        for text in [
            "1,000 writes of 64 bytes on 100 keys for each quorum; 16 at a time",
            "Half of the writes took at most 0.500 ms with quorum 1 and 1.00 ms with quorum 2.",
            "<td>2</td><td>1,000</td><td>1.00</td><td>1.00</td><td>-</td>",
            "<p class=\"command\"><code>quorate bench --seed 1</code></p>",
            "abc1234",
            "<td>2</td><td>1.00</td><td>0.300</td><td>12,300</td>",
            "<td>0.400</td><td>-0.002</td><td>0.600</td>",
            "<td>12,300</td><td>0</td><td>1.00</td><td>10.0</td><td>25.0</td>",
            "<td>5,000</td><td>0.551</td><td>0.640</td><td>+0.089</td><td>0.610</td><td>2.30</td>",
            "yes: 100 keys, values and versions, up to version 9; waited 4 ms",
            "No write that was measured failed.",
            "0.1 to 1 ms",
            "http://127.0.0.1:8005",
            "Model &lt;T&gt; &amp; Sons",
            "8 GiB",
            "Linux 6.1.0",
            "rustc 1.95.0",
            "2026-01-02T03:04:05Z",
        ] {
            assert!(page.contains(text), "{text:?} is not in\n{page}");
        }
        assert!(!page.contains("class=\"warning\""));
        let (unfolded, _) = page.split_once("<details>").unwrap();
        let in_order = [
            "and 1.00 ms with quorum 2.",
            "<svg ",
            "<th>mean, ms</th>",
            "<strong>Consistent</strong>",
            "p99",
        ];
        assert!(in_order.map(|text| unfolded.find(text).expect(text)).is_sorted(), "{unfolded}");
        assert_eq!(unfolded.matches("<svg ").count(), 2);
        report.machine.build = Some("debug");
        assert!(page_of(&report).contains("debug build"));
    }

    #[test]
    fn what_went_wrong_is_told_and_escaped() {
        let different = Convergence::Different { keys: 100, different: 1, first: vec!["<b>: …".into()] };
        let mut report = report(vec![failed_row(1), QuorumFigures { convergence: different, ..row(2) }]);
        report.failure = Some("after quorum 2: <oh> & no".into());
        let page = page_of(&report);
        for text in [
            "<strong>Inconsistent: a follower differs from the leader</strong>This run failed",
            "<p class=\"warning\">1 of the writes failed",
            "after quorum 2: &lt;oh&gt; &amp; no",
            "1 × 503 unavailable; the first: 503 unavailable: too &lt;few&gt;",
            "NO: 1 of 100 key differs between the leader and its followers:\n  &lt;b&gt;: …",
            "<td>1</td><td>0</td><td>-</td>",
        ] {
            assert!(page.contains(text), "{text:?} is not in\n{page}");
        }
        assert!(!page.contains("every follower equals"));
    }

    #[test]
    fn a_run_that_measured_nothing_or_one_quorum_has_a_page() {
        let mut nothing = report(Vec::new());
        nothing.failure = Some("interrupted".into());
        let page = page_of(&nothing);
        assert!(page.contains("interrupted") && !page.contains("Half of the writes"), "{page}");
        let page = page_of(&report(vec![row(3)]));
        assert!(page.contains("Half of the writes took at most 1.50 ms with quorum 3."), "{page}");
    }

    #[test]
    fn an_interrupted_run_or_a_difference_on_disk_does_not_pass() {
        let mut report = report(vec![row(1)]);
        report.failure = Some("interrupted".into());
        assert!(page_of(&report).contains("<strong>Consistency not verified"));
        let convergence = Convergence::Different { keys: 100, different: 1, first: Vec::new() };
        report.disk_quorums.push(QuorumFigures { convergence, ..row(1) });
        assert!(page_of(&report).contains("<strong>Inconsistent"));
    }

    #[test]
    fn an_open_loop_is_judged_and_a_cluster_elsewhere_is_told_apart() {
        let lag = Duration::from_millis(500);
        let open_loop = OpenLoop::judge(1000.0, 101, 7, lag, Some((lag / 100, lag)));
        let mut report = report(vec![QuorumFigures { open_loop: Some(open_loop), ..row(1) }]);
        report.settings.rate_per_s = Some(1000.0);
        report.settings.is_own_cluster = false;
        let page = page_of(&report);
        assert!(page.contains("<td>1,000</td><td>200</td><td>5.00</td><td>500</td><td>7</td>"), "{page}");
        assert!(page.contains("With quorum 1 the rate was not held"), "{page}");
        assert!(page.contains("This machine generated the load."), "{page}");
    }
}
