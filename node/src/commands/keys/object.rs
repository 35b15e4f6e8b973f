//! OBJECT: reports a value's encoding and its key's access statistics.

use crate::commands::{Args, Ctx, Outcome};
use crate::eviction::counts_frequency;
use capstan_node_resp::Error;

/// `OBJECT ENCODING key`
pub(super) fn encoding(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    match ctx.data.peek_value(args.key(0)) {
        Some(entry) => ctx.out.bulk(super::encoding::name(entry, ctx.core.config()).as_bytes()),
        None => ctx.out.null(),
    }
    Ok(())
}

/// `OBJECT REFCOUNT key`. The count is always 1, because values are never shared.
pub(super) fn refcount(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    match ctx.data.peek(args.key(0)) {
        Some(_) => ctx.out.int(1),
        None => ctx.out.null(),
    }
    Ok(())
}

/// The common ending of the errors that IDLETIME and FREQ return under the wrong eviction policy.
const SWITCHING: &str = "Please note that when switching between policies at runtime LRU and LFU data will take some time to adjust.";

/// `OBJECT IDLETIME key`
pub(super) fn idletime(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    match ctx.data.peek(args.key(0)) {
        Some(_) if counts_frequency(ctx.core.config()) => {
            return Err(Error::err(format!(
                "An LFU maxmemory policy is selected, idle time not tracked. {SWITCHING}"
            )));
        }
        Some(entry) => ctx.out.int(ctx.core.lanes().usage().now().idle_seconds(entry).into()),
        None => ctx.out.null(),
    }
    Ok(())
}

/// `OBJECT FREQ key`
pub(super) fn freq(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    match ctx.data.peek(args.key(0)) {
        Some(entry) if counts_frequency(ctx.core.config()) => {
            ctx.out.int(ctx.core.lanes().usage().now().frequency(entry).into());
        }
        Some(_) => {
            let what = "An LFU maxmemory policy is not selected, access frequency not tracked.";
            return Err(Error::err(format!("{what} {SWITCHING}")));
        }
        None => ctx.out.null(),
    }
    Ok(())
}
