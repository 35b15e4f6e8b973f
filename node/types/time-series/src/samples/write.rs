//! Stores and removes samples, and moves them between the loose ends and the sealed blocks.

use super::{LOOSE_MAX, Sample, Samples, indexes_at};
use std::ops::RangeInclusive;

/// The part of a series in which a timestamp belongs.
enum Part {
    Oldest,
    Block(usize),
    Newest,
}

impl Samples {
    /// Stores `sample`, and returns the value that it replaces.
    pub(crate) fn put(&mut self, sample: Sample) -> Option<f64> {
        match self.part_of(sample.time) {
            Part::Block(index) => self.sealed.edit(index, |samples| upsert(samples, sample)),
            Part::Oldest if has_room(&self.oldest, sample.time) => upsert(&mut self.oldest, sample),
            Part::Newest if has_room(&self.newest, sample.time) => upsert(&mut self.newest, sample),
            Part::Oldest => {
                self.sealed.prepend(&merged(&std::mem::take(&mut self.oldest), &[sample]));
                None
            }
            Part::Newest => {
                self.seal_newest(&[sample]);
                None
            }
        }
    }

    /// Stores many samples, in strictly ascending order, which replace those with the same timestamps.
    pub(crate) fn put_all(&mut self, mut samples: &[Sample]) {
        while let Some(first) = samples.first() {
            let stored = match self.part_of(first.time) {
                Part::Block(index) => {
                    let last_time = self.sealed.blocks()[index].last_time;
                    let count = samples.partition_point(|sample| sample.time <= last_time);
                    self.sealed.edit(index, |old| *old = merged(old, &samples[..count]));
                    count
                }
                Part::Newest if samples.len() > LOOSE_MAX => {
                    self.seal_newest(samples);
                    samples.len()
                }
                Part::Oldest | Part::Newest => {
                    self.put(*first);
                    1
                }
            };
            samples = &samples[stored..];
        }
    }

    /// Removes the samples at `times`, and returns their number. Removing the oldest sample after each
    /// append, as retention does, takes constant time on average.
    pub(crate) fn remove(&mut self, times: RangeInclusive<u64>) -> usize {
        let Some(first) = self.first().filter(|first| !times.is_empty() && first.time <= *times.end()) else {
            return 0;
        };
        let len = self.len();
        self.oldest.drain(indexes_at(&self.oldest, &times));
        self.newest.drain(indexes_at(&self.newest, &times));
        if *times.start() > first.time {
            self.sealed.remove(&times);
        } else if self.oldest.is_empty() {
            self.sealed.remove_oldest(*times.end(), &mut self.oldest, LOOSE_MAX);
        }
        if self.newest.is_empty() {
            self.refill_newest();
        }
        len - self.len()
    }

    fn part_of(&self, time: u64) -> Part {
        let blocks = self.sealed.blocks();
        if self.newest.first().is_none_or(|first| first.time <= time) {
            return Part::Newest;
        }
        match (blocks.front(), blocks.back()) {
            (Some(first), _) if time < first.first.time => Part::Oldest,
            (_, Some(last)) if time <= last.last_time => Part::Block(self.sealed.index_of(time)),
            _ if self.oldest.last().is_some_and(|last| time <= last.time) => Part::Oldest,
            _ => Part::Newest,
        }
    }

    /// Seals the newest samples together with `added`, except for the very last one.
    fn seal_newest(&mut self, added: &[Sample]) {
        let mut samples = merged(&self.newest, added);
        self.newest.clear();
        self.newest.extend(samples.pop());
        self.sealed.append(&samples);
    }

    /// Restores the rule that the last sample is in `newest`.
    fn refill_newest(&mut self) {
        self.newest = match self.sealed.blocks().len().checked_sub(1) {
            Some(last) => {
                self.sealed.edit(last, |all| all.split_off(all.len().saturating_sub(LOOSE_MAX / 2)))
            }
            None => std::mem::take(&mut self.oldest),
        };
    }
}

/// Returns whether loose `samples` stay within their limit if one at `time` is stored.
fn has_room(samples: &[Sample], time: u64) -> bool {
    samples.len() < LOOSE_MAX || samples.binary_search_by_key(&time, |sample| sample.time).is_ok()
}

fn upsert(samples: &mut Vec<Sample>, sample: Sample) -> Option<f64> {
    let index = match samples.last() {
        Some(last) if last.time >= sample.time => samples.partition_point(|old| old.time < sample.time),
        _ => samples.len(),
    };
    if let Some(old) = samples.get_mut(index).filter(|old| old.time == sample.time) {
        return Some(std::mem::replace(&mut old.value, sample.value));
    }
    if samples.len() == samples.capacity() {
        // Small steps, because many series never have more than a few samples.
        samples.reserve_exact(4 - samples.len() % 4);
    }
    samples.insert(index, sample);
    None
}

/// Merges two ascending sequences. A sample of `new` replaces one of `old` with the same timestamp.
fn merged(mut old: &[Sample], new: &[Sample]) -> Vec<Sample> {
    let mut all = Vec::with_capacity(old.len() + new.len());
    for sample in new {
        while let Some((first, rest)) = old.split_first().filter(|(first, _)| first.time <= sample.time) {
            all.extend(Some(*first).filter(|first| first.time < sample.time));
            old = rest;
        }
        all.push(*sample);
    }
    all.extend_from_slice(old);
    all
}
