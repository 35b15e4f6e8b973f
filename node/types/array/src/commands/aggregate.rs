//! AROP: aggregates the elements of a range. Arithmetic uses 80-bit floats, as in Redis.

use super::{Span, work_between, wrong_arity};
use crate::value::{Array, text_of_double};
use capstan_node_datatype::command::{Args, Context, Outcome, work};
use capstan_node_datatype::numbers::extended::{self, Extended, Read};
use capstan_node_datatype::numbers::text::parse_int;
use capstan_node_datatype::resp::Error;

/// The cost of parsing one element as a number, relative to copying one element.
const NUMBER_WORK: usize = 8;
/// Maximum length in bytes of a value that Redis stores as a double.
const DOUBLE_TEXT_MAX: usize = 32;

#[derive(Debug, Clone, Copy)]
enum Number {
    Finite(Extended),
    Infinite {
        negative: bool,
    },
    /// Not a number: the sum of positive and negative infinity.
    Undefined,
}

impl Number {
    fn read(text: &[u8]) -> Option<Self> {
        if let Some(exact) = parse_int(text).map(Extended::of_int).or_else(|| double(text)) {
            return Some(Self::Finite(exact));
        }
        match extended::read(text) {
            Read::Finite(number) => Some(Self::Finite(number)),
            Read::Infinite => Some(Self::Infinite { negative: text.starts_with(b"-") }),
            Read::Invalid => None,
        }
    }

    fn plus(self, other: Self) -> Self {
        match (self, other) {
            (Self::Finite(a), Self::Finite(b)) => {
                extended::add(a, b).map_or(Self::Infinite { negative: a.is_negative() }, Self::Finite)
            }
            (Self::Infinite { negative: a }, Self::Infinite { negative: b }) if a != b => Self::Undefined,
            (Self::Finite(_), result) | (result @ (Self::Infinite { .. } | Self::Undefined), _) => result,
        }
    }

    fn rank(self) -> i128 {
        match self {
            Self::Finite(number) => number.rank(),
            Self::Infinite { negative: true } => i128::MIN,
            Self::Infinite { negative: false } | Self::Undefined => i128::MAX,
        }
    }

    fn text(self) -> String {
        match self {
            Self::Finite(number) => number.general_text(),
            Self::Infinite { negative } => if negative { "-inf" } else { "inf" }.into(),
            Self::Undefined => "nan".into(),
        }
    }
}

/// Parses `text` as a double if a Redis array would store that value as a double, in which case Redis
/// calculates with only 53 bits of precision. Returns `None` otherwise.
fn double(text: &[u8]) -> Option<Extended> {
    if text.len() > DOUBLE_TEXT_MAX || !text.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'.' | b'-')) {
        return None;
    }
    let value: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    (value.to_bits().is_multiple_of(4) && text_of_double(value.to_bits()) == text)
        .then(|| Extended::of_double(value))
}

/// Parses `text` as a number and drops its fractional part. Returns `None` if it is not a number or does not
/// fit in an `i64`.
fn integer(text: &[u8]) -> Option<i64> {
    parse_int(text).or_else(|| match Number::read(text)? {
        Number::Finite(number) => number.truncated(),
        Number::Infinite { .. } | Number::Undefined => None,
    })
}

#[derive(Debug, Clone, Copy)]
enum Operation {
    Numeric(fn(Number, Number) -> Number),
    Bitwise(fn(i64, i64) -> i64),
    Match,
    Used,
}

const OPERATIONS: [(&str, Operation); 8] = [
    ("SUM", Operation::Numeric(Number::plus)),
    ("MIN", Operation::Numeric(|a, b| if b.rank() < a.rank() { b } else { a })),
    ("MAX", Operation::Numeric(|a, b| if b.rank() > a.rank() { b } else { a })),
    ("AND", Operation::Bitwise(|a, b| a & b)),
    ("OR", Operation::Bitwise(|a, b| a | b)),
    ("XOR", Operation::Bitwise(|a, b| a ^ b)),
    ("MATCH", Operation::Match),
    ("USED", Operation::Used),
];

/// `AROP key start end SUM | MIN | MAX | AND | OR | XOR | MATCH value | USED`. The numeric and bitwise
/// operations skip elements that are not numbers.
pub(super) fn arop(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let span = Span::read(args, 2)?;
    let known = OPERATIONS.into_iter().find(|(name, _)| args.is(4, name));
    let (_, operation) = known.ok_or_else(|| Error::err("unknown operation"))?;
    match (matches!(operation, Operation::Match), args.len()) {
        (true, 6) | (false, 5) => {}
        (true, _) => return Err(Error::err("MATCH requires a value argument")),
        (false, _) => return Err(wrong_arity("arop")),
    }
    let values = span.elements(ctx.data.read::<Array>(args.key(0))?).map(|(_, value)| value);
    match operation {
        Operation::Numeric(combine) => {
            let result = values.filter_map(Number::read).reduce(combine).map(Number::text);
            ctx.out.bulk_or_null(result.as_ref().map(String::as_bytes));
        }
        Operation::Bitwise(combine) => match values.filter_map(integer).reduce(combine) {
            Some(result) => ctx.out.int(result),
            None => ctx.out.null(),
        },
        Operation::Match => ctx.out.count(values.filter(|value| *value == args.at(5)).count()),
        Operation::Used => ctx.out.count(values.count()),
    }
    Ok(())
}

/// Estimates the work of AROP.
pub(super) fn work(args: Args<'_>, value: &work::Value<'_>) -> usize {
    let counts_only = args.is(4, "USED") || args.is(4, "MATCH");
    work_between(args, value).saturating_mul(if counts_only { 1 } else { NUMBER_WORK })
}
