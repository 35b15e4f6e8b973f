//! Conversions between protobuf messages and domain types.

use super::v1;
use crate::holding::Holding;
use crate::ids::{
    AttemptId, BadId, BatchNumber, ConfigEpoch, GroupId, Incarnation, NodeId, Position, ShardEpoch, ShardId,
    SpawnToken, Version,
};
use crate::layout::LayoutPlan;
use crate::level::Level;
use crate::migration::{Mark, Migration, MigrationId, MigrationKind, Staged};
use crate::reach::Reach;
use crate::slot::{Slot, SlotRange};
use crate::topology::{NodeRow, ProcessPlace, Row, ShardPhase, ShardRow, SlotRun, SlotVersion, pairing};
use bytes::Bytes;
use std::sync::Arc;

/// A message that is malformed, or was sent by an incompatible version.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadMessage {
    /// A required field is missing.
    #[error("message without {0}")]
    Missing(&'static str),
    /// A field has an invalid value.
    #[error("{field}: {why}")]
    Field {
        /// The name of the field.
        field: &'static str,
        why: String,
    },
    /// A row of a kind that this software version does not know. Nodes and tools that watch the cluster state
    /// skip such rows.
    #[error("a row of a kind that this version does not know")]
    UnknownRow,
}

impl From<BadId> for BadMessage {
    fn from(bad: BadId) -> Self {
        Self::Field { field: bad.what, why: bad.to_string() }
    }
}

fn to_bytes(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

pub(crate) fn narrow<T: TryFrom<u32>>(field: &'static str, number: u32) -> Result<T, BadMessage> {
    T::try_from(number).map_err(|_| BadMessage::Field { field, why: format!("{number} is too large") })
}

macro_rules! both_ways {
    ($domain:ty, $wire:ty, |$d:ident| $to:expr, |$w:ident| $from:expr) => {
        impl From<&$domain> for $wire {
            fn from($d: &$domain) -> Self {
                $to
            }
        }
        impl TryFrom<$wire> for $domain {
            type Error = BadMessage;
            fn try_from($w: $wire) -> Result<Self, BadMessage> {
                $from
            }
        }
    };
}

both_ways!(Version, v1::Version, |d| Self { generation: d.generation, index: d.index }, |w| Ok(Self {
    generation: w.generation,
    index: w.index
}));
both_ways!(Position, v1::Position, |d| Self { epoch: d.epoch.0, batch: d.batch.0 }, |w| Ok(Self {
    epoch: ShardEpoch(w.epoch),
    batch: BatchNumber(w.batch)
}));
both_ways!(Incarnation, v1::Incarnation, |d| Self { counter: d.counter, token: to_bytes(&d.token.0) }, |w| {
    Ok(Self { counter: w.counter, token: SpawnToken::from_slice(&w.token)? })
});
both_ways!(
    ProcessPlace,
    v1::ProcessPlace,
    |d| Self {
        machine: d.machine.clone(),
        boot: d.boot.clone(),
        pid_namespace: d.pid_namespace,
        folder_device: d.folder.0,
        folder_inode: d.folder.1,
        folder_birth_ns: d.birth_ns,
    },
    |w| Ok(Self {
        machine: w.machine,
        boot: w.boot,
        pid_namespace: w.pid_namespace,
        folder: (w.folder_device, w.folder_inode),
        birth_ns: w.folder_birth_ns,
    })
);
both_ways!(
    NodeRow,
    v1::NodeRow,
    |d| Self {
        id: to_bytes(&d.id.0),
        incarnation: Some((&d.incarnation).into()),
        place: Some((&d.place).into()),
        addresses: Some((&d.addresses).into()),
        shard: d.shard.map(|s| to_bytes(&s.0)),
        dead: d.dead,
        whole: d.whole,
        software: d.software.clone(),
        holding: d.holding.to_wire(),
        reach: d.reach.to_wire(),
    },
    |w| Ok(Self {
        id: NodeId::from_slice(&w.id)?,
        incarnation: w.incarnation.ok_or(BadMessage::Missing("incarnation"))?.try_into()?,
        place: w.place.unwrap_or_default().try_into()?,
        addresses: w.addresses.unwrap_or_default().try_into()?,
        shard: w.shard.as_deref().map(ShardId::from_slice).transpose()?,
        dead: w.dead,
        whole: w.whole,
        software: w.software,
        holding: Holding::from_wire(w.holding),
        reach: Reach::from_wire(w.reach),
    })
);
both_ways!(
    ShardRow,
    v1::ShardRow,
    |d| {
        let planned = d.phase.planned();
        let forced_by = match &d.phase {
            ShardPhase::Steady | ShardPhase::Planned { .. } => String::new(),
            ShardPhase::Forced { who, .. } => who.clone(),
        };
        Self {
            id: to_bytes(&d.id.0),
            number: d.number,
            primary: to_bytes(&d.primary.0),
            incarnation: Some((&d.incarnation).into()),
            epoch: d.epoch.0,
            config_epoch: d.config_epoch.0,
            replicas: d.replicas.iter().map(|r| to_bytes(&r.0)).collect(),
            planned_attempt: planned.map_or(0, |(attempt, _)| attempt.0),
            planned_candidate: planned.map(|(_, candidate)| to_bytes(&candidate.0)),
            last_attempt: d.last_attempt.0,
            floor: d.floor.as_ref().map(Into::into),
            forced_by,
            safety: d.safety.to_wire(),
            witness_set: d.witness_set.to_wire(),
        }
    },
    |w| Ok(Self {
        id: ShardId::from_slice(&w.id)?,
        number: w.number,
        primary: NodeId::from_slice(&w.primary)?,
        incarnation: w.incarnation.ok_or(BadMessage::Missing("incarnation"))?.try_into()?,
        epoch: ShardEpoch(w.epoch),
        config_epoch: ConfigEpoch(w.config_epoch),
        replicas: w.replicas.iter().map(|r| NodeId::from_slice(r)).collect::<Result<_, _>>()?,
        phase: match w.planned_candidate {
            None => ShardPhase::Steady,
            Some(id) => {
                let (attempt, candidate) = (AttemptId(w.planned_attempt), NodeId::from_slice(&id)?);
                match w.forced_by {
                    who if who.is_empty() => ShardPhase::Planned { attempt, candidate },
                    who => ShardPhase::Forced { attempt, candidate, who },
                }
            }
        },
        last_attempt: AttemptId(w.last_attempt),
        floor: w.floor.map(TryInto::try_into).transpose()?,
        safety: crate::in_sync::Safety::from_wire(w.safety)?,
        witness_set: crate::witness::WitnessSet::from_wire(w.witness_set)?,
    })
);
both_ways!(
    SlotRun,
    v1::SlotRun,
    |d| Self {
        first: d.first.number().into(),
        last: d.last.number().into(),
        owner: d.owner.map(|s| to_bytes(&s.0)),
    },
    |w| {
        let slot = |field, number| {
            Slot::new(narrow(field, number)?)
                .ok_or(BadMessage::Field { field, why: format!("{number} is not a valid slot") })
        };
        let run = Self {
            first: slot("first slot", w.first)?,
            last: slot("last slot", w.last)?,
            owner: w.owner.as_deref().map(ShardId::from_slice).transpose()?,
        };
        if run.first > run.last {
            return Err(BadMessage::Field {
                field: "slots",
                why: format!("{}-{} runs backwards", w.first, w.last),
            });
        }
        Ok(run)
    }
);
both_ways!(
    SlotRange,
    v1::SlotRun,
    |d| Self { first: d.first.number().into(), last: d.last.number().into(), owner: None },
    |w| SlotRun::try_from(w).map(|run| Self { first: run.first, last: run.last })
);
both_ways!(
    MigrationId,
    v1::MigrationId,
    |d| Self { source: to_bytes(&d.source.0), attempt: d.attempt.0 },
    |w| Ok(Self { source: ShardId::from_slice(&w.source)?, attempt: AttemptId(w.attempt) })
);
both_ways!(
    Migration,
    v1::Migration,
    |d| Self {
        id: Some((&d.id).into()),
        target: d.target.map(|target| to_bytes(&target.0)),
        slots: d.slots.iter().map(Into::into).collect(),
        way: match d.way {
            MigrationKind::Copied => 0,
            MigrationKind::Emptied => 1,
            MigrationKind::Left => 2,
        },
        forbids_eviction: d.forbids_eviction,
    },
    |w| Ok(Self {
        id: w.id.ok_or(BadMessage::Missing("migration"))?.try_into()?,
        target: w.target.as_deref().map(ShardId::from_slice).transpose()?,
        slots: w.slots.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
        forbids_eviction: w.forbids_eviction,
        way: match w.way {
            0 => MigrationKind::Copied,
            1 => MigrationKind::Emptied,
            2 => MigrationKind::Left,
            other => {
                return Err(BadMessage::Field {
                    field: "way of a migration",
                    why: format!("unknown value {other}"),
                });
            }
        },
    })
);

fn open_row(open: v1::OpenSlot) -> Result<Row, BadMessage> {
    let v1::OpenSlot { slot, shard, migrating_to, importing_from, is_emptying } = open;
    let number = slot;
    let slot = narrow("slot", number).map(Slot::new)?;
    let none = BadMessage::Field { field: "slot", why: format!("{number} is not a valid slot") };
    let mark = match (migrating_to, importing_from) {
        (Some(to), _) => Some(Mark::Migrating { to: ShardId::from_slice(&to)? }),
        (None, Some(to)) if is_emptying => Some(Mark::Emptying { to: ShardId::from_slice(&to)? }),
        (None, Some(from)) => Some(Mark::Importing { from: ShardId::from_slice(&from)? }),
        (None, None) => None,
    };
    Ok(Row::Open { slot: slot.ok_or(none)?, shard: ShardId::from_slice(&shard)?, mark })
}

fn open_out(slot: Slot, shard: ShardId, mark: Option<Mark>) -> v1::OpenSlot {
    let (migrating_to, importing_from) = match mark {
        None => (None, None),
        Some(Mark::Migrating { to }) => (Some(to_bytes(&to.0)), None),
        Some(Mark::Importing { from: owner } | Mark::Emptying { to: owner }) => {
            (None, Some(to_bytes(&owner.0)))
        }
    };
    let is_emptying = matches!(mark, Some(Mark::Emptying { .. }));
    v1::OpenSlot {
        slot: slot.number().into(),
        shard: to_bytes(&shard.0),
        migrating_to,
        importing_from,
        is_emptying,
    }
}

both_ways!(
    Row,
    v1::Row,
    |d| {
        use v1::row::Row as W;
        Self {
            row: Some(match d {
                Row::Node(node) => W::Node(node.into()),
                Row::NodeGone(id) => W::NodeGone(to_bytes(&id.0)),
                Row::Shard(shard) => W::Shard(shard.into()),
                Row::ShardGone(id) => W::ShardGone(to_bytes(&id.0)),
                Row::Slots(run) => W::Slots(run.into()),
                Row::Setting { name, value } => {
                    W::Setting(v1::Setting { name: name.clone(), value: value.clone() })
                }
                Row::Cluster { group, config_epoch } => {
                    W::Cluster(v1::Cluster { group: to_bytes(&group.0), config_epoch: config_epoch.0 })
                }
                Row::Drain { node, on } => W::Drain(v1::Drain { node: to_bytes(&node.0), on: *on }),
                Row::Level(level) => W::Level(level.0),
                Row::Library(library) => W::Library(library.into()),
                Row::LibraryGone(name) => W::LibraryGone(name.clone()),
                Row::SearchIndex(index) => W::SearchIndex(index.into()),
                Row::SearchIndexGone(name) => W::SearchIndexGone(name.clone()),
                Row::User(row) => W::User(row.into()),
                Row::Autopilot(row) => W::Autopilot(row.as_ref().into()),
                Row::Pairing(row) => W::Pairing(pairing::write_row(row.as_deref())),
                Row::Lineage(lineage) => W::Lineage(lineage.as_ref().into()),
                Row::Wanted(row) => W::Wanted(row.into()),
                Row::Migration(migration) => W::Migration(migration.into()),
                Row::MigrationGone(id) => W::MigrationGone(id.into()),
                Row::Layout(plan) => W::Layout(LayoutPlan::to_row(plan.as_deref())),
                Row::Open { slot, shard, mark } => W::Open(open_out(*slot, *shard, *mark)),
                Row::Staged { node, staged } => W::Staged(v1::StagedNode {
                    node: to_bytes(&node.0),
                    slots: staged.slots.iter().map(Into::into).collect(),
                    config_epoch: staged.config_epoch.0,
                }),
                Row::SlotVersion { shard, slots, version } => W::SlotVersion(v1::SlotVersionRow {
                    shard: to_bytes(&shard.0),
                    slots: Some(slots.into()),
                    released: version.released,
                    acquired: version.acquired,
                }),
            }),
        }
    },
    |w| {
        use v1::row::Row as W;
        Ok(match w.row.ok_or(BadMessage::UnknownRow)? {
            W::Node(node) => Self::Node(node.try_into()?),
            W::NodeGone(id) => Self::NodeGone(NodeId::from_slice(&id)?),
            W::Shard(shard) => Self::Shard(shard.try_into()?),
            W::ShardGone(id) => Self::ShardGone(ShardId::from_slice(&id)?),
            W::Slots(run) => Self::Slots(run.try_into()?),
            W::Setting(v1::Setting { name, value }) => Self::Setting { name, value },
            W::Cluster(c) => Self::Cluster {
                group: GroupId::from_slice(&c.group)?,
                config_epoch: ConfigEpoch(c.config_epoch),
            },
            W::Drain(drain) => Self::Drain { node: NodeId::from_slice(&drain.node)?, on: drain.on },
            W::Level(level) => Self::Level(Level::announced(level)),
            W::Library(library) => Self::Library(library.try_into()?),
            W::LibraryGone(name) => Self::LibraryGone(name),
            W::SearchIndex(index) => Self::SearchIndex(index.try_into()?),
            W::SearchIndexGone(name) => Self::SearchIndexGone(name),
            W::User(row) => Self::User(row.try_into()?),
            W::Autopilot(row) => Self::Autopilot(Arc::new(row.try_into()?)),
            W::Pairing(row) => Self::Pairing(pairing::read_row(&row)?),
            W::Lineage(lineage) => Self::Lineage(Arc::new(lineage.try_into()?)),
            W::Wanted(row) => Self::Wanted(row.try_into()?),
            W::Migration(migration) => Self::Migration(migration.try_into()?),
            W::MigrationGone(id) => Self::MigrationGone(id.try_into()?),
            W::Open(open) => open_row(open)?,
            W::Layout(plan) => Self::Layout(LayoutPlan::from_row(plan)?),
            W::SlotVersion(v1::SlotVersionRow { shard, slots, released, acquired }) => Self::SlotVersion {
                shard: ShardId::from_slice(&shard)?,
                slots: slots.ok_or(BadMessage::Missing("slots"))?.try_into()?,
                version: SlotVersion { released, acquired },
            },
            W::Staged(staged) => Self::Staged {
                node: NodeId::from_slice(&staged.node)?,
                staged: Staged {
                    slots: staged.slots.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
                    config_epoch: ConfigEpoch(staged.config_epoch),
                },
            },
        })
    }
);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::{Addresses, EndpointType, Location};

    fn node(incarnation: Incarnation) -> NodeRow {
        NodeRow {
            id: NodeId([2; 20]),
            incarnation,
            place: ProcessPlace {
                machine: "m".into(),
                boot: "b".into(),
                pid_namespace: 4,
                folder: (5, 6),
                birth_ns: Some(7),
            },
            addresses: Addresses {
                ip: "127.0.0.1".into(),
                port: 7000,
                peer_port: 17000,
                tls_port: 7443,
                hostname: "a.example".into(),
                preferred: EndpointType::Hostname,
                location: Location { zone: "z".into(), host: "h".into() },
                is_plain: true,
                sentinel_port: 26379,
            },
            shard: Some(ShardId([1; 20])),
            dead: true,
            whole: true,
            software: "0.1.0".into(),
            holding: Holding {
                log: crate::holding::DiskLog::Kept,
                missed_writes: true,
                directory_replaced: true,
                passed_over: true,
                lag_counter: crate::holding::LagCounter(3),
            },
            reach: Reach { unreachable: true, deposed: true },
        }
    }

    #[test]
    fn every_kind_of_row_round_trips() {
        let incarnation = Incarnation { counter: 3, token: SpawnToken([5; 16]) };
        let shard = ShardRow {
            id: ShardId([1; 20]),
            number: 1,
            primary: NodeId([2; 20]),
            incarnation,
            epoch: ShardEpoch(9),
            config_epoch: ConfigEpoch(4),
            replicas: vec![NodeId([3; 20])],
            phase: ShardPhase::Planned { attempt: AttemptId(2), candidate: NodeId([3; 20]) },
            last_attempt: AttemptId(2),
            floor: Some(Position { epoch: ShardEpoch(8), batch: BatchNumber(100) }),
            witness_set: crate::witness::WitnessSet { revision: 2, ..Default::default() },
            safety: crate::in_sync::Safety {
                own: Some(crate::in_sync::WriteSafety::Strict),
                in_sync: crate::in_sync::InSyncSet::default()
                    .replaced_by([crate::in_sync::Member { node: NodeId([3; 20]), incarnation }]),
            },
        };
        let forced = ShardPhase::Forced {
            attempt: AttemptId(2),
            candidate: NodeId([3; 20]),
            who: "an operator".into(),
        };
        let forced = ShardRow { phase: forced, ..shard.clone() };
        let node = node(incarnation);
        let run = SlotRun {
            first: Slot::new(0).expect("a slot"),
            last: Slot::new(16383).expect("a slot"),
            owner: Some(shard.id),
        };
        let (slots, slot) = (vec![SlotRange { first: run.first, last: run.last }], run.last);
        let id = MigrationId { source: shard.id, attempt: AttemptId(3) };
        let moved = |target, way| {
            Row::Migration(Migration { id, target, slots: slots.clone(), way, forbids_eviction: false })
        };
        let open = |mark| Row::Open { slot, shard: ShardId([1; 20]), mark };
        let staged = Staged { slots: slots.clone(), config_epoch: ConfigEpoch(2) };
        let rows = [
            moved(Some(ShardId([2; 20])), MigrationKind::Copied),
            moved(None, MigrationKind::Left),
            Row::MigrationGone(id),
            open(Some(Mark::Migrating { to: ShardId([2; 20]) })),
            open(Some(Mark::Importing { from: ShardId([2; 20]) })),
            open(Some(Mark::Emptying { to: ShardId([2; 20]) })),
            open(None),
            Row::SlotVersion {
                shard: shard.id,
                slots: slots[0],
                version: SlotVersion { released: 2, acquired: 3 },
            },
            Row::Staged { node: NodeId([2; 20]), staged },
            Row::Node(node),
            Row::NodeGone(NodeId([2; 20])),
            Row::ShardGone(shard.id),
            Row::Shard(shard),
            Row::Shard(forced),
            Row::Drain { node: NodeId([2; 20]), on: true },
            Row::Slots(run),
            Row::Setting { name: "n".into(), value: "v".into() },
            Row::Cluster { group: GroupId([9; 16]), config_epoch: ConfigEpoch(1) },
            Row::Level(Level::SECOND),
        ];
        for row in rows {
            assert_eq!(Row::try_from(v1::Row::from(&row)), Ok(row));
        }
    }

    #[test]
    fn slots_out_of_range_or_backwards_are_refused() {
        let run = |first, last| SlotRun::try_from(v1::SlotRun { first, last, owner: None });
        assert!(run(0, 16384).is_err());
        assert!(run(0, 1 << 20).is_err());
        assert!(run(2, 1).is_err());
        assert!(run(1, 1).is_ok());
    }
}
