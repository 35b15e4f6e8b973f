//! Commands for RDB dumps: SAVE, BGSAVE, LASTSAVE, and the dump that SHUTDOWN writes.

use crate::clients::deferred_reply::{Answer, DeferredReply, OnDisconnect};
use crate::commands::framework::table::Categories;
use crate::commands::{Arg, Args, Ctx, Flags, Group, Handler, Outcome, Spec};
use crate::core::NodeCore;
use capstan_node_engine::engine::stopping::ShutdownMode;
use capstan_node_engine::persistence::saving::{self, SaveError, SavePermit, ShutdownSave};
use capstan_node_resp::Error;
use std::sync::Arc;

const BASE: Spec = Spec { group: Group::Server, ..Spec::DEFAULT };

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "bgsave",
        arity: -1,
        flags: Flags::ADMIN.union(Flags::NOSCRIPT),
        dumps_keys: true,
        summary: "Starts writing all data to an RDB file in the background, or cancels that",
        args: &[Arg::one_of(
            "operation",
            &[Arg::word("schedule", "SCHEDULE").since("3.2.2"), Arg::word("cancel", "CANCEL").since("8.1.0")],
        )
        .optional()],
        history: &[("3.2.2", "SCHEDULE"), ("8.1.0", "CANCEL")],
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
        dumps_keys: true,
        summary: "Writes all data to an RDB file, and replies when the file is on disk",
        run: Handler::Node(save),
        ..BASE
    },
];

/// `BGSAVE [SCHEDULE | CANCEL]`. SCHEDULE has no effect, because a running checkpoint does not prevent a dump.
/// The reply waits for the dump's instant, so that, as in Redis, no later write of the client is in the dump.
fn bgsave(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    if args.len() == 2 && args.is(1, "CANCEL") {
        if !saving::cancel_background(&ctx.core.disk) {
            return Err(Error::err("Background saving is currently not in progress or scheduled"));
        }
        ctx.out.simple("Background saving cancelled");
        return Ok(());
    }
    if args.len() > 2 || args.len() == 2 && !args.is(1, "SCHEDULE") {
        return Err(Error::Syntax);
    }
    if !ctx.within.may_wait() {
        drop(SavePermit::for_client(&ctx.core.disk)?.in_background());
        ctx.out.simple("Background saving scheduled");
        return Ok(());
    }
    let begun = with_permit(ctx, SavePermit::in_background)?;
    let answer = async {
        // If the dump has failed already, INFO shows that.
        let started = begun.await.map(|_| Some(b"+Background saving started\r\n".into()));
        Answer::without_data(started.map_err(Into::into))
    };
    ctx.session.later = Some(DeferredReply::new(OnDisconnect::Continue, answer));
    Ok(())
}

fn lastsave(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    ctx.out.int(saving::last(&ctx.core.disk).cast_signed());
    Ok(())
}

/// `SAVE`. Only the calling client waits.
fn save(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let saved = with_permit(ctx, SavePermit::save)?;
    let answer = async {
        let saved = saved.await.and_then(|written| written);
        Answer::without_data(saved.map(|()| Some(b"+OK\r\n".into())).map_err(Into::into))
    };
    ctx.session.later = Some(DeferredReply::new(OnDisconnect::Continue, answer));
    Ok(())
}

/// Calls `start` with the permit for a client's dump. As in Redis, a background dump is a reason to refuse, but
/// the SAVE of another client only a reason to wait.
fn with_permit<Writing: Future + Send>(
    ctx: &Ctx<'_>,
    start: fn(SavePermit) -> Writing,
) -> Result<impl Future<Output = Result<Writing::Output, SaveError>> + use<Writing>, SaveError> {
    let disk = Arc::clone(&ctx.core.disk);
    let started = match SavePermit::for_client(&disk) {
        Err(SaveError::Busy) if !saving::is_running_in_background(&disk) => None,
        permit => Some(start(permit?)),
    };
    Ok(async move {
        let writing = match started {
            Some(writing) => writing,
            None => start(SavePermit::acquire_for_client(&disk).await?),
        };
        Ok(writing.await)
    })
}

/// Writes a dump and then shuts down. If the dump fails, the node keeps running. If clients write after the
/// dump, another one is written just before the exit.
pub(super) async fn then_shut_down(core: Arc<NodeCore>, hurry: ShutdownMode) -> Answer {
    let saved = async { SavePermit::acquire(&core.disk).await?.save().await }.await;
    if saved.is_ok() {
        ShutdownSave::IfChanged.choose(&core.disk);
        core.engine.stopping.shut_down(hurry);
    }
    // As in Redis, there is no reply on success: the connection closes when the node exits.
    let refused = |why| Error::err(format!("{why}. The node keeps running; use SHUTDOWN NOSAVE to stop it"));
    Answer::without_data(saved.map(|()| Some(Vec::new())).map_err(refused))
}
