//! Records what the clients have written, and judges what they read. Pure.
//!
//! Each number is pushed once, and the book knows the number that it was pushed after. So a list is a state that
//! a source had exactly if each of its numbers follows its recorded predecessor.

use std::collections::BTreeMap;

/// A transaction that was executed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Write {
    pub(super) tag: usize,
    pub(super) number: u64,
    pub(super) side: usize,
    pub(super) generation: u64,
}

#[derive(Debug, Default)]
pub(super) struct Book {
    pub(super) is_strict: bool,
    /// The last number that was given out.
    pub(super) serial: u64,
    /// For each number, its tag and its predecessor, which is 0 at the head of a list.
    predecessors: BTreeMap<u64, (usize, u64)>,
    /// For each tag, the highest acknowledged number.
    pub(super) acknowledged: BTreeMap<usize, u64>,
    /// For each tag, a number that it had before the pairing.
    pub(super) before_pairing: BTreeMap<usize, u64>,
    /// The side that has lost the data of a shard, until it has a new copy.
    pub(super) emptied_side: Option<usize>,
    /// The newest generation with a write, and the side that executed it.
    writer: (u64, usize),
    /// The generation of the last forced promotion. Writes of earlier ones may continue, and may be lost.
    forced_generation: u64,
}

impl Book {
    /// Judges the two lists of `tag`, which were read on `side` at one instant.
    pub(super) fn read(&self, side: usize, tag: usize, first: &[u64], second: &[u64]) -> Result<(), String> {
        if first != second {
            return Err(format!("state: the lists of one transaction differ: {first:?} and {second:?}"));
        }
        let mut previous = 0;
        for number in first {
            let recorded = self.predecessors.get(number);
            if recorded != Some(&(tag, previous)) {
                return Err(format!(
                    "state: {number} follows {previous}, but its tag and predecessor were {recorded:?}: {first:?}"
                ));
            }
            previous = *number;
        }
        match self.before_pairing.get(&tag).filter(|_| self.emptied_side != Some(side)) {
            Some(old) if !first.contains(old) => Err(format!("partial: {old} is missing in {first:?}")),
            _ => Ok(()),
        }
    }

    /// Records and judges a write, which has found the list `before`.
    pub(super) fn wrote(&mut self, write: Write, before: &[u64]) -> Result<(), String> {
        self.predecessors.insert(write.number, (write.tag, before.last().copied().unwrap_or(0)));
        if write.generation < self.forced_generation {
            return Ok(());
        }
        let (generation, side) = self.writer;
        if write.generation < generation || (write.generation == generation && write.side != side) {
            return Err(format!("two sources: {write:?} after side {side} wrote in generation {generation}"));
        }
        self.writer = (write.generation, write.side);
        self.check_kept(write.tag, before)
    }

    /// Checks that the source's `list` has every write that it must keep.
    pub(super) fn check_kept(&self, tag: usize, list: &[u64]) -> Result<(), String> {
        match self.acknowledged.get(&tag) {
            Some(number) if self.is_strict && !list.contains(number) => {
                Err(format!("lost: {number} was acknowledged, and is missing in {list:?}"))
            }
            _ => Ok(()),
        }
    }

    /// Records that the reply to `write` was sent. A late reply must be for a write that later ones have found.
    pub(super) fn acknowledge(&mut self, write: Write) -> Result<(), String> {
        if write.generation < self.forced_generation {
            return Ok(());
        }
        let highest = self.acknowledged.entry(write.tag).or_default();
        *highest = write.number.max(*highest);
        let of_tag = self.predecessors.iter().rev().find(|(_, (tag, _))| *tag == write.tag);
        let mut number = of_tag.map_or(0, |(number, _)| *number);
        // The old source of a forced promotion may have written last.
        if !self.is_strict || self.forced_generation == write.generation {
            return Ok(());
        }
        while number > write.number {
            number = self.predecessors.get(&number).map_or(0, |(_, previous)| *previous);
        }
        if number == write.number { Ok(()) } else { Err(format!("lost: {write:?} is acknowledged too late")) }
    }

    /// Records that the standby is about to be promoted by force into `generation`.
    pub(super) fn force(&mut self, generation: u64) {
        self.forced_generation = generation;
        self.acknowledged.clear();
    }
}

#[test]
fn torn_repeated_empty_and_lost_lists_and_a_second_source_are_noticed() {
    let write = |number, side, generation| Write { tag: 0, number, side, generation };
    let sign =
        |result: Result<(), String>| result.err().and_then(|why| Some(why.split_once(':')?.0.to_owned()));
    let mut book = Book { is_strict: true, before_pairing: [(0, 1)].into(), ..Book::default() };
    assert_eq!(book.wrote(write(1, 0, 1), &[]), Ok(()));
    assert_eq!(book.wrote(write(2, 0, 1), &[1]), Ok(()));
    assert_eq!(book.acknowledge(write(2, 0, 1)), Ok(()));
    assert_eq!(book.read(0, 0, &[1], &[1]), Ok(()));
    assert_eq!(sign(book.read(0, 0, &[1, 2], &[1])).as_deref(), Some("state"));
    assert_eq!(sign(book.read(0, 0, &[1, 2, 2], &[1, 2, 2])).as_deref(), Some("state"));
    assert_eq!(sign(book.read(0, 0, &[], &[])).as_deref(), Some("partial"));
    assert_eq!(sign(book.wrote(write(3, 1, 2), &[1])).as_deref(), Some("lost"));
    assert_eq!(sign(book.wrote(write(4, 0, 1), &[1, 2])).as_deref(), Some("two sources"));
    book.force(3);
    assert_eq!(book.wrote(write(5, 0, 3), &[1]), Ok(()));
}
