//! Queries per second against recall, and the chart of that.

use super::Contender;
use crate::stats::median;
use plotters::prelude::{
    ChartBuilder, Circle, Color, IntoDrawingArea, LineSeries, RGBColor, SVGBackend, SeriesLabelPosition,
    WHITE,
};
use std::io;
use std::path::Path;

pub(super) const RECALLS: [f64; 2] = [0.95, 0.99];
const DRAWN_RECALL_MIN: f64 = 0.85;
const COLOURS: [RGBColor; 4] =
    [RGBColor(9, 80, 160), RGBColor(213, 94, 0), RGBColor(0, 158, 115), RGBColor(150, 150, 150)];

#[derive(Debug, Clone, Copy)]
pub(super) struct Point {
    pub(super) recall: f64,
    pub(super) rate: f64,
}

pub(super) fn is_complete(curve: &[Point]) -> bool {
    curve.last().is_some_and(|point| RECALLS.iter().all(|wanted| point.recall >= *wanted))
}

/// Returns each recall with the median rate of the rounds.
fn drawn_points(contender: &Contender) -> impl Iterator<Item = (f64, f64)> {
    let recalls = contender.curves.iter().take(1).flatten().map(|point| point.recall).enumerate();
    recalls.filter(|(_, recall)| *recall >= DRAWN_RECALL_MIN).map(|(position, recall)| {
        (
            recall,
            median(&Vec::from_iter(
                contender.curves.iter().filter_map(|curve| Some(curve.get(position)?.rate)),
            )),
        )
    })
}

/// Draws a panel for each group, all on one scale.
pub(super) fn draw(contenders: &[Contender], file: &Path) -> io::Result<()> {
    const FONT: (&str, i32) = ("sans-serif", 15);
    let groups = Vec::from_iter(contenders.chunk_by(|left, right| left.group == right.group));
    let (rows, rate_max) = (
        groups.len().div_ceil(2).max(1),
        contenders.iter().flat_map(drawn_points).map(|(_, rate)| rate).fold(1.0, f64::max),
    );
    let area = SVGBackend::new(file, (900, 300 * rows as u32)).into_drawing_area();
    let draw = || {
        area.fill(&WHITE)?;
        for (group, panel) in groups.iter().zip(area.split_evenly((rows, 2))) {
            let mut builder = ChartBuilder::on(&panel);
            builder
                .caption(group[0].group, (FONT.0, 19))
                .margin(14)
                .x_label_area_size(36)
                .y_label_area_size(64);
            let mut chart = builder.build_cartesian_2d(DRAWN_RECALL_MIN..1.0, 0.0..rate_max * 1.05)?;
            let mut axes = chart.configure_mesh();
            axes.max_light_lines(0)
                .label_style(FONT)
                .x_labels(4)
                .y_labels(6)
                .y_label_formatter(&|rate| format!("{rate:.0}"));
            axes.x_desc("Recall of the ten nearest").y_desc(super::RATE.1).draw()?;
            for (contender, colour) in group.iter().zip(COLOURS) {
                let line =
                    LineSeries::new(drawn_points(contender), colour.filled().stroke_width(2)).point_size(2);
                chart
                    .draw_series(line)?
                    .label(contender.name)
                    .legend(move |(x, y)| Circle::new((x + 14, y), 5, colour.filled()));
            }
            chart
                .configure_series_labels()
                .position(SeriesLabelPosition::UpperRight)
                .label_font(FONT)
                .draw()?;
        }
        area.present()
    };
    draw().map_err(io::Error::other)
}

/// Interpolates the rate at `recall`. It is NaN if the curve stays below.
pub(super) fn rate_at(curve: &[Point], recall: f64) -> f64 {
    match curve.iter().position(|point| point.recall >= recall) {
        None => f64::NAN,
        Some(0) => curve[0].rate,
        Some(position) => {
            let (below, above) = (curve[position - 1], curve[position]);
            below.rate + (above.rate - below.rate) * (recall - below.recall) / (above.recall - below.recall)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_interpolated_but_never_extrapolated() {
        let curve = [Point { recall: 0.25, rate: 300.0 }, Point { recall: 0.75, rate: 100.0 }];
        assert_eq!([0.1, 0.5, 0.75].map(|recall| rate_at(&curve, recall)), [300.0, 200.0, 100.0]);
        assert!(rate_at(&curve, 0.8).is_nan());
    }
}
