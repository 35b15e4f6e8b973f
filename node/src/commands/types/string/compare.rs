//! Conditions on a string's value or digest, and the commands DIGEST, DELEX and DELIFEQ.

use crate::commands::types::typed;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;
use capstan_node_store::Change;
use capstan_node_store::events::Class;
use xxhash_rust::xxh3::xxh3_64;

const DIGEST_DIGITS: usize = 16;

/// How a value is compared with an operand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    Equal,
    Unequal,
    DigestEqual,
    DigestUnequal,
}

impl Comparison {
    /// Parses argument `at` as a comparison keyword.
    pub(super) fn named(args: Args<'_>, at: usize) -> Option<Self> {
        [
            ("IFEQ", Self::Equal),
            ("IFNE", Self::Unequal),
            ("IFDEQ", Self::DigestEqual),
            ("IFDNE", Self::DigestUnequal),
        ]
        .into_iter()
        .find_map(|(word, comparison)| args.is(at, word).then_some(comparison))
    }

    /// Returns whether the comparison is true for `value` and `operand`. A missing value is unequal to
    /// everything.
    pub(super) fn holds(self, value: Option<&[u8]>, operand: &[u8]) -> Result<bool, Error> {
        let is_equal = match (self, value) {
            (_, None) => false,
            (Self::Equal | Self::Unequal, Some(value)) => value == operand,
            (Self::DigestEqual | Self::DigestUnequal, Some(value)) => {
                if operand.len() != DIGEST_DIGITS {
                    return Err(Error::err("must be exactly 16 hexadecimal characters"));
                }
                digest_of(value).eq_ignore_ascii_case(operand)
            }
        };
        Ok(is_equal == matches!(self, Self::Equal | Self::DigestEqual))
    }
}

/// Returns the 64-bit XXH3 hash of `value` in hexadecimal. Clients compute the same digest.
fn digest_of(value: &[u8]) -> [u8; DIGEST_DIGITS] {
    let hash = xxh3_64(value);
    std::array::from_fn(|n| b"0123456789abcdef"[(hash >> (60 - 4 * n)) as usize & 15])
}

/// `DIGEST key`
pub(super) fn digest(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    match typed::text(ctx.data.read(args.key(0)))? {
        Some(value) => ctx.out.bulk(&digest_of(value)),
        None => ctx.out.null(),
    }
    Ok(())
}

/// `DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]`
pub(super) fn delex(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    if !matches!(args.len(), 2 | 4) {
        return Err(Error::WrongArity("delex".into()));
    }
    let deletes = match ctx.data.peek_value(args.key(0)) {
        Some(entry) if args.len() == 4 => {
            let value = entry
                .text()
                .ok_or_else(|| Error::err("Key should be of string type if conditions are specified"))?;
            let comparison = Comparison::named(args, 2)
                .ok_or_else(|| Error::err("Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"))?;
            comparison.holds(Some(value), args.at(3))?
        }
        found => found.is_some(),
    };
    delete_if(ctx, args, deletes);
    Ok(())
}

/// `DELIFEQ key value`
pub(super) fn delifeq(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let deletes = typed::text(ctx.data.peek_value(args.key(0)))? == Some(args.at(2));
    delete_if(ctx, args, deletes);
    Ok(())
}

fn delete_if(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, holds: bool) {
    if holds {
        ctx.data.apply(args.key(0), Change::DELETE);
        ctx.data.notify(Class::GENERIC, "del", args.key(0));
    }
    ctx.out.int(i64::from(holds));
}
