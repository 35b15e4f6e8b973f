//! Partial writes to strings: APPEND and SETRANGE. The effect contains only the offset and the bytes written,
//! so a long value is not logged again on each append.

use crate::commands::types::typed;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;
use capstan_node_store::Change;
use capstan_node_store::events::Class;

/// `APPEND key value`
pub(super) fn append(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (key, bytes) = (args.key(0), args.at(2));
    let len = typed::text(ctx.data.peek_value(key))?.map(<[u8]>::len);
    let offset = len.unwrap_or(0);
    let total = checked_end(ctx, offset as u64, bytes.len())?;
    if len.is_none() {
        ctx.data.apply(key, Change::set(bytes, None));
    } else {
        // An empty append changes no bytes, but WATCH still sees it as a change.
        ctx.data.apply(key, Change::write(offset as u32, bytes));
    }
    ctx.data.notify(Class::STRING, "append", key);
    ctx.out.int(total as i64);
    Ok(())
}

/// `SETRANGE key offset value`
pub(super) fn setrange(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (key, bytes) = (args.key(0), args.at(3));
    let offset = u64::try_from(args.int(2)?).map_err(|_| Error::OffsetOutOfRange)?;
    let len = typed::text(ctx.data.peek_value(key))?.map_or(0, <[u8]>::len);
    if bytes.is_empty() {
        ctx.out.count(len);
        return Ok(());
    }
    let end = checked_end(ctx, offset, bytes.len())?;
    ctx.data.apply(key, Change::write(offset as u32, bytes));
    ctx.data.notify(Class::STRING, "setrange", key);
    ctx.out.int(end.max(len as u64) as i64);
    Ok(())
}

/// Returns the end offset of a write, or an error if the string would grow beyond the maximum length of a
/// value (I12).
fn checked_end(ctx: &DataCtx<'_, '_>, offset: u64, len: usize) -> Result<u64, Error> {
    let end = offset.saturating_add(len as u64);
    if end > ctx.value_bytes_max() { Err(Error::StringTooLong) } else { Ok(end) }
}
