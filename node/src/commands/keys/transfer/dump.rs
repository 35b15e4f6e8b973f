//! DUMP: a value as bytes that any Redis from 7.0 on can restore.

use crate::commands::{Args, Ctx, Outcome};
use crate::rdb::payload;

/// `DUMP key`
pub(super) fn dump(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    match ctx.data.read(args.key(0)) {
        Some(entry) => ctx.out.bulk(&payload::write(entry)),
        None => ctx.out.null(),
    }
    Ok(())
}
