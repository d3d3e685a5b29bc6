//! The pictures of a run: which ones there are, what each shows, and what has to be said about it.
//!
//! Pure: from rows to series. The pictures are always the same ones, so that those of a later run in the same folder
//! take the place of all earlier ones; what was not measured is missing in them. Refuses to know how they are drawn.

use std::ops::RangeInclusive;

use super::axis::Axis;
use super::numbers::spread;
use super::picture::{Colour, Look, Marker, Pen, Picture, SHADES, Series};
use super::text::subtitle;
use super::{QuorumFigures, RepeatFigures, Report, Settings};

/// The names of the pictures, in the order of [`pictures`].
pub(super) const NAMES: [&str; 6] = ["latency", "percentiles", "distribution", "tail", "throughput", "delay"];
/// Curves in one picture, at most: there are no more distinct markers.
const CURVES_MAX: usize = Marker::ALL.len();
/// Shares of the writes at which a curve has its markers, if it goes so far.
const MARKED: [f64; 8] = [0.1, 0.3, 0.5, 0.7, 0.9, 0.99, 0.999, 0.9999];
/// The numbers of repetitions that a line spans. The extremes of many short ones would flatten the curve.
const SPANNED: RangeInclusive<usize> = 2..=10;
const LATENCY_LABEL: &str = "latency of a write, ms";

/// All of them.
pub(super) fn pictures(report: &Report) -> [Picture; NAMES.len()] {
    let rows = &report.quorums;
    let mut pictures = [
        latency(rows),
        percentiles(rows),
        distribution(rows),
        tail(rows),
        throughput(rows, &report.settings),
        delay(rows),
    ];
    for picture in &mut pictures {
        picture.subtitle = subtitle(report);
    }
    pictures
}

/// The mean and its ideal. The axis is always linear, because a logarithmic one flattens the rise.
fn latency(rows: &[QuorumFigures]) -> Picture {
    let series = vec![
        millis("ideal mean", dashed(), rows, |row| Some(row.ideal?.mean_us)),
        millis("mean", solid(0, Marker::Disc), rows, |row| Some(row.latency?.mean_us)),
    ];
    let high = ys(&series).into_iter().fold(0.0, f64::max);

    let mut caption = "The mean of the successful writes.".to_owned();
    if rows.iter().any(|row| row.ideal.is_some()) {
        caption.push_str(
            " The ideal is what the injected delays alone take in the long run. Processing and queueing add \
             to it; a short run can fall below it by chance.",
        );
    }

    Picture {
        name: "latency",
        title: "Mean write latency by quorum".into(),
        subtitle: String::new(),
        caption,
        x: quorums(rows),
        y: Axis::from_zero(LATENCY_LABEL, high),
        series,
    }
}

fn percentiles(rows: &[QuorumFigures]) -> Picture {
    let series = vec![
        millis("ideal p50", dashed(), rows, |row| Some(row.ideal?.p50_us)),
        millis("p99", solid(4, Marker::Triangle), rows, |row| Some(row.latency?.p99_us))
            .spanning(rows, |repeat| repeat.p99_us),
        millis("p95", solid(2, Marker::Square), rows, |row| Some(row.latency?.p95_us))
            .spanning(rows, |repeat| repeat.p95_us),
        millis("p50", solid(0, Marker::Disc), rows, |row| Some(row.latency?.p50_us))
            .spanning(rows, |repeat| repeat.p50_us),
    ];
    let spans = series.iter().flat_map(|series| &series.spans).flat_map(|(_, low, high)| [*low, *high]);
    let values: Vec<f64> = ys(&series).into_iter().chain(spans).collect();
    Picture {
        name: "percentiles",
        title: "Percentiles of write latency by quorum".into(),
        subtitle: String::new(),
        caption:
            "50, 95 and 99 % of the successful writes took at most this long. A vertical line spans the \
                  repetitions, if there are two to ten."
                .into(),
        x: quorums(rows),
        y: Axis::fitting(LATENCY_LABEL, &values),
        series,
    }
}

fn distribution(rows: &[QuorumFigures]) -> Picture {
    // The rest would press this into a corner, and has a picture of its own.
    let series = curves(rows, 0.0..=0.99);
    Picture {
        name: "distribution",
        title: "How long writes took".into(),
        subtitle: String::new(),
        caption: format!(
            "That share of the successful writes took at most so long, up to 99 %. The markers are at 10, 30, 50, 70, 90 \
             and 99 %.{}",
            left_out(rows.len())
        ),
        x: Axis::shares("share of the writes, the fastest first"),
        y: Axis::fitting(LATENCY_LABEL, &ys(&series)),
        series,
    }
}

fn tail(rows: &[QuorumFigures]) -> Picture {
    // All writes together have no place on an axis on which 99 % and 99.9 % are as far apart as 90 % and 99 %.
    let series = curves(rows, 0.9..=0.999_999_9);
    let highest = xs(&series).into_iter().fold(0.0, f64::max);
    Picture {
        name: "tail",
        title: "How long the slowest writes took".into(),
        subtitle: String::new(),
        caption: format!(
            "The slowest tenth of the same writes. The markers are at 90, 99, 99.9 and 99.99 %, as far as there are \
             so many writes.{}",
            left_out(rows.len())
        ),
        x: Axis::last_shares("share of the writes, the fastest first", highest),
        y: Axis::fitting(LATENCY_LABEL, &ys(&series)),
        series,
    }
}

fn throughput(rows: &[QuorumFigures], settings: &Settings) -> Picture {
    let series = vec![slots("writes a second", Look::Bars, rows, |row| Some(row.writes_per_s))];
    let caption = match settings.rate_per_s {
        None => {
            "Successful writes. In a closed loop each writer waits for its response before it writes again: their \
             number divided by the mean latency."
        }
        Some(_) => {
            "Successful writes. In an open loop they arrive at the requested rate, and the cluster keeps \
             up or does not."
        }
    };
    // With some room for a number above the highest bar.
    let high = 1.1 * ys(&series).into_iter().fold(0.0, f64::max);
    Picture {
        name: "throughput",
        title: "Writes a second".into(),
        subtitle: String::new(),
        caption: caption.into(),
        x: quorums(rows),
        y: Axis::from_zero("successful writes a second", high),
        series,
    }
}

fn delay(rows: &[QuorumFigures]) -> Picture {
    let series = vec![
        millis("real, p99 so far", solid(4, Marker::Triangle), rows, |row| {
            row.delay?.injected_p99_us_since_start
        }),
        millis("real, mean", solid(0, Marker::Disc), rows, |row| Some(row.delay?.injected_mean_us)),
        millis("drawn, mean", dashed(), rows, |row| Some(row.delay?.asked_mean_us)),
    ];
    Picture {
        name: "delay",
        title: "The delay before a message to a follower: drawn and real".into(),
        subtitle: String::new(),
        caption: "For every write and follower the leader draws a delay. Then it waits: longer than drawn where \
                  the machine is busy. The p99 is of all messages since the leader started, up to and with this \
                  quorum."
            .into(),
        x: quorums(rows),
        y: Axis::fitting("delay, ms", &ys(&series)),
        series,
    }
}

/// One slot for each row, in the order of measuring: a quorum may have been measured twice.
fn quorums(rows: &[QuorumFigures]) -> Axis {
    let names: Vec<String> = rows.iter().map(|row| row.quorum.to_string()).collect();
    Axis::slots("quorum: followers that a write waits for", &names)
}

/// A curve for each quorum, or for some of them if there are too many: shares of the writes, and how long they took at most.
fn curves(rows: &[QuorumFigures], shares: RangeInclusive<f64>) -> Vec<Series> {
    let chosen = chosen(rows.len());
    let curve = |(nth, row): (usize, &usize)| {
        let row = &rows[*row];
        let pen = Pen { colour: Colour::Shade(nth), marker: Marker::ALL[nth], is_dashed: nth >= SHADES };
        let point = |(share, us): &(f64, f64)| shares.contains(share).then_some((*share, us / 1e3));
        let marked = row.quantiles_us.iter().filter(|(share, _)| MARKED.contains(share));
        Series {
            name: format!("quorum {}", row.quorum),
            look: Look::Line(pen),
            points: row.quantiles_us.iter().map(point).collect(),
            marks: marked.filter_map(point).collect(),
            spans: Vec::new(),
        }
    };
    chosen.iter().enumerate().map(curve).collect()
}

/// Selects the rows out of `count` that get a curve: the first, the last, and others evenly between.
fn chosen(count: usize) -> Vec<usize> {
    let curves = count.min(CURVES_MAX);
    (0..curves).map(|nth| nth * (count - 1) / (curves - 1).max(1)).collect()
}

fn left_out(count: usize) -> String {
    match count > CURVES_MAX {
        true => format!(" Of the {count} quorums {CURVES_MAX} are shown."),
        false => String::new(),
    }
}

fn solid(shade: usize, marker: Marker) -> Look {
    Look::Line(Pen { colour: Colour::Shade(shade), marker, is_dashed: false })
}

fn dashed() -> Look {
    Look::Line(Pen { colour: Colour::Other, marker: Marker::Ring, is_dashed: true })
}

/// One value in each slot.
fn slots(
    name: &str,
    look: Look,
    rows: &[QuorumFigures],
    figure: impl Fn(&QuorumFigures) -> Option<f64>,
) -> Series {
    let point = |(slot, row)| Some((slot as f64, figure(row)?));
    let points: Vec<Option<(f64, f64)>> = rows.iter().enumerate().map(point).collect();
    let marks = points.iter().copied().flatten().collect();
    Series { name: name.to_owned(), look, marks, points, spans: Vec::new() }
}

impl Series {
    /// With the least and the most of a figure, in microseconds, over the repetitions in each slot.
    fn spanning(mut self, rows: &[QuorumFigures], figure_us: fn(&RepeatFigures) -> f64) -> Series {
        let span = |(slot, row): (usize, &QuorumFigures)| {
            let [_, least, most] = spread(row.repeats.iter().map(figure_us))?;
            SPANNED.contains(&row.repeats.len()).then_some((slot as f64, least / 1e3, most / 1e3))
        };
        self.spans = rows.iter().enumerate().filter_map(span).collect();
        self
    }
}

/// Converts microseconds to milliseconds.
fn millis(
    name: &str,
    look: Look,
    rows: &[QuorumFigures],
    figure_us: fn(&QuorumFigures) -> Option<f64>,
) -> Series {
    slots(name, look, rows, |row| Some(figure_us(row)? / 1e3))
}

fn xs(series: &[Series]) -> Vec<f64> {
    points(series).map(|(x, _)| x).collect()
}

fn ys(series: &[Series]) -> Vec<f64> {
    points(series).map(|(_, y)| y).collect()
}

fn points(series: &[Series]) -> impl Iterator<Item = (f64, f64)> {
    series.iter().flat_map(|series| series.points.iter().copied().flatten())
}

#[cfg(test)]
mod tests {
    use super::super::sample::{delayed_row, failed_row, report, row};
    use super::*;
    use crate::bench::ideal::Ideal;

    fn of(rows: Vec<QuorumFigures>) -> [Picture; NAMES.len()] {
        let pictures = pictures(&report(rows));
        assert_eq!(pictures.each_ref().map(|picture| picture.name), NAMES);
        for picture in &pictures {
            let svg = picture.svg().unwrap();
            assert!(roxmltree::Document::parse(&svg).is_ok() && !svg.contains("NaN"), "{svg}");
            assert!(picture.subtitle.contains("of 64 bytes on 100 keys"), "{}", picture.subtitle);
            for (x, y) in points(&picture.series) {
                let is_there = picture.x.position(x).is_some() && picture.y.position(y).is_some();
                assert!(is_there, "({x}, {y}) has no place in {}", picture.name);
            }
        }
        pictures
    }

    fn values(series: &Series) -> Vec<Option<f64>> {
        series.points.iter().map(|point| point.map(|(_, y)| y)).collect()
    }

    /// Keeps out a mean that hides under other lines, or looks flat on a logarithmic axis.
    #[test]
    fn the_first_chart_has_the_mean_over_its_ideal_on_a_linear_axis() {
        let [latency, percentiles, ..] = of(vec![row(1), failed_row(2), row(40)]);
        let [ideal, mean] = &latency.series[..] else { panic!("{latency:?}") };
        assert_eq!(values(ideal), [Some(0.3); 3]);
        assert_eq!(values(mean), [Some(0.5005), None, Some(20.02)]);
        assert_eq!(mean.look, solid(0, Marker::Disc));

        assert_eq!([0.0, 20.0].map(|ms| latency.y.position(ms)), [Some(0.0), Some(20.0)]);
        assert!(percentiles.y.label.ends_with("(log scale)"));
    }

    #[test]
    fn latency_and_delay_are_in_milliseconds_and_in_their_slots() {
        let [_, latency, .., throughput, delay] = of(vec![delayed_row(1), failed_row(2), delayed_row(4)]);
        let names: Vec<&str> = latency.series.iter().map(|series| series.name.as_str()).collect();
        assert_eq!(names, ["ideal p50", "p99", "p95", "p50"]);
        let p50 = values(&latency.series[3]);
        assert!(
            matches!(p50[..], [Some(a), None, Some(b)] if (a - 0.5).abs() < 0.001 && (b - 2.0).abs() < 0.004),
            "{p50:?}"
        );
        let first = |series: &Series| values(series)[0].map(|ms| (ms * 100.0).round() / 100.0);
        assert_eq!([first(&latency.series[1]), first(&latency.series[2])], [Some(0.99), Some(0.95)]);
        assert_eq!(values(&latency.series[0]), [Some(0.4); 3]);
        assert_eq!(latency.series[2].points[2].map(|(x, _)| latency.x.name_at(x)).as_deref(), Some("4"));
        assert_eq!(values(&throughput.series[0]), [Some(12_345.6), Some(0.0), Some(12_345.6)]);
        assert_eq!(values(&delay.series[0]), [Some(2.3), None, Some(2.3)]);
        assert_eq!([first(&delay.series[1]), first(&delay.series[2])], [Some(0.64), Some(0.55)]);
    }

    #[test]
    fn a_curve_rises_to_its_p99_and_its_tail_to_the_last_write() {
        let [_, _, distribution, tail, ..] = of(vec![row(1), row(3)]);
        for (nth, quorum) in [1.0, 3.0].into_iter().enumerate() {
            let curve = |picture: &Picture| -> Vec<(f64, f64)> {
                let curve: Vec<_> = picture.series[nth].points.iter().copied().flatten().collect();
                assert!(curve.is_sorted_by(|a, b| a.0 < b.0 && a.1 <= b.1), "{curve:?}");
                curve
            };
            let (share, ms) = *curve(&distribution).last().unwrap();
            assert!((ms - 0.99 * quorum).abs() < 0.002 * quorum && share == 0.99, "{share} {ms}");
            let tail_curve = curve(&tail);
            let (first, last) = (tail_curve[0].0, tail_curve[tail_curve.len() - 1].0);
            // The thousandth of a thousand writes has none above it.
            assert!(first == 0.9 && (0.998..1.0).contains(&last), "{tail_curve:?}");
            assert_eq!((distribution.series[nth].marks.len(), tail.series[nth].marks.len()), (6, 3));
        }
    }

    #[test]
    fn repetitions_are_spanned() {
        let repeat = |p50_us| RepeatFigures { p50_us, p95_us: 900.0, p99_us: 1000.0, writes_per_s: 1.0 };
        let repeated = QuorumFigures { repeats: vec![repeat(480.0), repeat(520.0), repeat(500.0)], ..row(1) };
        let [_, latency, ..] = of(vec![row(1), repeated]);
        assert_eq!(latency.series[3].spans, [(1.0, 0.48, 0.52)]);
        assert!(latency.series[0].spans.is_empty());
    }

    #[test]
    fn any_run_has_pictures() {
        let at_once = Ideal { mean_us: 0.0, p50_us: 0.0, p95_us: 0.0, p99_us: 0.0 };
        let undelayed = || QuorumFigures { ideal: Some(at_once), ..row(1) };
        for rows in [
            vec![],
            vec![row(1)],
            vec![failed_row(1)],
            vec![undelayed(), undelayed()],
            vec![row(3), row(3), row(1)],
            vec![QuorumFigures { ideal: None, p50_above_ideal_us: None, ..row(2) }],
            (1..=64).map(delayed_row).collect(),
        ] {
            let slots = rows.len();
            let pictures = of(rows);
            assert!(pictures[0].series.iter().all(|series| series.points.len() == slots));
            assert_eq!(pictures[2].series.len(), slots.min(CURVES_MAX));
        }
    }

    #[test]
    fn at_most_eight_of_many_quorums_have_curves() {
        assert_eq!(chosen(0), Vec::<usize>::new());
        assert_eq!(chosen(1), [0]);
        assert_eq!(chosen(8), [0, 1, 2, 3, 4, 5, 6, 7]);
        assert_eq!(chosen(64), [0, 9, 18, 27, 36, 45, 54, 63]);
        let [_, _, distribution, ..] = of((1..=64).map(row).collect());
        assert_eq!(distribution.series[7].name, "quorum 64");
        assert!(distribution.caption.ends_with("Of the 64 quorums 8 are shown."));
    }
}
