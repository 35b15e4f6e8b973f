//! BITFIELD and BITFIELD_RO: integers of any width inside a string.

use super::bits::{Field, Overflow};
use super::{offset, out_of_range};
use crate::commands::types::typed;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;
use capstan_node_resp::numbers::text::parse_int;
use capstan_node_store::Change;
use capstan_node_store::events::Class;

/// One GET, SET or INCRBY of a BITFIELD command.
#[derive(Debug, Clone, Copy)]
struct Operation {
    field: Field,
    /// The offset of the field's first bit.
    offset: u64,
    action: FieldAction,
}

#[derive(Debug, Clone, Copy)]
enum FieldAction {
    Get,
    Set(i64, Overflow),
    IncrBy(i64, Overflow),
}

/// Distinguishes BITFIELD from BITFIELD_RO.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Variant {
    Full,
    ReadOnly,
}

/// `BITFIELD key [GET type offset | [OVERFLOW WRAP | SAT | FAIL] SET | INCRBY type offset value ...]`
pub(super) fn bitfield(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    run(ctx, args, Variant::Full)
}

/// `BITFIELD_RO key [GET type offset ...]`
pub(super) fn bitfield_ro(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    run(ctx, args, Variant::ReadOnly)
}

fn run(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, variant: Variant) -> Outcome {
    let operations = operations(ctx, args, variant)?;
    let key = args.key(0);
    let is_write = |operation: &&Operation| !matches!(operation.action, FieldAction::Get);
    let writes = operations.iter().any(|operation| is_write(&operation));
    let found = if writes { ctx.data.peek_used(key) } else { ctx.data.read(key) };
    let len = typed::text(found)?.map_or(0, |value| value.len() as u64);
    ctx.out.array(operations.len());
    // Like Redis, grow the string to fit all writes of the command before performing the first.
    let end = |operation: &Operation| (operation.offset + u64::from(operation.field.width)).div_ceil(8);
    let needed = operations.iter().filter(is_write).map(end).max().unwrap_or(0);
    if needed > len {
        ctx.data.apply(key, Change::write((needed - 1) as u32, &[0]));
    } else if needed > 0 {
        ctx.data.count_as_written(key);
    }
    let (mut has_changed, mut expanded) = (false, None);
    for operation in operations {
        // As in Redis, a write that changes no bits still counts as a change if the string has grown.
        has_changed |=
            execute(ctx, key, operation, &mut expanded).is_some_and(|differs| differs || needed > len);
    }
    if has_changed {
        ctx.data.notify(Class::STRING, "setbit", key);
    }
    Ok(())
}

/// Executes one operation and writes its reply. Returns whether the integer changed, or `None` if the
/// operation did not write (a GET, or an overflow in FAIL mode). `expanded` keeps a compressed value for the next
/// operation, until a write expands it in place.
fn execute(
    ctx: &mut DataCtx<'_, '_>,
    key: capstan_node_resp::key::Key<'_>,
    operation: Operation,
    expanded: &mut Option<Vec<u8>>,
) -> Option<bool> {
    let Operation { field, offset, action: what } = operation;
    let value = match ctx.data.peek(key) {
        Some(stored) if let Some(entry) = stored.plain() => entry.value(),
        Some(stored) => expanded.get_or_insert_with(|| stored.expanded().value().to_vec()),
        None => &[],
    };
    let old = field.read(value, offset);
    let (wanted, answer_is_old) = match what {
        FieldAction::Get => {
            ctx.out.int(old);
            return None;
        }
        FieldAction::Set(number, overflow) => (field.fit(field.interpret(number), overflow), true),
        FieldAction::IncrBy(increment, overflow) => {
            (field.fit(i128::from(old) + i128::from(increment), overflow), false)
        }
    };
    let Some(new) = wanted else {
        ctx.out.null();
        return None;
    };
    let (from, bytes) = field.patch(value, offset, new);
    if value.get(from..from + bytes.len()) != Some(bytes.as_slice()) {
        ctx.data.apply(key, Change::write(from as u32, &bytes));
    }
    ctx.out.int(if answer_is_old { old } else { new });
    Some(old != new)
}

fn operations(ctx: &DataCtx<'_, '_>, args: Args<'_>, variant: Variant) -> Result<Vec<Operation>, Error> {
    let (mut operations, mut overflow, mut i) = (Vec::new(), Overflow::default(), 2);
    while i < args.len() {
        let more = args.len() - i - 1;
        if args.is(i, "OVERFLOW") && more >= 1 {
            overflow = overflow_named(args, i + 1)?;
            i += 2;
            continue;
        }
        let (takes, is_get, is_set) = if args.is(i, "GET") && more >= 2 {
            (3, true, false)
        } else if args.is(i, "SET") && more >= 3 {
            (4, false, true)
        } else if args.is(i, "INCRBY") && more >= 3 {
            (4, false, false)
        } else {
            return Err(Error::Syntax);
        };
        let field = field_type(args.at(i + 1))?;
        let offset = field_offset(ctx, args.at(i + 2), field)?;
        if !is_get && (offset + u64::from(field.width)).div_ceil(8) > ctx.value_bytes_max() {
            return Err(out_of_range());
        }
        let what = if is_get {
            FieldAction::Get
        } else if is_set {
            FieldAction::Set(args.int(i + 3)?, overflow)
        } else {
            FieldAction::IncrBy(args.int(i + 3)?, overflow)
        };
        operations.push(Operation { field, offset, action: what });
        i += takes;
    }
    let writes = operations.iter().any(|operation| !matches!(operation.action, FieldAction::Get));
    if variant == Variant::ReadOnly && writes {
        return Err(Error::err("BITFIELD_RO only supports the GET subcommand"));
    }
    Ok(operations)
}

fn overflow_named(args: Args<'_>, i: usize) -> Result<Overflow, Error> {
    if args.is(i, "WRAP") {
        Ok(Overflow::Wrap)
    } else if args.is(i, "SAT") {
        Ok(Overflow::Saturate)
    } else if args.is(i, "FAIL") {
        Ok(Overflow::Fail)
    } else {
        Err(Error::err("Invalid OVERFLOW type specified"))
    }
}

/// Parses an integer type such as `i5` or `u63`.
fn field_type(text: &[u8]) -> Result<Field, Error> {
    let field = match text {
        [b'i', width @ ..] => parse_int(width).map(|width| (true, width)),
        [b'u', width @ ..] => parse_int(width).map(|width| (false, width)),
        _ => None,
    };
    match field {
        Some((true, width @ 1..=64)) => Ok(Field { signed: true, width: width as u32 }),
        Some((false, width @ 1..=63)) => Ok(Field { signed: false, width: width as u32 }),
        _ => Err(Error::err(
            "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
        )),
    }
}

/// Parses a field's offset. It counts bits, or multiples of the field's width if prefixed with `#`.
fn field_offset(ctx: &DataCtx<'_, '_>, text: &[u8], field: Field) -> Result<u64, Error> {
    match text {
        [b'#', number @ ..] => offset(ctx, parse_int(number), i64::from(field.width)),
        number => offset(ctx, parse_int(number), 1),
    }
}
