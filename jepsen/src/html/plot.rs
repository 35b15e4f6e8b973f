//! Draws lines and bars as SVG, for the HTML report and for the files of `increments` and `kills`. Pure.

use super::escape;

const LEFT: f64 = 60.0;
const WIDTH: f64 = 920.0;
const TOP: f64 = 42.0;
const HEIGHT: f64 = 120.0;
/// A plot with more lines has no legend, which would cover the title.
const LEGEND_MAX: usize = 5;

/// One line of a plot.
pub(crate) struct Line {
    pub(crate) name: String,
    pub(crate) colour: &'static str,
    /// The value in each of the equal buckets that divide the x axis. `None` leaves a gap.
    pub(crate) values: Vec<Option<f64>>,
}

/// The place of a band's label.
#[derive(Clone, Copy)]
pub(crate) enum Label {
    /// Above the plot, with the band's name if that fits.
    Above,
    /// Inside the plot, with only the band's number.
    Inside,
}

/// A plot whose axes both start at 0.
pub(crate) struct Plot {
    x_max: f64,
    y_max: f64,
    bands: usize,
    elements: String,
}

/// Returns the least of 1, 2 or 5 times a power of ten that is not below `number`.
fn round_up(number: f64) -> f64 {
    let power = 10_f64.powf(number.max(1.0).log10().floor());
    [1.0, 2.0, 5.0]
        .into_iter()
        .map(|factor| factor * power)
        .find(|round| *round >= number)
        .unwrap_or(10.0 * power)
}

impl Plot {
    /// Draws the title and the y axis, which reaches above all `values`.
    fn new(title: &str, x_max: f64, values: impl Iterator<Item = f64>) -> Self {
        let elements = format!(r#"<text x="{LEFT}" y="18" font-weight="bold">{}</text>"#, escape(title));
        let mut plot = Self { x_max, y_max: round_up(values.fold(0.0, f64::max)), bands: 0, elements };
        for value in [0.0, plot.y_max / 2.0, plot.y_max] {
            let (at, left) = (plot.y(value), LEFT - 6.0);
            plot.elements += &format!(
                r##"<path d="M{LEFT} {at}h{WIDTH}" stroke="#d5dae1"/><text x="{left}" y="{at}" dy="4" text-anchor="end">{value}</text>"##
            );
        }
        plot
    }

    fn x(&self, value: f64) -> f64 {
        LEFT + WIDTH * value / self.x_max
    }

    fn y(&self, value: f64) -> f64 {
        TOP + HEIGHT * (1.0 - value / self.y_max)
    }

    fn label_x(&mut self, value: f64, text: &str) {
        self.elements +=
            &format!(r#"<text x="{:.1}" y="180" text-anchor="middle">{text}</text>"#, self.x(value));
    }

    /// Draws `lines` over a time of `seconds`.
    pub(crate) fn over_time(title: &str, seconds: f64, lines: &[Line]) -> Self {
        let mut plot =
            Self::new(title, seconds, lines.iter().flat_map(|line| &line.values).flatten().copied());
        for second in (0..=seconds as u64).step_by(round_up(seconds / 12.0) as usize) {
            plot.label_x(second as f64, &format!("{second} s"));
        }
        for (place, Line { name, colour, values }) in lines.iter().enumerate() {
            let (mut path, mut has_previous) = (String::new(), false);
            for (at, value) in values.iter().enumerate() {
                if let Some(value) = value {
                    let across = LEFT + WIDTH * (at as f64 + 0.5) / values.len() as f64;
                    path += &format!(
                        "{}{across:.1} {:.1}h0",
                        if has_previous { 'L' } else { 'M' },
                        plot.y(*value)
                    );
                }
                has_previous = value.is_some();
            }
            if lines.len() <= LEGEND_MAX {
                let legend = 960 - 110 * (lines.len().max(2) - place);
                path += &format!("M{legend} 14h18");
                plot.elements += &format!(r#"<text x="{legend}" dx="24" y="18">{}</text>"#, escape(name));
            }
            plot.elements += &format!(
                r#"<path d="{path}" fill="none" stroke="{colour}" stroke-width="1.6" stroke-linecap="round"/>"#
            );
        }
        plot
    }

    /// Draws a bar for each colour and value, numbered from 1.
    pub(crate) fn bars(title: &str, bars: &[(&str, f64)]) -> Self {
        let mut plot = Self::new(title, bars.len() as f64 + 1.0, bars.iter().map(|(_, value)| *value));
        let step = round_up(bars.len() as f64 / 30.0) as u32;
        for (number, (colour, value)) in (1_u32..).zip(bars) {
            let middle = f64::from(number);
            let (left, top) = (plot.x(middle - 0.35), plot.y(*value));
            let (width, height) = (plot.x(middle + 0.35) - left, plot.y(0.0) - top);
            plot.elements += &format!(
                r#"<rect x="{left:.1}" y="{top:.1}" width="{width:.1}" height="{height:.1}" fill="{colour}"/>"#
            );
            if number.is_multiple_of(step) {
                plot.label_x(middle, &number.to_string());
            }
        }
        plot
    }

    /// Draws a dashed line at the height of `value`, and explains it in the legend.
    pub(crate) fn level(&mut self, value: f64, name: &str) {
        let (at, name) = (self.y(value), escape(name));
        self.elements += &format!(
            r#"<path d="M{LEFT} {at:.1}h{WIDTH}M850 14h18" stroke="black" stroke-dasharray="4 3"/><text x="874" y="18">{name}</text>"#
        );
    }

    /// Shades a part of the x axis, and gives it the next number. A band of no length is drawn as a line.
    pub(crate) fn band(&mut self, from: f64, to: f64, colour: &str, name: &str, label: Label) {
        self.bands += 1;
        let (left, width) = (self.x(from), (self.x(to) - self.x(from)).max(2.0));
        let (label_y, is_named) = match label {
            Label::Above => (TOP - 4.0, width > 7.0 * (name.len() + 3) as f64),
            Label::Inside => (TOP + 12.0, false),
        };
        let (name, opacity) = (escape(name), if to > from { 0.14 } else { 0.6 });
        self.elements += &format!(
            r#"<rect x="{left:.1}" y="{TOP}" width="{width:.1}" height="{HEIGHT}" fill="{colour}" opacity="{opacity}"><title>{name}</title></rect>"#
        );
        let shown = if is_named { &name } else { "" };
        self.elements += &format!(r#"<text x="{left:.1}" y="{label_y}">{} {shown}</text>"#, self.bands);
    }

    /// Returns the SVG, which can be a file or a part of a page.
    pub(crate) fn svg(self) -> String {
        let head = r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 1000 190" role="img" font-family="system-ui, sans-serif" font-size="12">"#;
        format!("{head}<rect width=\"1000\" height=\"190\" fill=\"white\"/>{}</svg>\n", self.elements)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_value_is_drawn_and_texts_are_escaped() {
        let svg = Plot::bars("a < b", &[("red", 100.0), ("blue", 200.0), ("red", 50.0)]).svg();
        for bar in [r#""60.0" fill="red""#, r#""120.0" fill="blue""#, r#""30.0" fill="red""#, "a &lt; b"] {
            assert!(svg.contains(bar), "{bar} is not in {svg}");
        }
        let line =
            Line { name: "<".into(), colour: "red", values: vec![Some(1.0), Some(2.0), None, Some(0.0)] };
        let svg = Plot::over_time("", 2.0, &[line]).svg();
        assert!(svg.contains("M175.0 102.0h0L405.0 42.0h0M865.0 162.0h0") && svg.contains(">&lt;<"), "{svg}");
    }
}
