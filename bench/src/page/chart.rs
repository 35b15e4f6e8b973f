//! Draws tables as SVG bar charts: a small panel for each row, with a bar for each server. Pure.
//!
//! A chart has its own white background, so it reads the same on light and dark pages. Every bar is labelled
//! with its server and its figure, so nothing depends on colour.

use super::{Table, figure, medians, ratio};
use crate::report::Row;
use crate::stats::median;
use plotters::coord::Shift;
use plotters::prelude::{
    Color, DrawingArea, DrawingAreaErrorKind, FontStyle, IntoDrawingArea, IntoFont, RGBColor, Rectangle,
    SVGBackend, Text, WHITE,
};
use std::io;

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;
type Drawn = Result<(), DrawingAreaErrorKind<io::Error>>;

// Lengths are in pixels.
const WIDTH: i32 = 900;
const MARGIN: i32 = 18;
const TITLE_HEIGHT: i32 = 66;
const NAME_HEIGHT: i32 = 19;
const BAR_STEP: i32 = 16;
/// The room for the label behind the longest bar.
const LABEL_WIDTH: i32 = 135;
/// A table with more rows than this has three columns of panels instead of two, if its labels fit.
const TWO_COLUMN_ROWS_MAX: usize = 8;
/// The longest label that fits a panel when there are three columns.
const THREE_COLUMN_LABEL_MAX: usize = 28;

const INK: RGBColor = RGBColor(31, 35, 40);
const MUTED_INK: RGBColor = RGBColor(89, 99, 110);
/// The colours of a row's bars, from dark to light. Capstan's is the first.
const BARS: [RGBColor; 4] =
    [RGBColor(9, 80, 160), RGBColor(130, 139, 150), RGBColor(175, 183, 192), RGBColor(214, 219, 225)];

/// The arrangement and scale of a table's panels.
struct Layout {
    columns: i32,
    panel_height: i32,
    height: i32,
    /// Whether each row is scaled to its better peer, so that rows of different magnitudes are all legible.
    is_relative: bool,
}

impl Layout {
    fn of(table: &Table<'_>) -> Self {
        let is_narrow = table.rows.iter().all(|row| table.label(row).len() <= THREE_COLUMN_LABEL_MAX);
        let columns = if is_narrow && table.rows.len() > TWO_COLUMN_ROWS_MAX { 3 } else { 2 };
        let panel_height = NAME_HEIGHT + BAR_STEP * table.servers().len() as i32 + MARGIN;
        let height = TITLE_HEIGHT + panel_height * table.rows.len().div_ceil(columns) as i32;
        let is_relative = table.rows.iter().all(|row| ratio(row).is_some());
        Self { columns: columns as i32, panel_height, height, is_relative }
    }

    /// Returns the figure that has the same bar length in every row.
    fn baseline(&self, row: &Row) -> f64 {
        if self.is_relative { median(&row.redis) } else { 1.0 }
    }
}

/// Draws the tables below each other.
pub(super) fn draw(tables: &[Table<'_>]) -> io::Result<String> {
    let height = tables.iter().map(|table| Layout::of(table).height).sum::<i32>().max(MARGIN);
    let draw_all = |area: Area<'_>| {
        area.fill(&WHITE)?;
        let mut top = 0;
        for table in tables {
            draw_table(&area, table, top)?;
            top += Layout::of(table).height;
        }
        area.present()
    };
    let mut svg = String::new();
    let size = (WIDTH.unsigned_abs(), height.unsigned_abs());
    draw_all(SVGBackend::with_string(&mut svg, size).into_drawing_area()).map_err(io::Error::other)?;
    Ok(svg)
}

fn draw_table(area: &Area<'_>, table: &Table<'_>, top: i32) -> Drawn {
    let layout = Layout::of(table);
    write(area, table.title(), (MARGIN, top + 14), (20, FontStyle::Bold, INK))?;
    let scale = match layout.is_relative {
        true => {
            "The better peer's bar has the same length in every panel. In brackets: Capstan's ratio to that peer."
        }
        false => "All bars have the same scale.",
    };
    write(area, scale.into(), (MARGIN, top + 38), (15, FontStyle::Normal, MUTED_INK))?;
    let lengths = |row: &Row| -> Vec<f64> {
        medians(row).iter().map(|(_, value)| value / layout.baseline(row)).collect()
    };
    let longest = table.rows.iter().flat_map(|row| lengths(row)).filter(|length| length.is_finite());
    let panel_width = (WIDTH - MARGIN) / layout.columns;
    let pixels = f64::from(panel_width - LABEL_WIDTH) / longest.fold(f64::MIN_POSITIVE, f64::max);
    for (index, row) in (0..).zip(&table.rows) {
        let left = MARGIN + index % layout.columns * panel_width;
        let top = top + TITLE_HEIGHT + index / layout.columns * layout.panel_height;
        draw_row(area, table.label(row), row, (left, top), pixels / layout.baseline(row))?;
    }
    Ok(())
}

fn draw_row(area: &Area<'_>, label: &str, row: &Row, (left, top): (i32, i32), pixels_per_unit: f64) -> Drawn {
    let ratio = ratio(row).map(|ratio| format!(" ({})", figure(ratio))).unwrap_or_default();
    write(area, format!("{label}{ratio}"), (left, top), (15, FontStyle::Bold, INK))?;
    for ((index, (server, value)), colour) in (0..).zip(medians(row)).zip(BARS.iter().cycle()) {
        let top = top + NAME_HEIGHT + index * BAR_STEP;
        let length = if value.is_finite() { (value * pixels_per_unit) as i32 } else { 0 };
        let right = left + length.clamp(1, WIDTH);
        area.draw(&Rectangle::new([(left, top), (right, top + BAR_STEP - 3)], colour.filled()))?;
        let ink = if index == 0 { INK } else { MUTED_INK };
        write(
            area,
            format!("{server} {}", figure(value)),
            (right + 5, top + 2),
            (15, FontStyle::Normal, ink),
        )?;
    }
    Ok(())
}

fn write(
    area: &Area<'_>,
    text: String,
    at: (i32, i32),
    (size, style, ink): (u32, FontStyle, RGBColor),
) -> Drawn {
    area.draw(&Text::new(text, at, ("sans-serif", size, style).into_font().color(&ink)))
}
