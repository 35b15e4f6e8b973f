//! The commands that handle each of their keys independently: DEL, UNLINK, EXISTS, TOUCH and TYPE.

use crate::commands::{Args, Ctx, Outcome};
use capstan_node_store::Change;
use capstan_node_store::events::Class;
use capstan_node_store::object::ValueType;

/// `DEL key [key ...]`
pub(super) fn del(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let mut deleted = 0;
    for key in args.keys() {
        if ctx.data.peek(key).is_some() {
            ctx.data.apply(key, Change::DELETE);
            ctx.data.notify(Class::GENERIC, "del", key);
            deleted += 1;
        }
    }
    ctx.out.int(deleted);
    Ok(())
}

/// `UNLINK key [key ...]`. Identical to DEL, which also frees large values in the background.
pub(super) fn unlink(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    del(ctx, args)
}

/// `EXISTS key [key ...]`
pub(super) fn exists(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let mut there = 0;
    for key in args.keys() {
        there += usize::from(ctx.data.inspect(key).is_some());
    }
    ctx.out.count(there);
    Ok(())
}

/// `TOUCH key [key ...]`. Counts as an access even under CLIENT NO-TOUCH.
pub(super) fn touch(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let there = args.keys().filter(|key| ctx.data.read_touching(*key, true).is_some()).count();
    ctx.out.count(there);
    Ok(())
}

/// `TYPE key`
pub(super) fn kind(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    ctx.out.simple(ctx.data.inspect(args.key(0)).map_or("none", |entry| ValueType::of(entry).name()));
    Ok(())
}
