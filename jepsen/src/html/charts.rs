//! The report's SVG charts: throughput, latency and errors over time, and the operations of a counterexample.

use super::escape;
use super::plot::{Label, Line, Plot};
use crate::check::Anomaly;
use crate::history::{History, Outcome, SECOND};

const BUCKETS_MAX: u64 = 300;
const BLUE: &str = "#1f63b5";
const ORANGE: &str = "#c96a00";
const GREY: &str = "#5d6775";
const RED: &str = "#c22f21";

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
    let seconds = |time: u64| time as f64 / SECOND as f64;
    let chart = |title, lines: &[Line]| {
        let mut plot = Plot::over_time(title, seconds(bucket * count as u64), lines);
        for fault in &history.faults {
            let (colour, label) = if fault.planned { (BLUE, Label::Inside) } else { (RED, Label::Above) };
            plot.band(seconds(fault.start), seconds(fault.end), colour, &fault.name, label);
        }
        plot.svg()
    };
    let line = |name: &str, colour, values| Line { name: name.to_owned(), colour, values };
    let errors =
        [line("failed", GREY, rate(Outcome::Failed)), line("unknown", ORANGE, rate(Outcome::Unknown))];
    let latency = [line("median", BLUE, percentile(50)), line("99th percentile", ORANGE, percentile(99))];
    chart("Throughput, operations per second", &[line("ok", BLUE, rate(Outcome::Ok))])
        + &chart("Latency of ok operations, ms", &latency)
        + &chart("Errors per second", &errors)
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
        let colour = if is_culprit { RED } else { BLUE };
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
