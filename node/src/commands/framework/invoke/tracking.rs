//! Runs the commands of a client that has CLIENT TRACKING on, and records which keys it has read.

use super::call::Within;
use super::links;
use crate::commands::framework::session::Session;
use crate::commands::framework::{Args, Ctx, Flags, Outcome, Spec};
use capstan_node_engine::config::Key;

/// Runs a command of a client that has CLIENT TRACKING on. Marks the client as the author of the command's
/// writes, for NOLOOP, and records the keys that it reads while their lanes are still locked.
#[inline(never)]
pub(super) fn run(ctx: &mut Ctx<'_>, spec: &Spec, args: Args<'_>) -> Outcome {
    let (id, within) = (ctx.session.tracking.as_ref().map(|tracking| tracking.id), ctx.within);
    let outer_id = ctx.data.replace_writer(id);
    let outcome = spec.run.call(ctx, args);
    ctx.data.replace_writer(outer_id);
    // Skip EVAL_RO and the like. Each command that a script calls passes through here too, so the keys that
    // the script reads are tracked, but not those that it merely declares.
    if spec.flags.contains(Flags::READONLY)
        && !spec.flags.contains(Flags::SCRIPT)
        && let Some(tracking) = ctx.session.tracking.as_ref().filter(|tracking| tracking.tracks_reads())
    {
        let most = ctx.core.config().size(Key::TrackingTableMaxKeys);
        for key in args.keys() {
            ctx.data.lane(key.slot).watchers.tracked.remember(key, tracking.id, most);
            // Removing a linked key looks for the readers of this one only in the linked key's lane.
            if links::may_need_lanes(ctx.core, spec.flags) {
                for name in links::names(&mut ctx.data, key) {
                    let slot = ctx.core.lanes().slot_of(ctx.data.db(), &name);
                    if ctx.data.holds(slot) {
                        ctx.data.lane(slot).watchers.tracked.remember(key, tracking.id, most);
                    }
                }
            }
        }
    }
    // As in Redis, CLIENT subcommands do not consume a preceding CLIENT CACHING.
    if within == Within::Connection && spec.container != "client" {
        end_caching(ctx.session);
    }
    outcome
}

/// Clears CLIENT CACHING after the command that it applies to, unless a transaction is still open.
pub(crate) fn end_caching(session: &mut Session) {
    if session.multi.is_none()
        && let Some(tracking) = &mut session.tracking
    {
        tracking.caching = false;
    }
}
