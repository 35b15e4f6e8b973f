//! The effects of a count-min sketch, which are a stored format.
//!
//! | Op | Change | Bytes |
//! |---|---|---|
//! | 112 | `Create` | width, depth |
//! | 113 | `Increment` | increment, total, the item's length, the item, writes |
//! | 114 | `Run` | first index, total, run |
//! | 115 to 117 | The same three, from feature level 11 | cell size, then as above |
//!
//! Numbers have RDB's length encoding. [`crate::grid`] describes writes and runs. With the ops 112 to 114 a cell is a
//! u32. The other ops have the cell sizes 1, 2 and 8.

use super::counters::{CellSize, Layout};
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::output;

const CREATE: u8 = 112;
const INCREMENT: u8 = 113;
const RUN: u8 = 114;
/// The first op that states a cell size.
pub(super) const SIZED_CREATE: u8 = 115;
const SIZED_OFFSET: u8 = SIZED_CREATE - CREATE;

#[derive(Debug, Clone, Copy)]
pub(super) enum Change<'a> {
    /// Replaces the value with a sketch that has counted nothing.
    Create(Layout),
    /// Sets the total and the counters of one item. Only a follower needs `item` and `increment`.
    Increment { size: CellSize, item: &'a [u8], increment: u64, total: u64, writes: &'a [u8] },
    /// Sets the total and consecutive counters.
    Run { size: CellSize, start: u64, total: u64, run: &'a [u8] },
}

impl<'a> Change<'a> {
    pub(super) fn encode(self, out: &mut Vec<u8>) -> u8 {
        let (Self::Create(Layout { size, .. }) | Self::Increment { size, .. } | Self::Run { size, .. }) =
            self;
        if size != CellSize::DEFAULT {
            output::number(out, size as u64);
        }
        let op = match self {
            Self::Create(layout) => {
                layout.shape.encode(out);
                CREATE
            }
            Self::Increment { item, increment, total, writes, .. } => {
                out.reserve(32 + item.len() + writes.len());
                output::number(out, increment);
                output::number(out, total);
                output::plain(out, item);
                out.extend_from_slice(writes);
                INCREMENT
            }
            Self::Run { start, total, run, .. } => {
                output::number(out, start);
                output::number(out, total);
                out.extend_from_slice(run);
                RUN
            }
        };
        if size == CellSize::DEFAULT { op } else { op + SIZED_OFFSET }
    }

    pub(super) fn decode(op: u8, bytes: &'a [u8]) -> Option<Self> {
        let mut input = Input::new(bytes);
        let (op, size) = if op < SIZED_CREATE {
            (op, CellSize::DEFAULT)
        } else {
            (
                op - SIZED_OFFSET,
                CellSize::new(input.number().ok()?).filter(|size| *size != CellSize::DEFAULT)?,
            )
        };
        match op {
            CREATE => {
                let layout = Layout::new(input.number().ok()?, input.number().ok()?, size)?;
                input.rest().is_empty().then_some(Self::Create(layout))
            }
            INCREMENT => {
                let (increment, total) = (input.number().ok()?, input.number().ok()?);
                let item = input.count().and_then(|len| input.take(len)).ok()?;
                let writes = input.rest();
                let is_valid =
                    i64::try_from(increment).is_ok() && writes.len().is_multiple_of(size.write_bytes());
                is_valid.then_some(Self::Increment { size, item, increment, total, writes })
            }
            RUN => {
                let (start, total, run) = (input.number().ok()?, input.number().ok()?, input.rest());
                run.len().is_multiple_of(size.bytes()).then_some(Self::Run { size, start, total, run })
            }
            _ => None,
        }
    }
}
