//! Valkey's CLUSTER MIGRATESLOTS, CANCELSLOTMIGRATIONS and GETSLOTMIGRATIONS. A migration is started and
//! cancelled on the primary that owns the slots.

use super::super::{node_by_id, slots};
use super::Field::{Number, Text};
use super::{begin, cancel, cancellable, error_text, format_ranges, is_replica, later, name, show, show_all};
use crate::commands::{Args, Ctx, Outcome};
use crate::control::admin::{AdminError, MetaRequest};
use crate::control::propose::Proposer;
use capstan_node_engine::engine::Engine;
use capstan_node_engine::view::View;
use capstan_node_engine::view::moves::{Cause, Move, MoveState, Side};
use capstan_node_resp::{Error, Reply};
use capstan_proto::ids::ShardId;
use capstan_proto::slot::{Slot, SlotRange};
use std::collections::BTreeSet;

const OK: &str = "+OK\r\n";

/// `CLUSTER MIGRATESLOTS SLOTSRANGE start-slot end-slot [...] NODE node-id [SLOTSRANGE ...]`
pub(in crate::commands::cluster) fn migrate(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let verbs = exports(&ctx.core.engine.view_now(), args)?;
    later(ctx, "MIGRATESLOTS", |admin| async move { begin_all(&admin, verbs).await.map(|()| OK.to_owned()) })
}

/// Starts each migration with a separate commit. If one is refused, cancels those already started.
async fn begin_all(admin: &Proposer, verbs: Vec<MetaRequest>) -> Result<(), AdminError> {
    let mut begun = Vec::new();
    for verb in verbs {
        match begin(admin, verb).await {
            Ok(id) => begun.push(id),
            Err(error) if cancel(admin, &begun).await == Ok(begun.len()) => return Err(error),
            Err(error) => {
                let why =
                    format!("{error}; slots named before may have moved: see CLUSTER GETSLOTMIGRATIONS");
                return Err(AdminError::Unknown(why));
            }
        }
    }
    Ok(())
}

pub(super) fn exports(view: &View, args: Args<'_>) -> Result<Vec<MetaRequest>, Error> {
    if is_replica(view) {
        return Err(Error::err("Slot migration can only be used on primary nodes."));
    }
    let (moving, mut all) = (slots::moving(view), BTreeSet::new());
    let (mut verbs, mut at) = (Vec::new(), 2);
    while at < args.len() {
        let slots = ranges(args, &mut at)?;
        let from = source(view, &slots)?;
        if let Some(slot) = slots.intersection(&moving).next() {
            return Err(Error::err(format!("I am already migrating slot {slot}.")));
        }
        if !slots.iter().all(|slot| all.insert(*slot)) {
            return Err(Error::err("Slot ranges in migrations overlap"));
        }
        let node = args.get(at + 1).filter(|_| args.is(at, "NODE")).ok_or(Error::Syntax)?;
        verbs.push(MetaRequest::Move { slots: SlotRange::of(&slots), from, to: target(view, node)? });
        at += 2;
    }
    Ok(verbs)
}

/// Parses SLOTSRANGE and the slot numbers that follow it, and advances `at` past them.
fn ranges(args: Args<'_>, at: &mut usize) -> Result<BTreeSet<Slot>, Error> {
    // valkey-cli 9.1 sends the keyword with its terminating NUL, and Valkey accepts that.
    if !args.is(*at, "SLOTSRANGE") && !args.is(*at, "SLOTSRANGE\0") {
        return Err(Error::Syntax);
    }
    *at += 1;
    let (mut runs, mut all) = (Vec::<SlotRange>::new(), BTreeSet::new());
    while *at < args.len() && args.int(*at).is_ok() {
        let (first, last) = (slots::read(args.at(*at))?, slots::read(args.get(*at + 1).unwrap_or_default())?);
        if first > last {
            return Err(Error::err(format!(
                "Start slot number {first} is greater than end slot number {last}."
            )));
        }
        let run = SlotRange { first, last };
        let twice = run.slots().find(|slot| !all.insert(*slot));
        if let Some(before) = twice.and_then(|slot| runs.iter().find(|before| before.has(slot))) {
            let before = format_ranges(&[*before]);
            return Err(Error::err(format!(
                "Slot range {first}-{last} overlaps with previous range {before}."
            )));
        }
        runs.push(run);
        *at += 2;
    }
    if all.is_empty() { Err(Error::err("No slot ranges specified")) } else { Ok(all) }
}

/// Returns this node's shard, or an error unless that shard owns all of `slots`.
fn source(view: &View, slots: &BTreeSet<Slot>) -> Result<ShardId, Error> {
    let owners: BTreeSet<_> = slots.iter().map(|slot| view.topology().owner(*slot)).collect();
    if owners.iter().flatten().count() > 1 {
        return Err(Error::err("Requested slots span multiple shards"));
    }
    let own =
        view.shard().map(|shard| shard.id).filter(|own| owners.iter().all(|owner| *owner == Some(*own)));
    own.ok_or_else(|| Error::err("Slots are not served by this node."))
}

fn target(view: &View, id: &[u8]) -> Result<ShardId, Error> {
    let row = node_by_id(view, id).map_err(|_| {
        let what = if id.len() == 40 { "Unknown" } else { "Invalid" };
        Error::err(format!("{what} node name: {}", String::from_utf8_lossy(&id[..id.len().min(128)])))
    })?;
    if row.id == view.me() {
        return Err(Error::err("Target node can not be this node."));
    }
    let led = view.topology().led_by(row.id).map(|shard| shard.id);
    led.ok_or_else(|| Error::err("Target node is not a primary."))
}

/// `CLUSTER CANCELSLOTMIGRATIONS`
pub(in crate::commands::cluster) fn cancel_all(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    const NONE: &str = "No migrations ongoing";
    let moves = cancellable(&ctx.core.engine, |it| it.side == Side::Source);
    if moves.is_empty() {
        return Err(Error::err(NONE));
    }
    later(ctx, "CANCELSLOTMIGRATIONS", |admin| async move {
        match cancel(&admin, &moves).await? {
            0 => Err(AdminError::Rejected { why: NONE.to_owned(), redis: Some(NONE.to_owned()) }),
            _ => Ok(OK.to_owned()),
        }
    })
}

/// `CLUSTER GETSLOTMIGRATIONS`
pub(in crate::commands::cluster) fn list(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    show_all(ctx, |_| true, job)
}

fn job(core: &Engine, out: &mut Reply, shown: &Move) {
    let [source, target] = shown.primaries.map(|node| node.to_string());
    let [begun, changed] = [shown.begun, shown.ended.unwrap_or(shown.begun)].map(|at| (at.0 / 1000) as i64);
    let (operation, under_way) = match shown.side {
        Side::Source => ("EXPORT", "snapshotting"),
        Side::Target => ("IMPORT", "receiving-snapshot"),
    };
    let state = match shown.state {
        MoveState::Running => under_way,
        MoveState::Completed => "success",
        MoveState::Aborted if matches!(shown.cause, Some(Cause::Failed(_))) => "failed",
        MoveState::Aborted => "cancelled",
    };
    let fields = [
        ("name", Text(&name(shown.migration.id))),
        ("operation", Text(operation)),
        ("slot_ranges", Text(&format_ranges(&shown.migration.slots))),
        ("target_node", Text(&target)),
        ("source_node", Text(&source)),
        ("create_time", Number(begun)),
        ("last_update_time", Number(changed)),
        ("last_ack_time", Number(changed)),
        ("state", Text(state)),
        ("message", Text(&error_text(core, shown))),
        // These are always 0, because Capstan neither forks nor keeps a buffer for a migration.
        ("cow_size", Number(0)),
        ("remaining_repl_size", Number(0)),
    ];
    show(out, &fields);
}
