//! Count-min sketches, and their connection to the node. A position is the index of a counter.
//!
//! The RDB form is the width, the depth, the total and a string with the counters.

mod change;
mod commands;

use crate::grid::{Grid, Shape};
use capstan_node_datatype::checksum::in_order;
use capstan_node_datatype::memory::Relocator;
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::{FormatError, module};
use capstan_node_datatype::{
    DataType, Descriptor, Done, Level, NoCommand, Place, Samples, SendCommand, Stored, erased,
};
use change::Change;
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
    provider: crate::PROVIDER,
    is_known_to_valkey: false,
    commands: commands::ROWS,
    samples: Samples {
        create: &["CMS.INITBYDIM <key> 20 3", "CMS.INCRBY <key> a 2 item-<n> 3"],
        create_large: &["CMS.INITBYDIM <key> 14000 5"],
        grow: "CMS.INCRBY <key> item-<n> 7 other-<n> <n>",
    },
    operations: erased::operations::<CountMin>(),
};

const COUNTER_BYTES: usize = size_of::<u32>();
type Counters = Grid<COUNTER_BYTES>;

#[derive(Debug, Clone)]
struct CountMin {
    /// A counter stops at `u32::MAX`.
    counters: Counters,
    /// The sum of all increments, which wraps around.
    total: u64,
}

impl CountMin {
    fn estimate(&self, item: &[u8]) -> u32 {
        self.counters.cells_of(item).map(|(_, counter)| u32::from_le_bytes(counter)).min().unwrap_or(0)
    }

    /// Returns the change that counts `item` another `increment` times, and the item's estimate after it.
    fn plan_increment<'a>(
        &self,
        item: &'a [u8],
        increment: u64,
        writes: &'a mut Vec<u8>,
    ) -> (Change<'a>, u32) {
        let (step, mut estimate) = (u32::try_from(increment).unwrap_or(u32::MAX), u32::MAX);
        self.counters.begin_writes(writes);
        for (index, counter) in self.counters.cells_of(item) {
            let count = u32::from_le_bytes(counter).saturating_add(step);
            Counters::push_write(writes, index, count.to_le_bytes());
            estimate = estimate.min(count);
        }
        (Change::Increment { item, increment, total: self.total.wrapping_add(increment), writes }, estimate)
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
        sketch.map_or(0, |sketch| sketch.counters.shape().cells().div_ceil(32))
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

    fn creates(change: Change<'_>) -> bool {
        matches!(change, Change::Create(_))
    }

    fn apply(mut place: Place<'_, Self>, change: Change<'_>) -> Done {
        let done = match change {
            Change::Create(shape) => {
                place.set_large(Self { counters: Grid::zeroed(shape), total: 0 });
                Some(Done::Added)
            }
            Change::Increment { total, writes, .. } => place.large_mut().and_then(|sketch| {
                sketch.counters.apply_writes(writes)?;
                Some(sketch.set_total(total, Done::Changed))
            }),
            Change::Run { start, total, run } => place.large_mut().and_then(|sketch| {
                let done = sketch.counters.apply_run(start, run)?;
                Some(sketch.set_total(total, done))
            }),
        };
        done.unwrap_or(Done::Nothing)
    }

    fn end(sketch: Option<&Self>) -> u64 {
        sketch.map_or(0, |sketch| sketch.counters.shape().cells() as u64)
    }

    fn describe(
        sketch: Option<&Self>,
        indexes: Range<u64>,
        bytes: usize,
        each: &mut dyn FnMut(Change<'_>),
    ) -> Option<u64> {
        let Self { counters, total } = sketch?;
        if indexes.start == 0 {
            each(Change::Create(counters.shape()));
        }
        counters.describe(indexes, bytes, |start, run| each(Change::Run { start, total: *total, run }))
    }

    fn write_rdb(sketch: Option<&Self>, out: &mut Vec<u8>) {
        let Some(sketch) = sketch else { return };
        sketch.counters.shape().write_rdb(out);
        module::write_unsigned(out, sketch.total);
        sketch.counters.write_rdb(out);
    }

    fn read_rdb(input: &mut Input<'_>, _: u16, mut place: Place<'_, Self>) -> Result<(), FormatError> {
        let (shape, total) = (Shape::read_rdb(input)?, module::read_unsigned(input)?);
        place.set_large(Self { counters: Grid::read_rdb(input, shape)?, total });
        Ok(())
    }

    fn commands(change: Change<'_>, key: &[u8], send: SendCommand<'_>) -> Result<(), NoCommand> {
        match change {
            Change::Create(shape) => {
                let [width, depth] = [shape.width(), shape.depth()].map(|number| number.to_string());
                send(&[b"CMS.INITBYDIM", key, width.as_bytes(), depth.as_bytes()]);
            }
            Change::Increment { item, increment, writes, .. } => {
                // Redis answers with an error once all counters of an item are full.
                if Counters::split_writes(writes).all(|(_, counter)| counter == u32::MAX.to_le_bytes()) {
                    return Err(NoCommand);
                }
                send(&[b"CMS.INCRBY", key, item, itoa::Buffer::new().format(increment).as_bytes()]);
            }
            Change::Run { .. } => return Err(NoCommand),
        }
        Ok(())
    }

    fn checksum(sketch: Option<&Self>) -> u64 {
        sketch.map_or(0, |Self { counters, total }| {
            let header = [counters.shape().width(), counters.shape().depth(), *total].map(u64::to_le_bytes);
            in_order([header.as_flattened(), counters.cells().as_flattened()])
        })
    }
}
