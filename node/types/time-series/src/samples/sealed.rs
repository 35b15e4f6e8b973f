//! The sealed blocks of a series, in ascending order, and the rules by which they are merged and split.

use super::Sample;
use super::block::{BLOCK_MAX, Block, Buffer, FULL_MIN};
use crate::rdb::chunks::Encoding;
use capstan_node_datatype::memory::{Relocator, allocation_size};
use std::collections::VecDeque;
use std::ops::{Range, RangeInclusive};

/// If a deletion leaves fewer samples in a block, they join a neighbour.
const REMAINDER_MIN: usize = BLOCK_MAX / 2;

#[derive(Debug, Clone, Default)]
pub(super) struct Sealed {
    blocks: VecDeque<Block>,
    /// The sums of the samples and of the allocated bytes of `blocks`.
    len: usize,
    block_bytes: usize,
    encoding: Encoding,
}

impl Sealed {
    pub(super) fn new(encoding: Encoding) -> Self {
        Self { encoding, ..Self::default() }
    }

    pub(super) fn blocks(&self) -> &VecDeque<Block> {
        &self.blocks
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn memory(&self) -> usize {
        self.block_bytes + allocation_size(self.blocks.capacity() * size_of::<Block>())
    }

    /// Returns the index of the first block that ends at or after `time`.
    pub(super) fn index_of(&self, time: u64) -> usize {
        self.blocks.partition_point(|block| block.last_time < time)
    }

    /// Returns the indexes of the blocks whose bounds overlap `times`. That range must not be empty.
    pub(super) fn overlapping(&self, times: &RangeInclusive<u64>) -> Range<usize> {
        self.index_of(*times.start())..self.blocks.partition_point(|block| block.first.time <= *times.end())
    }

    /// Adds samples that are newer than all others.
    ///
    /// The last blocks merge like the digits of a binary counter until they fill a block. So a sample is
    /// encoded only a few times, and a series has only a few small blocks.
    pub(super) fn append(&mut self, samples: &[Sample]) {
        let end = self.blocks.len();
        let (mut start, mut total, mut is_carrying) = (end, samples.len(), true);
        for (index, block) in self.blocks.iter().enumerate().rev().take_while(|(_, b)| b.len() < FULL_MIN) {
            is_carrying &= block.len() <= total;
            total += block.len();
            if is_carrying || total >= BLOCK_MAX {
                start = index;
            }
            if total >= BLOCK_MAX {
                break;
            }
        }
        let mut merged = self.take(start..end);
        merged.extend_from_slice(samples);
        let mut rest = merged.as_slice();
        while !rest.is_empty() {
            let block = match rest.first_chunk() {
                Some(full) => Block::fitted(full, self.encoding),
                None => Block::new(rest, self.encoding),
            };
            rest = &rest[block.len()..];
            self.insert(self.blocks.len(), block);
        }
    }

    /// Adds samples that are older than all others.
    pub(super) fn prepend(&mut self, samples: &[Sample]) {
        let newer = self.take(0..self.blocks.len().min(1));
        self.insert_evenly(0, &[samples, &newer].concat());
    }

    /// Lets `change` edit the samples of a block, and seals them again. They must stay between the
    /// neighbours.
    pub(super) fn edit<T>(&mut self, index: usize, change: impl FnOnce(&mut Vec<Sample>) -> T) -> T {
        let mut samples = self.blocks[index].to_vec();
        let result = change(&mut samples);
        // Replacing a block in place spares moving all the others twice.
        if (1..=BLOCK_MAX).contains(&samples.len()) {
            let new = Block::new(&samples, self.encoding);
            let old = &mut self.blocks[index];
            self.len = self.len - old.len() + new.len();
            self.block_bytes = self.block_bytes - old.memory() + new.memory();
            *old = new;
        } else {
            self.discard(index..index + 1);
            self.insert_evenly(index, &samples);
        }
        result
    }

    /// Removes the samples at `times`. That range must not be empty.
    pub(super) fn remove(&mut self, times: &RangeInclusive<u64>) {
        let Range { mut start, mut end } = self.overlapping(times);
        if start == end {
            return;
        }
        let outside = |sample: &Sample| !times.contains(&sample.time);
        if end - start == 1 && !self.blocks[start].is_within(times) {
            self.edit(start, |samples| samples.retain(outside));
            if self.blocks[start].len() >= REMAINDER_MIN {
                return;
            }
        }
        let edges = self.blocks.range(start..end).filter(|block| !block.is_within(times));
        let mut kept = Vec::from_iter(edges.flat_map(Block::to_vec).filter(outside));
        if (1..REMAINDER_MIN).contains(&kept.len()) {
            if start > 0 {
                start -= 1;
                kept.splice(..0, self.blocks[start].to_vec());
            } else if let Some(next) = self.blocks.get(end) {
                end += 1;
                kept.extend(next.to_vec());
            }
        }
        self.discard(start..end);
        self.insert_evenly(start, &kept);
    }

    /// Removes the samples up to and including `time`, without encoding anything. If that cuts a block, up to
    /// `moved_max` of its next samples move to `moved`, where removing them needs no decoding either.
    pub(super) fn remove_oldest(&mut self, time: u64, moved: &mut Vec<Sample>, moved_max: usize) {
        self.discard(0..self.blocks.partition_point(|block| block.last_time <= time));
        let Some(block) = self.blocks.front_mut().filter(|block| block.first.time <= time) else { return };
        let mut buffer = Buffer::new();
        let mut kept = block.decode(&mut buffer).within(&(time + 1..=u64::MAX)).samples();
        moved.reserve_exact(kept.len().min(moved_max));
        moved.extend(kept.by_ref().take(moved_max));
        let len = kept.len();
        match kept.next() {
            Some(first) => {
                self.len -= block.len() - len;
                block.start_at(first, len);
            }
            None => self.discard(0..1),
        }
    }

    /// See [`capstan_node_datatype::DataType::relocate`]. A position is the index of a block.
    pub(super) fn relocate(&mut self, from: u64, relocator: &mut dyn Relocator) -> Option<u64> {
        if from == 0 {
            let mut blocks = Vec::from(std::mem::take(&mut self.blocks));
            relocator.visit_vec(&mut blocks);
            self.blocks = blocks.into();
        }
        for (index, block) in self.blocks.iter_mut().enumerate().skip(from as usize) {
            if index as u64 > from && !relocator.has_budget() {
                return Some(index as u64);
            }
            block.relocate(relocator);
        }
        None
    }

    /// Removes blocks, and returns their samples.
    fn take(&mut self, indexes: Range<usize>) -> Vec<Sample> {
        let (mut samples, mut buffer) = (Vec::with_capacity(BLOCK_MAX), None);
        for block in self.blocks.range(indexes.clone()) {
            samples.extend(block.decode(buffer.get_or_insert_with(Buffer::new)).samples());
        }
        self.discard(indexes);
        samples
    }

    fn discard(&mut self, indexes: Range<usize>) {
        for block in self.blocks.drain(indexes) {
            self.len -= block.len();
            self.block_bytes -= block.memory();
        }
        if self.blocks.capacity() > 4 * (self.blocks.len() + 2) {
            self.blocks.shrink_to_fit();
        }
    }

    /// Inserts `samples` as the fewest blocks that hold them, of about equal length.
    fn insert_evenly(&mut self, index: usize, samples: &[Sample]) {
        let count = samples.len().div_ceil(BLOCK_MAX);
        let bound = |part: usize| part * samples.len() / count;
        for part in 0..count {
            self.insert(index + part, Block::new(&samples[bound(part)..bound(part + 1)], self.encoding));
        }
    }

    fn insert(&mut self, index: usize, block: Block) {
        if self.blocks.len() == self.blocks.capacity() {
            // Grows by one size class, since doubling would cost well-compressed series much of their saving.
            let bytes = allocation_size((self.blocks.len() + 1) * size_of::<Block>());
            self.blocks.reserve_exact(bytes / size_of::<Block>() - self.blocks.len());
        }
        self.len += block.len();
        self.block_bytes += block.memory();
        self.blocks.insert(index, block);
    }
}
