//! From lines to tables: medians over the repetitions, as Markdown that also reads well in a terminal.
//!
//! Owns what a line of the file holds, and the choice of the lines that count. Pure.

use std::collections::BTreeSet;
use std::fmt::{Display, Write};

use quorate::bench::report::numbers::{figure as number, spread};
use quorate::bench::report::table::markdown;
use serde::{Deserialize, Serialize};

use crate::peers::Peer;
use crate::rows::{Asked, Figures, Measured, Row, judge};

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

/// A figure that a mode of its own measures on several systems.
pub(super) struct FigureRow {
    pub name: &'static str,
    /// What is asked of it.
    pub asked: &'static str,
}

/// A row for each figure, and a column for each system that was measured.
pub(super) fn by_system(figures: &[FigureRow], systems: &[(impl Display, Vec<String>)]) -> String {
    let names = systems.iter().map(|(peer, _)| peer.to_string());
    let head = ["figure".to_owned(), "asked for".to_owned()].into_iter().chain(names).collect();
    let row = |(nth, figure): (usize, &FigureRow)| {
        let measured = systems.iter().map(|(_, measured)| measured[nth].clone());
        [figure.name.to_owned(), figure.asked.to_owned()].into_iter().chain(measured).collect()
    };
    let rows: Vec<Vec<String>> = [head].into_iter().chain(figures.iter().enumerate().map(row)).collect();
    markdown(&rows)
}

/// The whole report: where and when, a table for each group of rows (or one for all), and what is asked.
pub(super) fn report(rows: &[Row], lines: &[Line], by_group: bool) -> String {
    let lines: Vec<&Line> = lines.iter().filter(|line| rows.iter().any(|row| row.name == line.row)).collect();
    let mut text = provenance(&lines);
    let mut measured = Measured::new();
    let is_same_table = |a: &Row, b: &Row| !by_group || a.group() == b.group();
    for rows in rows.chunk_by(is_same_table) {
        let mut table = vec![HEAD.map(str::to_owned).to_vec()];
        for row in rows {
            for peer in row.peers {
                let own = of_one(&lines, row, *peer);
                if own.is_empty() {
                    continue;
                }
                let median = medians(&own);
                table.push(cells(row, *peer, &own, &median));
                measured.insert((row.name.clone(), *peer), median);
            }
        }
        if table.len() > 1 {
            let _ = write!(text, "\n{}", markdown(&table));
        }
    }
    let mut asked = vec![["work", "asked for", "bound", "measured", "met"].map(str::to_owned).to_vec()];
    for row in rows {
        for asked_for in &row.asked {
            let Some(verdict) = judge(asked_for, row, rows, &measured) else { continue };
            asked.push(vec![
                row.title.clone(),
                describe(asked_for, rows),
                number(verdict.bound),
                number(verdict.measured),
                yes_or_no(verdict.is_met),
            ]);
        }
    }
    if asked.len() > 1 {
        let _ = write!(text, "\n{}", markdown(&asked));
    }
    text
}

/// A table of this build beside an earlier one, measured in turn; nothing if there are no lines of that.
pub(super) fn compare_builds(rows: &[Row], lines: &[Line], earlier: &[Line]) -> String {
    let head = ["work", "system", "operations/s", "earlier", "ratio", "CPU µs: nodes", "earlier", "ratio"];
    let mut table = vec![head.map(str::to_owned).to_vec()];
    let (lines, earlier): (Vec<&Line>, Vec<&Line>) = (lines.iter().collect(), earlier.iter().collect());
    for (row, peer) in rows.iter().flat_map(|row| row.peers.iter().map(move |peer| (row, *peer))) {
        let (now, before) = (of_one(&lines, row, peer), of_one(&earlier, row, peer));
        if now.is_empty() || before.is_empty() {
            continue;
        }
        let (now, before) = (medians(&now), medians(&before));
        let pair = |now: f64, before: f64| [number(now), number(before), format!("{:.3}", now / before)];
        let rates = pair(now.per_second, before.per_second);
        let cpu = pair(now.nodes_cpu_us, before.nodes_cpu_us);
        table.push([row.title.clone(), peer.to_string()].into_iter().chain(rates).chain(cpu).collect());
    }
    if table.len() > 1 { format!("\n{}", markdown(&table)) } else { String::new() }
}

const HEAD: [&str; 11] = [
    "work",
    "system",
    "operations/s",
    "(least–most)",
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
    let mark = if median.foreign_cores > FOREIGN_CORES_MAX { "*" } else { "" };
    vec![
        row.title.clone(),
        format!("{peer}{mark}"),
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

/// Whether what was asked is met.
pub(super) fn yes_or_no(is_met: bool) -> String {
    if is_met { "yes" } else { "**no**" }.to_owned()
}

/// In words: `operations/s ≥ 1.25 × redis`.
fn describe(asked: &Asked, rows: &[Row]) -> String {
    let sign = if asked.is_minimum { '≥' } else { '≤' };
    let bound = match asked.of {
        None => number(asked.bound),
        Some((peer, None)) => format!("{} × {peer}", asked.bound),
        Some((peer, Some(name))) => {
            let title = rows.iter().find(|row| row.name == name).map_or(name, |row| &row.title);
            let system = if peer.is_own() { String::new() } else { format!("{peer}, ") };
            format!("{} × {system}{title}", asked.bound)
        }
    };
    format!("{} {sign} {bound}", asked.figure.title())
}

fn provenance(lines: &[&Line]) -> String {
    let set = |get: fn(&Line) -> String| {
        lines.iter().map(|line| get(line)).collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>()
    };
    let disturbed = lines.iter().filter(|line| line.figures.foreign_cores > FOREIGN_CORES_MAX).count();
    format!(
        "Commit {}; {}; {} s measured each time. {disturbed} of {} measurements were disturbed by other work on the \
         machine (more than {FOREIGN_CORES_MAX} processors) and are left out, or marked * where there are no others.\n",
        set(|line| line.commit.clone()).join(", "),
        set(|line| line.machine.clone()).join("; "),
        set(|line| line.seconds.to_string()).join(", "),
        lines.len(),
    )
}

/// Puts the report into a paper, between the marks that name it.
pub(super) fn put_into(paper: &str, name: &str, report: &str) -> Result<String, String> {
    let (begin, end) = (format!("<!-- measured: {name} -->\n"), format!("<!-- end of {name} -->\n"));
    let (before, rest) = paper.split_once(&begin).ok_or_else(|| format!("there is no line {begin}"))?;
    let (_, after) = rest.split_once(&end).ok_or_else(|| format!("there is no line {end}"))?;
    Ok(format!("{before}{begin}{report}{end}{after}"))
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
        assert!(has(&["operations/s ≥ 1.1 × redis", "220,000", "200,000", "**no**"]), "{text}");
        assert!(!text.contains("0.9 × bare"), "nothing was measured for it: {text}");
        assert!(text.starts_with("Commit abc; 2 × x; 3 s measured each time. 2 of 5 "), "{text}");
    }

    #[test]
    fn builds_are_compared_row_by_row() {
        let now = [line("write-16", Peer::Quorate, 110_000.0, 0.0), line("write-1", Peer::Quorate, 1.0, 0.0)];
        let earlier = [line("write-16", Peer::Quorate, 100_000.0, 0.0)];
        let text = compare_builds(&compare(), &now, &earlier);
        assert!(text.contains("110,000 | 100,000 | 1.100"), "{text}");
        assert_eq!(text.lines().count(), 4, "{text}");
        assert_eq!(compare_builds(&compare(), &now, &[]), "");
    }

    #[test]
    fn a_paper_keeps_all_but_what_stands_between_its_marks() {
        let paper = "a\n<!-- measured: x -->\nold\n<!-- end of x -->\nb\n";
        let new = put_into(paper, "x", "new\n").unwrap();
        assert_eq!(new, "a\n<!-- measured: x -->\nnew\n<!-- end of x -->\nb\n");
        assert!(put_into(paper, "y", "").is_err());
    }

    #[test]
    fn a_line_is_read_as_it_was_written() {
        let line = line("write-16", Peer::Redis, 1.5, 0.0);
        let text = serde_json::to_string(&line).unwrap();
        assert_eq!(serde_json::from_str::<Line>(&text).unwrap().figures, line.figures);
    }
}
