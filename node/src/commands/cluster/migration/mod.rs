//! Code shared by the atomic slot migration commands of Redis 8.4 and Valkey 9.
//!
//! Both sets of commands start, list and cancel the same migrations as `capstan move-slots`, regardless of
//! how a migration was started. The client gets its reply once the start is committed. A migration is a
//! single record in the cluster state, so cancelling it on either side ends it on both.

pub(super) mod redis;
pub(super) mod valkey;

use super::super::{Ctx, Outcome};
use super::change::meta_proposer;
use crate::clients::deferred_reply::{Answer, DeferredReply, OnDisconnect};
use crate::control::admin::{AdminError, Done, MetaRequest};
use crate::control::propose::Proposer;
use capstan_node_engine::engine::Engine;
use capstan_node_engine::view::View;
use capstan_node_engine::view::lease::PrimaryRole;
use capstan_node_engine::view::moves::{Cause, Move, MoveState};
use capstan_node_resp::Reply;
use capstan_proto::migration::MigrationId;
use capstan_proto::slot::SlotRange;
use std::sync::Arc;
use std::time::Duration;

/// How long a command that lists migrations waits for the meta group's history, which says why one was
/// aborted, before it replies without that reason.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(1);

/// Formats a migration id as the 40 hex digits that tools expect: the first 24 digits of the source shard's
/// id, then the attempt number.
fn name(id: MigrationId) -> String {
    format!("{:.24}{:016x}", id.source.to_string(), id.attempt.0)
}

/// Formats slot ranges as `first-last`, even a range of a single slot.
fn format_ranges(slots: &[SlotRange]) -> String {
    slots.iter().map(|run| format!("{}-{}", run.first, run.last)).collect::<Vec<_>>().join(" ")
}

fn is_replica(view: &View) -> bool {
    view.shard().is_some_and(|shard| shard.primary != view.me())
}

/// Returns the error message of a migration, as far as this node knows it, or an empty string if there is
/// none.
fn error_text(core: &Engine, shown: &Move) -> String {
    match shown.state {
        MoveState::Completed => String::new(),
        MoveState::Aborted => match &shown.cause {
            Some(Cause::Failed(why)) => format!("failed, the slots stay where they were: {why}"),
            Some(Cause::Cancelled(why)) => format!("the slots stay where they were: {why}"),
            Some(Cause::Forgotten) | None => {
                "the slots stay where they were: `capstan history` says why".to_owned()
            }
        },
        MoveState::Running => {
            let primary_role =
                core.view_now().shard().map(|shard| PrimaryRole { shard: shard.id, epoch: shard.epoch });
            let import =
                core.report.imports(primary_role).into_iter().find(|(id, _)| *id == shown.migration.id);
            import.map(|(_, taken)| taken.trouble).unwrap_or_default()
        }
    }
}

/// The value of one field in a status reply.
enum Field<'a> {
    Text(&'a str),
    Number(i64),
}

fn show(out: &mut Reply, fields: &[(&str, Field<'_>)]) {
    out.map(fields.len());
    for (name, value) in fields {
        out.bulk(name.as_bytes());
        match value {
            Field::Text(text) => out.bulk(text.as_bytes()),
            Field::Number(number) => out.int(*number),
        }
    }
}

/// Replies with the migrations that match `wanted`, each written by `each`. The cluster state does not record
/// why a migration was aborted, so the cause is fetched from the history and cached.
fn show_all(
    ctx: &mut Ctx<'_>,
    wanted: impl Fn(&Move) -> bool,
    each: fn(&Engine, &mut Reply, &Move),
) -> Outcome {
    let mut moves = ctx.core.engine.moves().matching(wanted);
    let is_unexplained = |it: &Move| it.state == MoveState::Aborted && it.cause.is_none();
    let write = move |core: &Engine, out: &mut Reply, moves: &[Move]| {
        out.array(moves.len());
        moves.iter().for_each(|shown| each(core, out, shown));
    };
    if !ctx.within.may_wait() || !moves.iter().any(is_unexplained) {
        write(&ctx.core.engine, ctx.out, &moves);
        return Ok(());
    }
    let resp = ctx.session.resp;
    later(ctx, "MIGRATION", |admin| async move {
        let core = admin.core()?;
        let explained = async {
            for undone in &mut moves {
                let id = undone.migration.id;
                if is_unexplained(undone) {
                    let cause = Cause::of(id, &admin.history(id.source).await);
                    core.engine.moves().set_cause(id, undone.cause.insert(cause).clone());
                }
            }
        };
        let _ = tokio::time::timeout(HISTORY_TIMEOUT, explained).await;
        let mut out = Reply::over(Vec::new(), resp);
        write(&core.engine, &mut out, &moves);
        Ok(String::from_utf8_lossy(out.bytes()).into_owned())
    })
}

/// Defers the reply until the future returned by `asking` completes with the encoded reply. `verb` is the
/// name of the CLUSTER subcommand, for errors.
fn later<F>(ctx: &mut Ctx<'_>, verb: &'static str, asking: impl FnOnce(Arc<Proposer>) -> F) -> Outcome
where
    F: Future<Output = Result<String, AdminError>> + Send + 'static,
{
    let asked = asking(meta_proposer(ctx.core, verb)?);
    ctx.session.later = Some(DeferredReply::new(OnDisconnect::Continue, async move {
        let reply = asked.await.map_err(|error| error.reply(&format!("CLUSTER {verb}")));
        Answer::without_data(reply.map(|reply| Some(reply.into_bytes())))
    }));
    Ok(())
}

async fn begin(admin: &Proposer, verb: MetaRequest) -> Result<MigrationId, AdminError> {
    match admin.change(verb).await? {
        Done::Begun(id) => Ok(id),
        Done::Applied | Done::Epoch { .. } => {
            Err(AdminError::Unknown("the meta group did not report which migration was started".to_owned()))
        }
    }
}

/// Returns the running migrations that match `wanted`. The list is empty on a replica, whose clients may not
/// cancel any.
fn cancellable(core: &Engine, wanted: impl Fn(&Move) -> bool) -> Vec<MigrationId> {
    let leads = !is_replica(&core.view_now());
    let moves = core.moves().matching(|it| leads && it.state == MoveState::Running && wanted(it));
    moves.iter().map(|it| it.migration.id).collect()
}

/// Cancels `moves`, and returns how many of them were still running.
async fn cancel(admin: &Proposer, moves: &[MigrationId]) -> Result<usize, AdminError> {
    let mut cancelled = 0;
    for id in moves {
        match admin.change(MetaRequest::Cancel(*id)).await {
            Ok(_) | Err(AdminError::NotInForce(_)) => cancelled += 1,
            Err(AdminError::Rejected { .. }) => {}
            Err(error @ (AdminError::Outdated | AdminError::Unreachable(_) | AdminError::Unknown(_))) => {
                return Err(error);
            }
        }
    }
    Ok(cancelled)
}

#[cfg(test)]
mod tests;
