//! Validates the CLUSTER subcommands that a client sends to a node to change slots, open slots, config epochs
//! and membership (MEET, FORGET, RESET).
//!
//! Each request names the node that received it, because these commands refer to "this node". Redis keeps
//! this state in every node and spreads it by gossip. Here it is a single record, so a slot has one owner
//! whichever node is asked (I2). A node without a shard stages its slots and config epoch until it joins. No
//! command takes a served slot from its shard directly: it begins a migration, which ends only after the
//! owner has stopped serving (rule `owner-stops-first`).

mod message;
pub(super) mod open_slots;

pub(crate) use message::read;
pub(super) use message::write;

use super::State;
use super::change::{Change, EventText};
use super::injected_bugs::Planted;
use super::members::{joining, leaving};
use super::migrations::{self, MigrationRequest};
use super::outcome::Done;
use super::rejection::Rejection;
use super::slots;
use capstan_proto::event::{Kind, Subject};
use capstan_proto::ids::{ConfigEpoch, NodeId, Position, ShardId};
use capstan_proto::level::Level;
use capstan_proto::migration::{MigrationKind, Staged};
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::{NodeRow, Row, ShardRow, SlotRun};
use std::collections::BTreeSet;

/// A change that a client has requested from the node to which it is connected ("this node" below).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterRequest {
    /// CLUSTER ADDSLOTS: assigns unowned slots to this node's shard.
    AddSlots {
        /// The slots, each listed once.
        ranges: Vec<SlotRange>,
        /// The id for the node's shard if it has none yet. The proposer generates it randomly.
        new_shard: ShardId,
    },
    /// CLUSTER DELSLOTS: makes slots of this node's shard unowned.
    DelSlots {
        /// The slots, each listed once.
        ranges: Vec<SlotRange>,
    },
    /// CLUSTER SET-CONFIG-EPOCH: sets the config epoch with which this node will join.
    SetConfigEpoch { epoch: ConfigEpoch },
    /// CLUSTER BUMPEPOCH: gives this node's shard the highest config epoch in the cluster.
    BumpEpoch,
    /// CLUSTER MEET: puts this node and `peer` in the same cluster.
    Meet {
        peer: NodeId,
        /// The ids for the shards of this node and of `peer`, if they have none yet. The proposer generates
        /// them randomly.
        new_shards: [ShardId; 2],
    },
    /// CLUSTER FORGET: removes `node` from its shard.
    Forget { node: NodeId },
    /// CLUSTER RESET: removes this node from its shard.
    Reset,
    /// CLUSTER SETSLOT MIGRATING, IMPORTING or STABLE: opens or closes a slot at this node's shard.
    Open {
        slot: Slot,
        /// The direction and the other primary, or `None` to close the slot.
        side: Option<OpenDirection>,
    },
    /// Marks slots as IMPORTING from their owners. A node requests this when it has loaded keys that belong
    /// to slots of other shards.
    Keep {
        /// The slots, each listed once.
        ranges: Vec<SlotRange>,
    },
    /// CLUSTER SETSLOT NODE: assigns a slot to a shard.
    Own {
        slot: Slot,
        /// The primary of the slot's new shard.
        owner: NodeId,
    },
    /// Raises the floor of this node's shard. A primary requests this when a replica lacks a part of a MIGRATE.
    RaiseFloor(Position),
}

impl ClusterRequest {
    /// Returns the lowest feature level that can read this request.
    pub(super) const fn level(&self) -> Level {
        if matches!(self, Self::RaiseFloor(_)) {
            Level::RAISED_FLOORS
        } else if matches!(self, Self::Keep { .. }) {
            Level::UNEXPLAINED_KEYS
        } else {
            Level::CLUSTER_COMMANDS
        }
    }

    /// Returns whether this request, sent to `node`, is a SETSLOT NODE that would be accepted in `state` and
    /// change nothing.
    #[must_use]
    pub fn repeats_assignment(&self, state: &State, node: NodeId) -> bool {
        let is_assigned = matches!(self, Self::Own { .. }) && self.is_fulfilled(state);
        is_assigned && judge(state, node, self, Planted::default()).is_ok_and(|change| change.rows.is_empty())
    }

    /// Returns whether the slots that this request moves have reached their destination. Always `true` for
    /// requests that move no slots.
    #[must_use]
    pub fn is_fulfilled(&self, state: &State) -> bool {
        let topology = state.topology();
        match self {
            Self::Own { slot, owner } => {
                topology.nodes.get(owner).and_then(|node| node.shard) == topology.owner(*slot)
            }
            Self::DelSlots { ranges } => {
                ranges.iter().flat_map(SlotRange::slots).all(|slot| topology.owner(slot).is_none())
            }
            Self::AddSlots { .. }
            | Self::SetConfigEpoch { .. }
            | Self::BumpEpoch
            | Self::Meet { .. }
            | Self::Forget { .. }
            | Self::Reset
            | Self::Keep { .. }
            | Self::RaiseFloor(_)
            | Self::Open { .. } => true,
        }
    }
}

/// The direction of an open slot. The other shard is named by its primary, as clients name it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenDirection {
    /// The slot's keys are moving to another shard.
    Migrating {
        /// The primary of the future owner.
        to: NodeId,
    },
    /// The slot's keys are arriving from another shard.
    Importing {
        /// The primary of the current owner.
        from: NodeId,
    },
}

/// Validates a request that a client sent to `node`.
pub(super) fn judge(
    state: &State,
    node: NodeId,
    ask: &ClusterRequest,
    planted: Planted,
) -> Result<Change, Rejection> {
    let asked = state.live_node(node)?;
    match ask {
        ClusterRequest::AddSlots { ranges, new_shard } => {
            add_slots(state, asked, ranges, *new_shard, planted)
        }
        ClusterRequest::DelSlots { ranges } => del_slots(state, asked, ranges),
        ClusterRequest::SetConfigEpoch { epoch } => set_config_epoch(state, asked, *epoch),
        ClusterRequest::BumpEpoch => bump_epoch(state, asked),
        ClusterRequest::Meet { peer, new_shards } => {
            joining::meet(state, asked, state.live_node(*peer)?, *new_shards)
        }
        ClusterRequest::Forget { node } => {
            leaving::judge(state, state.node(*node)?, "CLUSTER FORGET or `capstan remove-node` named it")
        }
        ClusterRequest::Reset => leaving::judge(state, asked, "it was reset"),
        ClusterRequest::Open { slot, side } => open_slots::open(state, asked, *slot, *side),
        ClusterRequest::Keep { ranges } => open_slots::keep(state, asked, ranges),
        ClusterRequest::Own { slot, owner } => open_slots::own(state, asked, *slot, *owner, planted),
        ClusterRequest::RaiseFloor(floor) => raise_floor(state, asked, *floor),
    }
}

/// Returns the shard whose primary is `node`.
fn shard_led_by(state: &State, node: NodeId) -> Result<&ShardRow, Rejection> {
    state.node(node)?;
    state.topology.led_by(node).ok_or(Rejection::NotPrimary { node })
}

fn add_slots(
    state: &State,
    asked: &NodeRow,
    ranges: &[SlotRange],
    new_shard: ShardId,
    planted: Planted,
) -> Result<Change, Rejection> {
    if asked.shard.is_some() {
        return slots::add_slots(state, shard_led_by(state, asked.id)?.id, ranges, planted);
    }
    let named = slots::unowned(state, ranges, planted)?;
    let slots = named.len() as u32;
    if state.topology.shards.is_empty() {
        // Assigning the first slots creates the cluster's first shard.
        let founded = joining::create_shard(state, asked, new_shard)?;
        let given = SlotRange::of(&named).into_iter();
        let given = given.map(|run| SlotRun { first: run.first, last: run.last, owner: Some(new_shard) });
        let rows = founded.rows.into_iter().chain(given.map(Row::Slots)).collect();
        return Ok(Change { done: Done::SlotsAdded { slots }, rows, ..founded });
    }
    let before = staged(state, asked.id);
    let mut all = slots_of(&before.slots);
    match named.iter().find(|slot| !all.insert(**slot)) {
        Some(slot) => Err(Rejection::SlotStaged { slot: *slot, node: asked.id }),
        None => {
            let staged = Staged { slots: SlotRange::of(&all), ..before };
            Ok(stage(asked, staged, Done::SlotsAdded { slots }))
        }
    }
}

fn slots_of(ranges: &[SlotRange]) -> BTreeSet<Slot> {
    ranges.iter().flat_map(SlotRange::slots).collect()
}

fn staged(state: &State, node: NodeId) -> Staged {
    state.topology.staged.get(&node).cloned().unwrap_or_default()
}

fn stage(asked: &NodeRow, staged: Staged, done: Done) -> Change {
    let runs: Vec<String> = staged.slots.iter().map(ToString::to_string).collect();
    let told = EventText::plain(
        Kind::NodeStaged,
        format!(
            "node {} will join with slots [{}] and epoch {}",
            asked.id,
            runs.join(","),
            staged.config_epoch
        ),
        Subject::node(asked.id),
    );
    Change::with_event(done, vec![Row::Staged { node: asked.id, staged }], told)
}

fn del_slots(state: &State, asked: &NodeRow, ranges: &[SlotRange]) -> Result<Change, Rejection> {
    if asked.shard.is_none() {
        let named = slots::checked_slots(ranges, |_| Ok(()))?;
        let before = staged(state, asked.id);
        let mut left = slots_of(&before.slots);
        return match named.iter().find(|slot| !left.remove(*slot)) {
            Some(slot) => Err(Rejection::SlotUnowned { slot: *slot }),
            None => Ok(stage(asked, Staged { slots: SlotRange::of(&left), ..before }, Done::Updated)),
        };
    }
    let source = shard_led_by(state, asked.id)?;
    let named = slots::checked_slots(ranges, |slot| match state.topology.owner(slot) {
        Some(_) => Ok(()),
        None => Err(Rejection::SlotUnowned { slot }),
    })?;
    let request = MigrationRequest {
        source: source.id,
        target: None,
        slots: SlotRange::of(&named),
        way: MigrationKind::Left,
        forbids_eviction: false,
    };
    migrations::begin(state, &request, "a client asked its primary to give them up")
}

fn set_config_epoch(state: &State, asked: &NodeRow, epoch: ConfigEpoch) -> Result<Change, Rejection> {
    let before = staged(state, asked.id);
    match asked.shard.is_some() || before.config_epoch != ConfigEpoch::default() {
        true => Err(Rejection::EpochSet { node: asked.id }),
        false => Ok(stage(asked, Staged { config_epoch: epoch, ..before }, Done::Updated)),
    }
}

fn bump_epoch(state: &State, asked: &NodeRow) -> Result<Change, Rejection> {
    let (shard, highest) = (shard_led_by(state, asked.id)?, state.topology.config_epoch);
    let Some(group) = state.topology.group else { return Err(Rejection::NotFounded) };
    if shard.config_epoch == highest {
        return Ok(Change::nothing(Done::EpochBumped { epoch: highest, higher: false }));
    }
    let config_epoch = highest.next();
    let told = format!("raised the config epoch of shard {} to {config_epoch}", shard.number);
    let rows =
        vec![Row::Shard(ShardRow { config_epoch, ..shard.clone() }), Row::Cluster { group, config_epoch }];
    let subject = Subject::shard(shard.id, &[asked.id]);
    let done = Done::EpochBumped { epoch: config_epoch, higher: true };
    Ok(Change::with_event(done, rows, EventText::plain(Kind::ConfigEpochRaised, told, subject)))
}

/// Raises the floor of the shard whose primary is `asked`.
fn raise_floor(state: &State, asked: &NodeRow, floor: Position) -> Result<Change, Rejection> {
    let shard = shard_led_by(state, asked.id)?;
    if floor.epoch != shard.epoch {
        return Err(Rejection::StaleEpoch { shard: shard.id, expected: floor.epoch, current: shard.epoch });
    }
    let raised =
        (shard.floor < Some(floor)).then(|| Row::Shard(ShardRow { floor: Some(floor), ..shard.clone() }));
    Ok(Change { rows: Vec::from_iter(raised), ..Change::nothing(Done::Updated) })
}
