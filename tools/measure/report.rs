//! From lines to tables: medians over the repetitions, as Markdown that also reads well in a terminal.
//!
//! Owns what a measurement holds, and the choice of the lines that count. Pure.
//!
//! A range follows its figure in square brackets, which nothing else in a table has. The kit prints it, and
//! [`for_page`] leaves it out.

use std::collections::BTreeMap;
use std::fmt::{Display, Write};

use quorate::bench::report::numbers::{figure as number, spread};
use quorate::bench::report::table::markdown;

use crate::peers::Peer;
use crate::rows::{Figures, Row};

/// With more than this the measurement was disturbed: it is repeated, and left out where others of its kind were not.
pub(super) const FOREIGN_CORES_MAX: f64 = 0.25;

/// What the marks in the printed tables mean.
pub(super) const LEGEND: &str = "Figures are medians, with [min–max]. † marks no clear difference: the range of \
    the ratio includes 1. * marks runs that other programs have disturbed.";

/// One measurement.
#[derive(Clone, Debug)]
pub(super) struct Line {
    /// The title of its row.
    pub row: &'static str,
    pub peer: Peer,
    pub repetition: usize,
    /// What was built.
    pub commit: String,
    pub figures: Figures,
}

/// All that was measured of one row on one system, without what was disturbed.
pub(super) fn of_one<'a>(lines: &'a [Line], title: &str, peer: Peer) -> Vec<&'a Figures> {
    let own = lines.iter().filter(|line| line.row == title && line.peer == peer).map(|line| &line.figures);
    let (quiet, disturbed): (Vec<_>, Vec<_>) = own.partition(|f| f.foreign_cores <= FOREIGN_CORES_MAX);
    if quiet.is_empty() { disturbed } else { quiet }
}

/// `median [min–max]` of some values: one number if they agree, and a dash without any.
pub(super) fn with_spread(values: impl Iterator<Item = f64>) -> String {
    match spread(values) {
        Some([median, min, max]) if number(min) == number(max) => number(median),
        Some([median, min, max]) => format!("{} [{}–{}]", number(median), number(min), number(max)),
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

/// The table of a comparison: each figure with its spread, and our throughput divided by the peer's. With the
/// lines of the `pgo` build, its ratio gets a column.
pub(super) fn summary(rows: &[Row], lines: &[Line], pgo: Option<&[Line]>) -> String {
    let mut head = vec!["work", "system", "operations/s"];
    head.extend(pgo.map(|_| "PGO"));
    head.extend(["p50 µs", "p99 µs", "CPU µs"]);
    let mut table = vec![Vec::from_iter(head.into_iter().map(str::to_owned))];

    for (row, peer) in rows.iter().flat_map(|row| row.peers.iter().map(move |peer| (row, *peer))) {
        let runs = of_one(lines, row.title, peer);
        if runs.is_empty() {
            continue;
        }

        let cell = |get: fn(&Figures) -> f64| with_spread(runs.iter().map(|figures| get(figures)));
        let speed = |build| {
            let is_measured = |other: &&Peer| !of_one(lines, row.title, **other).is_empty();
            let other =
                row.peers.iter().filter(is_measured).rfind(|other| peer.is_own() && !other.is_own())?;
            let pairs = Pairs::of(row.title, (build, peer), (lines, *other));
            Some(pairs.ratio(|f| f.per_second)? + pairs.mark)
        };
        let rate = match speed(lines) {
            Some(ratio) => format!("{} ({ratio})", cell(|f| f.per_second)),
            None => cell(|f| f.per_second),
        };

        let mut cells = vec![row.title.to_owned(), marked(peer, &runs), rate];
        cells.extend(pgo.map(|pgo| speed(pgo).unwrap_or_default()));
        cells.extend([cell(|f| f.p50_us), cell(|f| f.p99_us), cell(|f| f.nodes_cpu_us)]);
        table.push(cells);
    }

    let errors: u64 = lines.iter().map(|line| line.figures.errors).sum();
    let mut text = grouped(table);
    if errors > 0 {
        let _ = writeln!(text, "\nFailed requests: {errors}.");
    }
    text
}

/// A table in which only the first of the consecutive rows with one title shows it.
pub(super) fn grouped(mut table: Vec<Vec<String>>) -> String {
    for group in table.chunk_by_mut(|one, next| one[0] == next[0]) {
        for row in &mut group[1..] {
            row[0].clear();
        }
    }
    markdown(&table)
}

/// A table of our figures divided by theirs. Each ratio is of two runs of the same repetition, which met the machine at the same speed.
pub(super) fn ratios(rows: &[Row], ours: &[Line], theirs: &[Line]) -> String {
    let mut table = vec![["work", "ratio", "operations/s", "p50", "CPU"].map(str::to_owned).to_vec()];
    for (row, peer) in rows.iter().flat_map(|row| row.peers.iter().map(move |peer| (row, *peer))) {
        let Some(&own) = row.peers.iter().find(|peer| peer.is_own()) else { continue };
        let pairs = Pairs::of(row.title, (ours, own), (theirs, peer));
        let mark = pairs.mark;
        if let [Some(rate), Some(p50), Some(cpu)] =
            [pairs.ratio(|f| f.per_second), pairs.ratio(|f| f.p50_us), pairs.ratio(|f| f.nodes_cpu_us)]
        {
            table.push(vec![row.title.to_owned(), format!("{own} ÷ {peer}{mark}"), rate, p50, cpu]);
        }
    }
    if table.len() > 1 { format!("\n{}", markdown(&table)) } else { String::new() }
}

/// Our run and theirs of each repetition of one row, without the pairs that were disturbed.
pub(super) struct Pairs<'a> {
    runs: Vec<[&'a Figures; 2]>,
    /// A star if all were disturbed, and so are kept.
    pub mark: &'static str,
}

/// Measurements, and the system among them that is meant.
type Side<'a> = (&'a [Line], Peer);

impl<'a> Pairs<'a> {
    pub(super) fn of(title: &str, ours: Side<'a>, theirs: Side<'a>) -> Pairs<'a> {
        let [ours, theirs] = [ours, theirs].map(|(lines, peer)| by_repetition(lines, title, peer));
        let pairs = ours.iter().filter_map(|(repetition, ours)| Some([*ours, *theirs.get(repetition)?]));
        let (quiet, disturbed): (Vec<[&Figures; 2]>, Vec<_>) =
            pairs.partition(|pair| pair.iter().all(|run| run.foreign_cores <= FOREIGN_CORES_MAX));
        if quiet.is_empty() { Pairs { runs: disturbed, mark: "*" } } else { Pairs { runs: quiet, mark: "" } }
    }

    /// Our figure divided by theirs, with its spread. `None` without any pair.
    pub(super) fn ratio(&self, get: fn(&Figures) -> f64) -> Option<String> {
        let [median, min, max] = spread(self.runs.iter().map(|[ours, theirs]| get(ours) / get(theirs)))?;
        let verdict = if (min..=max).contains(&1.0) { "†" } else { "" };
        Some(format!("{median:.2}×{verdict} [{min:.2}–{max:.2}]"))
    }
}

/// A section's text, or an error that includes it if any of its measurements failed.
pub(super) fn unless_failed(failed: usize, text: String) -> Result<String, String> {
    if failed == 0 { Ok(text) } else { Err(format!("{failed} measurements failed. The others:\n{text}")) }
}

/// The last run of each repetition: one before it was disturbed.
fn by_repetition<'a>(lines: &'a [Line], title: &str, peer: Peer) -> BTreeMap<usize, &'a Figures> {
    let own = lines.iter().filter(|line| line.row == title && line.peer == peer);
    own.map(|line| (line.repetition, &line.figures)).collect()
}

/// The system's name, with a star if its figures are of disturbed measurements.
fn marked(peer: Peer, runs: &[&Figures]) -> String {
    let is_disturbed = runs.iter().any(|run| run.foreign_cores > FOREIGN_CORES_MAX);
    format!("{peer}{}", if is_disturbed { "*" } else { "" })
}

/// A report as docs/bench.md has it: its tables lose their ranges, and the padding that aligns them in a
/// terminal.
pub(super) fn for_page(report: &str) -> String {
    let mut page = String::new();
    for line in report.lines() {
        if line.starts_with("|-") {
            let rule = |column: &str| if column.ends_with(':') { "|---:" } else { "|---" };
            page.extend(line.trim_matches('|').split('|').map(rule));
            page.push('|');
        } else if line.starts_with('|') {
            page += &Vec::from_iter(without_ranges(line).split_whitespace()).join(" ");
        } else {
            page += line;
        }
        page.push('\n');
    }
    page
}

fn without_ranges(row: &str) -> String {
    row.split(" [").map(|part| part.split_once(']').map_or(part, |(_range, rest)| rest)).collect()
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
    use crate::rows::{QUORUM, RAFT};

    fn line(peer: Peer, per_second: f64, foreign_cores: f64) -> Line {
        let figures = Figures { per_second, foreign_cores, ..Figures::default() };
        Line { row: "64 writers", peer, repetition: 1, commit: "abc".to_owned(), figures }
    }

    #[test]
    fn reports_have_medians_of_undisturbed_measurements() {
        let mut lines: Vec<Line> = [100.0, 300.0, 200.0].map(|n| line(Peer::Quorate, n * 1e3, 0.0)).into();
        lines.push(line(Peer::Quorate, 900_000.0, 1.0));
        lines.push(line(Peer::Valkey, 200_000.0, 1.0));

        let text = summary(QUORUM, &lines, None);
        assert!(text.contains("| quorate | 200,000 [100,000–300,000] "), "{text}");
        assert!(text.contains("| valkey* |"), "{text}");
        assert!(text.ends_with("|\n"), "{text}");
    }

    fn runs(peer: Peer, rates: [f64; 3]) -> Vec<Line> {
        let run = |repetition: usize| Line { repetition, ..line(peer, rates[repetition], 0.0) };
        (0..3).map(run).collect()
    }

    #[test]
    fn ratios_are_taken_within_each_repetition() {
        let ours = runs(Peer::Quorate, [110.0, 240.0, 390.0]);
        let table = |rates| ratios(QUORUM, &ours, &runs(Peer::Valkey, rates));
        // The ranges of the rates overlap, but every pair has the same winner.
        assert!(table([100.0, 200.0, 300.0]).contains(" 1.20× [1.10–1.30] |"));
        assert!(table([220.0, 200.0, 300.0]).contains(" 1.20×† [0.50–1.30] |"));
        assert_eq!(ratios(QUORUM, &ours, &[]), "");
    }

    /// Keeps out a table without ratios, because the row lists a peer that the run has left out.
    #[test]
    fn the_ratio_is_to_a_peer_that_was_measured() {
        for peer in [Peer::Etcd, Peer::EtcdGrpc] {
            let lines = [runs(Peer::Raft, [300.0; 3]), runs(peer, [100.0; 3])].concat();
            let table = summary(RAFT, &lines, None);
            assert!(table.contains("300 (3.00× "), "{table}");
        }
    }

    #[test]
    fn one_table_compares_each_build_with_the_peer() {
        let ours = runs(Peer::Quorate, [110.0, 240.0, 390.0]);
        let lines = [ours, runs(Peer::Valkey, [100.0, 200.0, 300.0])].concat();
        let pgo = runs(Peer::Quorate, [150.0, 400.0, 750.0]);
        let column = |table: &str, nth: usize| {
            let cells = table.lines().map(|line| line.split('|').nth(nth).unwrap().trim().to_owned());
            Vec::from_iter(cells.filter(|cell| !cell.starts_with('-')))
        };

        let table = summary(QUORUM, &lines, Some(&pgo));
        assert_eq!(column(&table, 1), ["work", "64 writers", ""]);
        assert_eq!(column(&table, 2), ["system", "quorate", "valkey"]);
        assert_eq!(column(&table, 3), ["operations/s", "240 [110–390] (1.20× [1.10–1.30])", "200 [100–300]"]);
        assert_eq!(column(&table, 4), ["PGO", "2.00× [1.50–2.50]", ""]);
        assert_eq!(column(&summary(QUORUM, &lines, None), 4)[0], "p50 µs");
    }

    #[test]
    fn a_cell_of_the_page_has_one_figure_and_its_ratio_with_its_marks() {
        let ours = runs(Peer::Quorate, [110.0, 240.0, 390.0]);
        let lines = [ours, runs(Peer::Valkey, [220.0, 200.0, 300.0])].concat();
        let disturbed = [line(Peer::Quorate, 400.0, 1.0)];

        assert_eq!(
            for_page(&summary(QUORUM, &lines, Some(&disturbed))),
            "| work | system | operations/s | PGO | p50 µs | p99 µs | CPU µs |\n\
             |---|---|---:|---:|---:|---:|---:|\n\
             | 64 writers | quorate | 240 (1.20×†) | 2.00×* | 0.00 | 0.00 | 0.00 |\n\
             | | valkey | 220 | | 0.00 | 0.00 | 0.00 |\n"
        );
    }

    #[test]
    fn the_page_keeps_brackets_outside_tables() {
        let report = "| a    | +5 % [-1 to +9] |\n\nSee [this](#that).\n";
        assert_eq!(for_page(report), "| a | +5 % |\n\nSee [this](#that).\n");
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
}
