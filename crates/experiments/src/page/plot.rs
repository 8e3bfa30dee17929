//! Draws line and bar charts as HTML figures with inline SVG.
//!
//! The stylesheet replaces the placeholder colours [`INK`] and [`GRID`] to suit the light or dark
//! theme. The series colours are readable in both themes. Legends are HTML because text widths are
//! unknown when the SVG is drawn.

use std::ops::Range;

use plotters::chart::{ChartBuilder, ChartContext};
use plotters::coord::Shift;
use plotters::coord::cartesian::Cartesian2d;
use plotters::coord::combinators::IntoLogRange;
use plotters::coord::ranged1d::{AsRangedCoord, Ranged, ValueFormatter};
use plotters::drawing::{DrawingArea, IntoDrawingArea};
use plotters::element::{Circle, Rectangle, Text};
use plotters::prelude::SVGBackend;
use plotters::series::{DashedLineSeries, LineSeries};
use plotters::style::text_anchor::{HPos, Pos, VPos};
use plotters::style::{Color, IntoFont, RGBColor, TextStyle, WHITE};

use super::escaped;
use super::unit::Unit;

const INK: RGBColor = RGBColor(0, 0, 0);
const GRID: RGBColor = RGBColor(200, 200, 200);
const PALETTE: [RGBColor; 8] = [
    RGBColor(47, 126, 216),
    RGBColor(224, 123, 0),
    RGBColor(31, 158, 119),
    RGBColor(198, 77, 154),
    RGBColor(138, 111, 209),
    RGBColor(176, 137, 0),
    RGBColor(209, 73, 91),
    RGBColor(110, 130, 140),
];
const WIDTH: u32 = 720;
const HEIGHT: u32 = 340;
const ROW_HEIGHT: u32 = 26;
/// Width in pixels reserved for the row labels of a bar chart.
const LABEL_WIDTH: u32 = 270;
const VALUE_WIDTH: u32 = 120;
const FONT_SIZE: u32 = 18;
/// An axis is logarithmic if all values are positive and the largest is at least this many times
/// the smallest.
const LOG_SCALE_RATIO: f64 = 30.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeriesStyle {
    Line,
    /// A line with a dot at each point, for series in which each point is a separate run.
    Dotted,
    /// A dashed line with hollow circles, for results published by others.
    Reference,
}

/// A named series of points, sorted by x.
pub struct Series {
    pub name: String,
    pub points: Vec<(f64, f64)>,
    pub style: SeriesStyle,
}

pub struct Curves {
    pub title: String,
    /// The label and unit of the horizontal axis.
    pub x: (&'static str, Unit),
    pub y: Unit,
    pub series: Vec<Series>,
    /// A caption below the plot, which names the sources of published results.
    pub note: String,
}

pub struct Bar {
    pub name: String,
    pub value: f64,
    pub kind: usize,
    pub is_reference: bool,
}

pub struct Bars {
    pub title: String,
    pub unit: Unit,
    pub rows: Vec<Bar>,
    pub note: String,
}

impl Bar {
    pub fn new(name: impl Into<String>, value: f64, kind: usize) -> Self {
        Self { name: name.into(), value, kind, is_reference: false }
    }
}

impl Bars {
    pub fn new(title: impl Into<String>, unit: Unit, rows: impl Iterator<Item = Bar>) -> Self {
        Self { title: title.into(), unit, rows: rows.collect(), note: String::new() }
    }
}

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

enum Scale {
    Linear(Range<f64>),
    Log(Range<f64>),
}

impl Scale {
    /// Chooses a logarithmic scale if all values are positive and span a wide range, and a linear
    /// scale otherwise.
    fn of(values: impl Iterator<Item = f64>) -> Self {
        let (mut least, mut most) = (f64::MAX, 0.0f64);
        for value in values {
            least = least.min(value);
            most = most.max(value);
        }
        if least > 0.0 && most / least >= LOG_SCALE_RATIO {
            return Self::Log(decades(least, most));
        }
        Self::Linear(0.0..if most > 0.0 { most * 1.05 } else { 1.0 })
    }
}

/// Returns a range covering `least..most` that contains at least two powers of ten, so that a
/// logarithmic axis has labels.
fn decades(least: f64, most: f64) -> Range<f64> {
    if most / least >= 100.0 {
        return least / 1.3..most * 1.3;
    }
    10f64.powf(least.log10().floor())..10f64.powf(most.log10().ceil())
}

fn text(color: RGBColor) -> TextStyle<'static> {
    ("sans-serif", FONT_SIZE).into_font().color(&color)
}

fn color(number: usize) -> RGBColor {
    PALETTE[number % PALETTE.len()]
}

fn figure(title: &str, svg: &str, legend: &str, note: &str) -> String {
    let title = escaped(title);
    let svg = svg.replacen("<svg ", &format!("<svg role=\"img\" aria-label=\"{title}\" "), 1);
    let note = if note.is_empty() { String::new() } else { format!("<p class=\"note\">{}</p>\n", escaped(note)) };
    format!("<figure>\n<figcaption>{title}</figcaption>\n{svg}{legend}{note}</figure>\n")
}

fn legend(entries: impl Iterator<Item = (String, usize, bool)>) -> String {
    let entries = entries.map(|(name, number, is_reference)| {
        let RGBColor(r, g, b) = color(number);
        let class = if is_reference { "reference" } else { "ours" };
        format!(
            "<li><span class=\"{class}\" style=\"border-color:#{r:02X}{g:02X}{b:02X}\"></span>{}</li>\n",
            escaped(&name)
        )
    });
    format!("<ul class=\"legend\">\n{}</ul>\n", entries.collect::<String>())
}

/// Draws the plots as a grid in one standalone SVG. They share a legend, so they must have the same
/// series.
pub fn panels(plots: &[Curves]) -> anyhow::Result<String> {
    const COLUMNS: usize = 3;
    const PANEL: (u32, u32) = (400, 270);
    let rows = plots.len().div_ceil(COLUMNS);
    let mut svg = String::new();
    {
        let size = (PANEL.0 * COLUMNS as u32, PANEL.1 * rows as u32 + 2 * ROW_HEIGHT);
        let root = SVGBackend::with_string(&mut svg, size).into_drawing_area();
        root.fill(&WHITE)?;
        let (legend, grid) = root.split_vertically(2 * ROW_HEIGHT);
        for (number, series) in plots.iter().take(1).flat_map(|plot| &plot.series).enumerate() {
            let (x, y) = (PANEL.0 as i32 + 200 * number as i32, ROW_HEIGHT as i32);
            legend.draw(&Rectangle::new([(x, y - 2), (x + 30, y + 2)], color(number).filled()))?;
            legend.draw_text(&series.name, &text(INK).pos(Pos::new(HPos::Left, VPos::Center)), (x + 40, y))?;
        }
        for (plot, area) in plots.iter().zip(grid.split_evenly((rows, COLUMNS))) {
            plot.draw_scaled(&area.titled(&plot.title, text(INK))?)?;
        }
        root.present()?;
    }
    Ok(svg)
}

impl Curves {
    pub fn html(&self) -> anyhow::Result<Option<String>> {
        if self.series.iter().all(|series| series.points.is_empty()) {
            return Ok(None);
        }
        let mut svg = String::new();
        {
            let root = SVGBackend::with_string(&mut svg, (WIDTH, HEIGHT)).into_drawing_area();
            self.draw_scaled(&root)?;
            root.present()?;
        }
        let entries = self.series.iter().enumerate();
        let entries = entries.map(|(number, one)| (one.name.clone(), number, one.style == SeriesStyle::Reference));
        Ok(Some(figure(&self.title, &svg, &legend(entries), &self.note)))
    }

    fn draw_scaled(&self, root: &Area<'_>) -> anyhow::Result<()> {
        let points = || self.series.iter().flat_map(|series| &series.points);
        match (Scale::of(points().map(|point| point.0)), Scale::of(points().map(|point| point.1))) {
            (Scale::Linear(x), Scale::Linear(y)) => self.draw(root, x, y),
            (Scale::Linear(x), Scale::Log(y)) => self.draw(root, x, y.log_scale()),
            (Scale::Log(x), Scale::Linear(y)) => self.draw(root, x.log_scale(), y),
            (Scale::Log(x), Scale::Log(y)) => self.draw(root, x.log_scale(), y.log_scale()),
        }
    }

    fn draw<X, Y>(&self, root: &Area<'_>, x: X, y: Y) -> anyhow::Result<()>
    where
        X: AsRangedCoord<Value = f64>,
        Y: AsRangedCoord<Value = f64>,
        X::CoordDescType: Ranged<ValueType = f64> + ValueFormatter<f64>,
        Y::CoordDescType: Ranged<ValueType = f64> + ValueFormatter<f64>,
    {
        let mut chart = ChartBuilder::on(root)
            .margin(8)
            .margin_right(32)
            .x_label_area_size(52)
            .y_label_area_size(110)
            .build_cartesian_2d(x, y)?;
        chart
            .configure_mesh()
            .axis_style(INK)
            .bold_line_style(GRID)
            .light_line_style(GRID.mix(0.3))
            .label_style(text(INK))
            .x_labels(7)
            .y_labels(7)
            .x_label_formatter(&|value| self.x.1.format(*value))
            .y_label_formatter(&|value| self.y.format(*value))
            .x_desc(self.x.0)
            .draw()?;
        for (number, series) in self.series.iter().enumerate() {
            series.draw(&mut chart, color(number))?;
        }
        Ok(())
    }
}

type Chart<'a, 'b, X, Y> = ChartContext<'a, SVGBackend<'b>, Cartesian2d<X, Y>>;

impl Series {
    fn draw<'b, X, Y>(&self, chart: &mut Chart<'_, 'b, X, Y>, color: RGBColor) -> anyhow::Result<()>
    where
        X: Ranged<ValueType = f64>,
        Y: Ranged<ValueType = f64>,
    {
        let points = || self.points.iter().copied();
        match self.style {
            SeriesStyle::Line => {
                chart.draw_series(LineSeries::new(points(), color.stroke_width(2)))?;
            }
            SeriesStyle::Dotted => {
                chart.draw_series(LineSeries::new(points(), color.stroke_width(2)))?;
                chart.draw_series(points().map(|point| Circle::new(point, 5, color.filled())))?;
            }
            SeriesStyle::Reference => {
                chart.draw_series(DashedLineSeries::new(points(), 7, 5, color.stroke_width(2)))?;
                chart.draw_series(points().map(|point| Circle::new(point, 4, color.stroke_width(2))))?;
            }
        }
        Ok(())
    }
}

impl Bars {
    pub fn html(&self) -> anyhow::Result<Option<String>> {
        if self.rows.is_empty() {
            return Ok(None);
        }
        let mut svg = String::new();
        {
            let height = ROW_HEIGHT * self.rows.len() as u32 + 64;
            let root = SVGBackend::with_string(&mut svg, (WIDTH, height)).into_drawing_area();
            match Scale::of(self.rows.iter().map(|row| row.value)) {
                Scale::Linear(x) => self.draw(&root, x, 0.0),
                Scale::Log(x) => self.draw(&root, x.clone().log_scale(), x.start),
            }?;
            root.present()?;
        }
        Ok(Some(figure(&self.title, &svg, "", &self.note)))
    }

    /// Draws the bars, starting at `from`. Each measured bar gets a vertical line through the
    /// published results below it, to make comparison easier.
    fn draw<X>(&self, root: &Area<'_>, x: X, from: f64) -> anyhow::Result<()>
    where
        X: AsRangedCoord<Value = f64>,
        X::CoordDescType: Ranged<ValueType = f64> + ValueFormatter<f64>,
    {
        let last = self.rows.len() as f64 - 0.5;
        let mut chart = ChartBuilder::on(root)
            .margin(8)
            .margin_right(VALUE_WIDTH)
            .x_label_area_size(40)
            .y_label_area_size(LABEL_WIDTH)
            .build_cartesian_2d(x, last..-0.5)?;
        chart
            .configure_mesh()
            .axis_style(INK)
            .bold_line_style(GRID)
            .light_line_style(GRID.mix(0.3))
            .label_style(text(INK))
            .disable_y_mesh()
            .x_labels(6)
            .y_labels(0)
            .x_label_formatter(&|value| self.unit.format(*value))
            .draw()?;
        let has_references = self.rows.iter().any(|row| row.is_reference);
        for (index, row) in self.rows.iter().enumerate() {
            let (y, color) = (index as f64, color(row.kind));
            if row.is_reference {
                let line = [(from, y), (row.value, y)];
                chart.draw_series(DashedLineSeries::new(line, 7, 5, color.stroke_width(2)))?;
                chart.draw_series([Circle::new((row.value, y), 5, color.stroke_width(2))])?;
            } else {
                chart.draw_series([Rectangle::new([(from, y - 0.3), (row.value, y + 0.3)], color.filled())])?;
            }
            if has_references && !row.is_reference {
                let line = [(row.value, y), (row.value, last)];
                chart.draw_series(LineSeries::new(line, color.stroke_width(1)))?;
            }
            let (start, y_of_text) = chart.backend_coord(&(from, y));
            let (end, _) = chart.backend_coord(&(row.value, y));
            let before = text(INK).pos(Pos::new(HPos::Right, VPos::Center));
            let after = text(INK).pos(Pos::new(HPos::Left, VPos::Center));
            root.draw(&Text::new(row.name.as_str(), (start - 8, y_of_text), before))?;
            root.draw(&Text::new(self.unit.format(row.value), (end + 9, y_of_text), after))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wide_value_range_uses_log_scale() {
        let scale = |values: &[f64]| Scale::of(values.iter().copied());
        assert!(matches!(scale(&[1.0, 20.0]), Scale::Linear(range) if range == (0.0..21.0)));
        assert!(matches!(scale(&[0.0, 2_000.0]), Scale::Linear(_)));
        assert!(matches!(scale(&[0.0, 0.0]), Scale::Linear(range) if range == (0.0..1.0)));
        assert!(matches!(scale(&[2.0, 80.0]), Scale::Log(range) if range == (1.0..100.0)));
        assert!(matches!(scale(&[1.3, 1_000.0]), Scale::Log(range) if range.start == 1.0));
    }

    #[test]
    fn plots_escape_text_and_are_omitted_when_empty() {
        let curves = |points: Vec<(f64, f64)>| Curves {
            title: "a < b".to_owned(),
            x: ("replicas", Unit::Count),
            y: Unit::Bytes,
            series: vec![Series { name: "<them>".to_owned(), points, style: SeriesStyle::Reference }],
            note: "\"Them\" & us".to_owned(),
        };
        assert_eq!(curves(Vec::new()).html().expect("it is drawn"), None);
        let html = curves(vec![(33.0, 1e6), (1_025.0, 1e9)]).html().expect("it is drawn").expect("there are points");
        for part in ["a &lt; b", "&lt;them&gt;", "Them&quot; &amp; us", "1 GB", "class=\"reference\""] {
            assert!(html.contains(part), "{part} is missing in: {html}");
        }
        let row = |name: &str, value, is_reference| Bar { name: name.to_owned(), value, kind: 0, is_reference };
        let rows = vec![row("R&D", 3.0, false), row("them", 2.0, true)];
        let bars = Bars { title: "bars".to_owned(), unit: Unit::Count, rows, note: String::new() };
        let html = bars.html().expect("it is drawn").expect("there are bars");
        assert!(html.contains("R&amp;D") && html.contains("<rect"), "{html}");
    }
}
