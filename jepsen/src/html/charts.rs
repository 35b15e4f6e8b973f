//! The report's SVG charts: throughput, latency and errors over time, and the operations of a counterexample.

use super::escape;
use crate::check::Anomaly;
use crate::history::{History, Outcome, SECOND};

const LEFT: f64 = 60.0;
const WIDTH: f64 = 920.0;
const TOP: f64 = 42.0;
const HEIGHT: f64 = 120.0;
const BUCKETS_MAX: u64 = 300;
const BLUE: &str = "#1f63b5";
const ORANGE: &str = "#c96a00";
const GREY: &str = "#5d6775";

/// A name, a colour, and a value for each bucket that has one.
type Series = (&'static str, &'static str, Vec<Option<f64>>);

pub(super) fn over_time(history: &History) -> String {
    let ends = history.ops.iter().map(|op| op.end).chain(history.faults.iter().map(|fault| fault.end));
    let end = ends.max().unwrap_or(0);
    let bucket = end.div_ceil(BUCKETS_MAX).max(SECOND / 4);
    let count = (end / bucket + 1) as usize;
    let rate = |outcome| {
        let mut rates = vec![0.0; count];
        for op in history.ops.iter().filter(|op| op.outcome == outcome) {
            rates[(op.end / bucket) as usize] += SECOND as f64 / bucket as f64;
        }
        rates.into_iter().map(Some).collect()
    };
    let mut latencies = vec![Vec::new(); count];
    for op in history.ops.iter().filter(|op| op.is_ok()) {
        latencies[(op.end / bucket) as usize].push(op.end - op.start);
    }
    latencies.iter_mut().for_each(|all| all.sort_unstable());
    let percentile = |percent: usize| {
        latencies.iter().map(|all| Some(*all.get(all.len() * percent / 100)? as f64 / 1e6)).collect()
    };
    let span = bucket * count as u64;
    let errors = [("failed", GREY, rate(Outcome::Failed)), ("unknown", ORANGE, rate(Outcome::Unknown))];
    let latency = [("median", BLUE, percentile(50)), ("99th percentile", ORANGE, percentile(99))];
    chart("Throughput, operations per second", &[("ok", BLUE, rate(Outcome::Ok))], history, span)
        + &chart("Latency of ok operations, ms", &latency, history, span)
        + &chart("Errors per second", &errors, history, span)
}

/// The least of 1, 2 or 5 times a power of ten that is not below a number.
fn round_up(number: f64) -> f64 {
    let power = 10_f64.powf(number.max(1.0).log10().floor());
    [1.0, 2.0, 5.0]
        .into_iter()
        .map(|factor| factor * power)
        .find(|round| *round >= number)
        .unwrap_or(10.0 * power)
}

fn chart(title: &str, series: &[Series], history: &History, span: u64) -> String {
    let x = |time: f64| LEFT + WIDTH * time / span as f64;
    let most =
        round_up(series.iter().flat_map(|(_, _, values)| values.iter().flatten()).fold(0.0, |a, b| b.max(a)));
    let y = |value: f64| TOP + HEIGHT * (1.0 - value / most);
    let mut svg = format!(
        r#"<svg viewBox="0 0 1000 190" role="img"><text x="{LEFT}" y="18" font-weight="bold">{title}</text>"#
    );
    for (number, fault) in (1..).zip(&history.faults) {
        let (from, to) = (x(fault.start as f64), x(fault.end as f64));
        let (colour, width, name) =
            (if fault.planned { BLUE } else { "#c22f21" }, (to - from).max(2.0), escape(&fault.name));
        let label_y = if fault.planned { TOP + 12.0 } else { TOP - 4.0 };
        svg += &format!(
            r#"<rect x="{from:.1}" y="{TOP}" width="{width:.1}" height="{HEIGHT}" fill="{colour}" opacity=".14"><title>{name}</title></rect>"#
        );
        let fits = !fault.planned && width > 7.0 * (fault.name.len() + 3) as f64;
        svg += &format!(
            r#"<text x="{from:.1}" y="{label_y}">{number} {}</text>"#,
            if fits { &name } else { "" }
        );
    }
    for value in [0.0, most / 2.0, most] {
        let (at, left) = (y(value), LEFT - 6.0);
        svg += &format!(
            r##"<path d="M{LEFT} {at}h{WIDTH}" stroke="#d5dae1"/><text x="{left}" y="{at}" dy="4" text-anchor="end">{value}</text>"##
        );
    }
    let step = round_up(span as f64 / SECOND as f64 / 12.0) as u64;
    for second in (0..=span / SECOND).step_by(step as usize) {
        svg += &format!(
            r#"<text x="{:.1}" y="180" text-anchor="middle">{second} s</text>"#,
            x((second * SECOND) as f64)
        );
    }
    for (place, (name, colour, values)) in series.iter().enumerate() {
        let (mut path, mut has_previous) = (String::new(), false);
        for (at, value) in values.iter().enumerate() {
            if let Some(value) = value {
                let across = LEFT + WIDTH * (at as f64 + 0.5) / values.len() as f64;
                path += &format!("{}{across:.1} {:.1}h0", if has_previous { 'L' } else { 'M' }, y(*value));
            }
            has_previous = value.is_some();
        }
        let legend = 740 + 110 * place;
        svg += &format!(
            r#"<path d="{path}M{legend} 14h18" fill="none" stroke="{colour}" stroke-width="1.6" stroke-linecap="round"/>"#
        );
        svg += &format!(r#"<text x="{legend}" dx="24" y="18">{name}</text>"#);
    }
    svg + "</svg>\n"
}

/// A bar for each operation. Starts and ends are evenly spaced in their order, which is all that matters for
/// the proof.
pub(super) fn operations(anomaly: &Anomaly<'_>) -> String {
    let mut times: Vec<u64> = anomaly.ops.iter().flat_map(|op| [op.start, op.end]).collect();
    times.sort_unstable();
    let x = |time: u64| 30 + 640 * times.partition_point(|other| *other < time) / times.len();
    let bottom = 38 * anomaly.ops.len() + 12;
    let mut svg = format!(r#"<svg viewBox="0 0 1000 {}" role="img">"#, bottom + 18);
    for (at, op) in anomaly.ops.iter().enumerate() {
        let (from, top) = (x(op.start), 38 * at + 22);
        let is_culprit = anomaly.culprit.is_some_and(|culprit| std::ptr::eq(culprit, *op));
        let colour = if is_culprit { "#c22f21" } else { BLUE };
        // An unknown operation stays open to the end.
        let (to, opacity) = if op.outcome == Outcome::Unknown { (980, 0.35) } else { (x(op.end), 1.0) };
        let text = op.to_string();
        let label: String = text.chars().take(60).chain((text.len() > 60).then_some('…')).collect();
        svg += &format!(
            r#"<rect x="{from}" y="{top}" width="{}" height="10" rx="3" fill="{colour}" opacity="{opacity}"/>"#,
            (to - from).max(4)
        );
        svg += &format!(r#"<text x="{from}" y="{top}" dy="-5">{}. {}</text>"#, at + 1, escape(&label));
    }
    svg += &format!(r#"<path d="M30 {bottom}H980l-8 -4v8l8 -4" stroke="{GREY}" fill="{GREY}"/>"#);
    svg + &format!(
        r#"<text x="980" y="{bottom}" dy="16" text-anchor="end">order of time, not to scale</text></svg>"#
    ) + "\n"
}
