//! Redis' CLUSTER MIGRATION, whose IMPORT is sent to the primary that will receive the slots.

use super::super::slots;
use super::Field::{Number, Text};
use super::{begin, cancel, cancellable, error_text, format_ranges, is_replica, later, name, show, show_all};
use crate::commands::{Args, Ctx, Outcome};
use crate::control::admin::MetaRequest;
use capstan_node_engine::engine::Engine;
use capstan_node_engine::view::View;
use capstan_node_engine::view::moves::{Move, MoveState, Side};
use capstan_node_resp::{Error, Reply};
use capstan_proto::slot::SlotRange;

/// `CLUSTER MIGRATION IMPORT start-slot end-slot [...] | CANCEL <ID id | ALL> | STATUS <ID id | ALL>`
pub(in crate::commands::cluster) fn migration(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    if args.is(2, "IMPORT") {
        let verb = import(&ctx.core.engine.view_now(), args)?;
        return later(ctx, "MIGRATION", |admin| async move {
            Ok(format!("$40\r\n{}\r\n", name(begin(&admin, verb).await?)))
        });
    }
    let (shows, all) = (args.is(2, "STATUS"), args.is(3, "ALL"));
    if !((shows || args.is(2, "CANCEL")) && (all || args.is(3, "ID"))) {
        return Err(Error::err("unknown argument"));
    }
    if args.len() != if all { 4 } else { 5 } {
        return Err(wrong_arity());
    }
    let wanted = |it: &Move| all || name(it.migration.id).as_bytes() == args.at(4);
    if shows {
        return show_all(ctx, wanted, status);
    }
    let moves = cancellable(&ctx.core.engine, wanted);
    if moves.is_empty() {
        ctx.out.int(0);
        return Ok(());
    }
    later(ctx, "MIGRATION", |admin| async move { Ok(format!(":{}\r\n", cancel(&admin, &moves).await?)) })
}

fn wrong_arity() -> Error {
    Error::WrongArity("cluster|migration".into())
}

pub(super) fn import(view: &View, args: Args<'_>) -> Result<MetaRequest, Error> {
    if args.len().is_multiple_of(2) {
        return Err(wrong_arity());
    }
    let named = slots::distinct_slots(&slots::ranges(args, 3)?, |_| Ok(()))?;
    if is_replica(view) {
        return Err(Error::err("slot migration not allowed on replica."));
    }
    let mut source = None;
    for slot in &named {
        let owner = view.owner(*slot).ok_or_else(|| Error::err(format!("slot has no owner: {slot}")))?;
        if *source.get_or_insert(owner.id) != owner.id {
            return Err(Error::err("slots belong to different source nodes"));
        }
    }
    let (Some(from), Some(to)) = (source, view.shard().map(|shard| shard.id)) else {
        return Err(Error::Syntax);
    };
    if from == to {
        return Err(Error::err("this node is already the owner of the slot range"));
    }
    let (slots, moving) = (SlotRange::of(&named), slots::moving(view));
    match slots.iter().find(|run| moving.range(run.first..=run.last).next().is_some()) {
        Some(run) => {
            Err(Error::err(format!("overlapping import exists for slot range: {}", format_ranges(&[*run]))))
        }
        None => Ok(MetaRequest::Move { slots, from, to }),
    }
}

fn status(core: &Engine, out: &mut Reply, shown: &Move) {
    let [source, target] = shown.primaries.map(|node| node.to_string());
    let (operation, under_way) = match shown.side {
        Side::Source => ("migrate", "send-bulk-and-stream"),
        Side::Target => ("import", "accumulate-buffer"),
    };
    let state = match shown.state {
        MoveState::Running => under_way,
        MoveState::Completed => "completed",
        // Report "canceled" even for a failure: Redis retries a "failed" migration by itself, so tools would
        // keep waiting for it.
        MoveState::Aborted => "canceled",
    };
    let fields = [
        ("id", Text(&name(shown.migration.id))),
        ("slots", Text(&format_ranges(&shown.migration.slots))),
        ("source", Text(&source)),
        ("dest", Text(&target)),
        ("operation", Text(operation)),
        ("state", Text(state)),
        ("last_error", Text(&error_text(core, shown))),
        ("retries", Number(0)),
        ("create_time", Number(shown.begun.0 as i64)),
        ("start_time", Number(shown.begun.0 as i64)),
        ("end_time", Number(shown.ended.map_or(-1, |ended| ended.0 as i64))),
        ("write_pause_ms", Number(shown.paused_for.as_millis() as i64)),
    ];
    show(out, &fields);
}
