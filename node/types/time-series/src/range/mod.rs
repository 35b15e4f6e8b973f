//! Range queries: from a series and parsed [`Options`] to [`Rows`].

mod buckets;
mod options;
mod visible;

#[cfg(test)]
pub(crate) use options::AGGREGATORS_MAX;
pub(crate) use options::{Options, Parser, parse_aggregation, parse_aggregators, parse_bounds, parse_time};
pub(crate) use visible::Visible;

use crate::errors::tsdb;
use crate::samples::{Blocks, Direction, Sample};
use crate::series::Series;
use capstan_node_datatype::resp::Error;
use std::ops::ControlFlow;

/// The maximum number of values in a reply: of samples, or of buckets times aggregators.
pub(crate) const VALUES_MAX: usize = 10_000_000;
/// The number of samples that can be decoded and aggregated in the time of one element of work.
pub(crate) const SAMPLES_PER_ELEMENT: usize = 16;

pub(crate) fn too_many_values() -> Error {
    tsdb(format_args!("the reply would have more than {VALUES_MAX} values: use COUNT, or a shorter range"))
}

/// Timestamps with `width` values each.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Rows {
    /// Not zero.
    pub(crate) width: usize,
    pub(crate) times: Vec<u64>,
    pub(crate) values: Vec<f64>,
}

impl Rows {
    pub(crate) const fn new(width: usize) -> Self {
        Self { width, times: Vec::new(), values: Vec::new() }
    }

    pub(crate) const fn len(&self) -> usize {
        self.times.len()
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (u64, &[f64])> + ExactSizeIterator {
        self.times.iter().copied().zip(self.values.chunks_exact(self.width))
    }

    fn reverse(&mut self) {
        self.times.reverse();
        self.values.reverse();
        self.values.chunks_exact_mut(self.width).for_each(<[f64]>::reverse);
    }
}

/// Runs a query, and returns its rows in the query's direction. `latest` comes from [`Series::latest`].
pub(crate) fn rows(series: &Series, latest: Option<Sample>, options: &Options) -> Result<Rows, Error> {
    let visible = Visible { samples: &series.samples, latest, filter: &options.filter, blocks: Blocks::All };
    let rows = match &options.aggregation {
        _ if options.from > options.to => Rows::new(options.width()),
        Some(aggregation) => buckets::rows(visible, options, aggregation)?,
        None => samples(visible, options),
    };
    if rows.values.len() > VALUES_MAX { Err(too_many_values()) } else { Ok(rows) }
}

fn samples(visible: Visible<'_>, options: &Options) -> Rows {
    let (mut rows, count) = (Rows::new(1), options.count.min(VALUES_MAX + 1));
    visible.scan(options.from..=options.to, options.direction, &mut |run| {
        let wanted = count - rows.len();
        if options.direction == Direction::Forward {
            rows.times.extend(run.times.iter().take(wanted));
            rows.values.extend(run.values.iter().take(wanted));
        } else {
            rows.times.extend(run.times.iter().rev().take(wanted));
            rows.values.extend(run.values.iter().rev().take(wanted));
        }
        if rows.len() < count { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    rows
}

/// Estimates the work of [`rows`] and of the reply, in the unit of [`capstan_node_datatype::command::work`].
pub(crate) fn work(series: &Series, options: &Options) -> usize {
    let (Some(first), Some(last)) = (series.samples.first(), series.samples.last()) else { return 0 };
    let in_range = series.samples.count_max(options.from..=options.to);
    let is_filtered = options.filter.times.is_some() || options.filter.values.is_some();
    let Some(aggregation) = &options.aggregation else {
        let listed = options.filter.times.as_ref().map_or(usize::MAX, Vec::len);
        let replied = in_range.min(options.count).min(listed);
        return replied + if is_filtered { in_range / SAMPLES_PER_ELEMENT } else { 0 };
    };
    // The LATEST sample may be any time after the last one.
    let to = if options.wants_latest && series.source().is_some() {
        options.to
    } else {
        options.to.min(last.time)
    };
    let span = to.saturating_sub(options.from.max(first.time));
    let buckets = usize::try_from(span / aggregation.grid.duration_ms() + 2).unwrap_or(usize::MAX);
    let replied = if aggregation.reports_empty { buckets } else { buckets.min(in_range) };
    // The nearest sample that passes a filter may be anywhere.
    let seeks_neighbours = aggregation.reports_empty || aggregation.needs_previous();
    let decoded = if is_filtered && seeks_neighbours { series.samples.len() } else { in_range };
    (replied.min(options.count).min(VALUES_MAX) + decoded / SAMPLES_PER_ELEMENT) * options.width()
}
