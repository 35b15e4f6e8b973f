//! BITRANGEINTARRAY: lists the offsets of the set or the clear bits in a range.

use super::bits;
use super::single::Range;
use crate::commands::framework::work::{self, Value};
use crate::commands::types::typed;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;
use capstan_node_store::StoredEntry;
use std::iter::successors;

/// Maximum number of offsets in one reply, which can be a hundred times as large as the string.
const OFFSETS_MAX: usize = 1 << 24;

struct Options {
    start: i64,
    end: i64,
    in_bits: bool,
    limit: Option<usize>,
    /// The value of the bits to list.
    wanted: bool,
}

/// `BITRANGEINTARRAY key start end [BYTE | BIT] [LIMIT limit] [ZEROS]`
pub(super) fn bitrangeintarray(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let options = Options::read(args)?;
    let value = typed::text(ctx.data.read(args.key(0)))?.unwrap_or_default();
    let Some(range) = options.range(value) else {
        ctx.out.array(0);
        return Ok(());
    };
    let ones = bits::count_between(value, range.first, range.last);
    let count = if options.wanted { ones } else { range.last - range.first + 1 - ones };
    let Some(count) = usize::try_from(count).ok().filter(|count| *count <= OFFSETS_MAX) else {
        return Err(Error::err(format!(
            "the reply would have more than {OFFSETS_MAX} offsets: read them in pages with LIMIT"
        )));
    };
    ctx.out.array(count);
    offsets(value, options.wanted, &range).for_each(|at| ctx.out.int(at.cast_signed()));
    Ok(())
}

/// Estimates the work of searching the whole string, and of writing as many offsets as the range can have.
pub(super) fn work(args: Args<'_>, value: &Value<'_>) -> usize {
    let Ok(options) = Options::read(args) else { return 0 };
    let len = value.lane.find(value.db, value.key).map_or(0, StoredEntry::expanded_bytes);
    let range = Range::of(len, options.start, options.end, options.in_bits);
    let bits = range.map_or(0, |range| usize::try_from(range.last - range.first + 1).unwrap_or(usize::MAX));
    work::all(args, value).saturating_add(bits.min(options.limit.unwrap_or(usize::MAX)))
}

impl Options {
    fn read(args: Args<'_>) -> Result<Self, Error> {
        let (start, end) = (args.int(2)?, args.int(3)?);
        let (mut options, mut at) = (Self { start, end, in_bits: false, limit: None, wanted: true }, 4);
        while at < args.len() {
            if args.is(at, "BIT") || args.is(at, "BYTE") {
                options.in_bits = args.is(at, "BIT");
            } else if args.is(at, "ZEROS") {
                options.wanted = false;
            } else if args.is(at, "LIMIT") && at + 1 < args.len() {
                at += 1;
                let limit = args.int_from(at, 0, "LIMIT can't be negative")?;
                options.limit = Some(usize::try_from(limit).unwrap_or(usize::MAX));
            } else {
                return Err(Error::Syntax);
            }
            at += 1;
        }
        Ok(options)
    }

    /// Returns the bits of `value` that the reply covers, if there are any. LIMIT ends a range of bytes only at the end
    /// of a byte, so that the next page can start with the next byte.
    fn range(&self, value: &[u8]) -> Option<Range> {
        if self.end < self.start && self.start < 0 {
            return None;
        }
        let range = Range::of(value.len(), self.start, self.end, self.in_bits)?;
        let Some(limit) = self.limit else { return Some(range) };
        let last = offsets(value, self.wanted, &range).nth(limit.checked_sub(1)?.min(OFFSETS_MAX));
        Some(Range { last: last.map_or(range.last, |at| if self.in_bits { at } else { at | 7 }), ..range })
    }
}

/// Iterates over the offsets of the bits in `range` that equal `wanted`.
fn offsets<'v>(value: &'v [u8], wanted: bool, range: &Range) -> impl Iterator<Item = u64> + use<'v> {
    let last = range.last;
    let search = move |from: u64| if from <= last { bits::position(value, wanted, from, last) } else { None };
    successors(search(range.first), move |at| search(at + 1))
}

#[cfg(test)]
mod tests {
    use crate::commands::test_harness::TestNode;

    #[test]
    fn limit_completes_a_byte_only_in_a_range_of_bytes() {
        TestNode::new().expect(&[
            ("BITFIELD a SET u16 0 33153", "*1 :0"),
            ("BITRANGEINTARRAY a 0 -1", "*4 :0 :7 :8 :15"),
            ("BITRANGEINTARRAY a 0 -1 LIMIT 1", "*2 :0 :7"),
            ("BITRANGEINTARRAY a 7 -1 BIT LIMIT 2", "*2 :7 :8"),
            ("BITRANGEINTARRAY a 13 99 BIT ZEROS", "*2 :13 :14"),
            ("BITRANGEINTARRAY a 0 -1 LIMIT 0", "*0"),
            ("BITRANGEINTARRAY a -8 -9", "*0"),
            ("BITRANGEINTARRAY missing 0 -1 ZEROS", "*0"),
            ("BITRANGEINTARRAY a 0 -1 LIMIT -1", "-ERR LIMIT"),
        ]);
    }

    #[test]
    fn reply_with_too_many_offsets_is_refused() {
        TestNode::new().expect(&[
            ("SETBIT a 16777216 0", ":0"),
            ("BITRANGEINTARRAY a 0 -1 ZEROS", "-ERR the reply would have more than 16777216 offsets"),
            ("BITRANGEINTARRAY a 0 -1 BIT ZEROS LIMIT 1", "*1 :0"),
        ]);
    }
}
