//! A line chart of usage samples over up to 15 minutes.

use capstan_proto::rpc::v1;
use capstan_proto::usage::SAMPLE_INTERVAL;
use maud::{Markup, html};
use std::fmt::Write;

/// The size of the drawing's coordinates. It is stretched to its box.
const WIDTH: f64 = 900.0;
const HEIGHT: f64 = 100.0;
/// The times that a chart can cover. The shortest one that has all samples is used.
const SPANS_MINUTES: [u64; 3] = [1, 5, 15];
/// A line is broken where two samples are further apart than this.
const GAP_MS: u64 = 5 * SAMPLE_INTERVAL.as_millis() as u64 / 2;
/// The number of line styles.
const STYLES: usize = 4;

/// How a chart turns figures into heights.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scale {
    /// From 0 to the peak.
    Linear,
    /// From half the lowest figure to the peak, for lines that lie orders of magnitude apart.
    Logarithmic,
}

impl Scale {
    /// Returns the height of `figure` from 0 to 1, given the lowest and the highest figure.
    fn height(self, figure: u64, (lowest, peak): (u64, u64)) -> f64 {
        let above_floor = |figure: u64| (2.0 * figure.max(1) as f64 / lowest.max(1) as f64).ln();
        match self {
            Self::Linear => figure as f64 / peak.max(1) as f64,
            Self::Logarithmic => above_floor(figure) / above_floor(peak),
        }
    }
}

/// One line of a chart.
pub(super) struct Series<'a> {
    pub(super) name: String,
    pub(super) usage: &'a v1::NodeUsage,
    pub(super) figure: fn(&v1::UsageSample) -> Option<u64>,
}

impl Series<'_> {
    /// Returns each sample's age in milliseconds and its figure, oldest first. Ages are counted from the
    /// report, so that a node's wrong clock does not shift its line.
    fn points(&self) -> Vec<(u64, u64)> {
        let usage = self.usage;
        let now_ms = usage.current.map_or(0, |current| current.time_ms).saturating_add(usage.age_ms);
        let samples = usage.samples.iter().chain(&usage.current);
        samples
            .filter_map(|sample| Some((now_ms.checked_sub(sample.time_ms)?, (self.figure)(sample)?)))
            .collect()
    }
}

/// Returns the minutes that the charts of `reports` cover.
pub(super) fn span_minutes<'a>(reports: impl Iterator<Item = &'a v1::NodeUsage>) -> u64 {
    let oldest_ms =
        |usage| Series { name: String::new(), usage, figure: |_| Some(0) }.points().first().map(|it| it.0);
    let oldest_ms = reports.filter_map(oldest_ms).max().unwrap_or(0);
    SPANS_MINUTES.into_iter().find(|minutes| minutes * 60_000 >= oldest_ms).unwrap_or(SPANS_MINUTES[2])
}

/// Returns a chart of `series`, whose figures `format` writes with their unit.
pub(super) fn chart(
    title: &str,
    series: &[Series<'_>],
    format: fn(u64) -> String,
    scale: Scale,
    minutes: u64,
) -> Markup {
    let span_ms = minutes * 60_000;
    let recent = |line: &Series<'_>| {
        Vec::from_iter(line.points().into_iter().filter(|(age_ms, _)| *age_ms <= span_ms))
    };
    let lines = Vec::from_iter(series.iter().map(recent));
    let peak = lines.iter().flatten().map(|(_, figure)| *figure).max();
    let lowest = lines.iter().flatten().map(|(_, figure)| *figure).min().unwrap_or(0);
    let label = format!("{title}, at most {} in the last {minutes} minutes", format(peak.unwrap_or(0)));
    html! {
        figure.chart.card {
            figcaption { h2 { (title) } @if let Some(peak) = peak { span.muted { "peak " (format(peak)) } } }
            @if let Some(peak) = peak {
                svg viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none" role="img" aria-label=(label) {
                    path.grid d={ "M0 0H" (WIDTH) "M0 50H" (WIDTH) "M0 100H" (WIDTH) } {}
                    @for (number, points) in lines.iter().enumerate().rev() {
                        path.line.{ "line-" (number % STYLES) } d=(path(points, span_ms, |figure| scale.height(figure, (lowest, peak)))) {}
                    }
                }
                div.axis aria-hidden="true" { span { (minutes) " min ago" } @if scale == Scale::Logarithmic { span { "log scale" } } span { "now" } }
                ul.key {
                    @for (number, (line, points)) in series.iter().zip(&lines).enumerate().filter(|(_, it)| !it.1.is_empty()) {
                        li {
                            svg aria-hidden="true" { path.line.{ "line-" (number % STYLES) } d="M1 5h20" {} }
                            span { (line.name) }
                            @if let Some((_, figure)) = points.last().filter(|(age_ms, _)| *age_ms <= GAP_MS) { b { (format(*figure)) } }
                        }
                    }
                }
            } @else {
                p.muted.blank { "Nothing was measured in this time." }
            }
        }
    }
}

/// Returns the SVG path through `points`. A point without neighbours becomes a dot.
fn path(points: &[(u64, u64)], span_ms: u64, height: impl Fn(u64) -> f64) -> String {
    let (mut path, mut previous_age_ms) = (String::new(), u64::MAX);
    for (age_ms, figure) in points {
        let x = WIDTH * (1.0 - *age_ms as f64 / span_ms as f64);
        let y = HEIGHT * (1.0 - height(*figure));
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
    fn line_is_placed_by_the_age_of_its_report_and_broken_at_a_gap() {
        let sample = |(time_ms, commands)| v1::UsageSample { time_ms, commands, ..Default::default() };
        let samples = [(10_000, 0), (15_000, 50), (35_000, 100)].map(sample).into();
        let usage = v1::NodeUsage {
            samples,
            current: Some(sample((40_000, 100))),
            age_ms: 30_000,
            ..Default::default()
        };
        let points = Series { name: String::new(), usage: &usage, figure: |it| Some(it.commands) }.points();
        assert_eq!(span_minutes([&usage].into_iter()), 1);
        let height = |figure| Scale::Linear.height(figure, (0, 100));
        assert_eq!(path(&points, 60_000, height), "M0 100.0h0L75 50.0M375 0.0h0L450 0.0");
        assert_eq!([1, 8].map(|figure| Scale::Logarithmic.height(figure, (1, 8))), [0.25, 1.0]);
    }
}
