//! The charts of usage samples. The cluster, a shard and a node all have one for each row of [`METRICS`].

use super::chart::{Chart, Scale, Series, Span};
use super::marks::{self, Scope};
use crate::admin::console::trend::{self, AgedSample};
use crate::admin::live::nodes::{self, NodeLine};
use crate::admin::live::{Picture, figures};
use crate::admin::view::Role;
use crate::output::counted;
use capstan_proto::rpc::v1;
use maud::{Html, html};

/// Reads a figure from a sample, or returns `None` if it was not measured.
type Figure = fn(&v1::UsageSample) -> Option<u64>;

/// The lines of a chart.
#[derive(Clone, Copy)]
enum Lines {
    /// One line for each node.
    PerNode(Figure),
    /// One line for each node of release 0.5.0 or later. Earlier ones do not report the figure.
    PerRecentNode(Figure),
    /// One line for each node, and their memory limit.
    Memory,
    /// These named lines, of the first node only.
    OfOneNode(&'static [(&'static str, Figure)]),
}

struct Metric {
    title: &'static str,
    lines: Lines,
    /// The label of the line in the cluster's chart. It must match how [`trend`] combines the nodes.
    in_cluster: &'static str,
    format: fn(u64) -> String,
    scale: Scale,
    /// A hint on how to read the chart, or nothing.
    note: &'static str,
}

const SUM: &str = "all nodes";
const HIGHEST: &str = "highest of any node";

const PERCENTILES: [(&str, Figure); 3] = [
    ("p50", |sample| Some(sample.p50_ns).filter(|nanos| *nanos > 0)),
    ("p99", |sample| Some(sample.p99_ns).filter(|nanos| *nanos > 0)),
    ("p99.9", |sample| Some(sample.p999_ns).filter(|nanos| *nanos > 0)),
];

const METRICS: [Metric; 10] = [
    Metric {
        title: "Commands per second",
        lines: Lines::PerNode(|sample| Some(sample.commands)),
        in_cluster: SUM,
        format: figures::count,
        scale: Scale::Decimal { top_min: 2 },
        note: "",
    },
    Metric {
        title: "Errors per second",
        lines: Lines::PerRecentNode(|sample| Some(sample.rates?.errors)),
        in_cluster: SUM,
        format: figures::rate,
        scale: Scale::Decimal { top_min: 2000 },
        note: "The redirects MOVED and ASK are not counted.",
    },
    Metric {
        title: "Execution time",
        lines: Lines::OfOneNode(&PERCENTILES),
        in_cluster: HIGHEST,
        format: figures::nanos,
        scale: Scale::Logarithmic,
        note: "",
    },
    Metric {
        title: "CPU",
        lines: Lines::PerRecentNode(|sample| sample.cpu_permille.map(u64::from)),
        in_cluster: HIGHEST,
        format: figures::permille,
        scale: Scale::Decimal { top_min: 100 },
        note: "100% is one busy core.",
    },
    Metric {
        title: "Memory",
        lines: Lines::Memory,
        in_cluster: SUM,
        format: figures::bytes,
        scale: Scale::Binary,
        note: "",
    },
    Metric {
        title: "Evicted keys per second",
        lines: Lines::PerRecentNode(|sample| Some(sample.rates?.evictions)),
        in_cluster: SUM,
        format: figures::rate,
        scale: Scale::Decimal { top_min: 2000 },
        note: "",
    },
    Metric {
        title: "Hit rate",
        lines: Lines::PerRecentNode(hit_permille),
        in_cluster: SUM,
        format: figures::permille,
        scale: Scale::Decimal { top_min: 1000 },
        note: "The share of reads that found their key.",
    },
    Metric {
        title: "Replica lag, at most",
        lines: Lines::PerNode(|sample| sample.lag_ms),
        in_cluster: HIGHEST,
        format: figures::millis,
        scale: Scale::Decimal { top_min: 2000 },
        note: "Up to 600 ms is normal, also without writes.",
    },
    Metric {
        title: "Longest disk write or fsync",
        lines: Lines::PerNode(|sample| sample.disk_us),
        in_cluster: HIGHEST,
        format: figures::micros,
        scale: Scale::Decimal { top_min: 2 },
        note: "",
    },
    Metric {
        title: "Clients",
        lines: Lines::PerNode(|sample| Some(sample.clients)),
        in_cluster: SUM,
        format: figures::count,
        scale: Scale::Decimal { top_min: 2 },
        note: "",
    },
];

/// Returns the thousandths of reads that found their key, or `None` if there was no read.
fn hit_permille(sample: &v1::UsageSample) -> Option<u64> {
    let rates = sample.rates?;
    let (hits, misses) = (u128::from(rates.hits), u128::from(rates.misses));
    u64::try_from((hits * 1000).checked_div(hits + misses)?).ok()
}

/// The samples of a node or of the whole cluster, oldest first, with the name of their line.
type Source<'a> = (&'a str, &'a [AgedSample]);

/// Returns the time that the charts of `sources` cover.
fn span_of(sources: &[Source<'_>]) -> Span {
    let oldest_ms = sources.iter().filter_map(|(_, samples)| samples.first()).map(|aged| aged.age_ms).max();
    Span::covering(oldest_ms.unwrap_or(0))
}

impl Metric {
    /// Returns the chart of `sources`. `memory_limit` is the name and the value of their limit.
    fn chart(&self, sources: &[Source<'_>], memory_limit: Option<(&'static str, u64)>) -> Chart {
        let series = |name: &str, samples: &[AgedSample], figure: Figure| Series {
            name: name.to_owned(),
            points: samples.iter().filter_map(|aged| Some((aged.age_ms, figure(&aged.sample)?))).collect(),
        };
        let of_each = |figure: Figure| {
            Vec::from_iter(sources.iter().map(|&(name, samples)| series(name, samples, figure)))
        };
        let (series, limit) = match (self.lines, sources.first()) {
            (Lines::PerNode(figure) | Lines::PerRecentNode(figure), _) => (of_each(figure), None),
            (Lines::Memory, _) => (of_each(|sample| Some(sample.memory_bytes)), memory_limit),
            (Lines::OfOneNode(lines), Some(&(_, samples))) => {
                (lines.iter().map(|&(name, figure)| series(name, samples, figure)).collect(), None)
            }
            (Lines::OfOneNode(_), None) => (Vec::new(), None),
        };
        Chart {
            title: self.title,
            series,
            limit,
            format: self.format,
            scale: self.scale,
            span: span_of(sources),
            note: self.note.to_owned(),
        }
    }

    /// Returns the note for a chart of the nodes with these `current` samples. It says how many are left out.
    fn note_for(&self, current: impl Iterator<Item = v1::UsageSample>) -> String {
        match (self.lines, current.filter(|sample| sample.rates.is_none()).count()) {
            (Lines::PerRecentNode(_), unknown @ 1..) => {
                format!(
                    "Unknown for {} of an earlier release. {}",
                    counted(unknown as u64, "node"),
                    self.note
                )
            }
            _ => self.note.to_owned(),
        }
    }
}

/// Returns the charts of `samples`, which are those of the whole cluster, or nothing if there are none.
pub(super) fn of_cluster(picture: &Picture, samples: &[AgedSample]) -> Html {
    let limits =
        picture.nodes.iter().filter(|line| line.sample.is_some()).map(|line| line.memory_limit_bytes);
    let sum = limits.reduce(|sum, limit| Some(sum?.saturating_add(limit?))).flatten();
    let marks = marks::within(picture, span_of(&[("", samples)]).ms, Scope::Cluster);
    let chart = |metric: &Metric| {
        let mut chart =
            metric.chart(&[(metric.in_cluster, samples)], sum.map(|bytes| ("sum of the limits", bytes)));
        chart.note = metric.note_for(picture.nodes.iter().filter_map(|line| line.sample));
        if matches!(metric.lines, Lines::OfOneNode(_)) {
            chart.note = format!("The {}.", metric.in_cluster);
        }
        chart.render(&marks)
    };
    html! { @if !samples.is_empty() { (marks::legend(&marks)) div.charts { @for metric in &METRICS { (chart(metric)) } } } }
}

/// Returns the charts of the `measured` nodes, with the marks of all `lines`. A primary must come first.
pub(super) fn of_nodes(
    picture: &Picture,
    lines: &[NodeLine],
    measured: &[(&NodeLine, &v1::NodeUsage)],
) -> Html {
    let samples =
        Vec::from_iter(measured.iter().map(|(_, report)| Vec::from_iter(trend::aged_samples(report))));
    let sources = Vec::from_iter(
        measured.iter().zip(&samples).map(|((line, _), samples)| (line.name.as_str(), &samples[..])),
    );
    let limits = Vec::from_iter(measured.iter().map(|(_, report)| nodes::memory_limit_bytes(report)));
    let limit_name = if limits.windows(2).all(|pair| pair[0] == pair[1]) { "limit" } else { "lowest limit" };
    let limit = limits.into_iter().flatten().min().map(|bytes| (limit_name, bytes));
    let marks = marks::within(picture, span_of(&sources).ms, Scope::Nodes(lines));
    let chart = |metric: &Metric| {
        let mut chart = metric.chart(&sources, limit);
        chart.note = metric.note_for(measured.iter().filter_map(|(_, report)| report.current));
        if let (Lines::OfOneNode(_), [(first, _), _, ..]) = (metric.lines, measured) {
            chart.note = format!(
                "On {}.",
                if first.role == Role::Primary { "the primary" } else { first.name.as_str() }
            );
        }
        chart.render(&marks)
    };
    html! { (marks::legend(&marks)) div.charts { @for metric in &METRICS { (chart(metric)) } } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hit_rate_is_the_share_of_hits_and_unknown_without_reads() {
        let rate = |(hits, misses)| {
            let rates = Some(v1::EventRates { hits, misses, ..Default::default() });
            hit_permille(&v1::UsageSample { rates, ..Default::default() })
        };
        assert_eq!([(3, 1), (0, 9), (9999, 1), (0, 0)].map(rate), [Some(750), Some(0), Some(999), None]);
    }

    #[test]
    fn node_of_an_earlier_release_is_unknown_and_not_drawn_as_zero() {
        let sample = v1::UsageSample::default();
        for metric in METRICS.iter().filter(|metric| matches!(metric.lines, Lines::PerRecentNode(_))) {
            let mut chart = metric.chart(&[("a", &[AgedSample { age_ms: 0, sample }][..])], None);
            chart.note = metric.note_for([sample].into_iter());
            let chart = chart.render(&[]).into_string();
            assert!(chart.contains("Unknown for 1 node of") && !chart.contains("data-points"), "{chart}");
        }
    }

    #[test]
    fn every_metric_is_drawn_for_the_smallest_and_the_largest_figures() {
        for figure in [1, u64::MAX] {
            let sample = v1::UsageSample {
                commands: figure,
                p50_ns: figure,
                memory_bytes: figure,
                clients: figure,
                lag_ms: Some(figure),
                disk_us: Some(figure),
                rates: Some(v1::EventRates {
                    errors: figure,
                    hits: figure,
                    misses: figure,
                    evictions: figure,
                }),
                cpu_permille: Some(figure as u32),
                ..Default::default()
            };
            let samples = [u64::MAX, 0].map(|age_ms| AgedSample { age_ms, sample });
            for metric in &METRICS {
                let chart =
                    metric.chart(&[("a", &samples[..])], Some(("limit", figure))).render(&[]).into_string();
                let shown = match metric.title {
                    "Hit rate" => 500,
                    "CPU" => figure.min(u32::MAX.into()),
                    _ => figure,
                };
                assert!(chart.contains(&format!("data-points=\"0={}\"", (metric.format)(shown))), "{chart}");
                assert!(!chart.contains("NaN") && !chart.contains("inf"), "{chart}");
                assert_eq!(chart.contains("limit"), metric.title == "Memory", "{chart}");
            }
        }
    }
}
