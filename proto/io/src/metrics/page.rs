//! One scrape in Prometheus' text format. This module does no I/O.
//!
//! Names and help texts are constants. User-supplied text can only be the value of a label, which is
//! clipped and escaped.

use prometheus::TextEncoder;
use prometheus::proto::{Bucket, Counter, Gauge, Histogram, LabelPair, Metric, MetricFamily, MetricType};
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum length of a label value, in characters.
const LABEL_CHARS_MAX: usize = 128;

/// A type that can be exported as the value of a sample.
pub trait Value {
    fn number(self) -> f64;
}

macro_rules! numbers {
    ($($kind:ty),*) => {$(
        impl Value for $kind {
            fn number(self) -> f64 {
                self as f64
            }
        }
    )*};
}
numbers!(u32, u64, usize);

impl Value for f64 {
    fn number(self) -> f64 {
        self
    }
}

impl Value for bool {
    fn number(self) -> f64 {
        self.into()
    }
}

/// Durations are exported in seconds.
impl Value for Duration {
    fn number(self) -> f64 {
        self.as_secs_f64()
    }
}

/// A histogram of durations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Buckets {
    /// Ascending bounds, each with the number of observations up to it.
    pub up_to: Vec<(Duration, u64)>,
    /// The total number of observations.
    pub count: u64,
    /// The sum of all observations.
    pub sum: Duration,
}

/// The metrics of one scrape. A family without samples is left out.
#[derive(Debug, Default)]
pub struct Page(Vec<MetricFamily>);

impl Page {
    /// Adds a gauge without labels.
    pub fn gauge(&mut self, name: &'static str, help: &'static str, value: impl Value) {
        self.gauges(name, help, [], [([], value.number())]);
    }

    /// Adds a counter without labels.
    pub fn counter(&mut self, name: &'static str, help: &'static str, value: impl Value) {
        self.counters(name, help, [], [([], value.number())]);
    }

    /// Adds a gauge with these labels. Samples whose labels are equal are summed.
    pub fn gauges<const N: usize, V: Value>(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: [&'static str; N],
        samples: impl IntoIterator<Item = ([String; N], V)>,
    ) {
        self.add(name, help, MetricType::GAUGE, metrics(MetricType::GAUGE, &labels, plain(samples)));
    }

    /// Adds a counter with these labels. Samples whose labels are equal are summed.
    pub fn counters<const N: usize, V: Value>(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: [&'static str; N],
        samples: impl IntoIterator<Item = ([String; N], V)>,
    ) {
        self.add(name, help, MetricType::COUNTER, metrics(MetricType::COUNTER, &labels, plain(samples)));
    }

    /// Adds a histogram metric with one series for each entry of `samples`. An entry's string is its value
    /// for `label`, and must be unique.
    pub fn histograms(
        &mut self,
        name: &'static str,
        help: &'static str,
        label: &'static str,
        samples: Vec<(String, Buckets)>,
    ) {
        let bucket = |(bound, count): (Duration, u64)| {
            let mut bucket = Bucket::default();
            bucket.set_upper_bound(bound.as_nanos() as f64 / 1e9);
            bucket.set_cumulative_count(count);
            bucket
        };
        let metric = |(value, buckets): (String, Buckets)| {
            let mut histogram = Histogram::default();
            histogram.set_sample_count(buckets.count);
            histogram.set_sample_sum(buckets.sum.as_secs_f64());
            histogram.set_bucket(buckets.up_to.into_iter().map(bucket).collect());
            let mut metric = labelled(&[label], vec![clean(&value)]);
            metric.set_histogram(histogram);
            metric
        };
        self.add(name, help, MetricType::HISTOGRAM, samples.into_iter().map(metric).collect());
    }

    fn add(&mut self, name: &str, help: &str, kind: MetricType, metrics: Vec<Metric>) {
        if metrics.is_empty() {
            return;
        }
        let mut family = MetricFamily::default();
        family.set_name(name.to_owned());
        family.set_help(help.to_owned());
        family.set_field_type(kind);
        family.set_metric(metrics);
        self.0.push(family);
    }

    pub(super) fn text(&self) -> prometheus::Result<String> {
        TextEncoder::new().encode_to_string(&self.0)
    }
}

fn plain<const N: usize, V: Value>(
    samples: impl IntoIterator<Item = ([String; N], V)>,
) -> Vec<(Vec<String>, f64)> {
    samples.into_iter().map(|(values, value)| (values.into(), value.number())).collect()
}

fn metrics(kind: MetricType, labels: &[&str], samples: Vec<(Vec<String>, f64)>) -> Vec<Metric> {
    // `clean` can make two different label values equal. Sum their samples, because a series must not appear
    // twice.
    let mut sums: BTreeMap<Vec<String>, f64> = BTreeMap::new();
    for (values, value) in samples {
        *sums.entry(values.iter().map(|value| clean(value)).collect()).or_default() += value;
    }
    let metric = |(values, value): (Vec<String>, f64)| {
        let mut metric = labelled(labels, values);
        if kind == MetricType::COUNTER {
            let mut counter = Counter::default();
            counter.set_value(value);
            metric.set_counter(counter);
        } else {
            let mut gauge = Gauge::default();
            gauge.set_value(value);
            metric.set_gauge(gauge);
        }
        metric
    };
    sums.into_iter().map(metric).collect()
}

fn labelled(labels: &[&str], values: Vec<String>) -> Metric {
    let pair = |(name, value): (&&str, String)| {
        let mut pair = LabelPair::default();
        pair.set_name((*name).to_owned());
        pair.set_value(value);
        pair
    };
    Metric::from_label(labels.iter().zip(values).map(pair).collect())
}

/// Clips a label's value, and replaces the control characters that the format cannot escape.
fn clean(value: &str) -> String {
    let printable = |c: char| if c.is_control() && c != '\n' { char::REPLACEMENT_CHARACTER } else { c };
    value.chars().take(LABEL_CHARS_MAX).map(printable).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_is_escaped_and_clipped_and_no_series_appears_twice() {
        let long = "é".repeat(LABEL_CHARS_MAX);
        let values = ["a\"} 1\nb{c=\"\\\0".to_owned(), format!("{long}1"), format!("{long}2")];
        let mut page = Page::default();
        page.counters("x_total", "Help", ["code"], values.map(|value| ([value], 2u64)));
        page.gauges("empty", "Help", ["code"], Vec::<([String; 1], u64)>::new());
        let samples = format!(
            "x_total{{code=\"a\\\"}} 1\\nb{{c=\\\"\\\\\u{fffd}\"}} 2\nx_total{{code=\"{long}\"}} 4\n"
        );
        assert_eq!(page.text().unwrap(), format!("# HELP x_total Help\n# TYPE x_total counter\n{samples}"));
    }
}
