//! Count-min sketches, and their connection to the node. A position is the index of a counter.
//!
//! The RDB form is the width, the depth, the total and a string with the counters. Version 1 has the cell size
//! before that string, and is written only if the size is not the default.

mod change;
mod commands;
mod counters;

use crate::grid::Shape;
use capstan_node_datatype::checksum::in_order;
use capstan_node_datatype::memory::Relocator;
use capstan_node_datatype::rdb::Owner;
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::{FormatError, module};
use capstan_node_datatype::{
    DataType, Descriptor, Done, Level, NoCommand, Place, Provider, Samples, SendCommand, Stored, erased,
};
use change::Change;
use counters::{CellSize, Counters};
use std::ops::Range;

pub static COUNT_MIN: Descriptor = Descriptor {
    number: 10,
    ops: 112..=119,
    level: Level::SKETCHES,
    name: "CMSk-TYPE",
    plural: "count-min sketches",
    encoding: "raw",
    group: "cms",
    category: "@cms",
    provider: Provider::Module { module: crate::MODULE, writes: 0, reads: 0..=SIZED_RDB_VERSION },
    is_known_to_valkey: false,
    commands: commands::ROWS,
    samples: Samples {
        create: &["CMS.INITBYDIM <key> 20 3", "CMS.INCRBY <key> a 2 item-<n> 3"],
        create_large: &["CMS.INITBYDIM <key> 14000 5"],
        grow: "CMS.INCRBY <key> item-<n> 7 other-<n> <n>",
    },
    operations: erased::operations::<CountMin>(),
};

/// The encoding version that states the cell size.
const SIZED_RDB_VERSION: u16 = 1;

#[derive(Debug, Clone)]
struct CountMin {
    counters: Counters,
    /// The sum of all increments. It wraps around with the default cell size, and fits an i64 with any other.
    total: u64,
}

/// Returns whether a sketch with cells of `size` can have this total and these counts.
fn is_in_range(size: CellSize, total: u64, mut counts: impl Iterator<Item = u64>) -> bool {
    size == CellSize::DEFAULT || i64::try_from(total).is_ok() && counts.all(|count| count <= size.count_max())
}

impl CountMin {
    fn estimate(&self, item: &[u8]) -> u64 {
        self.counters.counts_of(item).map(|(_, count)| count).min().unwrap_or(0)
    }

    fn has_default_cells(&self) -> bool {
        self.counters.size() == CellSize::DEFAULT
    }

    /// Returns the change that counts `item` another `increment` times, and the item's estimate after it.
    ///
    /// A counter of the default size stops at its maximum. With any other size, an overflow gives `None`.
    fn plan_increment<'a>(
        &self,
        item: &'a [u8],
        increment: u64,
        writes: &'a mut Vec<u8>,
    ) -> Option<(Change<'a>, u64)> {
        let (size, total) = (self.counters.size(), self.total.wrapping_add(increment));
        let (mut estimate, mut highest) = (size.count_max(), 0);
        writes.clear();
        writes.reserve(self.counters.layout().shape.depth() as usize * size.write_bytes());
        for (index, count) in self.counters.counts_of(item) {
            let count = count.saturating_add(increment);
            writes.extend_from_slice(&index.to_le_bytes());
            size.push(writes, count.min(size.count_max()));
            (estimate, highest) = (estimate.min(count), highest.max(count));
        }
        let change = Change::Increment { size, item, increment, total, writes };
        is_in_range(size, total, std::iter::once(highest)).then_some((change, estimate))
    }

    /// Stores the total that goes with a change to the counters, which had the result `done`.
    fn set_total(&mut self, total: u64, done: Done) -> Done {
        if std::mem::replace(&mut self.total, total) == total { done } else { Done::Changed }
    }
}

impl DataType for CountMin {
    const DESCRIPTOR: &'static Descriptor = &COUNT_MIN;
    type View<'a> = Option<&'a Self>;
    type Change<'a> = Change<'a>;

    fn view(stored: Stored<'_, Self>) -> Option<&Self> {
        stored.large()
    }

    fn is_empty(sketch: Option<&Self>) -> bool {
        sketch.is_none()
    }

    fn len(sketch: Option<&Self>) -> usize {
        sketch.map_or(0, |sketch| sketch.counters.as_bytes().len().div_ceil(128))
    }

    fn level(sketch: Option<&Self>) -> Level {
        if sketch.is_none_or(Self::has_default_cells) { Level::SKETCHES } else { Level::SKETCH_CELL_SIZES }
    }

    fn level_of_op(op: u8) -> Level {
        if op < change::SIZED_CREATE { Level::SKETCHES } else { Level::SKETCH_CELL_SIZES }
    }

    fn rdb_version(sketch: Option<&Self>) -> Option<u16> {
        (!sketch?.has_default_cells()).then_some(SIZED_RDB_VERSION)
    }

    fn memory(&self) -> usize {
        self.counters.memory()
    }

    fn relocate(&mut self, _: u64, relocator: &mut dyn Relocator) -> Option<u64> {
        self.counters.relocate(relocator);
        None
    }

    fn encode(change: Change<'_>, out: &mut Vec<u8>) -> u8 {
        change.encode(out)
    }

    fn decode(op: u8, bytes: &[u8]) -> Option<Change<'_>> {
        Change::decode(op, bytes)
    }

    fn is_valid(change: Change<'_>) -> bool {
        match change {
            Change::Create(_) => true,
            Change::Increment { size, total, writes, .. } => {
                is_in_range(size, total, size.written_counts(writes))
            }
            Change::Run { size, total, run, .. } => is_in_range(size, total, size.counts(run)),
        }
    }

    fn creates(change: Change<'_>) -> bool {
        matches!(change, Change::Create(_))
    }

    fn apply(mut place: Place<'_, Self>, change: Change<'_>) -> Done {
        let done = match change {
            Change::Create(layout) => Counters::zeroed(layout).map(|counters| {
                place.set_large(Self { counters, total: 0 });
                Done::Added
            }),
            Change::Increment { size, total, writes, .. } => {
                place.large_mut().filter(|sketch| sketch.counters.size() == size).and_then(|sketch| {
                    sketch.counters.apply_writes(writes)?;
                    Some(sketch.set_total(total, Done::Changed))
                })
            }
            Change::Run { size, start, total, run } => {
                place.large_mut().filter(|sketch| sketch.counters.size() == size).and_then(|sketch| {
                    let done = sketch.counters.apply_run(start, run)?;
                    Some(sketch.set_total(total, done))
                })
            }
        };
        done.unwrap_or(Done::Nothing)
    }

    fn end(sketch: Option<&Self>) -> u64 {
        sketch.map_or(0, |sketch| sketch.counters.layout().shape.cells() as u64)
    }

    fn describe(
        sketch: Option<&Self>,
        indexes: Range<u64>,
        bytes: usize,
        each: &mut dyn FnMut(Change<'_>),
    ) -> Option<u64> {
        let Self { counters, total } = sketch?;
        if indexes.start == 0 {
            each(Change::Create(counters.layout()));
        }
        let size = counters.size();
        counters.describe(indexes, bytes, |start, run| each(Change::Run { size, start, total: *total, run }))
    }

    fn write_rdb(sketch: Option<&Self>, _: Owner<'_>, out: &mut Vec<u8>) {
        let Some(sketch) = sketch else { return };
        sketch.counters.layout().shape.write_rdb(out);
        module::write_unsigned(out, sketch.total);
        if !sketch.has_default_cells() {
            module::write_unsigned(out, sketch.counters.size() as u64);
        }
        module::write_text(out, sketch.counters.as_bytes());
    }

    fn read_rdb(input: &mut Input<'_>, version: u16, mut place: Place<'_, Self>) -> Result<(), FormatError> {
        let (shape, total) = (Shape::read_rdb(input)?, module::read_unsigned(input)?);
        let size = if version < SIZED_RDB_VERSION {
            CellSize::DEFAULT
        } else {
            CellSize::new(module::read_unsigned(input)?)
                .ok_or(FormatError::Corrupt("a sketch's cell size is not 1, 2, 4 or 8"))?
        };
        let counters = Counters::read_rdb(input, shape, size)?;
        if !is_in_range(size, total, size.counts(counters.as_bytes())) {
            return Err(FormatError::Corrupt("a sketch has a count above 2^63 - 1"));
        }
        place.set_large(Self { counters, total });
        Ok(())
    }

    fn commands(change: Change<'_>, key: &[u8], send: SendCommand<'_>) -> Result<(), NoCommand> {
        match change {
            Change::Create(layout) => {
                let numbers = [layout.shape.width(), layout.shape.depth(), layout.size as u64];
                let [width, depth, size] = numbers.map(|number| number.to_string());
                let words: [&[u8]; 6] = [
                    b"CMS.INITBYDIM",
                    key,
                    width.as_bytes(),
                    depth.as_bytes(),
                    b"CELL_SIZE",
                    size.as_bytes(),
                ];
                send(if layout.size == CellSize::DEFAULT { &words[..4] } else { &words });
            }
            Change::Increment { size, item, increment, writes, .. } => {
                // Redis answers with an error once all counters of an item are full, and from 8.12 if one overflows.
                if size == CellSize::DEFAULT
                    && size.written_counts(writes).any(|count| count == size.count_max())
                {
                    return Err(NoCommand);
                }
                send(&[b"CMS.INCRBY", key, item, itoa::Buffer::new().format(increment).as_bytes()]);
            }
            Change::Run { .. } => return Err(NoCommand),
        }
        Ok(())
    }

    fn checksum(sketch: Option<&Self>) -> u64 {
        // The cell size follows from the dimensions and the length of the counters.
        sketch.map_or(0, |Self { counters, total }| {
            let shape = counters.layout().shape;
            let header = [shape.width(), shape.depth(), *total].map(u64::to_le_bytes);
            in_order([header.as_flattened(), counters.as_bytes()])
        })
    }
}
