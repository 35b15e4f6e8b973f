//! Top-k sketches, and their connection to the node.
//!
//! A position is the index of a bucket. The first part of a copy also holds the whole heap, so a change to
//! the heap can depend on its other entries.

mod change;
mod commands;
mod heap;
mod rdb;
mod sketch;

use capstan_node_datatype::checksum::in_order;
use capstan_node_datatype::memory::Relocator;
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::{FormatError, Owner};
use capstan_node_datatype::{
    DataType, Descriptor, Done, Level, NoCommand, Place, Samples, SendCommand, Stored, erased,
};
use change::{Change, Count, Ranking};
use sketch::{Settings, TopK};
use std::ops::Range;

pub static TOP_K: Descriptor = Descriptor {
    number: 11,
    ops: 120..=127,
    level: Level::SKETCHES,
    name: "TopK-TYPE",
    plural: "top-k sketches",
    encoding: "raw",
    group: "topk",
    category: "@topk",
    provider: crate::PROVIDER,
    is_known_to_valkey: false,
    commands: commands::ROWS,
    samples: Samples {
        create: &["TOPK.RESERVE <key> 3", "TOPK.ADD <key> a a b item-<n>"],
        create_large: &["TOPK.RESERVE <key> 20 9000 4 0.9"],
        grow: "TOPK.INCRBY <key> item-<n> 3 other-<n> 20",
    },
    operations: erased::operations::<TopK>(),
};

impl TopK {
    fn has_entry(&self, ranking: Ranking) -> bool {
        ranking.index < self.heap.entries().len()
    }

    fn apply_count(&mut self, Count { item, ranking, writes, .. }: Count<'_>) -> Option<Done> {
        if !ranking.map_or(!writes.is_empty(), |ranking| self.has_entry(ranking)) {
            return None;
        }
        self.buckets.apply_writes(writes)?;
        if let Some(Ranking { index, fingerprint, count }) = ranking {
            self.heap.set(index, fingerprint, count, item);
            self.heap.sift_down(index);
        }
        Some(Done::Changed)
    }

    fn apply_entry(&mut self, ranking: Ranking, item: &[u8]) -> Option<Done> {
        self.has_entry(ranking).then(|| {
            self.heap.set(ranking.index, ranking.fingerprint, ranking.count, item);
            Done::Changed
        })
    }
}

impl DataType for TopK {
    const DESCRIPTOR: &'static Descriptor = &TOP_K;
    type View<'a> = Option<&'a Self>;
    type Change<'a> = Change<'a>;

    fn view(stored: Stored<'_, Self>) -> Option<&Self> {
        stored.large()
    }

    fn is_empty(sketch: Option<&Self>) -> bool {
        sketch.is_none()
    }

    fn len(sketch: Option<&Self>) -> usize {
        sketch.map(Self::settings).map_or(0, |Settings { k, shape, .. }| k + shape.cells() / 16)
    }

    fn memory(&self) -> usize {
        self.buckets.memory() + self.heap.memory()
    }

    fn relocate(&mut self, from: u64, relocator: &mut dyn Relocator) -> Option<u64> {
        if from == 0 {
            self.buckets.relocate(relocator);
        }
        self.heap.relocate(from as usize, relocator).map(|index| index as u64)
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
            Change::Create(settings) => {
                place.set_large(Self::new(settings));
                Some(Done::Added)
            }
            Change::Count(count) => place.large_mut().and_then(|sketch| sketch.apply_count(count)),
            Change::Entry(ranking, item) => {
                place.large_mut().and_then(|sketch| sketch.apply_entry(ranking, item))
            }
            Change::Run { start, run } => {
                place.large_mut().and_then(|sketch| sketch.buckets.apply_run(start, run))
            }
        };
        done.unwrap_or(Done::Nothing)
    }

    fn end(sketch: Option<&Self>) -> u64 {
        sketch.map_or(0, |sketch| sketch.buckets.shape().cells() as u64)
    }

    fn describe(
        sketch: Option<&Self>,
        indexes: Range<u64>,
        bytes: usize,
        each: &mut dyn FnMut(Change<'_>),
    ) -> Option<u64> {
        let sketch = sketch?;
        if indexes.start == 0 {
            each(Change::Create(sketch.settings()));
            for (index, entry) in
                sketch.heap.entries().iter().enumerate().filter(|(_, entry)| !entry.is_vacant())
            {
                let ranking = Ranking { index, fingerprint: entry.fingerprint, count: entry.count };
                each(Change::Entry(ranking, &entry.item));
            }
        }
        sketch.buckets.describe(indexes, bytes, |start, run| each(Change::Run { start, run }))
    }

    fn write_rdb(sketch: Option<&Self>, _: Owner<'_>, out: &mut Vec<u8>) {
        if let Some(sketch) = sketch {
            rdb::write(sketch, out);
        }
    }

    fn read_rdb(input: &mut Input<'_>, _: u16, mut place: Place<'_, Self>) -> Result<(), FormatError> {
        rdb::read(input).map(|sketch| place.set_large(sketch))
    }

    fn commands(change: Change<'_>, key: &[u8], send: SendCommand<'_>) -> Result<(), NoCommand> {
        match change {
            Change::Create(Settings { k, shape, decay }) => {
                let [k, width, depth] =
                    [k as u64, shape.width(), shape.depth()].map(|number| number.to_string());
                let decay = format!("{decay:e}");
                send(&[
                    b"TOPK.RESERVE",
                    key,
                    k.as_bytes(),
                    width.as_bytes(),
                    depth.as_bytes(),
                    decay.as_bytes(),
                ]);
            }
            Change::Count(Count { item, increment, is_repeatable: true, .. }) => {
                send(&[b"TOPK.INCRBY", key, item, itoa::Buffer::new().format(increment).as_bytes()]);
            }
            Change::Count(_) | Change::Entry(..) | Change::Run { .. } => return Err(NoCommand),
        }
        Ok(())
    }

    fn checksum(sketch: Option<&Self>) -> u64 {
        let Some(Self { decay, buckets, heap }) = sketch else { return 0 };
        let header =
            [buckets.shape().width(), buckets.shape().depth(), decay.to_bits()].map(u64::to_le_bytes);
        let sum = in_order([header.as_flattened(), buckets.cells().as_flattened()]);
        heap.entries().iter().fold(sum, |sum, entry| {
            let numbers = [sum, entry.fingerprint.into(), entry.count.into()].map(u64::to_le_bytes);
            in_order([numbers.as_flattened(), &entry.item])
        })
    }
}
