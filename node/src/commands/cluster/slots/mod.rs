//! The CLUSTER subcommands that assign and open slots: ADDSLOTS, DELSLOTS, their RANGE forms, FLUSHSLOTS and
//! SETSLOT.
//!
//! A slot never has more than one owner, whichever node receives the command. DELSLOTS of another shard's
//! slot changes nothing. To take such a slot, Redis' tools send DELSLOTS and ADDSLOTS in one transaction.
//! That changes the owner but leaves the keys where they are, for the tool to migrate.

pub(super) mod half_moved;

use super::change::{ChangeAction, ChangeRequest};
use crate::commands::Args;
use crate::commands::framework::invoke::locks::KEY_IN_TRANSIT;
use crate::control::admin::{Done, MetaRequest};
use crate::control::propose::fresh_shard;
use crate::core::NodeCore;
use bytes::Bytes;
use capstan_node_engine::view::View;
use capstan_node_resp::Error;
use capstan_node_resp::numbers::text::parse_int;
use capstan_proto::ids::{NodeId, ShardId};
use capstan_proto::migration::Mark;
use capstan_proto::rpc::v1::{self, asked::Ask};
use capstan_proto::slot::{Slot, SlotRange};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const INVALID_ACTION: &str = "Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP";
/// The largest TIMEOUT of SETSLOT: roughly 2^63 minus the milliseconds since 1970, as in Valkey.
const TIMEOUT_MS_MAX: i64 = 9_223_370_000_000_000_000;

/// The owner of a slot, relative to this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SlotOwner {
    Unassigned,
    /// This node's shard owns the slot, or the slot is staged for this node to own once it joins.
    Here,
    Elsewhere(ShardId),
}

fn slot_owner(view: &View, slot: Slot) -> SlotOwner {
    let here = view.shard().map(|shard| shard.id);
    // The staged slot ranges are sorted, so binary search works.
    let is_staged = || {
        let runs = view.staged().map(|staged| &staged.slots[..]).unwrap_or_default();
        runs.get(runs.partition_point(|run| run.last < slot)).is_some_and(|run| run.has(slot))
    };
    match view.owner(slot) {
        Some(shard) if Some(shard.id) == here => SlotOwner::Here,
        Some(shard) => SlotOwner::Elsewhere(shard.id),
        None if is_staged() => SlotOwner::Here,
        None => SlotOwner::Unassigned,
    }
}

/// Returns the slots that this node's shard owns, or that are staged for this node until it joins.
pub(super) fn own(view: &View) -> BTreeSet<Slot> {
    Slot::all().filter(|slot| slot_owner(view, *slot) == SlotOwner::Here).collect()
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
fn parse_slot_args(request: &ChangeRequest<'_>) -> Result<Vec<SlotRange>, Error> {
    let args = request.args;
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
fn checked_slots(
    request: &ChangeRequest<'_>,
    check: impl Fn(Slot, SlotOwner) -> Result<(), Error>,
) -> Result<BTreeSet<Slot>, Error> {
    distinct_slots(&parse_slot_args(request)?, |slot| check(slot, slot_owner(request.view, slot)))
}

/// Expands `ranges` into a set. Fails if a slot is repeated or `check` rejects it. Failing at the first
/// repeat limits the work to 16,384 slots, however many ranges there are.
pub(super) fn distinct_slots(
    ranges: &[SlotRange],
    check: impl Fn(Slot) -> Result<(), Error>,
) -> Result<BTreeSet<Slot>, Error> {
    let mut named = BTreeSet::new();
    for slot in ranges.iter().flat_map(SlotRange::slots) {
        check(slot)?;
        if !named.insert(slot) {
            return Err(Error::err(format!("Slot {slot} specified multiple times")));
        }
    }
    Ok(named)
}

fn runs(slots: &BTreeSet<Slot>) -> Vec<v1::SlotRun> {
    SlotRange::of(slots).iter().map(Into::into).collect()
}

fn add_slots_command(request: &ChangeRequest<'_>, slots: &BTreeSet<Slot>) -> MetaRequest {
    let new_shard = Bytes::copy_from_slice(&fresh_shard(&request.core.control).0);
    request.for_this_node(Ask::AddSlots(v1::AddedSlots { runs: runs(slots), new_shard }))
}

fn del_slots_ask(slots: &BTreeSet<Slot>) -> Ask {
    Ask::DelSlots(v1::SlotRuns { runs: runs(slots) })
}

/// `CLUSTER ADDSLOTS slot [slot ...]`, `CLUSTER ADDSLOTSRANGE start-slot end-slot [start-slot end-slot ...]`
pub(super) fn add(request: &ChangeRequest<'_>) -> Result<ChangeAction, Error> {
    let slots = checked_slots(request, |slot, holder| match holder {
        SlotOwner::Unassigned => Ok(()),
        SlotOwner::Here | SlotOwner::Elsewhere(_) => Err(Error::err(format!("Slot {slot} is already busy"))),
    })?;
    Ok(ChangeAction::Propose(vec![add_slots_command(request, &slots)]))
}

/// `CLUSTER DELSLOTS slot [slot ...]`, `CLUSTER DELSLOTSRANGE start-slot end-slot [start-slot end-slot ...]`
pub(super) fn delete(request: &ChangeRequest<'_>) -> Result<ChangeAction, Error> {
    let slots = checked_slots(request, |slot, holder| match holder {
        SlotOwner::Unassigned => Err(Error::err(format!("Slot {slot} is already unassigned"))),
        SlotOwner::Here => check_no_pinned_keys(request.core, slot, "Use `capstan move-slots`"),
        SlotOwner::Elsewhere(_) => Ok(()),
    })?;
    let here = slots.into_iter().filter(|slot| slot_owner(request.view, *slot) == SlotOwner::Here);
    Ok(delete_own_slots(request, here.collect()))
}

/// Fails if `slot` is the home of a database that has keys here. A tool that moves the slot key by key would not see them.
fn check_no_pinned_keys(core: &NodeCore, slot: Slot, advice: &str) -> Result<(), Error> {
    let Some(db) = core.lanes().occupant(slot) else { return Ok(()) };
    Err(Error::err(format!("Slot {slot} holds database {db}, whose keys MIGRATE cannot move. {advice}")))
}

fn delete_own_slots(request: &ChangeRequest<'_>, slots: BTreeSet<Slot>) -> ChangeAction {
    match slots.is_empty() {
        true => ChangeAction::Done(Done::Applied),
        false => ChangeAction::Propose(vec![request.for_this_node(del_slots_ask(&slots))]),
    }
}

/// `CLUSTER FLUSHSLOTS`
pub(super) fn flush(request: &ChangeRequest<'_>) -> Result<ChangeAction, Error> {
    let refusal = "DB must be empty to perform CLUSTER FLUSHSLOTS.";
    if request.core.engine.has_keys() {
        return Err(Error::err(refusal));
    }
    let slots = own(request.view);
    Ok(match request.view.topology().led_by(request.view.me()).filter(|_| !slots.is_empty()) {
        // Clients can still write after the check for keys above, so `Vacate` pauses the slots and checks
        // again.
        Some(led) => ChangeAction::Propose(vec![MetaRequest::Vacate {
            slots: SlotRange::of(&slots),
            from: led.id,
            refusal,
        }]),
        None => delete_own_slots(request, slots),
    })
}

/// Validates a DELSLOTS (`given`) followed by an ADDSLOTS (`taken`), which together assign the slots to this
/// node whatever their current owner. Returns `None` unless both commands validly list the same slots.
pub(super) fn take(given: &ChangeRequest<'_>, taken: &ChangeRequest<'_>) -> Option<ChangeAction> {
    let slots = checked_slots(given, |_, _| Ok(())).ok()?;
    if checked_slots(taken, |_, _| Ok(())).ok()? != slots {
        return None;
    }
    let view = taken.view;
    let mut by_holder: BTreeMap<SlotOwner, BTreeSet<Slot>> = BTreeMap::new();
    for slot in slots {
        by_holder.entry(slot_owner(view, slot)).or_default().insert(slot);
    }
    let here = view.shard().filter(|shard| shard.primary == view.me()).map(|shard| shard.id);
    let verbs = by_holder.iter().filter_map(|(holder, slots)| match (holder, here) {
        (SlotOwner::Here, _) => None,
        (SlotOwner::Elsewhere(from), Some(to)) => {
            Some(MetaRequest::Take { slots: SlotRange::of(slots), from: *from, to })
        }
        (SlotOwner::Elsewhere(_), None) | (SlotOwner::Unassigned, _) => Some(add_slots_command(taken, slots)),
    });
    let verbs = Vec::from_iter(verbs);
    Some(if verbs.is_empty() { ChangeAction::Done(Done::Applied) } else { ChangeAction::Propose(verbs) })
}

/// Returns the number of arguments of a SETSLOT before its option TIMEOUT.
fn action_len(args: Args<'_>) -> usize {
    (3..args.len()).find(|at| args.is(*at, "TIMEOUT")).unwrap_or(args.len())
}

/// Parses the option TIMEOUT of a SETSLOT. Returns `None` if it is missing or 0.
pub(super) fn timeout(args: Args<'_>) -> Result<Option<Duration>, Error> {
    let mut limit = None;
    for at in (action_len(args)..args.len()).step_by(2) {
        if !args.is(at, "TIMEOUT") {
            return Err(Error::err(INVALID_ACTION));
        }
        let value = args.get(at + 1).ok_or_else(|| Error::err("Missing timeout value"))?;
        limit = match parse_int(value) {
            Some(0) => None,
            Some(ms @ 1..=TIMEOUT_MS_MAX) => Some(Duration::from_millis(ms.unsigned_abs())),
            Some(..0) => return Err(Error::err("timeout is negative")),
            Some(_) => return Err(Error::err("timeout is out of range")),
            None => return Err(Error::err("timeout is not an integer or out of range")),
        };
    }
    Ok(limit)
}

/// `CLUSTER SETSLOT slot IMPORTING node-id | MIGRATING node-id | NODE node-id | STABLE [TIMEOUT timeout]`
pub(super) fn set(request: &ChangeRequest<'_>) -> Result<ChangeAction, Error> {
    let (view, args) = (request.view, request.args);
    let here = view.shard();
    if here.is_some_and(|shard| shard.primary != view.me()) {
        return Err(Error::err("Please use SETSLOT only with masters."));
    }
    let slot = read(args.at(2))?;
    timeout(args)?;
    let is_mine = slot_owner(view, slot) == SlotOwner::Here;
    let mark = here.and_then(|shard| view.topology().open.get(&(slot, shard.id)));
    let number = u32::from(slot.number());
    let open = |migrating_to: Option<NodeId>, importing_from: Option<NodeId>| {
        let [migrating_to, importing_from] =
            [migrating_to, importing_from].map(|node| node.map(|node| Bytes::copy_from_slice(&node.0)));
        let opened = v1::OpenedSlot { slot: number, migrating_to, importing_from };
        ChangeAction::Propose(vec![request.for_this_node(Ask::Open(opened))])
    };
    if closes_slot_with_keys_in_transit(request.core, view, args) {
        return Err(Error::Custom(KEY_IN_TRANSIT.into()));
    }
    match action_len(args) {
        5 if args.is(3, "MIGRATING") => {
            if !is_mine {
                return Err(Error::err(format!("I'm not the owner of hash slot {slot}")));
            }
            let target = primary(request, "I don't know about node")?.0;
            // Tools have marked the slot as IMPORTING by now, which also blocks a migration.
            let advice = "Close the slot at the target with `capstan repair`, then use `capstan move-slots`";
            check_no_pinned_keys(request.core, slot, advice)?;
            Ok(open(Some(target), None))
        }
        5 if args.is(3, "IMPORTING") => {
            if is_mine {
                return Err(Error::err(format!("I'm already the owner of hash slot {slot}")));
            }
            Ok(open(None, Some(primary(request, "I don't know about node")?.0)))
        }
        4 if args.is(3, "STABLE") => {
            // At the owner, the command removes the marks of emptying shards that are lost.
            let awaits_keys = is_mine && view.topology().is_being_emptied(slot);
            Ok(if mark.is_some() || awaits_keys {
                open(None, None)
            } else {
                ChangeAction::Done(Done::Applied)
            })
        }
        5 if args.is(3, "NODE") => {
            let (node, shard) = primary(request, "Unknown node")?;
            if mark.is_none() && shard.is_some() && view.topology().owner(slot) == shard {
                return Ok(ChangeAction::Done(Done::Applied));
            }
            let owned = v1::OwnedSlot { slot: number, owner: Bytes::copy_from_slice(&node.0) };
            Ok(ChangeAction::Propose(vec![request.for_this_node(Ask::Own(owned))]))
        }
        _ => Err(Error::err(INVALID_ACTION)),
    }
}

/// Returns whether `args` is a SETSLOT that would end a migration from this node while some keys may have two copies.
/// Clients could then write a key here whose other copy stays. It is allowed if the target's primary has failed.
pub(super) fn closes_slot_with_keys_in_transit(core: &NodeCore, view: &View, args: Args<'_>) -> bool {
    let is_own_id = || super::node_by_id(view, args.at(4)).is_ok_and(|row| row.id == view.me());
    let closes = args.is(1, "SETSLOT")
        && (action_len(args) == 4 && args.is(3, "STABLE")
            || action_len(args) == 5 && args.is(3, "NODE") && is_own_id());
    let topology = view.topology();
    let target_in_transit = || {
        let slot = read(args.at(2)).ok().filter(|slot| core.key_moves.has_keys_in_transit(*slot))?;
        let Mark::Migrating { to } = topology.open.get(&(slot, view.shard()?.id))? else { return None };
        Some(*to)
    };
    closes && target_in_transit().is_some_and(|target| !topology.has_failed_primary(target))
}

/// Returns the slot whose keys `redis-cli --cluster fix` may move to one node after this subcommand, if any.
/// There are two cases:
///
/// * SETSLOT STABLE for a slot that is open on another shard, or whose owner waits for this shard's keys.
/// * DELSLOTS of a single slot, which the tool sends to the slot's future owner and to every other node that
///   has keys in it.
pub(super) fn gathered(view: &View, args: Args<'_>) -> Option<Slot> {
    let closes = args.is(1, "SETSLOT") && action_len(args) == 4 && args.is(3, "STABLE");
    let gives_up = args.len() == 3 && args.is(1, "DELSLOTS");
    let here = view.topology().led_by(view.me()).filter(|_| closes || gives_up)?.id;
    let slot = read(args.at(2)).ok()?;
    let may_follow_a_move = |(shard, mark): (ShardId, Mark)| shard != here || mark.is_emptying();
    (gives_up || view.topology().marks_of(slot).any(may_follow_a_move)).then_some(slot)
}

/// Returns the id and the shard of the node named in the last argument of SETSLOT. Fails if the node is a
/// replica, or with the text `unknown` if it is not known.
fn primary(request: &ChangeRequest<'_>, unknown: &str) -> Result<(NodeId, Option<ShardId>), Error> {
    let id = request.args.at(4);
    let text = String::from_utf8_lossy(&id[..id.len().min(128)]);
    let row = super::node_by_id(request.view, id).map_err(|_| Error::err(format!("{unknown} {text}")))?;
    let shard = request.view.shard_of(row);
    match shard {
        Some(shard) if shard.primary != row.id => Err(Error::err("Target node is not a master")),
        Some(_) | None => Ok((row.id, shard.map(|shard| shard.id))),
    }
}

#[cfg(test)]
mod tests;
