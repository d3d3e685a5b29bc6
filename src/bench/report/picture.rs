//! A picture as SVG text, and plotters' one address.
//!
//! Pure: series in, text out. Owns sizes, colours and markers. The name of a line is at its end, where no one has to
//! search for it. A picture must be readable on white paper without colours, so series differ in their markers and in how dark
//! they are as well; and on a telephone, 400 pixels wide, so the letters are large. They come from the reader's own
//! sans-serif font.
//! Only plotters' SVG backend is built, so the program contains no font or bitmap code.

use std::ops::Range;

use plotters::coord::Shift;
use plotters::coord::ranged1d::{DefaultFormatting, KeyPointHint, Ranged};
use plotters::element::DashedPathElement;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::axis::Axis;
use super::numbers::significant;

/// Width and height. Coordinates in the file are whole numbers: drawn larger than it is usually looked at, a curve has no
/// steps.
const SIZE: (u32, u32) = (1200, 920);
/// The left end of the names of lines. The plot ends before.
const NAMES_X: i32 = 950;
/// From one name to the next, at least.
const NAME_LINE: i32 = 38;
const MARGIN: i32 = 24;
const FONT: &str = "sans-serif";
/// Heights of letters, as plotters counts them: the file says about four fifths of it. A third of that is what remains at a
/// width of 400 pixels.
const TITLE_SIZE: i32 = 46;
const TEXT_SIZE: i32 = 36;
/// Below the x axis. Names are as far again below it: a marker at zero does not reach them.
const TICK: i32 = 10;
const SUBTITLE_SIZE: i32 = 31;
/// About as many as fit.
const SUBTITLE_CHARS: usize = 95;
/// The upper end of the plot.
const PLOT_Y: i32 = MARGIN + TITLE_SIZE + 12 + 2 * (SUBTITLE_SIZE + 2);
/// The colour of text and axes. All colours are the dashboard's (ui/style.css).
const INK: RGBColor = RGBColor(0x1a, 0x1d, 0x23);
const GRID: RGBColor = RGBColor(0xe4, 0xe6, 0xea);
/// Slots that are narrower have no room for a number above their bar.
const BAR_NUMBER_WIDTH: f64 = 120.0;
const BAR: RGBColor = RGBColor(0xc9, 0xc3, 0xf6);

/// A picture before it is drawn.
#[derive(Clone, Debug)]
pub(super) struct Picture {
    /// Of its file, without the ending.
    pub name: &'static str,
    /// The title above it.
    pub title: String,
    /// Below that, smaller: what was measured how. It may have two lines.
    pub subtitle: String,
    /// The text that explains it where there is room: not in the picture.
    pub caption: String,
    pub x: Axis,
    pub y: Axis,
    /// The series, each drawn over those before it.
    pub series: Vec<Series>,
}

/// Points that belong together.
#[derive(Clone, Debug)]
pub(super) struct Series {
    /// The label at its end.
    pub name: String,
    pub look: Look,
    /// In the order in which they are joined. `None` is a gap.
    pub points: Vec<Option<(f64, f64)>>,
    /// The positions of a line's markers.
    pub marks: Vec<(f64, f64)>,
    /// Vertical lines: where, from and to.
    pub spans: Vec<(f64, f64, f64)>,
}

/// The looks of a series.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Look {
    /// A line, with markers on it.
    Line(Pen),
    /// Bars from the bottom up, each with its value above it.
    Bars,
}

/// The colour, dashes and marker of a line.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Pen {
    pub colour: Colour,
    pub marker: Marker,
    pub is_dashed: bool,
}

/// Five colours, from dark to bright, each with a different grey; and a neutral one.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Colour {
    /// From 0, the darkest, to [`SHADES`] − 1. Higher numbers repeat the colours.
    Shade(usize),
    /// For what was not measured, but computed.
    Other,
}

/// The number of shades.
pub(super) const SHADES: usize = 5;
/// The dashboard's accent, and four of its Okabe–Ito colours.
const COLOURS: [RGBColor; SHADES] = [
    RGBColor(0x4b, 0x3f, 0xc9),
    RGBColor(0x00, 0x72, 0xb2),
    RGBColor(0x00, 0x9e, 0x73),
    RGBColor(0xcc, 0x79, 0xa7),
    RGBColor(0xe6, 0x9f, 0x00),
];

impl Colour {
    fn rgb(self) -> RGBColor {
        match self {
            Colour::Shade(shade) => COLOURS[shade % SHADES],
            Colour::Other => RGBColor(0x86, 0x8e, 0x9b),
        }
    }
}

/// The shape at a point. Similar shapes are far from each other in this list.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Marker {
    Disc,
    Cross,
    Square,
    Ring,
    Triangle,
    Plus,
    Diamond,
    Frame,
}

impl Marker {
    pub(super) const ALL: [Marker; 8] = [
        Marker::Disc,
        Marker::Cross,
        Marker::Square,
        Marker::Ring,
        Marker::Triangle,
        Marker::Plus,
        Marker::Diamond,
        Marker::Frame,
    ];
}

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;
type Drawn = Result<(), Box<dyn std::error::Error>>;
/// In pixels from the upper left corner.
type Pixel = (i32, i32);

impl Picture {
    /// The file. The error is one of plotters, which has no reason to make any.
    pub(super) fn svg(&self) -> Result<String, String> {
        let mut text = String::new();
        self.draw(&mut text).map_err(|error| format!("cannot draw {:?}: {error}", self.title))?;
        Ok(text)
    }

    fn draw(&self, text: &mut String) -> Drawn {
        let area = SVGBackend::with_string(text, SIZE).into_drawing_area();
        area.fill(&WHITE)?;
        let below = Pos::new(HPos::Left, VPos::Top);
        write(&area, &self.title, (MARGIN, MARGIN), TITLE_SIZE, below)?;
        for (nth, line) in self.subtitle.lines().enumerate() {
            let y = MARGIN + TITLE_SIZE + 12 + nth as i32 * (SUBTITLE_SIZE + 2);
            let line: String = line.chars().take(SUBTITLE_CHARS).collect();
            write(&area, &line, (MARGIN, y), SUBTITLE_SIZE, below)?;
        }
        let place = self.axes(&area)?;
        for series in &self.series {
            match series.look {
                Look::Bars => bars(&area, series, &place)?,
                Look::Line(pen) => line(&area, series, pen, &place)?,
            }
        }
        if self.series.iter().flat_map(|series| &series.points).flatten().count() == 0 {
            let middle = Pos::new(HPos::Center, VPos::Center);
            write(&area, "no figures", place.middle(), TEXT_SIZE, middle)?;
        }
        self.names(&area, &place)?;
        area.present()?;
        Ok(())
    }

    /// Draws the axes and the grid, and returns the mapping of values to pixels.
    fn axes(&self, area: &Area<'_>) -> Result<PlotArea<'_>, Box<dyn std::error::Error>> {
        let right = if self.has_names() { SIZE.0 as i32 - NAMES_X + MARGIN } else { MARGIN };
        let plot = area.margin(PLOT_Y, MARGIN, MARGIN, right);
        let mut chart = ChartBuilder::on(&plot)
            .margin_top(MARGIN)
            .set_label_area_size(LabelAreaPosition::Left, 155)
            .set_label_area_size(LabelAreaPosition::Bottom, 104)
            .build_cartesian_2d(self.x.clone(), self.y.clone())?;
        let text = (FONT, TEXT_SIZE).into_font().color(&INK);
        chart
            .configure_mesh()
            .bold_line_style(GRID.stroke_width(2))
            .light_line_style(TRANSPARENT)
            .axis_style(INK.stroke_width(2))
            .set_tick_mark_size(LabelAreaPosition::Bottom, TICK)
            .label_style(text.clone())
            .axis_desc_style(text)
            .x_desc(&self.x.label)
            .y_desc(&self.y.label)
            .x_label_formatter(&|at| self.x.name_at(*at))
            .y_label_formatter(&|at| self.y.name_at(*at))
            .draw()?;
        let (left, top) = chart.backend_coord(&(self.x.low, self.y.high));
        let (right, bottom) = chart.backend_coord(&(self.x.high, self.y.low));
        Ok(PlotArea { x: &self.x, y: &self.y, left, right, top, bottom })
    }

    /// Bars are alone, and the y axis says what they are.
    fn has_names(&self) -> bool {
        self.series.iter().any(|series| series.look != Look::Bars)
    }

    /// Writes the name of each line in its colour, at the height of its end. A stroke to it would pass for data.
    fn names(&self, area: &Area<'_>, place: &PlotArea<'_>) -> Drawn {
        let end =
            |series: &Series| series.points.iter().rev().flatten().find_map(|point| place.pixel(*point));
        let mut ends: Vec<(Pixel, &Series, Pen)> = Vec::new();
        for series in &self.series {
            if let (Look::Line(pen), Some(end)) = (series.look, end(series)) {
                ends.push((end, series, pen));
            }
        }
        ends.sort_by_key(|((_, y), ..)| *y);
        let wanted: Vec<i32> = ends.iter().map(|((_, y), ..)| *y).collect();
        let heights = spread_out(&wanted, NAME_LINE, (place.top, place.bottom));
        for ((_, series, pen), height) in ends.into_iter().zip(heights) {
            let font = (FONT, TEXT_SIZE).into_font().color(&pen.colour.rgb());
            let style = font.pos(Pos::new(HPos::Left, VPos::Center));
            area.draw(&Text::new(series.name.clone(), (NAMES_X, height), style))?;
        }
        Ok(())
    }
}

/// Heights as near to those `wanted`, which are in order, as `apart` allows. If there is room for all, none is outside of `range`.
fn spread_out(wanted: &[i32], apart: i32, (top, bottom): (i32, i32)) -> Vec<i32> {
    let mut heights = Vec::with_capacity(wanted.len());
    let mut least = top;
    for height in wanted {
        let height = least.max(*height);
        least = height + apart;
        heights.push(height);
    }
    let mut most = bottom;
    for height in heights.iter_mut().rev() {
        *height = most.min(*height);
        most = *height - apart;
    }
    heights
}

/// The properties of an axis that plotters needs. Its values are positions.
impl Ranged for Axis {
    type FormatOption = DefaultFormatting;
    type ValueType = f64;

    fn map(&self, position: &f64, (low, high): (i32, i32)) -> i32 {
        let share = (position - self.low) / (self.high - self.low);
        low + (share * f64::from(high - low)).round() as i32
    }

    fn key_points<Hint: KeyPointHint>(&self, hint: Hint) -> Vec<f64> {
        match hint.weight().allow_light_points() {
            true => Vec::new(),
            false => self.ticks.iter().map(|tick| tick.0).collect(),
        }
    }

    fn range(&self) -> Range<f64> {
        self.low..self.high
    }
}

/// From values to pixels: the axes, and where they begin and end.
struct PlotArea<'a> {
    x: &'a Axis,
    y: &'a Axis,
    left: i32,
    right: i32,
    top: i32,
    bottom: i32,
}

impl PlotArea<'_> {
    fn pixel(&self, (x, y): (f64, f64)) -> Option<Pixel> {
        let (x, y) = (self.x.position(x)?, self.y.position(y)?);
        Some((self.x.map(&x, (self.left, self.right)), self.y.map(&y, (self.bottom, self.top))))
    }

    fn middle(&self) -> Pixel {
        ((self.left + self.right) / 2, (self.top + self.bottom) / 2)
    }

    /// The width of one of the slots on the x axis.
    fn slot(&self) -> f64 {
        f64::from(self.right - self.left) / (self.x.high - self.x.low)
    }
}

fn line(area: &Area<'_>, series: &Series, pen: Pen, place: &PlotArea<'_>) -> Drawn {
    let pixels: Vec<Option<Pixel>> =
        series.points.iter().map(|point| point.and_then(|point| place.pixel(point))).collect();
    for piece in pixels.split(Option::is_none) {
        let piece: Vec<Pixel> = piece.iter().copied().flatten().collect();
        if piece.len() > 1 {
            stroke(area, &piece, pen)?;
        }
    }
    for (x, low, high) in &series.spans {
        if let (Some(low), Some(high)) = (place.pixel((*x, *low)), place.pixel((*x, *high))) {
            area.draw(&PathElement::new(vec![low, high], pen.colour.rgb().stroke_width(7)))?;
        }
    }
    for pixel in series.marks.iter().filter_map(|point| place.pixel(*point)) {
        mark(area, pixel, pen)?;
    }
    Ok(())
}

fn bars(area: &Area<'_>, series: &Series, place: &PlotArea<'_>) -> Drawn {
    let half = (place.slot() * 0.3) as i32;
    for point in series.points.iter().flatten() {
        let Some((middle, top)) = place.pixel(*point) else { continue };
        let corners = [(middle - half, top), (middle + half, place.bottom)];
        area.draw(&Rectangle::new(corners, BAR.filled()))?;
        area.draw(&Rectangle::new(corners, INK.stroke_width(1)))?;
        if place.slot() >= BAR_NUMBER_WIDTH {
            let above = Pos::new(HPos::Center, VPos::Bottom);
            write(area, &significant(point.1), (middle, top - 6), TEXT_SIZE, above)?;
        }
    }
    Ok(())
}

fn stroke(area: &Area<'_>, pixels: &[Pixel], pen: Pen) -> Drawn {
    let style = pen.colour.rgb().stroke_width(4);
    match pen.is_dashed {
        true => area.draw(&DashedPathElement::new(pixels.to_vec(), 16, 12, style))?,
        false => area.draw(&PathElement::new(pixels.to_vec(), style))?,
    }
    Ok(())
}

fn mark(area: &Area<'_>, (x, y): Pixel, pen: Pen) -> Drawn {
    const R: i32 = 11;
    let (fill, line) = (pen.colour.rgb().filled(), pen.colour.rgb().stroke_width(4));
    let square =
        vec![(x - R + 1, y - R + 1), (x + R - 1, y - R + 1), (x + R - 1, y + R - 1), (x - R + 1, y + R - 1)];
    match pen.marker {
        Marker::Disc => area.draw(&Circle::new((x, y), R, fill))?,
        Marker::Ring => {
            area.draw(&Circle::new((x, y), R, WHITE.filled()))?;
            area.draw(&Circle::new((x, y), R, line))?;
        }
        Marker::Square => area.draw(&Polygon::new(square, fill))?,
        Marker::Frame => {
            area.draw(&Polygon::new(square.clone(), WHITE.filled()))?;
            let closed: Vec<Pixel> = square.iter().chain(&square[..2]).copied().collect();
            area.draw(&PathElement::new(closed, line))?;
        }
        Marker::Triangle => {
            area.draw(&Polygon::new(
                vec![(x, y - R - 3), (x + R + 2, y + R - 2), (x - R - 2, y + R - 2)],
                fill,
            ))?;
        }
        Marker::Diamond => {
            let r = R + 4;
            area.draw(&Polygon::new(vec![(x, y - r), (x + r, y), (x, y + r), (x - r, y)], fill))?;
        }
        Marker::Cross => {
            area.draw(&PathElement::new(vec![(x - R, y - R), (x + R, y + R)], line))?;
            area.draw(&PathElement::new(vec![(x - R, y + R), (x + R, y - R)], line))?;
        }
        Marker::Plus => {
            area.draw(&PathElement::new(vec![(x - R - 3, y), (x + R + 3, y)], line))?;
            area.draw(&PathElement::new(vec![(x, y - R - 3), (x, y + R + 3)], line))?;
        }
    }
    Ok(())
}

fn write(area: &Area<'_>, text: &str, at: Pixel, size: i32, pos: Pos) -> Drawn {
    area.draw(&Text::new(text.to_owned(), at, (FONT, size).into_font().color(&INK).pos(pos)))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;
    use roxmltree::{Document, Node};

    use super::*;

    fn picture(series: Vec<Series>) -> Picture {
        let names = ["1", "2", "3", "4"].map(str::to_owned);
        Picture {
            name: "test",
            title: "Less < more & \"so on\"".into(),
            subtitle: "first\nsecond".into(),
            caption: String::new(),
            x: Axis::slots("quorum", &names),
            y: Axis::from_zero("latency, ms", 4.0),
            series,
        }
    }

    fn line(marker: Marker, values: &[Option<f64>]) -> Series {
        let points = values.iter().enumerate().map(|(slot, value)| Some((slot as f64, (*value)?)));
        let points: Vec<Option<(f64, f64)>> = points.collect();
        let look = Look::Line(Pen { colour: Colour::Shade(1), marker, is_dashed: false });
        let marks = points.iter().copied().flatten().collect();
        Series { name: "a name".into(), look, marks, points, spans: Vec::new() }
    }

    /// The elements of a drawn picture with this name.
    fn with<T>(picture: &Picture, tag: &str, test: impl FnOnce(Vec<Node<'_, '_>>) -> T) -> T {
        let svg = picture.svg().unwrap();
        assert!(!svg.contains("NaN") && !svg.contains("inf"), "{svg}");
        let document = Document::parse(&svg).unwrap();
        test(
            document
                .descendants()
                .filter(|node| node.has_tag_name(("http://www.w3.org/2000/svg", tag)))
                .collect(),
        )
    }

    fn texts(picture: &Picture) -> Vec<String> {
        let of = |node: &Node<'_, '_>| node.text().unwrap_or_default().trim().to_owned();
        with(picture, "text", |nodes| nodes.iter().map(of).collect())
    }

    /// The positions of the circles.
    fn circles(picture: &Picture) -> Vec<(f64, f64)> {
        let number = |node: &Node<'_, '_>, name: &str| node.attribute(name).unwrap().parse().unwrap();
        with(picture, "circle", |nodes| {
            nodes.iter().map(|node| (number(node, "cx"), number(node, "cy"))).collect()
        })
    }

    /// Lines in the colour of the series, each with its points.
    fn strokes(picture: &Picture) -> Vec<usize> {
        let RGBColor(r, g, b) = Colour::Shade(1).rgb();
        let colour = format!("#{r:02X}{g:02X}{b:02X}");
        with(picture, "polyline", |nodes| {
            let own = nodes.iter().filter(|node| node.attribute("stroke") == Some(&colour));
            own.map(|node| node.attribute("points").unwrap().split_whitespace().count()).collect()
        })
    }

    #[test]
    fn every_point_is_marked_where_its_value_is() {
        let values = [Some(0.0), Some(1.0), Some(4.0), Some(2.0)];
        let found = circles(&picture(vec![line(Marker::Disc, &values)]));
        let [a, b, c, d] = found[..] else { panic!("{found:?}") };
        let (slot, unit) = ((d.0 - a.0) / 3.0, (a.1 - c.1) / 4.0);
        for (nth, (point, value)) in [a, b, c, d].iter().zip([0.0, 1.0, 4.0, 2.0]).enumerate() {
            let off = (point.0 - (a.0 + slot * nth as f64), point.1 - (a.1 - unit * value));
            assert!(off.0.abs() <= 1.0 && off.1.abs() <= 1.0, "not to scale: {found:?}");
        }
        assert!(slot > 100.0 && unit > 100.0, "{found:?}");
        assert!(d.0 < f64::from(NAMES_X), "the names hide the plot");
        // A value that has no place on the axis is left out.
        let odd = line(Marker::Disc, &[Some(9.0), Some(f64::NAN), Some(1.0)]);
        assert_eq!(circles(&picture(vec![odd])).len(), 1);
    }

    #[test]
    fn a_line_has_a_gap_where_nothing_was_measured() {
        let all = picture(vec![line(Marker::Plus, &[Some(1.0), Some(2.0), Some(3.0), Some(2.0)])]);
        // A plus is two strokes of two points.
        let pluses = |count: usize| vec![2; count * 2];
        assert_eq!(strokes(&all), [vec![4], pluses(4)].concat());
        let gap = picture(vec![line(Marker::Plus, &[Some(1.0), None, Some(3.0), Some(2.0)])]);
        assert_eq!(strokes(&gap), [vec![2], pluses(3)].concat());
    }

    proptest! {
        #[test]
        fn names_keep_their_order_and_their_distance(mut wanted in prop::collection::vec(100i32..=700, 0..15)) {
            wanted.sort_unstable();
            let heights = spread_out(&wanted, 40, (100, 700));
            prop_assert!(heights.windows(2).all(|pair| pair[1] - pair[0] >= 40), "{heights:?}");
            prop_assert!(heights.iter().all(|height| (100..=700).contains(height)), "{heights:?}");
            if wanted.windows(2).all(|pair| pair[1] - pair[0] >= 40) {
                prop_assert_eq!(heights, wanted);
            }
        }
    }

    #[test]
    fn what_is_written_is_there_and_escaped() {
        let mut picture = picture(vec![line(Marker::Disc, &[Some(1.0)])]);
        picture.subtitle.push_str(&"!".repeat(1000));
        let texts = texts(&picture);
        for text in ["Less < more & \"so on\"", "first", "quorum", "latency, ms", "a name", "1", "4", "3"] {
            assert!(texts.iter().any(|found| found == text), "{text} is not in {texts:?}");
        }
        assert!(texts.iter().all(|text| text.chars().count() <= SUBTITLE_CHARS), "{texts:?}");
        assert_eq!(texts.iter().filter(|text| *text == "a name").count(), 1);

        let name = |node: &&Node<'_, '_>| node.text().is_some_and(|text| text.trim() == "a name");
        with(&picture, "text", |nodes| {
            assert_eq!(nodes.iter().find(name).unwrap().attribute("fill"), Some("#0072B2"))
        });
    }

    #[test]
    fn bars_have_their_numbers_above_them() {
        let points =
            [12_345.0, 0.0].into_iter().enumerate().map(|(slot, y)| Some((slot as f64, y))).collect();
        let mut picture = picture(vec![Series {
            name: "writes".into(),
            look: Look::Bars,
            points,
            marks: Vec::new(),
            spans: Vec::new(),
        }]);
        picture.y = Axis::from_zero("writes/s", 12_345.0);
        assert!(texts(&picture).contains(&"12,300".to_owned()));
        let heights = with(&picture, "rect", |nodes| {
            let filled = nodes.into_iter().filter(|node| node.attribute("fill") == Some("#C9C3F6"));
            filled.map(|node| node.attribute("height").unwrap().parse().unwrap()).collect::<Vec<i32>>()
        });
        assert!(heights[0] > 300 && heights[1] == 0 && heights.len() == 2, "{heights:?}");
    }

    #[test]
    fn markers_and_greys_differ() {
        let drawn: BTreeSet<String> = Marker::ALL
            .iter()
            .map(|marker| picture(vec![line(*marker, &[Some(1.0)])]).svg().unwrap())
            .collect();
        assert_eq!(drawn.len(), Marker::ALL.len());
        let grey = |colour: &RGBColor| {
            0.2126 * f64::from(colour.0) + 0.7152 * f64::from(colour.1) + 0.0722 * f64::from(colour.2)
        };
        let greys: Vec<f64> = COLOURS.iter().map(grey).collect();
        assert!(
            greys.windows(2).all(|pair| pair[1] - pair[0] > 8.0) && greys[SHADES - 1] < 190.0,
            "{greys:?}"
        );
    }

    #[test]
    fn a_picture_of_nothing_says_so() {
        assert!(texts(&picture(Vec::new())).contains(&"no figures".to_owned()));
        assert!(texts(&picture(vec![line(Marker::Disc, &[None, None])])).contains(&"no figures".to_owned()));
        assert!(!texts(&picture(vec![line(Marker::Disc, &[Some(1.0)])])).contains(&"no figures".to_owned()));
    }
}
