//! Commands for RDB dumps: SAVE, BGSAVE, LASTSAVE, and the dump that SHUTDOWN writes.

use crate::clients::deferred_reply::{Answer, DeferredReply, OnDisconnect};
use crate::commands::framework::table::Categories;
use crate::commands::{Arg, Args, Ctx, Flags, Group, Handler, Outcome, Spec};
use crate::config::Mode;
use crate::core::NodeCore;
use crate::engine::stopping::ShutdownMode;
use crate::persistence::dump::DumpConsistency;
use crate::persistence::saving::{self, SavePermit, ShutdownSave};
use crate::resp::Error;
use std::sync::Arc;

const BASE: Spec = Spec { group: Group::Server, ..Spec::DEFAULT };

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "bgsave",
        arity: -1,
        flags: Flags::ADMIN.union(Flags::NOSCRIPT),
        summary: "Starts writing all data to an RDB file in the background",
        args: &[Arg::word("schedule", "SCHEDULE").since("3.2.2").optional()],
        history: &[("3.2.2", "SCHEDULE")],
        run: Handler::Node(bgsave),
        ..BASE
    },
    Spec {
        name: "lastsave",
        arity: 1,
        flags: Flags::LOADING.union(Flags::STALE).union(Flags::FAST),
        categories: Some(Categories::ADMIN.union(Categories::DANGEROUS)),
        summary: "Returns the time of the last RDB dump as a Unix time in seconds",
        tips: &["nondeterministic_output"],
        run: Handler::Node(lastsave),
        ..BASE
    },
    Spec {
        name: "save",
        arity: 1,
        flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::NO_MULTI),
        summary: "Writes all data to an RDB file, and replies when the file is on disk",
        run: Handler::Node(save),
        ..BASE
    },
];

/// `BGSAVE [SCHEDULE]`. SCHEDULE has no effect, because a running checkpoint does not prevent a dump.
fn bgsave(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    if args.len() > 2 || args.len() == 2 && !args.is(1, "SCHEDULE") {
        return Err(Error::Syntax);
    }
    SavePermit::try_acquire(&ctx.core.disk)?.in_background();
    ctx.out.simple(if ctx.within.may_wait() {
        "Background saving started"
    } else {
        "Background saving scheduled"
    });
    Ok(())
}

fn lastsave(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    ctx.out.int(saving::last(&ctx.core.disk).cast_signed());
    Ok(())
}

/// `SAVE`. A standalone node dumps all slots at one instant, because a command there can change several
/// slots, and the dump must not contain only part of it. A node with a meta group dumps slot by slot,
/// because its lanes must stay free for a failover.
fn save(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let moment = match ctx.core.engine.mode {
        Mode::Emulated => DumpConsistency::PointInTime,
        Mode::Cluster => DumpConsistency::PerSlot,
    };
    let saved = SavePermit::try_acquire(&ctx.core.disk)?.save(moment);
    let answer =
        async { Answer::without_data(saved.await.map(|()| Some(b"+OK\r\n".into())).map_err(Into::into)) };
    ctx.session.later = Some(DeferredReply::new(OnDisconnect::Continue, answer));
    Ok(())
}

/// Writes a dump and then shuts down. If the dump fails, the node keeps running. If clients write after the
/// dump, another one is written just before the exit.
pub(super) async fn then_shut_down(core: Arc<NodeCore>, hurry: ShutdownMode) -> Answer {
    let saved = async { SavePermit::acquire(&core.disk).await?.save(DumpConsistency::PerSlot).await }.await;
    if saved.is_ok() {
        ShutdownSave::IfChanged.choose(&core.disk);
        core.engine.stopping.shut_down(hurry);
    }
    // As in Redis, there is no reply on success: the connection closes when the node exits.
    let refused = |why| Error::err(format!("{why}. The node keeps running; use SHUTDOWN NOSAVE to stop it"));
    Answer::without_data(saved.map(|()| Some(Vec::new())).map_err(refused))
}
