//! The reply of HOTKEYS GET: an array with one map, whose fields depend on the options of the session.

use super::{check_active, own_slots, reading};
use crate::commands::{Args, Ctx, Outcome};
use crate::metrics::hotkeys::{Reading, Scope, Session};
use capstan_node_resp::Reply;
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::slot::SlotRange;

/// `HOTKEYS GET`. Replies with null if there is no session.
pub(super) fn get(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    let (core, out) = (ctx.core, &mut *ctx.out);
    let current = core.hotkeys.session();
    let Some(session) = current.as_ref() else {
        out.null();
        return Ok(());
    };
    let (options, is_active) = (&session.options, check_active(core, session, core.now()));
    let figures = figures(session, session.end.get().copied().unwrap_or_else(|| reading(core)));
    let [cpu, net] = session.hottest();
    let lists = [(options.by_cpu, "by-cpu-time-us", cpu, 1000), (options.by_net, "by-net-bytes", net, 1)];
    out.array(1);
    out.map(3 + figures.len() + usize::from(options.by_cpu) + usize::from(options.by_net));
    write_figure(out, b"tracking-active", is_active.into());
    write_figure(out, b"sample-ratio", options.ratio);
    out.bulk(b"selected-slots");
    write_slots(out, options.slots.as_ref().unwrap_or(&own_slots(core)));
    figures.into_iter().for_each(|(name, figure)| write_figure(out, name.as_bytes(), figure));
    for (_, name, keys, unit) in lists.into_iter().filter(|(is_tracked, ..)| *is_tracked) {
        out.bulk(name.as_bytes());
        out.array(2 * keys.len());
        keys.into_iter().for_each(|(key, amount)| write_figure(out, &key, amount / unit));
    }
    Ok(())
}

/// Returns the names and values of the totals that apply to `session`, in Redis' order.
fn figures(session: &Session, end: Reading) -> Vec<(&'static str, u64)> {
    let (options, start) = (&session.options, session.start);
    let [all, selected, sampled] =
        [Scope::All, Scope::Selected, Scope::Sampled].map(|scope| session.total(scope));
    let selects = options.slots.is_some();
    let samples = selects && options.ratio > 1;
    let figures = [
        (samples, "sampled-commands-selected-slots-us", sampled.nanos / 1000),
        (selects, "all-commands-selected-slots-us", selected.nanos / 1000),
        (true, "all-commands-all-slots-us", all.nanos / 1000),
        (samples, "net-bytes-sampled-commands-selected-slots", sampled.bytes),
        (selects, "net-bytes-all-commands-selected-slots", selected.bytes),
        (true, "net-bytes-all-commands-all-slots", all.bytes),
        (true, "collection-start-time-unix-ms", session.started.0),
        (true, "collection-duration-ms", end.at.since(start.at).as_millis() as u64),
        (options.by_cpu, "total-cpu-time-user-ms", end.user.saturating_sub(start.user).as_millis() as u64),
        (options.by_cpu, "total-cpu-time-sys-ms", end.system.saturating_sub(start.system).as_millis() as u64),
        (options.by_net, "total-net-bytes", sampled.bytes),
    ];
    figures.into_iter().filter_map(|(applies, name, figure)| applies.then_some((name, figure))).collect()
}

fn write_figure(out: &mut Reply, name: &[u8], figure: u64) {
    out.bulk(name);
    out.int(i64::try_from(figure).unwrap_or(i64::MAX));
}

/// Writes each slot range as an array of its first and last slot, or of one slot if they are equal.
fn write_slots(out: &mut Reply, slots: &SlotSet) {
    let ranges = SlotRange::of(&slots.slots().collect());
    out.array(ranges.len());
    for SlotRange { first, last } in ranges {
        let ends = &[first, last][..1 + usize::from(first != last)];
        out.array(ends.len());
        ends.iter().for_each(|slot| out.int(slot.number().into()));
    }
}
