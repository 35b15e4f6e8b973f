//! The CLUSTER subcommands that assign and open slots: ADDSLOTS, DELSLOTS, their RANGE forms, FLUSHSLOTS and
//! SETSLOT.
//!
//! A slot never has more than one owner, whichever node receives the command. DELSLOTS of another shard's
//! slot changes nothing. To take such a slot, Redis' tools send DELSLOTS and ADDSLOTS in one transaction.
//! That changes the owner but leaves the keys where they are, for the tool to migrate.

use super::change::{Asked, Deed};
use crate::commands::Args;
use crate::control::admin::{Done, Verb};
use crate::control::propose::fresh_shard;
use crate::numbers::text::parse_int;
use crate::resp::Error;
use crate::view::View;
use bytes::Bytes;
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::migration::Mark;
use capstan_proto::rpc::v1::{self, asked::Ask};
use capstan_proto::slot::{Slot, SlotRange};
use std::collections::{BTreeMap, BTreeSet};

/// The owner of a slot, relative to this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Holder {
    Nobody,
    /// This node's shard owns the slot, or the slot is staged for this node to own once it joins.
    Here,
    Elsewhere(ShardId),
}

fn holder(view: &View, slot: Slot) -> Holder {
    let here = view.shard().map(|shard| shard.id);
    // The runs are sorted, so binary search works.
    let is_staged = || {
        let runs = view.staged().map(|staged| &staged.slots[..]).unwrap_or_default();
        runs.get(runs.partition_point(|run| run.last < slot)).is_some_and(|run| run.has(slot))
    };
    match view.owner(slot) {
        Some(shard) if Some(shard.id) == here => Holder::Here,
        Some(shard) => Holder::Elsewhere(shard.id),
        None if is_staged() => Holder::Here,
        None => Holder::Nobody,
    }
}

/// Returns the slots that this node's shard owns, or that are staged for this node until it joins.
pub(super) fn own(view: &View) -> BTreeSet<Slot> {
    Slot::all().filter(|slot| holder(view, *slot) == Holder::Here).collect()
}

/// Returns all slots that are part of a migration.
pub(super) fn moving(view: &View) -> BTreeSet<Slot> {
    view.topology().migrations.values().flat_map(|it| &it.slots).flat_map(SlotRange::slots).collect()
}

pub(super) fn read(text: &[u8]) -> Result<Slot, Error> {
    let number = parse_int(text).and_then(|number| u16::try_from(number).ok());
    number.and_then(Slot::new).ok_or_else(|| Error::err("Invalid or out of range slot"))
}

/// Parses the slot arguments in the order given: single slots for ADDSLOTS and DELSLOTS, pairs of bounds for
/// the RANGE forms.
fn listed(asked: &Asked<'_>) -> Result<Vec<SlotRange>, Error> {
    let args = asked.args;
    let [one, range] = [["ADDSLOTS", "DELSLOTS"], ["ADDSLOTSRANGE", "DELSLOTSRANGE"]];
    if one.iter().any(|name| args.is(1, name)) {
        return args
            .from(2)
            .map(|text| read(text).map(|slot| SlotRange { first: slot, last: slot }))
            .collect();
    }
    if !args.len().is_multiple_of(2) {
        let name = range.iter().find(|name| args.is(1, name)).copied().unwrap_or_default();
        return Err(Error::WrongArity(format!("cluster|{}", name.to_ascii_lowercase()).into()));
    }
    ranges(args, 2)
}

/// Parses the arguments from index `from` onwards as pairs of first and last slot.
pub(super) fn ranges(args: Args<'_>, from: usize) -> Result<Vec<SlotRange>, Error> {
    let ends = (from..args.len()).step_by(2).map(|at| {
        let (first, last) = (read(args.at(at))?, read(args.at(at + 1))?);
        match first <= last {
            true => Ok(SlotRange { first, last }),
            false => {
                let text = format!("start slot number {first} is greater than end slot number {last}");
                Err(Error::err(text))
            }
        }
    });
    ends.collect()
}

/// Returns the slots in the request's arguments. Fails if a slot is repeated or `check` rejects it.
fn named(
    asked: &Asked<'_>,
    judge: impl Fn(Slot, Holder) -> Result<(), Error>,
) -> Result<BTreeSet<Slot>, Error> {
    each_once(&listed(asked)?, |slot| judge(slot, holder(asked.view, slot)))
}

/// Expands `ranges` into a set. Fails if a slot is repeated or `check` rejects it. Stopping at the first
/// repeat bounds the loop by the number of slots.
pub(super) fn each_once(
    ranges: &[SlotRange],
    judge: impl Fn(Slot) -> Result<(), Error>,
) -> Result<BTreeSet<Slot>, Error> {
    let mut named = BTreeSet::new();
    for slot in ranges.iter().flat_map(SlotRange::slots) {
        judge(slot)?;
        if !named.insert(slot) {
            return Err(Error::err(format!("Slot {slot} specified multiple times")));
        }
    }
    Ok(named)
}

fn runs(slots: &BTreeSet<Slot>) -> Vec<v1::SlotRun> {
    SlotRange::of(slots).iter().map(Into::into).collect()
}

fn added(asked: &Asked<'_>, slots: &BTreeSet<Slot>) -> Verb {
    let new_shard = Bytes::copy_from_slice(&fresh_shard(&asked.core.control).0);
    asked.of_me(Ask::AddSlots(v1::AddedSlots { runs: runs(slots), new_shard }))
}

fn given_up(slots: &BTreeSet<Slot>) -> Ask {
    Ask::DelSlots(v1::SlotRuns { runs: runs(slots) })
}

/// `CLUSTER ADDSLOTS slot [slot ...]`, `CLUSTER ADDSLOTSRANGE start-slot end-slot [start-slot end-slot ...]`
pub(super) fn add(asked: &Asked<'_>) -> Result<Deed, Error> {
    let slots = named(asked, |slot, holder| match holder {
        Holder::Nobody => Ok(()),
        Holder::Here | Holder::Elsewhere(_) => Err(Error::err(format!("Slot {slot} is already busy"))),
    })?;
    Ok(Deed::Ask(vec![added(asked, &slots)]))
}

/// `CLUSTER DELSLOTS slot [slot ...]`, `CLUSTER DELSLOTSRANGE start-slot end-slot [start-slot end-slot ...]`
pub(super) fn give_up(asked: &Asked<'_>) -> Result<Deed, Error> {
    let slots = named(asked, |slot, holder| match holder {
        Holder::Nobody => Err(Error::err(format!("Slot {slot} is already unassigned"))),
        Holder::Here | Holder::Elsewhere(_) => Ok(()),
    })?;
    let here = slots.into_iter().filter(|slot| holder(asked.view, *slot) == Holder::Here);
    Ok(given_up_here(asked, here.collect()))
}

fn given_up_here(asked: &Asked<'_>, slots: BTreeSet<Slot>) -> Deed {
    match slots.is_empty() {
        true => Deed::Done(Done::AsAsked),
        false => Deed::Ask(vec![asked.of_me(given_up(&slots))]),
    }
}

/// `CLUSTER FLUSHSLOTS`
pub(super) fn flush(asked: &Asked<'_>) -> Result<Deed, Error> {
    let refusal = "DB must be empty to perform CLUSTER FLUSHSLOTS.";
    if asked.core.engine.has_keys() {
        return Err(Error::err(refusal));
    }
    let slots = own(asked.view);
    Ok(match asked.view.topology().led_by(asked.view.me()).filter(|_| !slots.is_empty()) {
        // Clients can still write until the slots are paused, so `Vacate` checks for keys again.
        Some(led) => Deed::Ask(vec![Verb::Vacate { slots: SlotRange::of(&slots), from: led.id, refusal }]),
        None => given_up_here(asked, slots),
    })
}

/// Validates a DELSLOTS (`given`) followed by an ADDSLOTS (`taken`), which together assign the slots to this
/// node whatever their current owner. Returns `None` unless both commands validly list the same slots.
pub(super) fn take(given: &Asked<'_>, taken: &Asked<'_>) -> Option<Deed> {
    let slots = named(given, |_, _| Ok(())).ok()?;
    if named(taken, |_, _| Ok(())).ok()? != slots {
        return None;
    }
    let view = taken.view;
    let mut by_holder: BTreeMap<Holder, BTreeSet<Slot>> = BTreeMap::new();
    for slot in slots {
        by_holder.entry(holder(view, slot)).or_default().insert(slot);
    }
    let here = view.shard().filter(|shard| shard.primary == view.me()).map(|shard| shard.id);
    let verbs = by_holder.iter().filter_map(|(holder, slots)| match (holder, here) {
        (Holder::Here, _) => None,
        (Holder::Elsewhere(from), Some(to)) => {
            Some(Verb::Take { slots: SlotRange::of(slots), from: *from, to })
        }
        (Holder::Elsewhere(_), None) | (Holder::Nobody, _) => Some(added(taken, slots)),
    });
    let verbs: Vec<Verb> = verbs.collect();
    Some(if verbs.is_empty() { Deed::Done(Done::AsAsked) } else { Deed::Ask(verbs) })
}

/// `CLUSTER SETSLOT slot IMPORTING node-id | MIGRATING node-id | NODE node-id | STABLE`
pub(super) fn set(asked: &Asked<'_>) -> Result<Deed, Error> {
    let (view, args) = (asked.view, asked.args);
    let here = view.shard();
    if here.is_some_and(|shard| shard.primary != view.me()) {
        return Err(Error::err("Please use SETSLOT only with masters."));
    }
    let slot = read(args.at(2))?;
    let is_mine = holder(view, slot) == Holder::Here;
    let mark = here.and_then(|shard| view.topology().open.get(&(slot, shard.id)));
    let number = u32::from(slot.number());
    let open = |migrating_to: Option<NodeId>, importing_from: Option<NodeId>| {
        let [migrating_to, importing_from] =
            [migrating_to, importing_from].map(|node| node.map(|node| Bytes::copy_from_slice(&node.0)));
        let opened = v1::OpenedSlot { slot: number, migrating_to, importing_from };
        Deed::Ask(vec![asked.of_me(Ask::Open(opened))])
    };
    match args.len() {
        5 if args.is(3, "MIGRATING") => {
            if !is_mine {
                return Err(Error::err(format!("I'm not the owner of hash slot {slot}")));
            }
            Ok(open(Some(primary(asked, "I don't know about node")?.0), None))
        }
        5 if args.is(3, "IMPORTING") => {
            if is_mine {
                return Err(Error::err(format!("I'm already the owner of hash slot {slot}")));
            }
            Ok(open(None, Some(primary(asked, "I don't know about node")?.0)))
        }
        4 if args.is(3, "STABLE") => Ok(match mark {
            Some(Mark::Migrating { .. } | Mark::Importing { .. }) => open(None, None),
            None => Deed::Done(Done::AsAsked),
        }),
        5 if args.is(3, "NODE") => {
            let (node, shard) = primary(asked, "Unknown node")?;
            // The slot already has that owner and is not open here, so there is nothing to change.
            if mark.is_none() && shard.is_some() && view.topology().owner(slot) == shard {
                return Ok(Deed::Done(Done::AsAsked));
            }
            let owned = v1::OwnedSlot { slot: number, owner: Bytes::copy_from_slice(&node.0) };
            Ok(Deed::Ask(vec![asked.of_me(Ask::Own(owned))]))
        }
        _ => {
            let text = "Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP";
            Err(Error::err(text))
        }
    }
}

/// Returns the slot whose keys `redis-cli --cluster fix` may move to one node after this subcommand, if any.
/// There are two cases:
///
/// * SETSLOT STABLE for a slot that is open on another shard.
/// * DELSLOTS of a single slot, which the tool sends to the next owner and to every other node that has keys
///   in the slot.
pub(super) fn gathered(view: &View, args: Args<'_>) -> Option<Slot> {
    let closes = args.len() == 4 && args.is(1, "SETSLOT") && args.is(3, "STABLE");
    let gives_up = args.len() == 3 && args.is(1, "DELSLOTS");
    let here = view.topology().led_by(view.me()).filter(|_| closes || gives_up)?.id;
    let slot = read(args.at(2)).ok()?;
    let is_open_elsewhere = || view.topology().open.keys().any(|(open, at)| *open == slot && *at != here);
    (gives_up || is_open_elsewhere()).then_some(slot)
}

/// Returns the id and the shard of the node named in the last argument of SETSLOT. Fails if the node is a
/// replica, or with the text `unknown` if it is not known.
fn primary(asked: &Asked<'_>, unknown: &str) -> Result<(NodeId, Option<ShardId>), Error> {
    let id = asked.args.at(4);
    let text = String::from_utf8_lossy(&id[..id.len().min(128)]);
    let row = super::named(asked.view, id).map_err(|_| Error::err(format!("{unknown} {text}")))?;
    let shard = asked.view.shard_of(row);
    match shard {
        Some(shard) if shard.primary != row.id => Err(Error::err("Target node is not a master")),
        Some(_) | None => Ok((row.id, shard.map(|shard| shard.id))),
    }
}

#[cfg(test)]
mod tests;
