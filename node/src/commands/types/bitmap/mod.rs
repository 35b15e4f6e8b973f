//! The bitmap commands, which treat strings as arrays of bits. The effect of a write contains only the bytes
//! with changed bits, so that setting one bit of a long string does not log the whole string.

pub(crate) mod bits;
mod combined;
mod field;
mod offsets;
mod rows;
mod single;

pub(crate) use rows::ROWS;

use crate::commands::{Args, DataCtx};
use capstan_node_resp::Error;
use capstan_node_resp::numbers::text::parse_int;

/// Parses a bit offset. Rejects one that is negative or beyond the maximum size of a value.
fn bit_offset(ctx: &DataCtx<'_, '_>, text: &[u8]) -> Result<u64, Error> {
    offset(ctx, parse_int(text), 1)
}

/// Converts `number`, counted in units of `unit` bits, to a bit offset and checks its range. `None` (not an
/// integer) is an error.
fn offset(ctx: &DataCtx<'_, '_>, number: Option<i64>, unit: i64) -> Result<u64, Error> {
    let bits = number.and_then(|number| number.checked_mul(unit)).and_then(|bits| u64::try_from(bits).ok());
    match bits {
        Some(bits) if bits >> 3 < ctx.value_bytes_max() => Ok(bits),
        Some(_) | None => Err(out_of_range()),
    }
}

fn out_of_range() -> Error {
    Error::err("bit offset is not an integer or out of range")
}

/// Parses the optional `BYTE | BIT` argument at index `i`. Returns `true` for BIT.
fn counts_bits(args: Args<'_>, i: usize) -> Result<bool, Error> {
    match args.get(i) {
        None => Ok(false),
        Some(_) if args.is(i, "BYTE") => Ok(false),
        Some(_) if args.is(i, "BIT") => Ok(true),
        Some(_) => Err(Error::Syntax),
    }
}

#[cfg(test)]
mod tests {
    use crate::commands::test_harness::TestNode;

    #[test]
    fn field_that_ends_past_the_maximum_value_size_is_refused() {
        let mut node = TestNode::new();
        node.run_line("CONFIG SET proto-max-bulk-len 2gb");
        let refused = "-ERR bit offset is not an integer or out of range\\r\\n";
        for field in ["SET i64 17179869175 1", "INCRBY u2 17179869175 1", "SET u63 #272696336 1"] {
            assert_eq!(node.run_line(&format!("BITFIELD k {field}")), refused, "{field}");
        }
        assert_eq!(node.run_line("BITFIELD k GET i64 17179869175"), "*1\\r\\n:0\\r\\n");
        assert_eq!(node.run_line("SETBIT k 17179869176 1"), refused);
        assert!(node.run_line("SETRANGE k 2147483647 x").starts_with("-ERR string exceeds"));
    }
}
