//! Finds, counts and scans samples.

use super::block::{Block, Buffer};
use super::{Direction, LOOSE_MAX, Run, Sample, Samples, indexes_at};
use std::ops::{ControlFlow, RangeInclusive};

type Visitor<'a> = dyn FnMut(Run<'_>) -> ControlFlow<()> + 'a;

/// The sealed blocks that a scan decodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Blocks {
    All,
    /// Skips the blocks that have only NaNs. The scan still passes on the NaNs of other blocks, and those outside of blocks.
    WithNonNan,
}

impl Samples {
    /// Returns the newest timestamp before `time`. Decodes at most one block, and only if `time` lies within it.
    pub(crate) fn time_before(&self, time: u64) -> Option<u64> {
        self.first().filter(|first| first.time < time)?;
        let loose = |samples: &[Sample]| Some(samples.iter().take_while(|it| it.time < time).last()?.time);
        let blocks = self.sealed.blocks();
        if blocks.front().is_none_or(|block| time <= block.first.time) {
            return loose(&self.newest).or_else(|| loose(&self.oldest));
        }
        loose(&self.newest).or_else(|| {
            let block = blocks.range(self.sealed.overlapping(&(0..=time - 1))).next_back()?;
            if block.last_time < time {
                return Some(block.last_time);
            }
            block.decode(&mut Buffer::new()).within(&(0..=time - 1)).times.last().copied()
        })
    }

    /// Returns whether a sample at one of `times` may belong in a sealed block, which storing it would encode again.
    pub(crate) fn reaches_sealed(&self, times: &RangeInclusive<u64>) -> bool {
        let blocks = self.sealed.blocks();
        blocks
            .front()
            .zip(blocks.back())
            .is_some_and(|(first, last)| *times.start() <= last.last_time && first.first.time <= *times.end())
    }

    pub(crate) fn get(&self, time: u64) -> Option<f64> {
        let last = self.last()?;
        if time >= last.time {
            return (time == last.time).then_some(last.value);
        }
        let mut found = None;
        self.scan(time..=time, Direction::Forward, &mut |run| {
            found = run.values.first().copied();
            ControlFlow::Break(())
        });
        found
    }

    /// Returns the number of samples at `times`. Decodes at most two blocks.
    pub(crate) fn count(&self, times: RangeInclusive<u64>) -> usize {
        self.count_with(&times, |block| block.decode(&mut Buffer::new()).within(&times).times.len())
    }

    /// Returns an upper bound of [`Self::count`], without decoding anything.
    pub(crate) fn count_max(&self, times: RangeInclusive<u64>) -> usize {
        self.count_with(&times, |block| block.len())
    }

    /// Counts the samples at `times`, and asks `count_part` about a block that reaches beyond them.
    fn count_with(&self, times: &RangeInclusive<u64>, count_part: impl Fn(&Block) -> usize) -> usize {
        if times.is_empty() {
            return 0;
        }
        let (blocks, indexes) = (self.sealed.blocks(), self.sealed.overlapping(times));
        let count = |block: &Block| if block.is_within(times) { block.len() } else { count_part(block) };
        let sealed = if indexes.len() > blocks.len() / 2 + 1 {
            // Subtracting the other blocks is quicker, above all for a whole series.
            let others = blocks.range(..=indexes.start).chain(blocks.range(indexes.end - 1..));
            let inner = self.sealed.len() - others.map(|block| block.len()).sum::<usize>();
            count(&blocks[indexes.start]) + inner + count(&blocks[indexes.end - 1])
        } else {
            blocks.range(indexes).map(count).sum()
        };
        indexes_at(&self.oldest, times).len() + sealed + indexes_at(&self.newest, times).len()
    }

    /// Calls `each` with the samples at `times`. The runs come in `direction`, and each is in ascending
    /// order.
    pub(crate) fn scan(&self, times: RangeInclusive<u64>, direction: Direction, each: &mut Visitor<'_>) {
        self.scan_in(Blocks::All, times, direction, each);
    }

    /// Like [`Self::scan`], but may skip blocks.
    pub(crate) fn scan_in(
        &self,
        wanted: Blocks,
        times: RangeInclusive<u64>,
        direction: Direction,
        each: &mut Visitor<'_>,
    ) {
        let (before, after) = match direction {
            Direction::Forward => (&self.oldest, &self.newest),
            Direction::Backward => (&self.newest, &self.oldest),
        };
        if !times.is_empty()
            && scan_loose(before, &times, each).is_continue()
            && self.scan_sealed(wanted, &times, direction, each).is_continue()
        {
            _ = scan_loose(after, &times, each);
        }
    }

    fn scan_sealed(
        &self,
        wanted: Blocks,
        times: &RangeInclusive<u64>,
        direction: Direction,
        each: &mut Visitor<'_>,
    ) -> ControlFlow<()> {
        let blocks = self.sealed.blocks().range(self.sealed.overlapping(times));
        if blocks.len() == 0 {
            return ControlFlow::Continue(());
        }
        let mut blocks = blocks.filter(|block| wanted == Blocks::All || block.may_have_non_nan);
        let mut buffer = Buffer::new();
        let visit = |block: &Block| {
            let run = block.decode(&mut buffer);
            let run = if block.is_within(times) { run } else { run.within(times) };
            if run.times.is_empty() { ControlFlow::Continue(()) } else { each(run) }
        };
        match direction {
            Direction::Forward => blocks.try_for_each(visit),
            Direction::Backward => blocks.rev().try_for_each(visit),
        }
    }
}

fn scan_loose(samples: &[Sample], times: &RangeInclusive<u64>, each: &mut Visitor<'_>) -> ControlFlow<()> {
    let samples = &samples[indexes_at(samples, times)];
    if samples.is_empty() {
        return ControlFlow::Continue(());
    }
    let (mut times, mut values) = ([0; LOOSE_MAX], [0.0; LOOSE_MAX]);
    for ((time, value), sample) in times.iter_mut().zip(&mut values).zip(samples) {
        (*time, *value) = (sample.time, sample.value);
    }
    each(Run { times: &times, values: &values }.slice(0..samples.len()))
}
