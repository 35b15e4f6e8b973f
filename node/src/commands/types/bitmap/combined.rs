//! BITOP: combines strings bit by bit and stores the result.

use super::bits::{Combine, combine};
use crate::commands::types::typed;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;
use capstan_node_store::events::Class;
use capstan_node_store::object::ValueType;
use capstan_node_store::{Change, SHORT_MAX};

const OPERATIONS: [(&str, Combine); 8] = [
    ("AND", Combine::And),
    ("OR", Combine::Or),
    ("XOR", Combine::Xor),
    ("NOT", Combine::Not),
    ("DIFF", Combine::Diff),
    ("DIFF1", Combine::Diff1),
    ("ANDOR", Combine::AndOr),
    ("ONE", Combine::One),
];

/// `BITOP AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE destkey key [key ...]`
pub(super) fn bitop(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (name, how) = OPERATIONS.into_iter().find(|(name, _)| args.is(1, name)).ok_or(Error::Syntax)?;
    if matches!(how, Combine::Diff | Combine::Diff1 | Combine::AndOr) && args.len() < 5 {
        return Err(Error::err(format!("BITOP {name} must be called with at least two source keys.")));
    }
    if how == Combine::Not && args.len() != 4 {
        return Err(Error::err("BITOP NOT must be called with a single source key."));
    }
    let mut sources = Vec::with_capacity(args.key_count());
    for key in args.keys().skip(1) {
        sources.push(typed::text(ctx.data.read(key))?.unwrap_or_default().to_vec());
    }
    let sources: Vec<&[u8]> = sources.iter().map(Vec::as_slice).collect();
    let result = combine(how, &sources);
    let target = args.key(0);
    // Look up the destination first. If it has expired, it is then removed and reported as an expired key,
    // rather than silently overwritten.
    let old_kind = ctx.data.peek(target).map(ValueType::of);
    if !result.is_empty() {
        ctx.data.apply(target, Change::set(&result, None));
        if result.len() <= SHORT_MAX {
            // Writing zero bytes marks the string as modified in place, so that OBJECT ENCODING reports `raw`
            // even for a short result, as in Redis.
            ctx.data.apply(target, Change::write(0, b""));
        }
        ctx.data.notify_overwritten(target, old_kind);
        ctx.data.notify(Class::STRING, "set", target);
    } else if old_kind.is_some() {
        ctx.data.apply(target, Change::DELETE);
        ctx.data.notify(Class::GENERIC, "del", target);
    }
    ctx.out.count(result.len());
    Ok(())
}
