//! Pictures of how the cost grows: writes a second against what changes in each group of rows. Pure.

use quorate::bench::report::chart::{Chart, ChartLine};
use quorate::bench::report::numbers::spread;

use crate::OTHER_BUILD;
use crate::report::{Line, of_one};
use crate::rows::Row;

/// The groups that have a picture: name, title, and the label of the x axis.
const GROUPS: [(&str, &str, &str); 5] = [
    ("clients", "More clients", "clients"),
    ("values", "Larger values", "bytes of a value"),
    ("keys", "More keys, overwritten at random", "keys"),
    ("followers", "More followers", "followers, of which a write waits for the majority"),
    ("slow", "One follower of five is slow or dead", "that follower, and the quorum"),
];

/// The name and the SVG text of a picture for each group that was measured. `other` are the lines of `--against`.
pub(super) fn draw(
    rows: &[Row],
    lines: &[Line],
    other: &[Line],
) -> Result<Vec<(&'static str, String)>, String> {
    let mut pictures = Vec::new();
    for (group, title, x_label) in GROUPS {
        let rows: Vec<&Row> = rows.iter().filter(|row| row.group() == group).collect();
        let peers = rows.first().map_or(&[][..], |row| row.peers);
        let systems = peers.iter().map(|peer| (peer.to_string(), *peer, lines));
        let systems = systems.chain(peers.first().map(|own| (OTHER_BUILD.to_owned(), *own, other)));
        let chart_lines = systems.map(|(name, peer, lines)| {
            let lines: Vec<&Line> = lines.iter().collect();
            let point =
                |row: &&Row| spread(of_one(&lines, row, peer).iter().map(|figures| figures.per_second));
            ChartLine { name, points: rows.iter().map(point).collect() }
        });
        let chart = Chart {
            title,
            subtitle: "64 clients, 100 keys, values of 64 bytes, 5 followers and quorum 3, unless the axis differs.\n\
                       Medians; a vertical line spans the repetitions.",
            x_label,
            y_label: "writes/s",
            slots: rows.iter().map(|row| row.tick.clone()).collect(),
            lines: chart_lines.filter(|line| line.points.iter().any(Option::is_some)).collect(),
        };
        if !chart.lines.is_empty() {
            pictures.push((group, chart.svg()?));
        }
    }
    Ok(pictures)
}
