//! A line chart of up to 15 minutes, with values on both axes.
//!
//! Each line also carries its figures as text, which the script shows under the pointer or at the time that
//! the arrow keys have chosen. So figures are formatted only here.

use super::marks::Mark;
use capstan_proto::usage::SAMPLE_INTERVAL;
use maud::{Html, html};
use std::fmt::Write;

/// The size of the drawing's coordinates. It is stretched to its box.
const WIDTH: f64 = 900.0;
const HEIGHT: f64 = 100.0;
/// A line is broken where two samples are further apart than this.
const GAP_MS: u64 = 3 * SAMPLE_INTERVAL.as_millis() as u64;
/// The number of line styles.
const STYLES: usize = 4;
/// Maximum number of intervals on a logarithmic axis.
const LOG_INTERVALS_MAX: u32 = 4;

/// The time that a chart covers, with evenly spaced labels for its axis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) ms: u64,
    labels: &'static [&'static str],
}

impl Span {
    const ALL: [Self; 3] = [
        Self { ms: 60_000, labels: &["−60 s", "−40 s", "−20 s", "now"] },
        Self { ms: 300_000, labels: &["−5 min", "−4", "−3", "−2", "−1", "now"] },
        Self { ms: 900_000, labels: &["−15 min", "−10 min", "−5 min", "now"] },
    ];

    /// Returns the shortest span that has a sample of this age, or else the longest.
    pub(super) fn covering(age_ms: u64) -> Self {
        Self::ALL.into_iter().find(|span| span.ms >= age_ms).unwrap_or(Self::ALL[2])
    }
}

/// How a chart turns figures into heights.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scale {
    /// From 0 to a round number, which is at least `top_min`.
    Decimal { top_min: u64 },
    /// From 0 to a power of two, for bytes.
    Binary,
    /// Between two powers of ten, for lines that lie orders of magnitude apart.
    Logarithmic,
}

impl Scale {
    /// Returns round values for the axis, lowest first and evenly spaced, that enclose `lowest` and `highest`.
    fn ticks(self, lowest: u64, highest: u64) -> Vec<u64> {
        let top = match self {
            Self::Decimal { top_min } => {
                let highest = highest.max(top_min).max(2);
                // An even multiple of a power of ten makes the middle tick a round number too.
                let unit = 2 * 10_u64.pow((highest - 1).ilog10().min(18));
                highest.div_ceil(unit).saturating_mul(unit)
            }
            Self::Binary => highest.max(2).checked_next_power_of_two().unwrap_or(u64::MAX),
            Self::Logarithmic => {
                let first = lowest.max(1).ilog10().min(18);
                let decades = ((highest.max(2) - 1).ilog10() + 1).saturating_sub(first).max(1);
                let step = decades.div_ceil(LOG_INTERVALS_MAX);
                return (0..=decades.div_ceil(step))
                    .map(|at| 10_u64.saturating_pow(first + at * step))
                    .collect();
            }
        };
        vec![0, top / 2, top]
    }

    /// Returns the height of `figure` from 0 to 1, on an axis with these `ticks`.
    fn height(self, figure: u64, ticks: &[u64]) -> f64 {
        let position = |figure: u64| match self {
            Self::Decimal { .. } | Self::Binary => figure as f64,
            Self::Logarithmic => (figure.max(1) as f64).ln(),
        };
        let [bottom, top] = [ticks.first(), ticks.last()].map(|tick| position(tick.copied().unwrap_or(0)));
        (position(figure) - bottom) / (top - bottom)
    }
}

/// One line of a chart.
pub(super) struct Series {
    pub(super) name: String,
    /// Each sample's age in milliseconds and its figure, oldest first.
    pub(super) points: Vec<(u64, u64)>,
}

pub(super) struct Chart {
    pub(super) title: &'static str,
    pub(super) series: Vec<Series>,
    /// The name and the value of a limit, which is drawn as a horizontal line.
    pub(super) limit: Option<(&'static str, u64)>,
    /// Writes a figure with its unit.
    pub(super) format: fn(u64) -> String,
    pub(super) scale: Scale,
    pub(super) span: Span,
    /// A hint on how to read the chart, or nothing.
    pub(super) note: String,
}

impl Chart {
    pub(super) fn render(mut self, marks: &[Mark]) -> Html {
        for series in &mut self.series {
            series.points.retain(|(age_ms, _)| *age_ms <= self.span.ms);
        }
        let figures = || self.series.iter().flat_map(|series| &series.points).map(|(_, figure)| *figure);
        let range = figures().min().zip(figures().max());
        html! {
            figure.chart.card {
                figcaption {
                    h2 { (self.title) }
                    @if let Some((_, peak)) = range { span.muted { "peak " ((self.format)(peak)) } }
                }
                @if let Some((lowest, peak)) = range {
                    (self.plot(&self.scale.ticks(lowest, peak.max(self.limit.map_or(0, |(_, limit)| limit))), marks))
                    (self.key())
                } @else {
                    p.muted.blank { "Nothing was measured in this time." }
                }
                @if !self.note.is_empty() { p.muted.note { (self.note) } }
            }
        }
    }

    /// Returns the series that have points, each with the class of its line.
    fn lines(&self) -> impl DoubleEndedIterator<Item = (String, &Series)> {
        let drawn = self.series.iter().enumerate().filter(|(_, series)| !series.points.is_empty());
        drawn.map(|(number, series)| (format!("line-{}", number % STYLES), series))
    }

    /// Returns the plot with its axes. For keyboards and screen readers, the plot is a slider that selects a
    /// time.
    fn plot(&self, ticks: &[u64], marks: &[Mark]) -> Html {
        let y = |figure: u64| HEIGHT * (1.0 - self.scale.height(figure, ticks));
        let level = |figure: u64| format!("M0 {:.1}H{WIDTH}", y(figure));
        html! {
            div.frame {
                div.values aria-hidden="true" { @for tick in ticks.iter().rev() { span { ((self.format)(*tick)) } } }
                div.plot role="slider" tabindex="0" aria-label={ (self.title) ", by time" }
                    aria-valuemin={ "-" (self.span.ms / 1000) } aria-valuemax="0" aria-valuenow="0"
                    data-span-ms=(self.span.ms) data-step-ms=(SAMPLE_INTERVAL.as_millis() as u64) data-gap-ms=(GAP_MS) {
                    svg viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none" aria-hidden="true" {
                        path.grid d=(String::from_iter(ticks.iter().map(|tick| level(*tick)))) {}
                        @if let Some((_, limit)) = self.limit { path.line.limit d=(level(limit)) {} }
                        @for (class, series) in self.lines().rev() { path.line.(class) d=(path(&series.points, self.span.ms, y)) {} }
                    }
                    (self.marks(marks))
                    (self.readout(marks))
                }
                div.axis.ticks aria-hidden="true" { @for label in self.span.labels { span { (label) } } }
            }
        }
    }

    /// Returns a vertical line for each of `marks`, below its letter.
    fn marks(&self, marks: &[Mark]) -> Html {
        html! {
            svg.marked aria-hidden="true" {
                @for mark in marks {
                    @let x = format!("{:.1}%", 100.0 * (1.0 - mark.age_ms as f64 / self.span.ms as f64));
                    g {
                        title { (mark.text) }
                        line x1=(x) x2=(x) y2="100%" {}
                        circle cx=(x) r="7" {}
                        text x=(x) { (mark.letter) }
                    }
                }
            }
        }
    }

    /// Returns the hidden cursor and its box, which the script moves and fills from `data-points`. The script
    /// also shows the text of each mark that is near the cursor.
    fn readout(&self, marks: &[Mark]) -> Html {
        let points = |series: &Series| {
            let texts =
                series.points.iter().map(|(age_ms, figure)| format!("{age_ms}={}", (self.format)(*figure)));
            Vec::from_iter(texts).join(";")
        };
        html! {
            svg.cursor aria-hidden="true" {
                line y2="100%" {}
                foreignObject width="128" height="100%" {
                    div.readout {
                        time {}
                        @for (class, series) in self.lines() {
                            p data-name=(series.name) data-points=(points(series)) { (swatch(&class)) b {} }
                        }
                        @for mark in marks { div.event hidden data-age-ms=(mark.age_ms) { (mark.text) } }
                    }
                }
            }
        }
    }

    /// Returns the legend: the name and the current figure of each line.
    fn key(&self) -> Html {
        html! {
            ul.key {
                @for (class, series) in self.lines() {
                    @let current = series.points.last().filter(|(age_ms, _)| *age_ms <= GAP_MS);
                    li {
                        (swatch(&class)) span { (series.name) }
                        @if let Some((_, figure)) = current { b { ((self.format)(*figure)) } }
                    }
                }
                @if let Some((name, limit)) = self.limit { li { (swatch("limit")) span { (name) } b { ((self.format)(limit)) } } }
            }
        }
    }
}

/// Returns a short piece of the line with this class.
fn swatch(class: &str) -> Html {
    html! { svg.swatch aria-hidden="true" { path.line.(class) d="M1 5h20" {} } }
}

/// Returns the SVG path through `points`, where `y` places a figure. A point without neighbours becomes a dot.
fn path(points: &[(u64, u64)], span_ms: u64, y: impl Fn(u64) -> f64) -> String {
    let (mut path, mut previous_age_ms) = (String::new(), u64::MAX);
    for (age_ms, figure) in points {
        let (x, y) = (WIDTH * (1.0 - *age_ms as f64 / span_ms as f64), y(*figure));
        // Writing to a string cannot fail.
        let _ = match std::mem::replace(&mut previous_age_ms, *age_ms).abs_diff(*age_ms) > GAP_MS {
            true => write!(path, "M{x:.0} {y:.1}h0"),
            false => write!(path, "L{x:.0} {y:.1}"),
        };
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_is_placed_by_the_age_of_its_points_and_broken_at_a_gap() {
        let points = [(60_000, 0), (55_000, 50), (35_000, 100), (30_000, 100)];
        assert_eq!(Span::covering(60_000).ms, 60_000);
        assert_eq!(
            path(&points, 60_000, |figure| 100.0 - figure as f64),
            "M0 100.0h0L75 50.0M375 0.0h0L450 0.0"
        );
    }

    #[test]
    fn axis_has_round_values_that_enclose_the_figures() {
        let decimal = |highest| Scale::Decimal { top_min: 0 }.ticks(0, highest);
        assert_eq!(
            [0, 7, 100, 101, 2900].map(decimal),
            [[0, 1, 2], [0, 4, 8], [0, 50, 100], [0, 100, 200], [0, 2000, 4000]]
        );
        assert_eq!(Scale::Decimal { top_min: 2000 }.ticks(500, 600), [0, 1000, 2000]);
        assert_eq!(Scale::Binary.ticks(0, 3 << 20), [0, 2 << 20, 4 << 20]);
        assert_eq!(Scale::Logarithmic.ticks(900, 24_000), [100, 1000, 10_000, 100_000]);
        assert_eq!(Scale::Logarithmic.ticks(10, 10), [10, 100]);
        assert_eq!(Scale::Logarithmic.ticks(1, 900_000), [1, 100, 10_000, 1_000_000]);
        assert!((Scale::Logarithmic.height(100, &[10, 100, 1000]) - 0.5).abs() < 1e-9);
    }
}
