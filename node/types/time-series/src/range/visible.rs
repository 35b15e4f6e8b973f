//! The samples that a query sees: those of a series and its LATEST sample, as far as they pass the filter.

use super::options::Filter;
use crate::samples::{Blocks, Direction, Run, Sample, Samples, TIME_MAX};
use std::ops::{ControlFlow, RangeInclusive};

static NO_FILTER: Filter = Filter { times: None, values: None };

#[derive(Debug, Clone, Copy)]
pub(crate) struct Visible<'a> {
    pub(super) samples: &'a Samples,
    /// Newer than all of `samples`.
    pub(super) latest: Option<Sample>,
    pub(super) filter: &'a Filter,
    pub(super) blocks: Blocks,
}

impl<'a> Visible<'a> {
    pub(crate) fn all(samples: &'a Samples) -> Self {
        Self { samples, latest: None, filter: &NO_FILTER, blocks: Blocks::All }
    }

    /// Like [`Samples::scan`].
    pub(super) fn scan(
        &self,
        times: RangeInclusive<u64>,
        direction: Direction,
        each: &mut dyn FnMut(Run<'_>) -> ControlFlow<()>,
    ) {
        if self.filter.times.is_none() && self.filter.values.is_none() {
            return self.scan_unfiltered(times, direction, each);
        }
        let (mut from, mut to) = times.into_inner();
        if let Some(listed) = &self.filter.times {
            from = from.max(listed.first().copied().unwrap_or(TIME_MAX));
            to = to.min(listed.last().copied().unwrap_or(0));
        }
        let (mut times, mut values) = (Vec::new(), Vec::new());
        self.scan_unfiltered(from..=to, direction, &mut |run| {
            times.clear();
            values.clear();
            for (time, value) in run.times.iter().zip(run.values) {
                if self.filter.values.as_ref().is_none_or(|allowed| allowed.contains(value))
                    && self.filter.times.as_ref().is_none_or(|listed| listed.binary_search(time).is_ok())
                {
                    times.push(*time);
                    values.push(*value);
                }
            }
            if times.is_empty() {
                ControlFlow::Continue(())
            } else {
                each(Run { times: &times, values: &values })
            }
        });
    }

    fn scan_unfiltered(
        &self,
        times: RangeInclusive<u64>,
        direction: Direction,
        each: &mut dyn FnMut(Run<'_>) -> ControlFlow<()>,
    ) {
        let Some(latest) = self.latest.filter(|latest| times.contains(&latest.time)) else {
            return self.samples.scan_in(self.blocks, times, direction, each);
        };
        let run = Run { times: &[latest.time], values: &[latest.value] };
        let mut flow = if direction == Direction::Backward { each(run) } else { ControlFlow::Continue(()) };
        if flow.is_continue() {
            self.samples.scan_in(self.blocks, times, direction, &mut |run| {
                flow = each(run);
                flow
            });
        }
        if flow.is_continue() && direction == Direction::Forward {
            _ = each(run);
        }
    }

    /// Returns the first sample at `times`, in `direction`, whose value is accepted.
    pub(super) fn find(
        &self,
        times: RangeInclusive<u64>,
        direction: Direction,
        accepts: impl Fn(f64) -> bool,
    ) -> Option<Sample> {
        let mut found = None;
        self.scan(times, direction, &mut |run| {
            let mut samples = run.times.iter().zip(run.values).map(|(&time, &value)| Sample { time, value });
            found = match direction {
                Direction::Forward => samples.find(|sample| accepts(sample.value)),
                Direction::Backward => samples.rfind(|sample| accepts(sample.value)),
            };
            if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        found
    }

    /// Returns the last sample before `time` that is not NaN.
    pub(crate) fn non_nan_before(&self, time: u64) -> Option<Sample> {
        self.find_non_nan(0..=time.checked_sub(1)?, Direction::Backward)
    }

    /// Returns the first sample after `time` that is not NaN.
    pub(crate) fn non_nan_after(&self, time: u64) -> Option<Sample> {
        let from = time.checked_add(1).filter(|from| *from <= TIME_MAX)?;
        self.find_non_nan(from..=TIME_MAX, Direction::Forward)
    }

    /// Skips whole blocks of NaNs, so without a filter it decodes only a few blocks.
    fn find_non_nan(&self, times: RangeInclusive<u64>, direction: Direction) -> Option<Sample> {
        Self { blocks: Blocks::WithNonNan, ..*self }.find(times, direction, |value| !value.is_nan())
    }
}
