//! The effects of a top-k sketch, which are a stored format.
//!
//! | Op | Change | Bytes |
//! |---|---|---|
//! | 120 | `Create` | k, width, depth, decay (f64, little-endian) |
//! | 121 | `Count` | flags (one byte), increment, any ranking, the item's length, the item, writes |
//! | 122 | `Entry` | ranking, the item |
//! | 123 | `Run` | first index, run |
//!
//! Numbers have RDB's length encoding. Flag 1 means that the change is repeatable, and flag 2 that it has a
//! ranking. A ranking is a heap index, a fingerprint and a count. [`crate::grid`] describes writes and runs.
//! A cell is a u32 fingerprint and a u32 count.

use super::sketch::{BUCKET_BYTES, Buckets, INCREMENT_MAX, Settings};
use crate::grid::Shape;
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::output;

const CREATE: u8 = 120;
const COUNT: u8 = 121;
const ENTRY: u8 = 122;
const RUN: u8 = 123;

const IS_REPEATABLE: u8 = 1;
const HAS_RANKING: u8 = 2;

#[derive(Debug, Clone, Copy)]
pub(super) enum Change<'a> {
    /// Replaces the value with a sketch that has counted nothing.
    Create(Settings),
    Count(Count<'a>),
    /// Sets an entry of the heap to an item, and moves nothing.
    Entry(Ranking, &'a [u8]),
    /// Sets consecutive buckets.
    Run {
        start: u64,
        run: &'a [[u8; BUCKET_BYTES]],
    },
}

/// The result of counting an item.
#[derive(Debug, Clone, Copy)]
pub(super) struct Count<'a> {
    pub(super) item: &'a [u8],
    pub(super) increment: u32,
    /// Whether TOPK.INCRBY has the same result in Redis, because nothing was left to chance.
    pub(super) is_repeatable: bool,
    /// The entry that the item takes, and that is then sifted down.
    pub(super) ranking: Option<Ranking>,
    /// The buckets that change.
    pub(super) writes: &'a [u8],
}

/// An item's entry in the heap.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ranking {
    pub(super) index: usize,
    pub(super) fingerprint: u32,
    pub(super) count: u32,
}

fn read_u32(input: &mut Input<'_>) -> Option<u32> {
    input.number().ok()?.try_into().ok()
}

impl Ranking {
    fn encode(self, out: &mut Vec<u8>) {
        for number in [self.index as u64, self.fingerprint.into(), self.count.into()] {
            output::number(out, number);
        }
    }

    fn decode(input: &mut Input<'_>) -> Option<Self> {
        Some(Self {
            index: read_u32(input)? as usize,
            fingerprint: read_u32(input)?,
            count: read_u32(input)?,
        })
    }
}

impl<'a> Change<'a> {
    pub(super) fn encode(self, out: &mut Vec<u8>) -> u8 {
        match self {
            Self::Create(Settings { k, shape, decay }) => {
                output::number(out, k as u64);
                shape.encode(out);
                out.extend_from_slice(&decay.to_le_bytes());
                CREATE
            }
            Self::Count(Count { item, increment, is_repeatable, ranking, writes }) => {
                out.reserve(32 + item.len() + writes.len());
                out.push(u8::from(is_repeatable) * IS_REPEATABLE + u8::from(ranking.is_some()) * HAS_RANKING);
                output::number(out, increment.into());
                if let Some(ranking) = ranking {
                    ranking.encode(out);
                }
                output::plain(out, item);
                out.extend_from_slice(writes);
                COUNT
            }
            Self::Entry(ranking, item) => {
                ranking.encode(out);
                out.extend_from_slice(item);
                ENTRY
            }
            Self::Run { start, run } => {
                output::number(out, start);
                out.extend_from_slice(run.as_flattened());
                RUN
            }
        }
    }

    pub(super) fn decode(op: u8, bytes: &'a [u8]) -> Option<Self> {
        let input = &mut Input::new(bytes);
        match op {
            CREATE => {
                let (k, shape) = (input.number().ok()?, Shape::decode(input)?);
                Settings::new(k, shape, f64::from_le_bytes(input.rest().try_into().ok()?)).map(Self::Create)
            }
            COUNT => {
                let flags = input.byte().ok().filter(|flags| flags & !(IS_REPEATABLE | HAS_RANKING) == 0)?;
                let increment = read_u32(input).filter(|increment| *increment <= INCREMENT_MAX)?;
                let ranking = if flags & HAS_RANKING == 0 { None } else { Some(Ranking::decode(input)?) };
                let item = input.count().and_then(|len| input.take(len)).ok()?;
                let (is_repeatable, writes) = (flags & IS_REPEATABLE != 0, input.rest());
                let count = Count { item, increment, is_repeatable, ranking, writes };
                Buckets::are_writes(writes).then_some(Self::Count(count))
            }
            ENTRY => Some(Self::Entry(Ranking::decode(input)?, input.rest())),
            RUN => Some(Self::Run { start: input.number().ok()?, run: Buckets::decode_run(input.rest())? }),
            _ => None,
        }
    }
}
