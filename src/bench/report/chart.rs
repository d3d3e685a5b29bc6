//! A line chart in the style of the report, for other measurements than those of `quorate bench`. Pure.

use super::axis::Axis;
use super::picture::{Colour, Look, Marker, Pen, Picture, Series};

/// Lines over named slots.
pub struct Chart<'a> {
    /// The title.
    pub title: &'a str,
    /// What was measured how, in at most two lines.
    pub subtitle: &'a str,
    /// The quantity that the slots differ in.
    pub x_label: &'a str,
    /// The measured quantity, with its unit.
    pub y_label: &'a str,
    /// The names on the x axis, from left to right.
    pub slots: Vec<String>,
    /// The lines.
    pub lines: Vec<ChartLine>,
}

/// The figures of one system.
pub struct ChartLine {
    /// The label at its end.
    pub name: String,
    /// The median, the least and the most for each slot; `None` where nothing was measured.
    pub points: Vec<Option<[f64; 3]>>,
}

impl Chart<'_> {
    /// Returns the text of an SVG file, or the reason why it cannot be drawn.
    pub fn svg(&self) -> Result<String, String> {
        let points = self.lines.iter().flat_map(|line| &line.points);
        let values: Vec<f64> = points.flatten().flatten().copied().collect();
        let picture = Picture {
            name: "chart",
            title: self.title.to_owned(),
            subtitle: self.subtitle.to_owned(),
            caption: String::new(),
            x: Axis::slots(self.x_label, &self.slots),
            y: Axis::fitting(self.y_label, &values),
            series: self.lines.iter().enumerate().map(|(nth, line)| line.series(nth)).collect(),
        };
        picture.svg()
    }
}

impl ChartLine {
    fn series(&self, nth: usize) -> Series {
        let placed = || self.points.iter().enumerate().map(|(slot, point)| Some((slot as f64, (*point)?)));
        let points: Vec<_> = placed().map(|point| point.map(|(x, [median, ..])| (x, median))).collect();
        let marker = Marker::ALL[nth % Marker::ALL.len()];
        // Neighbouring shades are hard to distinguish.
        let pen = Pen { colour: Colour::Shade(3 * nth), marker, is_dashed: false };
        Series {
            name: self.name.clone(),
            look: Look::Line(pen),
            marks: points.iter().flatten().copied().collect(),
            spans: placed().flatten().map(|(x, [_, least, most])| (x, least, most)).collect(),
            points,
        }
    }
}
