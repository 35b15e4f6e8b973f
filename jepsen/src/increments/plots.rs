//! The two plots of a run, as SVG: a bar for each kill, and the rate of each shard over time. Pure.

use plotters::coord::types::RangedCoordf64;
use plotters::prelude::{
    BLACK, Cartesian2d, ChartBuilder, ChartContext, Color, DashedLineSeries, DrawingArea,
    DrawingAreaErrorKind, IntoDrawingArea, LineSeries, RGBColor, Rectangle, SVGBackend, Text, WHITE,
};
use std::io;
use std::ops::Range;

type Chart<'a, 'b> = ChartContext<'a, SVGBackend<'b>, Cartesian2d<RangedCoordf64, RangedCoordf64>>;
type Drawn = Result<(), DrawingAreaErrorKind<io::Error>>;

const FONT: (&str, u32) = ("sans-serif", 15);

fn colour(shard: usize) -> RGBColor {
    let all =
        [(51, 102, 170), (204, 102, 51), (51, 153, 102), (153, 51, 102), (119, 119, 51), (51, 102, 119)];
    let (red, green, blue) = all[shard % all.len()];
    RGBColor(red, green, blue)
}

/// Draws a title and labelled axes, and then the content.
fn plot(
    title: &str,
    (x_label, x): (&str, Range<f64>),
    (y_label, y_max): (&str, f64),
    content: impl FnOnce(&mut Chart<'_, '_>) -> Drawn,
) -> io::Result<String> {
    let mut svg = String::new();
    let draw = |area: DrawingArea<SVGBackend<'_>, _>| {
        area.fill(&WHITE)?;
        let mut builder = ChartBuilder::on(&area);
        builder.caption(title, ("sans-serif", 18)).margin(12).x_label_area_size(40).y_label_area_size(70);
        let mut chart = builder.build_cartesian_2d(x, 0.0..y_max * 1.1)?;
        let whole =
            |value: &f64| if value.fract().abs() < 1e-9 { format!("{value:.0}") } else { String::new() };
        let mut axes = chart.configure_mesh();
        axes.disable_x_mesh().max_light_lines(0).label_style(FONT).y_labels(6);
        axes.x_label_formatter(&whole).y_label_formatter(&whole).x_desc(x_label).y_desc(y_label).draw()?;
        content(&mut chart)?;
        area.present()
    };
    draw(SVGBackend::with_string(&mut svg, (900, 340)).into_drawing_area()).map_err(io::Error::other)?;
    Ok(svg)
}

/// One bar for each value, coloured by its shard, and a dashed line at the median.
pub(crate) fn bars(title: &str, bars: &[(usize, f64)], median: Option<f64>) -> io::Result<String> {
    let most = bars.iter().map(|(_, value)| *value).fold(1.0, f64::max);
    let (left, right) = (0.5, bars.len().max(1) as f64 + 0.5);
    plot(title, ("kill", left..right), ("ms", most), |chart| {
        chart.draw_series((1_u32..).map(f64::from).zip(bars).map(|(x, (shard, value))| {
            Rectangle::new([(x - 0.35, 0.0), (x + 0.35, *value)], colour(*shard).filled())
        }))?;
        if let Some(median) = median {
            chart.draw_series(DashedLineSeries::new(
                [(left, median), (right, median)],
                4,
                3,
                BLACK.into(),
            ))?;
            chart.draw_series([Text::new(format!(" median {median:.1} ms"), (left, most * 1.09), FONT)])?;
        }
        Ok(())
    })
}

/// Operations per second of each shard over time, and a dashed line at each fault: its shard, and its time in
/// seconds.
pub(crate) fn rates(
    title: &str,
    shards: &[Vec<f64>],
    step: f64,
    faults: &[(usize, f64)],
) -> io::Result<String> {
    let most = shards.iter().flatten().copied().fold(1.0, f64::max);
    let seconds = shards.iter().map(Vec::len).fold(1, usize::max) as f64 * step;
    plot(title, ("seconds", 0.0..seconds), ("per second", most), |chart| {
        for &(shard, at) in faults {
            chart.draw_series(DashedLineSeries::new(
                [(at, 0.0), (at, most * 1.1)],
                4,
                4,
                colour(shard).into(),
            ))?;
        }
        for (shard, values) in shards.iter().enumerate() {
            let points = values.iter().enumerate().map(|(at, value)| (at as f64 * step, *value));
            chart.draw_series(LineSeries::new(points, colour(shard)))?;
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_value_is_drawn_and_texts_are_escaped() {
        let svg = bars("a < b", &[(0, 100.0), (1, 200.0), (0, 50.0)], Some(100.0)).unwrap();
        assert_eq!(["fill=\"#3366AA\"", "fill=\"#CC6633\""].map(|bar| svg.matches(bar).count()), [2, 1]);
        assert!(svg.contains("a &lt; b") && svg.contains("median 100.0") && svg.ends_with("</svg>\n"));
        let svg = rates("r", &[vec![1.0, 2.0], vec![3.0, 0.0]], 0.5, &[]).unwrap();
        assert_eq!(
            ["stroke=\"#3366AA\"", "stroke=\"#CC6633\""].map(|line| svg.matches(line).count()),
            [1, 1]
        );
        assert!(bars("none", &[], None).is_ok() && rates("none", &[], 0.2, &[(0, 1.0)]).is_ok());
    }
}
