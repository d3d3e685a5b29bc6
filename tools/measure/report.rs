//! From lines to tables: medians over the repetitions, as Markdown that also reads well in a terminal.
//!
//! Owns what a line of the file holds, and the choice of the lines that count. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Display, Write};

use quorate::bench::report::numbers::{figure as number, spread};
use quorate::bench::report::table::markdown;
use serde::{Deserialize, Serialize};

use crate::peers::Peer;
use crate::rows::{Figures, Row};

/// With more than this the measurement was disturbed: it is repeated, and left out where others of its kind were not.
pub(super) const FOREIGN_CORES_MAX: f64 = 0.25;

/// One measurement.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Line {
    pub row: String,
    pub peer: Peer,
    pub repetition: usize,
    /// What was built, and where it ran.
    pub commit: String,
    pub machine: String,
    pub seconds: f64,
    #[serde(flatten)]
    pub figures: Figures,
}

/// All that was measured of one row on one system, without what was disturbed.
pub(super) fn of_one<'a>(lines: &[&'a Line], row: &Row, peer: Peer) -> Vec<&'a Figures> {
    let own = lines.iter().filter(|line| line.row == row.name && line.peer == peer).map(|line| &line.figures);
    let (quiet, disturbed): (Vec<_>, Vec<_>) = own.partition(|f| f.foreign_cores <= FOREIGN_CORES_MAX);
    if quiet.is_empty() { disturbed } else { quiet }
}

/// Figure by figure.
fn medians(all: &[&Figures]) -> Figures {
    let median = |get: fn(&Figures) -> f64| {
        spread(all.iter().map(|figures| get(figures))).map_or(f64::NAN, |[median, ..]| median)
    };
    Figures {
        operations: all.iter().map(|figures| figures.operations).sum(),
        errors: all.iter().map(|figures| figures.errors).sum(),
        first_error: all.iter().find_map(|figures| figures.first_error.clone()),
        per_second: median(|f| f.per_second),
        p50_us: median(|f| f.p50_us),
        p99_us: median(|f| f.p99_us),
        nodes_cpu_us: median(|f| f.nodes_cpu_us),
        leader_cpu_us: median(|f| f.leader_cpu_us),
        load_cpu_us: median(|f| f.load_cpu_us),
        foreign_cores: median(|f| f.foreign_cores),
    }
}

/// `median (min–max)` of some values: one number if they agree, and a dash without any.
pub(super) fn with_spread(values: impl Iterator<Item = f64>) -> String {
    match spread(values) {
        Some([median, min, max]) if number(min) == number(max) => number(median),
        Some([median, min, max]) => format!("{} ({}–{})", number(median), number(min), number(max)),
        None => "–".to_owned(),
    }
}

/// A row for each figure, and a column for each system that was measured.
pub(super) fn by_system(figures: &[&str], systems: &[(impl Display, Vec<String>)]) -> String {
    let names = systems.iter().map(|(peer, _)| peer.to_string());
    let head = ["figure".to_owned()].into_iter().chain(names).collect();
    let row = |(nth, figure): (usize, &&str)| {
        let measured = systems.iter().map(|(_, measured)| measured[nth].clone());
        [(*figure).to_owned()].into_iter().chain(measured).collect()
    };
    let rows: Vec<Vec<String>> = [head].into_iter().chain(figures.iter().enumerate().map(row)).collect();
    markdown(&rows)
}

/// The whole report: build and machine, and a table for each group of rows (or one for all).
pub(super) fn report(rows: &[Row], lines: &[Line], by_group: bool) -> String {
    let lines: Vec<&Line> = lines.iter().filter(|line| rows.iter().any(|row| row.name == line.row)).collect();
    let mut text = provenance(&lines);
    let is_same_table = |a: &Row, b: &Row| !by_group || a.group() == b.group();
    for rows in rows.chunk_by(is_same_table) {
        let mut table = vec![HEAD.map(str::to_owned).to_vec()];
        for row in rows {
            for peer in row.peers {
                let own = of_one(&lines, row, *peer);
                if own.is_empty() {
                    continue;
                }
                table.push(cells(row, *peer, &own, &medians(&own)));
            }
        }
        if table.len() > 1 {
            let _ = write!(text, "\n{}", markdown(&table));
        }
    }
    text
}

/// A table that compares this build with that of `--against`; nothing if there are no lines of that.
pub(super) fn compare_builds(rows: &[Row], lines: &[Line], other: &[Line]) -> String {
    let figures = ["operations/s", "CPU µs: nodes", "p50 µs"].map(|name| [name, "other build", "ratio"]);
    let head = ["work", "system"].into_iter().chain(figures.into_iter().flatten());
    let mut table: Vec<Vec<String>> = vec![head.map(str::to_owned).collect()];
    let (lines, other): (Vec<&Line>, Vec<&Line>) = (lines.iter().collect(), other.iter().collect());
    for (row, peer) in rows.iter().flat_map(|row| row.peers.iter().map(move |peer| (row, *peer))) {
        let (this, other) = (of_one(&lines, row, peer), of_one(&other, row, peer));
        if this.is_empty() || other.is_empty() {
            continue;
        }
        let (this, other) = (medians(&this), medians(&other));
        let pairs = [
            (this.per_second, other.per_second),
            (this.nodes_cpu_us, other.nodes_cpu_us),
            (this.p50_us, other.p50_us),
        ];
        let cells = pairs.map(|(this, other)| [number(this), number(other), format!("{:.3}", this / other)]);
        table.push(
            [row.title.clone(), peer.to_string()].into_iter().chain(cells.into_iter().flatten()).collect(),
        );
    }
    if table.len() > 1 { format!("\n{}", markdown(&table)) } else { String::new() }
}

/// The tables of the benchmark page: fewer figures than [`report`] has, each with its spread, and their [`ratios`].
pub(super) fn summary(rows: &[Row], lines: &[Line]) -> String {
    let theirs: Vec<Line> = lines.iter().filter(|line| !line.peer.is_own()).cloned().collect();
    let ratios = ratios(rows, None, lines, &theirs);
    let head = ["work", "system", "operations/s", "p50 µs", "p99 µs", "CPU µs"];
    let mut table = vec![head.map(str::to_owned).to_vec()];
    let lines: Vec<&Line> = lines.iter().collect();
    for (row, peer) in rows.iter().flat_map(|row| row.peers.iter().map(move |peer| (row, *peer))) {
        let own = of_one(&lines, row, peer);
        if own.is_empty() {
            continue;
        }
        let cell = |get: fn(&Figures) -> f64| with_spread(own.iter().map(|figures| get(figures)));
        table.push(vec![
            row.title.clone(),
            marked(peer, &medians(&own)),
            cell(|f| f.per_second),
            cell(|f| f.p50_us),
            cell(|f| f.p99_us),
            cell(|f| f.nodes_cpu_us),
        ]);
    }
    let errors: u64 = lines.iter().map(|line| line.figures.errors).sum();
    let mut text = markdown(&table) + &ratios;
    if errors > 0 {
        let _ = writeln!(text, "\nFailed requests: {errors}.");
    }
    text
}

/// A table of our figures divided by theirs. Each ratio is of two runs of the same repetition, which met the machine at the same speed.
/// `build` names ours, in place of the system.
pub(super) fn ratios(rows: &[Row], build: Option<&str>, ours: &[Line], theirs: &[Line]) -> String {
    let mut table = vec![["work", "ratio", "operations/s", "p50", "CPU"].map(str::to_owned).to_vec()];
    for (row, peer) in rows.iter().flat_map(|row| row.peers.iter().map(move |peer| (row, *peer))) {
        let Some(&own) = row.peers.iter().find(|peer| peer.is_own()) else { continue };
        let (ours, theirs) = (by_repetition(ours, row, own), by_repetition(theirs, row, peer));
        let pairs = ours.iter().filter_map(|(repetition, ours)| Some([*ours, *theirs.get(repetition)?]));
        let (quiet, disturbed): (Vec<[&Figures; 2]>, Vec<_>) =
            pairs.partition(|pair| pair.iter().all(|run| run.foreign_cores <= FOREIGN_CORES_MAX));
        let (pairs, mark) = if quiet.is_empty() { (disturbed, "*") } else { (quiet, "") };
        let cell = |get: fn(&Figures) -> f64| {
            let [median, min, max] = spread(pairs.iter().map(|[ours, theirs]| get(ours) / get(theirs)))?;
            let verdict = if (min..=max).contains(&1.0) { ", no clear difference" } else { "" };
            Some(format!("{median:.2} ({min:.2}–{max:.2}){verdict}"))
        };
        if let [Some(rate), Some(p50), Some(cpu)] =
            [cell(|f| f.per_second), cell(|f| f.p50_us), cell(|f| f.nodes_cpu_us)]
        {
            let name = build.map_or_else(|| own.to_string(), str::to_owned);
            table.push(vec![row.title.clone(), format!("{name} ÷ {peer}{mark}"), rate, p50, cpu]);
        }
    }
    if table.len() > 1 { format!("\n{}", markdown(&table)) } else { String::new() }
}

/// The last run of each repetition: one before it was disturbed.
fn by_repetition<'a>(lines: &'a [Line], row: &Row, peer: Peer) -> BTreeMap<usize, &'a Figures> {
    let own = lines.iter().filter(|line| line.row == row.name && line.peer == peer);
    own.map(|line| (line.repetition, &line.figures)).collect()
}

fn disturbed(lines: &[&Line]) -> usize {
    lines.iter().filter(|line| line.figures.foreign_cores > FOREIGN_CORES_MAX).count()
}

/// The system's name, with a star if its figures are of disturbed measurements.
fn marked(peer: Peer, median: &Figures) -> String {
    format!("{peer}{}", if median.foreign_cores > FOREIGN_CORES_MAX { "*" } else { "" })
}

const HEAD: [&str; 11] = [
    "work",
    "system",
    "operations/s",
    "(min–max)",
    "p50 µs",
    "p99 µs",
    "CPU µs: nodes",
    "of it leader",
    "load",
    "errors",
    "runs",
];

fn cells(row: &Row, peer: Peer, own: &[&Figures], median: &Figures) -> Vec<String> {
    let [_, least, most] = spread(own.iter().map(|figures| figures.per_second)).unwrap_or([f64::NAN; 3]);
    vec![
        row.title.clone(),
        marked(peer, median),
        number(median.per_second),
        format!("{}–{}", number(least), number(most)),
        number(median.p50_us),
        number(median.p99_us),
        number(median.nodes_cpu_us),
        number(median.leader_cpu_us),
        number(median.load_cpu_us),
        median.errors.to_string(),
        own.len().to_string(),
    ]
}

fn provenance(lines: &[&Line]) -> String {
    let set = |get: fn(&Line) -> String| {
        lines.iter().map(|line| get(line)).collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>()
    };
    let disturbed = disturbed(lines);
    format!(
        "Commit {}; {}; {} s measured each time. {disturbed} of {} measurements were disturbed by other work on the \
         machine (more than {FOREIGN_CORES_MAX} cores) and are left out, or marked * where there are no others.\n",
        set(|line| line.commit.clone()).join(", "),
        set(|line| line.machine.clone()).join("; "),
        set(|line| line.seconds.to_string()).join(", "),
        lines.len(),
    )
}

/// Puts the report into a page, between the marks that name it. A page without these marks gets them at its end.
pub(super) fn put_into(page: &str, name: &str, report: &str) -> Result<String, String> {
    let (begin, end) = (format!("<!-- measured: {name} -->\n"), format!("<!-- end of {name} -->\n"));
    let Some((head, rest)) = page.split_once(&begin) else {
        return Ok(format!("{page}\n{begin}{report}{end}"));
    };
    let (_, tail) = rest.split_once(&end).ok_or_else(|| format!("there is no line {end}"))?;
    Ok(format!("{head}{begin}{report}{end}{tail}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::compare;

    fn line(row: &str, peer: Peer, per_second: f64, foreign_cores: f64) -> Line {
        let figures = Figures { per_second, foreign_cores, ..Figures::default() };
        let (commit, machine) = ("abc".to_owned(), "2 × x".to_owned());
        Line { row: row.into(), peer, repetition: 1, commit, machine, seconds: 3.0, figures }
    }

    #[test]
    fn reports_have_medians_of_undisturbed_measurements() {
        let mut lines: Vec<Line> =
            [100.0, 300.0, 200.0].map(|n| line("write-16", Peer::Quorate, n * 1e3, 0.0)).into();
        lines.push(line("write-16", Peer::Quorate, 900_000.0, 1.0));
        lines.push(line("write-16", Peer::Redis, 200_000.0, 1.0));
        let text = report(&compare(), &lines, false);
        let has = |cells: &[&str]| {
            text.lines().any(|row| {
                row.split('|').map(str::trim).collect::<Vec<_>>().windows(cells.len()).any(|w| w == cells)
            })
        };
        assert!(has(&["16 clients, no delay", "quorate", "200,000", "100,000–300,000"]), "{text}");
        assert!(has(&["redis*", "200,000", "200,000–200,000"]), "{text}");
        assert!(text.starts_with("Commit abc; 2 × x; 3 s measured each time. 2 of 5 "), "{text}");

        let text = summary(&compare(), &lines);
        assert!(text.contains("| quorate | 200,000 (100,000–300,000) |"), "{text}");
        assert!(text.contains("| redis*  |"), "{text}");
        assert!(text.ends_with("|\n"), "{text}");
    }

    #[test]
    fn ratios_are_taken_within_each_repetition() {
        let runs = |peer, rates: [f64; 3]| -> Vec<Line> {
            let run =
                |repetition: usize| Line { repetition, ..line("write-16", peer, rates[repetition], 0.0) };
            (0..3).map(run).collect()
        };
        let ours = runs(Peer::Quorate, [110.0, 240.0, 390.0]);
        let table = |rates| ratios(&compare(), None, &ours, &runs(Peer::Valkey, rates));
        // The ranges of the rates overlap, but every pair has the same winner.
        assert!(table([100.0, 200.0, 300.0]).contains(" 1.20 (1.10–1.30) |"));
        assert!(table([220.0, 200.0, 300.0]).contains(" 1.20 (0.50–1.30), no clear difference |"));
        assert_eq!(ratios(&compare(), None, &ours, &[]), "");

        let plain = runs(Peer::Quorate, [100.0, 200.0, 300.0]);
        let table = ratios(&compare(), Some("PGO"), &ours, &plain);
        assert!(table.contains("| PGO ÷ quorate | 1.20 (1.10–1.30) |"), "{table}");
    }

    #[test]
    fn builds_are_compared_row_by_row() {
        let now = [line("write-16", Peer::Quorate, 110_000.0, 0.0), line("write-1", Peer::Quorate, 1.0, 0.0)];
        let other = [line("write-16", Peer::Quorate, 100_000.0, 0.0)];
        let text = compare_builds(&compare(), &now, &other);
        assert!(text.contains("110,000 |     100,000 | 1.100"), "{text}");
        assert_eq!(text.lines().count(), 4, "{text}");
        assert_eq!(compare_builds(&compare(), &now, &[]), "");
    }

    #[test]
    fn a_paper_keeps_all_but_what_stands_between_its_marks() {
        let paper = "a\n<!-- measured: x -->\nold\n<!-- end of x -->\nb\n";
        let new = put_into(paper, "x", "new\n").unwrap();
        assert_eq!(new, "a\n<!-- measured: x -->\nnew\n<!-- end of x -->\nb\n");
        let added = put_into("a\n", "y", "new\n").unwrap();
        assert_eq!(added, "a\n\n<!-- measured: y -->\nnew\n<!-- end of y -->\n");
        assert!(put_into("<!-- measured: y -->\ntext\n", "y", "").is_err());
    }

    #[test]
    fn a_line_is_read_as_it_was_written() {
        let line = line("write-16", Peer::Redis, 1.5, 0.0);
        let text = serde_json::to_string(&line).unwrap();
        assert_eq!(serde_json::from_str::<Line>(&text).unwrap().figures, line.figures);
    }
}
