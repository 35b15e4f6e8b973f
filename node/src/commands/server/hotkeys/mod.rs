//! HOTKEYS, as in Redis 8.6: its subcommands and their options. `metrics/hotkeys/` ranks the keys.

mod report;
mod rows;

pub(crate) use rows::ROWS;

use crate::commands::framework::invoke::hotkeys::{check_active, reading};
use crate::commands::{Args, Ctx, Outcome};
use crate::core::NodeCore;
use crate::metrics::hotkeys::{COUNT_MAX, Options};
use capstan_node_resp::Error;
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::slot::{SLOTS, Slot};
use std::time::Duration;

const SECONDS_MAX: u64 = 1_000_000;

/// Returns whether a HOTKEYS session is running.
fn is_active(core: &NodeCore) -> bool {
    core.hotkeys.session().as_ref().is_some_and(|session| check_active(core, session, core.now()))
}

/// Parses argument `at` as an integer in `1..=most`, or fails with the message `otherwise`.
fn positive(args: Args<'_>, at: usize, most: u64, otherwise: &str) -> Result<u64, Error> {
    let number = args.int_from(at, 1, otherwise)?.unsigned_abs();
    if number <= most { Ok(number) } else { Err(Error::err(otherwise)) }
}

/// Parses `METRICS count [CPU] [NET]`. Returns the default options with these metrics, and the position of
/// the next option.
fn metrics(args: Args<'_>) -> Result<(Options, usize), Error> {
    if args.len() < 4 || !args.is(2, "METRICS") {
        return Err(Error::err("METRICS parameter is required"));
    }
    let end = 4 + positive(args, 3, 2, "METRICS count must be > 0 and <= 2")? as usize;
    if end > args.len() {
        return Err(Error::err("METRICS count does not match number of metric types provided"));
    }
    let is_named = |name: &str| match (4..end).filter(|at| args.is(*at, name)).count() {
        2.. => Err(Error::err(format!("METRICS {name} defined more than once!"))),
        times => Ok(times == 1),
    };
    let (by_cpu, by_net) = (is_named("CPU")?, is_named("NET")?);
    if !by_cpu && !by_net {
        return Err(Error::err("METRICS no valid metrics passed. Supported: CPU|NET"));
    }
    Ok((Options { by_cpu, by_net, count: 10, duration: None, ratio: 1, slots: None }, end))
}

/// Returns the slots of this node's shard, or all slots on a standalone node.
fn own_slots(core: &NodeCore) -> SlotSet {
    let (view, mut slots) = (core.engine.view_now(), SlotSet::default());
    let shard = view.shard().map(|shard| shard.id);
    let is_own =
        |slot: &Slot| !core.engine.is_sharded || shard.is_some() && view.topology().owner(*slot) == shard;
    Slot::all().filter(is_own).for_each(|slot| slots.add(slot));
    slots
}

/// Parses `count slot ...`, starting at argument `at`.
fn slots(core: &NodeCore, args: Args<'_>, at: usize) -> Result<SlotSet, Error> {
    if !core.engine.is_sharded {
        return Err(Error::err("SLOTS parameter cannot be used in non-cluster mode"));
    }
    let count = positive(args, at, SLOTS.into(), "SLOTS count must be between 1 and 16384")? as usize;
    if at + count >= args.len() {
        return Err(Error::err("not enough slot numbers provided"));
    }
    let (own, mut slots) = (own_slots(core), SlotSet::default());
    for at in at + 1..=at + count {
        let slot = args.int(at).ok().and_then(|number| Slot::new(number.try_into().ok()?));
        let slot = slot.ok_or_else(|| Error::err("Invalid or out of range slot"))?;
        if !own.has(slot) {
            return Err(Error::err(format!("slot {slot} not handled by this node")));
        }
        if slots.has(slot) {
            return Err(Error::err("duplicate slot number"));
        }
        slots.add(slot);
    }
    Ok(slots)
}

/// `HOTKEYS START METRICS count [CPU] [NET] [COUNT k] [DURATION seconds] [SAMPLE ratio] [SLOTS count slot
/// ...]`
fn start(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let in_progress = || Error::err("hotkey tracking session already in progress");
    if is_active(ctx.core) {
        return Err(in_progress());
    }
    let (mut options, mut at) = metrics(args)?;
    while at < args.len() {
        let is = |name| args.is(at, name) && at + 1 < args.len();
        if is("COUNT") {
            options.count =
                positive(args, at + 1, COUNT_MAX as u64, "COUNT must be between 1 and 64")? as usize;
        } else if is("DURATION") {
            let seconds = positive(args, at + 1, SECONDS_MAX, "DURATION must be between 1 and 1000000")?;
            options.duration = Some(Duration::from_secs(seconds));
        } else if is("SAMPLE") {
            options.ratio = positive(args, at + 1, i32::MAX as u64, "SAMPLE ratio must be positive")?;
        } else if is("SLOTS") && options.slots.is_some() {
            return Err(Error::err("SLOTS parameter already specified"));
        } else if is("SLOTS") {
            at += options.slots.insert(slots(ctx.core, args, at + 1)?).count() as usize;
        } else {
            return Err(Error::Syntax);
        }
        at += 2;
    }
    if !ctx.core.hotkeys.start(options, ctx.now, reading(ctx.core)) {
        return Err(in_progress());
    }
    ctx.out.ok();
    Ok(())
}

/// `HOTKEYS STOP`. Replies with null if no session is active.
fn stop(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let (core, session) = (ctx.core, ctx.core.hotkeys.session());
    match is_active(core) && session.as_ref().is_some_and(|session| core.hotkeys.stop(session, reading(core)))
    {
        true => ctx.out.ok(),
        false => ctx.out.null(),
    }
    Ok(())
}

/// `HOTKEYS RESET`
fn reset(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    if is_active(ctx.core) || !ctx.core.hotkeys.reset() {
        return Err(Error::err("hotkey tracking session in progress, stop tracking first"));
    }
    ctx.out.ok();
    Ok(())
}
