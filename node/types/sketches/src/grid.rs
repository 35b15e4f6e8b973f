//! The table behind count-min and top-k sketches: rows of cells, in each of which an item has one cell.
//!
//! Cells are kept as little-endian bytes, row after row, which is their form in effects and in RDB. Effects
//! change cells in two ways. A **run** is the contents of consecutive cells. **Writes** are a sequence of a
//! cell's index (u32, little-endian) followed by its contents. Neither depends on the previous contents, so
//! both apply to a half-copied grid.

use capstan_node_datatype::Done;
use capstan_node_datatype::memory::{Relocator, allocation_size};
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::{Foreign, FormatError, module, output};
use std::ops::Range;

/// Maximum size of a grid's cells.
const BYTES_MAX: u64 = 1 << 30;
/// Maximum number of rows, each of which costs a hash for every item.
const DEPTH_MAX: u64 = 1 << 16;
/// Maximum size of the run in one effect.
pub(crate) const RUN_BYTES_MAX: usize = 64 << 10;
const INDEX_BYTES: usize = size_of::<u32>();

/// The dimensions of a grid with cells of `CELL` bytes. They are positive and within the limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Shape<const CELL: usize> {
    width: u32,
    depth: u32,
}

impl<const CELL: usize> Shape<CELL> {
    pub(crate) fn new(width: u64, depth: u64) -> Option<Self> {
        let bytes = width.checked_mul(depth)?.checked_mul(CELL as u64)?;
        let fits = (1..=BYTES_MAX).contains(&bytes) && depth <= DEPTH_MAX;
        fits.then_some(Self { width: width as u32, depth: depth as u32 })
    }

    pub(crate) fn width(self) -> u64 {
        self.width.into()
    }

    pub(crate) fn depth(self) -> u64 {
        self.depth.into()
    }

    pub(crate) fn cells(self) -> usize {
        self.width as usize * self.depth as usize
    }

    pub(crate) fn bytes(self) -> usize {
        self.cells() * CELL
    }

    /// Returns the same dimensions for cells of one byte, which are within the limits too.
    pub(crate) fn with_byte_cells(self) -> Shape<1> {
        Shape { width: self.width, depth: self.depth }
    }

    /// Returns the index of the cell of `item` in each row.
    pub(crate) fn indexes(self, item: &[u8]) -> impl Iterator<Item = u32> {
        (0..self.depth).map(move |row| row * self.width + murmur2::murmur2(item, row) % self.width)
    }

    /// Estimates the work of finding the cells of `items` items with `bytes` bytes in all.
    pub(crate) fn work(self, items: usize, bytes: usize) -> usize {
        (items + bytes / 32).saturating_mul(self.depth as usize) / 4
    }

    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        output::number(out, self.width());
        output::number(out, self.depth());
    }

    pub(crate) fn decode(input: &mut Input<'_>) -> Option<Self> {
        Self::new(input.number().ok()?, input.number().ok()?)
    }

    pub(crate) fn write_rdb(self, out: &mut Vec<u8>) {
        module::write_unsigned(out, self.width());
        module::write_unsigned(out, self.depth());
    }

    pub(crate) fn read_rdb(input: &mut Input<'_>) -> Result<Self, FormatError> {
        Self::stored(module::read_unsigned(input)?, module::read_unsigned(input)?)
    }

    /// Checks the dimensions that an RDB form gives.
    pub(crate) fn stored(width: u64, depth: u64) -> Result<Self, FormatError> {
        if width == 0 || depth == 0 {
            return Err(FormatError::Corrupt("a sketch has no counters"));
        }
        let too_large = Foreign::Unsupported("a sketch of more than 1 GiB or 65536 rows");
        Self::new(width, depth).ok_or(FormatError::Foreign(too_large))
    }
}

/// Returns the text of the error for dimensions that [`Shape::new`] refuses.
pub(crate) fn too_large_text(prefix: &str) -> String {
    let gibibytes = BYTES_MAX >> 30;
    format!(
        "{prefix}: the sketch would exceed {gibibytes} GiB or {DEPTH_MAX} rows; reduce its width or depth"
    )
}

#[derive(Debug, Clone)]
pub(crate) struct Grid<const CELL: usize> {
    shape: Shape<CELL>,
    cells: Vec<[u8; CELL]>,
}

impl<const CELL: usize> Grid<CELL> {
    const WRITE_BYTES: usize = INDEX_BYTES + CELL;

    pub(crate) fn zeroed(shape: Shape<CELL>) -> Self {
        Self { shape, cells: vec![[0; CELL]; shape.cells()] }
    }

    pub(crate) fn shape(&self) -> Shape<CELL> {
        self.shape
    }

    pub(crate) fn cells(&self) -> &[[u8; CELL]] {
        &self.cells
    }

    /// Returns the index and the contents of the cell of `item` in each row.
    pub(crate) fn cells_of(&self, item: &[u8]) -> impl Iterator<Item = (u32, [u8; CELL])> {
        self.shape.indexes(item).map(|index| (index, self.cells[index as usize]))
    }

    pub(crate) fn memory(&self) -> usize {
        allocation_size(self.shape.bytes())
    }

    /// Lets compaction move the cells. A large allocation is skipped, because it shares no page with others.
    pub(crate) fn relocate(&mut self, relocator: &mut dyn Relocator) {
        if self.shape.bytes() <= 1 << 20 {
            relocator.visit_vec(&mut self.cells);
        }
    }

    /// Empties `writes`, and makes room for one write in each row.
    pub(crate) fn begin_writes(&self, writes: &mut Vec<u8>) {
        writes.clear();
        writes.reserve(self.shape.depth as usize * Self::WRITE_BYTES);
    }

    pub(crate) fn push_write(writes: &mut Vec<u8>, index: u32, cell: [u8; CELL]) {
        writes.extend_from_slice(&index.to_le_bytes());
        writes.extend_from_slice(&cell);
    }

    pub(crate) fn are_writes(bytes: &[u8]) -> bool {
        bytes.len().is_multiple_of(Self::WRITE_BYTES)
    }

    /// Returns the indexes and the contents in `writes`.
    pub(crate) fn split_writes(writes: &[u8]) -> impl Iterator<Item = (usize, [u8; CELL])> {
        writes.chunks(Self::WRITE_BYTES).filter_map(|write| {
            let (index, cell) = write.split_first_chunk()?;
            Some((u32::from_le_bytes(*index) as usize, *cell.first_chunk()?))
        })
    }

    /// Applies `writes`, or returns `None` and changes nothing if an index is out of range.
    pub(crate) fn apply_writes(&mut self, writes: &[u8]) -> Option<()> {
        let fits = Self::split_writes(writes).all(|(index, _)| index < self.cells.len());
        fits.then(|| Self::split_writes(writes).for_each(|(index, cell)| self.cells[index] = cell))
    }

    pub(crate) fn decode_run(bytes: &[u8]) -> Option<&[[u8; CELL]]> {
        let (run, rest) = bytes.as_chunks();
        rest.is_empty().then_some(run)
    }

    /// Overwrites the cells from `start` on, or returns `None` if `run` does not fit there.
    pub(crate) fn apply_run(&mut self, start: u64, run: &[[u8; CELL]]) -> Option<Done> {
        let cells = self.cells.get_mut(usize::try_from(start).ok()?..)?.get_mut(..run.len())?;
        if cells == run {
            return Some(Done::Nothing);
        }
        cells.copy_from_slice(run);
        Some(Done::Changed)
    }

    /// Calls `each` with the runs for about `bytes` bytes of the cells at `indexes`, and returns the index at
    /// which to continue. A copy begins zeroed, so runs of zeros are left out, except at index 0.
    pub(crate) fn describe(
        &self,
        indexes: Range<u64>,
        bytes: usize,
        mut each: impl FnMut(u64, &[[u8; CELL]]),
    ) -> Option<u64> {
        let end = indexes.end.min(self.cells.len() as u64);
        let stop = end.min(indexes.start.saturating_add((bytes / CELL).max(1) as u64));
        let mut start = indexes.start.min(stop);
        for run in self.cells[start as usize..stop as usize].chunks(RUN_BYTES_MAX / CELL) {
            if start == 0 || run.iter().any(|cell| *cell != [0; CELL]) {
                each(start, run);
            }
            start += run.len() as u64;
        }
        (stop < end).then_some(stop)
    }

    pub(crate) fn write_rdb(&self, out: &mut Vec<u8>) {
        module::write_text(out, self.cells.as_flattened());
    }

    pub(crate) fn read_rdb(input: &mut Input<'_>, shape: Shape<CELL>) -> Result<Self, FormatError> {
        let bytes = module::read_text(input)?;
        if bytes.len() != shape.bytes() {
            return Err(FormatError::Corrupt("a sketch's counters do not match its dimensions"));
        }
        Ok(Self { shape, cells: bytes.as_chunks().0.to_vec() })
    }
}
