//! The items of an expanded container, in short runs.
//!
//! Invariant: a run either has one item, or is packed and within [`RUN_ITEMS_MAX`] and [`RUN_BYTES_MAX`].

use super::{Part, fit_capacity, needs_expansion};
use crate::change::Action;
use crate::location::Location;
use crate::packed;
use crate::value::Json;
use capstan_node_datatype::memory::{Relocator, allocation_size};
use std::ops::{ControlFlow, Range};

/// The maximum number of items in a run, which are skipped one by one to reach the last.
const RUN_ITEMS_MAX: usize = if cfg!(test) { 5 } else { 32 };
/// The maximum size of a run with several items. Skipping an item costs a cache miss.
const RUN_BYTES_MAX: usize = if cfg!(test) { 64 } else { 768 };
/// The number of runs on each side of a guess that are searched first.
const GUESS_MARGIN: usize = if cfg!(test) { 1 } else { 4 };

#[derive(Debug, Clone)]
struct Run {
    /// The index of the run's first item.
    start: usize,
    part: Part,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Sequence {
    runs: Vec<Run>,
    len: usize,
    /// The sum of the runs' packed sizes.
    size: usize,
    /// The sum of the runs' memory.
    parts_memory: usize,
}

/// An iterator over the items of a container.
#[derive(Debug, Clone)]
pub(crate) struct Items<'a> {
    /// The rest of the current run.
    packed: &'a [u8],
    runs: &'a [Run],
}

impl<'a> Items<'a> {
    #[inline]
    pub(crate) const fn of_packed(packed: &'a [u8]) -> Self {
        Self { packed, runs: &[] }
    }
}

impl<'a> Iterator for Items<'a> {
    type Item = Json<'a>;

    #[inline]
    fn next(&mut self) -> Option<Json<'a>> {
        if self.packed.is_empty() {
            match &self.runs.split_off_first()?.part {
                Part::Packed(values) => self.packed = values,
                Part::Expanded(container) => return Some(Json::Expanded(container)),
            }
        }
        self.packed.split_off(..packed::size(self.packed)).map(Json::Packed)
    }
}

/// Groups items into new runs.
#[derive(Debug, Default)]
pub(super) struct RunWriter {
    runs: Vec<Run>,
    /// The items of the unfinished run, which has `next - start` of them.
    pending: Vec<u8>,
    start: usize,
    next: usize,
}

impl RunWriter {
    /// Adds each of the packed `values`.
    pub(super) fn extend(&mut self, values: &[u8]) {
        self.pending.reserve(values.len().min(RUN_BYTES_MAX).saturating_sub(self.pending.len()));
        packed::values(values).for_each(|value| self.push(Json::Packed(value)));
    }

    /// Adds the one value of `part`, without copying it if it is large.
    pub(super) fn push_part(&mut self, part: Part) {
        match &part {
            Part::Packed(value) if value.len() <= RUN_BYTES_MAX => self.extend(value),
            _ => self.push_alone(part),
        }
    }

    fn push(&mut self, item: Json<'_>) {
        match item {
            Json::Packed(value) if value.len() <= RUN_BYTES_MAX => {
                if self.next - self.start == RUN_ITEMS_MAX || self.pending.len() + value.len() > RUN_BYTES_MAX
                {
                    self.finish_run();
                }
                self.pending.extend_from_slice(value);
                self.next += 1;
            }
            _ => self.push_alone(Part::new(item)),
        }
    }

    fn push_alone(&mut self, part: Part) {
        self.finish_run();
        self.runs.push(Run { start: self.start, part });
        self.next += 1;
        self.start = self.next;
    }

    fn finish_run(&mut self) {
        if !self.pending.is_empty() {
            self.runs.push(Run { start: self.start, part: Part::copy_of(&self.pending) });
            self.pending.clear();
            self.start = self.next;
        }
    }
}

impl Sequence {
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// Returns the size of all items in packed form.
    pub(super) const fn size(&self) -> usize {
        self.size
    }

    pub(super) fn memory(&self) -> usize {
        self.parts_memory + allocation_size(size_of_val(self.runs.as_slice()))
    }

    /// Returns the index of the run that holds `item`, or the number of runs if there is no such item.
    #[inline]
    fn run_of(&self, item: usize) -> usize {
        if item >= self.len {
            return self.runs.len();
        }
        // If the items have similar sizes, the run is near this guess. That saves most cache misses.
        let guess = item * self.runs.len() / self.len;
        let mut near = guess.saturating_sub(GUESS_MARGIN)..self.runs.len().min(guess + GUESS_MARGIN);
        if self.start_of(near.start) > item || self.start_of(near.end) <= item {
            near = 0..self.runs.len();
        }
        near.start + self.runs[near].partition_point(|run| run.start <= item) - 1
    }

    fn start_of(&self, run: usize) -> usize {
        self.runs.get(run).map_or(self.len, |run| run.start)
    }

    fn items_in(&self, run: usize) -> usize {
        self.start_of(run + 1) - self.start_of(run)
    }

    #[inline]
    pub(super) fn items_from(&self, first: usize) -> Items<'_> {
        match &self.runs[self.run_of(first)..] {
            [Run { start, part: Part::Packed(values) }, runs @ ..] => {
                Items { packed: &values[packed::size_of_first(values, first - start)..], runs }
            }
            runs => Items { packed: &[], runs },
        }
    }

    /// Replaces the items in `range` with those that `fill` adds.
    pub(super) fn splice(&mut self, range: Range<usize>, fill: impl FnOnce(&mut RunWriter)) {
        let mut runs = self.run_of(range.start)..self.runs.partition_point(|run| run.start < range.end);
        // Short neighbours are rewritten too, or repeated changes would leave a run for each item.
        if runs.start > 0 && self.is_short(runs.start - 1) {
            runs.start -= 1;
        }
        if runs.end < self.runs.len() && self.is_short(runs.end) {
            runs.end += 1;
        }
        let (start, end) = (self.start_of(runs.start), self.start_of(runs.end));
        let mut writer = RunWriter { start, next: start, ..RunWriter::default() };
        self.items_from(start).take(range.start - start).for_each(|item| writer.push(item));
        fill(&mut writer);
        self.items_from(range.end).take(end - range.end).for_each(|item| writer.push(item));
        self.replace_runs(runs, writer);
    }

    fn is_short(&self, run: usize) -> bool {
        self.items_in(run) <= RUN_ITEMS_MAX / 2
            && matches!(&self.runs[run].part, Part::Packed(values) if values.len() <= RUN_BYTES_MAX / 2)
    }

    fn replace_runs(&mut self, range: Range<usize>, mut writer: RunWriter) {
        writer.finish_run();
        let (old_end, new_end) = (self.start_of(range.end), writer.next);
        if new_end != old_end {
            self.runs[range.end..].iter_mut().for_each(|run| run.start = run.start - old_end + new_end);
            self.len = self.len - old_end + new_end;
        }
        for run in &writer.runs {
            self.size += run.part.size();
            self.parts_memory += run.part.memory();
        }
        let count = self.runs.len() - range.len() + writer.runs.len();
        let capacity = allocation_size(count * size_of::<Run>()) / size_of::<Run>();
        if count > self.runs.capacity() {
            self.runs.reserve_exact(capacity - self.runs.len());
        }
        for run in self.runs.splice(range, writer.runs) {
            self.size -= run.part.size();
            self.parts_memory -= run.part.memory();
        }
        fit_capacity(&mut self.runs);
    }

    /// Calls `change` on the part of a run, and keeps the sums right.
    fn change_part<R>(&mut self, run: usize, change: impl FnOnce(&mut Part) -> R) -> R {
        let part = &mut self.runs[run].part;
        let (size, memory) = (part.size(), part.memory());
        let result = change(part);
        self.size = self.size - size + part.size();
        self.parts_memory = self.parts_memory - memory + part.memory();
        result
    }

    /// Removes the last item and returns it, without copying it if it is large.
    pub(super) fn pop(&mut self) -> Option<Part> {
        let (item, run) = (self.len.checked_sub(1)?, self.runs.len() - 1);
        let part = if self.items_in(run) == 1 {
            self.change_part(run, |part| std::mem::replace(part, Part::Packed(Vec::new())))
        } else {
            Part::new(self.items_from(item).next()?)
        };
        self.splice(item..item + 1, |_| ());
        Some(part)
    }

    /// Applies `action` at `location` within `item`, which must exist.
    pub(super) fn edit(&mut self, item: usize, location: Location<'_>, action: Action<'_>) -> Option<()> {
        let run = self.run_of(item);
        let start = self.start_of(run);
        self.change_part(run, |part| part.edit(item - start, location, action))?;
        if let Part::Packed(values) = &self.runs[run].part
            && values.len() > RUN_BYTES_MAX
            && (self.items_in(run) > 1 || needs_expansion(values))
        {
            let mut writer = RunWriter { start, next: start, ..RunWriter::default() };
            writer.extend(values);
            self.replace_runs(run..run + 1, writer);
        }
        Some(())
    }

    pub(super) fn for_each_piece(&self, each: &mut dyn FnMut(&[u8])) {
        for run in &self.runs {
            match &run.part {
                Part::Packed(values) => each(values),
                Part::Expanded(container) => container.for_each_piece(each),
            }
        }
    }

    /// Relocates the list of runs.
    pub(super) fn relocate_list(&mut self, relocator: &mut dyn Relocator) {
        relocator.visit_vec(&mut self.runs);
    }

    /// See [`Part::relocate`].
    pub(super) fn relocate_runs(
        &mut self,
        mut offset: usize,
        from: usize,
        relocator: &mut dyn Relocator,
    ) -> ControlFlow<usize> {
        for run in &mut self.runs {
            let end = offset + run.part.size();
            if end > from {
                run.part.relocate(offset, from, relocator)?;
            }
            offset = end;
        }
        ControlFlow::Continue(())
    }
}

#[cfg(test)]
impl Sequence {
    /// Checks the invariant of the runs, and the sums.
    pub(super) fn assert_sound(&self) {
        for (index, run) in self.runs.iter().enumerate() {
            match &run.part {
                Part::Packed(values) => {
                    let count = packed::values(values).count();
                    assert!(count == self.items_in(index) && (1..=RUN_ITEMS_MAX).contains(&count));
                    assert!(values.len() <= RUN_BYTES_MAX || count == 1 && !needs_expansion(values));
                    assert!(values.capacity() <= run.part.memory());
                }
                Part::Expanded(container) => {
                    assert_eq!(self.items_in(index), 1);
                    container.assert_sound();
                }
            }
        }
        assert_eq!(self.size, self.runs.iter().map(|run| run.part.size()).sum::<usize>());
        assert_eq!(self.parts_memory, self.runs.iter().map(|run| run.part.memory()).sum::<usize>());
    }
}
