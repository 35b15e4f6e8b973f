//! The counters of a count-min sketch, in any of their four sizes.
//!
//! Writes and runs are those of [`crate::grid`]. Outside this file they are plain bytes.

use crate::grid::{Grid, Shape};
use capstan_node_datatype::Done;
use capstan_node_datatype::memory::Relocator;
use capstan_node_datatype::rdb::FormatError;
use capstan_node_datatype::rdb::input::Input;
use std::ops::Range;

/// The bytes of one counter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CellSize {
    One = 1,
    Two = 2,
    Four = 4,
    Eight = 8,
}

impl CellSize {
    /// The only size before Redis 8.12 and feature level 11.
    pub(super) const DEFAULT: Self = Self::Four;

    pub(super) fn new(bytes: u64) -> Option<Self> {
        [Self::One, Self::Two, Self::Four, Self::Eight].into_iter().find(|size| *size as u64 == bytes)
    }

    pub(super) const fn bytes(self) -> usize {
        self as usize
    }

    /// Returns the largest count. Each fits an integer reply.
    pub(super) const fn count_max(self) -> u64 {
        match self {
            Self::One => u8::MAX as u64,
            Self::Two => u16::MAX as u64,
            Self::Four => u32::MAX as u64,
            Self::Eight => i64::MAX as u64,
        }
    }

    /// Appends a counter with `count`, which must fit.
    pub(super) fn push(self, out: &mut Vec<u8>, count: u64) {
        out.extend_from_slice(&count.to_le_bytes()[..self.bytes()]);
    }

    /// Returns the counts in `run`.
    pub(super) fn counts(self, run: &[u8]) -> impl Iterator<Item = u64> {
        run.chunks(self.bytes()).map(count_in)
    }

    /// Returns the bytes of one write: an index and a counter.
    pub(super) const fn write_bytes(self) -> usize {
        size_of::<u32>() + self.bytes()
    }

    /// Returns the counts that `writes` store.
    pub(super) fn written_counts(self, writes: &[u8]) -> impl Iterator<Item = u64> {
        writes.chunks(self.write_bytes()).filter_map(|write| write.get(size_of::<u32>()..)).map(count_in)
    }
}

fn count_in(cell: &[u8]) -> u64 {
    cell.iter().rev().fold(0, |count, byte| count << 8 | u64::from(*byte))
}

/// The dimensions of a sketch, which are positive and within the limits for its cell size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Layout {
    pub(super) shape: Shape<1>,
    pub(super) size: CellSize,
}

impl Layout {
    pub(super) fn new(width: u64, depth: u64, size: CellSize) -> Option<Self> {
        Shape::<1>::new(width.checked_mul(size as u64)?, depth)?;
        Some(Self { shape: Shape::new(width, depth)?, size })
    }

    pub(super) fn bytes(self) -> usize {
        self.shape.cells() * self.size.bytes()
    }
}

#[derive(Debug, Clone)]
pub(super) enum Counters {
    One(Grid<1>),
    Two(Grid<2>),
    Four(Grid<4>),
    Eight(Grid<8>),
}

/// Evaluates `$body` with `$grid` bound to the grid of `$counters`.
macro_rules! with_grid {
    ($counters:expr, $grid:ident => $body:expr) => {
        match $counters {
            Counters::One($grid) => $body,
            Counters::Two($grid) => $body,
            Counters::Four($grid) => $body,
            Counters::Eight($grid) => $body,
        }
    };
}

impl Counters {
    pub(super) fn zeroed(Layout { shape, size }: Layout) -> Option<Self> {
        let (width, depth) = (shape.width(), shape.depth());
        Some(match size {
            CellSize::One => Self::One(Grid::zeroed(shape)),
            CellSize::Two => Self::Two(Grid::zeroed(Shape::new(width, depth)?)),
            CellSize::Four => Self::Four(Grid::zeroed(Shape::new(width, depth)?)),
            CellSize::Eight => Self::Eight(Grid::zeroed(Shape::new(width, depth)?)),
        })
    }

    pub(super) fn read_rdb(
        input: &mut Input<'_>,
        shape: Shape<1>,
        size: CellSize,
    ) -> Result<Self, FormatError> {
        let (width, depth) = (shape.width(), shape.depth());
        Ok(match size {
            CellSize::One => Self::One(Grid::read_rdb(input, shape)?),
            CellSize::Two => Self::Two(Grid::read_rdb(input, Shape::stored(width, depth)?)?),
            CellSize::Four => Self::Four(Grid::read_rdb(input, Shape::stored(width, depth)?)?),
            CellSize::Eight => Self::Eight(Grid::read_rdb(input, Shape::stored(width, depth)?)?),
        })
    }

    pub(super) fn size(&self) -> CellSize {
        match self {
            Self::One(_) => CellSize::One,
            Self::Two(_) => CellSize::Two,
            Self::Four(_) => CellSize::Four,
            Self::Eight(_) => CellSize::Eight,
        }
    }

    pub(super) fn layout(&self) -> Layout {
        Layout { shape: with_grid!(self, grid => grid.shape().with_byte_cells()), size: self.size() }
    }

    /// Returns all counters as one run.
    pub(super) fn as_bytes(&self) -> &[u8] {
        with_grid!(self, grid => grid.cells().as_flattened())
    }

    /// Returns the index and the count of the counter of `item` in each row.
    pub(super) fn counts_of(&self, item: &[u8]) -> impl Iterator<Item = (u32, u64)> {
        let count_at = |index: u32| with_grid!(self, grid => count_in(&grid.cells()[index as usize]));
        self.layout().shape.indexes(item).map(move |index| (index, count_at(index)))
    }

    pub(super) fn memory(&self) -> usize {
        with_grid!(self, grid => grid.memory())
    }

    pub(super) fn relocate(&mut self, relocator: &mut dyn Relocator) {
        with_grid!(self, grid => grid.relocate(relocator));
    }

    /// See [`Grid::apply_writes`].
    pub(super) fn apply_writes(&mut self, writes: &[u8]) -> Option<()> {
        with_grid!(self, grid => grid.apply_writes(writes))
    }

    /// See [`Grid::apply_run`].
    pub(super) fn apply_run(&mut self, start: u64, run: &[u8]) -> Option<Done> {
        with_grid!(self, grid => grid.apply_run(start, Grid::decode_run(run)?))
    }

    /// See [`Grid::describe`].
    pub(super) fn describe(
        &self,
        indexes: Range<u64>,
        bytes: usize,
        mut each: impl FnMut(u64, &[u8]),
    ) -> Option<u64> {
        with_grid!(self, grid => grid.describe(indexes, bytes, |start, run| each(start, run.as_flattened())))
    }
}
