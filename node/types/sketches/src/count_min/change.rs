//! The effects of a count-min sketch, which are a stored format.
//!
//! | Op | Change | Bytes |
//! |---|---|---|
//! | 112 | `Create` | width, depth |
//! | 113 | `Increment` | increment, total, the item's length, the item, writes |
//! | 114 | `Run` | first index, total, run |
//!
//! Numbers have RDB's length encoding. [`crate::grid`] describes writes and runs. A cell is a u32.

use super::{COUNTER_BYTES, Counters};
use crate::grid::Shape;
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::output;

const CREATE: u8 = 112;
const INCREMENT: u8 = 113;
const RUN: u8 = 114;

#[derive(Debug, Clone, Copy)]
pub(super) enum Change<'a> {
    /// Replaces the value with a sketch that has counted nothing.
    Create(Shape<COUNTER_BYTES>),
    /// Sets the total and the counters of one item. Only a follower needs `item` and `increment`.
    Increment { item: &'a [u8], increment: u64, total: u64, writes: &'a [u8] },
    /// Sets the total and consecutive counters.
    Run { start: u64, total: u64, run: &'a [[u8; COUNTER_BYTES]] },
}

impl<'a> Change<'a> {
    pub(super) fn encode(self, out: &mut Vec<u8>) -> u8 {
        match self {
            Self::Create(shape) => {
                shape.encode(out);
                CREATE
            }
            Self::Increment { item, increment, total, writes } => {
                out.reserve(32 + item.len() + writes.len());
                output::number(out, increment);
                output::number(out, total);
                output::plain(out, item);
                out.extend_from_slice(writes);
                INCREMENT
            }
            Self::Run { start, total, run } => {
                output::number(out, start);
                output::number(out, total);
                out.extend_from_slice(run.as_flattened());
                RUN
            }
        }
    }

    pub(super) fn decode(op: u8, bytes: &'a [u8]) -> Option<Self> {
        let mut input = Input::new(bytes);
        match op {
            CREATE => Shape::decode(&mut input).filter(|_| input.rest().is_empty()).map(Self::Create),
            INCREMENT => {
                let (increment, total) = (input.number().ok()?, input.number().ok()?);
                let item = input.count().and_then(|len| input.take(len)).ok()?;
                let is_valid = i64::try_from(increment).is_ok() && Counters::are_writes(input.rest());
                is_valid.then_some(Self::Increment { item, increment, total, writes: input.rest() })
            }
            RUN => {
                let (start, total) = (input.number().ok()?, input.number().ok()?);
                Some(Self::Run { start, total, run: Counters::decode_run(input.rest())? })
            }
            _ => None,
        }
    }
}
