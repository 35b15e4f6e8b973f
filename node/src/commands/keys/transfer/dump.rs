//! DUMP: serializes a value so that Redis 7.0 or later can restore it.

use crate::commands::{Args, Ctx, Outcome};
use capstan_node_store::rdb::payload;

/// `DUMP key`
pub(super) fn dump(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    match ctx.data.read(args.key(0)) {
        Some(entry) => ctx.out.bulk(&payload::write_without_links(entry)),
        None => ctx.out.null(),
    }
    Ok(())
}
