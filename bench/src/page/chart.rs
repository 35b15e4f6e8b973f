//! Draws tables as SVG bar charts: a small panel for each row, with a bar for each server. Pure.
//!
//! A chart has its own white background, so it reads the same on light and dark pages. Every bar is labelled
//! with its server and its figure, so nothing depends on colour.

use super::{Table, capitalized, figure, label, ratio};
use crate::report::Row;

// Lengths are in pixels.
const WIDTH: usize = 900;
const MARGIN: usize = 18;
const TITLE_HEIGHT: usize = 66;
const LABEL_HEIGHT: usize = 19;
const BAR_STEP: usize = 16;
const BAR_HEIGHT: usize = 13;
/// The mean width of a character in a wide font, and the gap between a text and its bar.
const CHARACTER_WIDTH: usize = 7;
const GAP: usize = 6;
/// The longest label that fits a panel, with its ratio, when there are three columns and when there are two.
const THREE_COLUMN_LABEL_MAX: usize = 31;
const TWO_COLUMN_LABEL_MAX: usize = 50;
/// All panels share one scale if no panel's longest bar is shorter than this fraction of the longest of all.
const SHARED_SCALE_FRACTION_MIN: f64 = 0.15;

const STYLE: &str = r##"font-family="Helvetica,Arial,sans-serif" font-size="12" fill="#1f2328""##;
const MUTED_INK: &str = "#59636e";
/// The colours of a row's bars, from dark to light. Capstan's is the first.
const BARS: [&str; 4] = ["#0950a0", "#78818c", "#a5aeb8", "#d0d6dc"];

/// The arrangement and scale of a table's panels.
struct Layout<'a> {
    table: &'a Table<'a>,
    servers: Vec<String>,
    columns: usize,
    /// The figure of a bar of full length, or `None` if each panel has its own scale.
    shared_scale: Option<f64>,
    /// The distance from a panel's left edge to its bars.
    bar_left: usize,
    full_bar_length: usize,
}

impl<'a> Layout<'a> {
    fn of(table: &'a Table<'a>) -> Self {
        let (servers, rows) = (table.servers(), &table.rows);
        let columns = match rows.iter().map(|row| label(row).len()).max().unwrap_or(0) {
            ..=THREE_COLUMN_LABEL_MAX if rows.len() == 3 || rows.len() > 4 => 3,
            ..=TWO_COLUMN_LABEL_MAX => 2,
            _long => 1,
        };
        let highest_of_all = rows.iter().map(|row| highest(table, row)).fold(0.0, f64::max);
        let is_shared =
            rows.iter().all(|row| highest(table, row) >= SHARED_SCALE_FRACTION_MIN * highest_of_all);
        let bar_left = servers.iter().map(String::len).max().unwrap_or(0) * CHARACTER_WIDTH + 2 * GAP;
        let figure_width = figure(highest_of_all).len().max(5) * CHARACTER_WIDTH + GAP;
        let full_bar_length = ((WIDTH - MARGIN) / columns).saturating_sub(bar_left + figure_width + MARGIN);
        let shared_scale = is_shared.then_some(highest_of_all);
        Self { table, servers, columns, shared_scale, bar_left, full_bar_length }
    }

    fn panel_height(&self) -> usize {
        LABEL_HEIGHT + BAR_STEP * self.servers.len() + MARGIN
    }

    fn height(&self) -> usize {
        TITLE_HEIGHT + self.panel_height() * self.table.rows.len().div_ceil(self.columns)
    }

    /// Returns the sentences below the title, which say how to read the chart.
    fn legend(&self) -> String {
        let direction =
            self.table.direction().map(|direction| format!("{} is better. ", capitalized(direction)));
        let scale = match self.shared_scale {
            Some(_) => "All bars have the same scale.",
            None => "Each panel has its own scale.",
        };
        let ratios = match (self.table.has_ratios(), self.servers.len()) {
            (false, _) => "",
            (true, ..=2) => " In brackets: the ratio of the first bar to the second.",
            (true, _) => " In brackets: the median of each round's ratio to the better peer.",
        };
        let floor =
            if self.servers.iter().any(|server| server == "Floor") { " Floor: an empty server." } else { "" };
        format!("{}{scale}{ratios}{floor}", direction.unwrap_or_default())
    }

    fn draw(&self, top: usize) -> String {
        let mut svg = text((MARGIN, top + 28), r#" font-size="15" font-weight="bold""#, &self.table.title());
        svg += &text((MARGIN, top + 48), &format!(r#" fill="{MUTED_INK}""#), &self.legend());
        for (index, row) in self.table.rows.iter().enumerate() {
            let left = MARGIN + index % self.columns * ((WIDTH - MARGIN) / self.columns);
            svg += &self.panel(row, left, top + TITLE_HEIGHT + index / self.columns * self.panel_height());
        }
        svg
    }

    fn panel(&self, row: &Row, left: usize, top: usize) -> String {
        let ratio = ratio(row).map(|ratio| format!(" ({})", figure(ratio))).unwrap_or_default();
        let mut svg = text((left, top + 11), r#" font-weight="bold""#, &format!("{}{ratio}", label(row)));
        let scale = self.shared_scale.unwrap_or_else(|| highest(self.table, row));
        for (index, (server, colour)) in self.servers.iter().zip(BARS.iter().cycle()).enumerate() {
            let Some(value) = self.table.median_of(row, server) else { continue };
            let (x, y) = (left + self.bar_left, top + LABEL_HEIGHT + index * BAR_STEP);
            let length = ((value / scale * self.full_bar_length as f64).round() as usize).max(1);
            svg += &text((left, y + 11), "", server);
            svg += &format!(r#"<path d="M{x} {y}h{length}v{BAR_HEIGHT}H{x}" fill="{colour}"/>"#);
            svg += &text((x + length + GAP, y + 11), "", &figure(value));
        }
        svg + "\n"
    }
}

fn highest(table: &Table<'_>, row: &Row) -> f64 {
    table.medians(row).into_iter().map(|(_, median)| median).fold(0.0, f64::max)
}

fn text((x, y): (usize, usize), attributes: &str, content: &str) -> String {
    let content = content.replace('&', "&amp;").replace('<', "&lt;");
    format!(r#"<text x="{x}" y="{y}"{attributes}>{content}</text>"#)
}

/// Draws the tables below each other.
pub(super) fn draw(tables: &[Table<'_>]) -> String {
    let (mut body, mut height) = (String::new(), 0);
    for layout in tables.iter().map(Layout::of) {
        body += &layout.draw(height);
        height += layout.height();
    }
    let height = height.max(MARGIN);
    let size = format!(r#"width="{WIDTH}" height="{height}""#);
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" {size} viewBox=\"0 0 {WIDTH} {height}\" {STYLE}>\n\
         <rect {size} rx=\"6\" fill=\"#fff\"/>\n{body}</svg>\n"
    )
}
