//! Protobuf conversions for layouts and their plans. A decoded layout is validated like one sent by a client.

use super::{Layout, LayoutPlan, LayoutShard, PlannedMove, PlannedShard, Progress};
use crate::ids::{NodeId, ShardEpoch, ShardId};
use crate::rpc::convert::BadMessage;
use crate::rpc::v1;
use crate::slot::SlotRange;
use bytes::Bytes;
use std::sync::Arc;

fn id_bytes(id: [u8; 20]) -> Bytes {
    Bytes::copy_from_slice(&id)
}

fn runs(slots: &[SlotRange]) -> Vec<v1::SlotRun> {
    slots.iter().map(Into::into).collect()
}

fn ranges(runs: Vec<v1::SlotRun>) -> Result<Vec<SlotRange>, BadMessage> {
    runs.into_iter().map(TryInto::try_into).collect()
}

fn nodes(ids: &[Bytes]) -> Result<Vec<NodeId>, BadMessage> {
    ids.iter().map(|id| Ok(NodeId::from_slice(id)?)).collect()
}

impl From<&Layout> for v1::Layout {
    fn from(layout: &Layout) -> Self {
        let migration = |(target, slots): &(NodeId, Vec<SlotRange>)| v1::LayoutMigration {
            target: id_bytes(target.0),
            slots: runs(slots),
        };
        let shard = |shard: &LayoutShard| v1::LayoutShard {
            primary: id_bytes(shard.primary.0),
            replicas: shard.replicas.iter().map(|node| id_bytes(node.0)).collect(),
            slots: runs(&shard.slots),
            migrations: shard.migrations.iter().map(migration).collect(),
        };
        Self { shards: layout.shards.iter().map(shard).collect() }
    }
}

impl TryFrom<v1::Layout> for Layout {
    type Error = BadMessage;

    fn try_from(read: v1::Layout) -> Result<Self, BadMessage> {
        let migration = |it: v1::LayoutMigration| {
            Ok::<_, BadMessage>((NodeId::from_slice(&it.target)?, ranges(it.slots)?))
        };
        let shard = |it: v1::LayoutShard| {
            Ok::<_, BadMessage>(LayoutShard {
                primary: NodeId::from_slice(&it.primary)?,
                replicas: nodes(&it.replicas)?,
                slots: ranges(it.slots)?,
                migrations: it.migrations.into_iter().map(migration).collect::<Result<_, _>>()?,
            })
        };
        let shards = read.shards.into_iter().map(shard).collect::<Result<_, _>>()?;
        Self::new(shards).map_err(|bad| BadMessage::Field { field: "layout", why: bad.0 })
    }
}

impl Progress {
    /// Converts to the progress message for plan `number`.
    #[must_use]
    pub fn to_message(&self, number: u64) -> v1::LayoutProgress {
        let (state, why) = match self {
            Self::Running => (0, String::new()),
            Self::Stalled(why) => (1, why.clone()),
            Self::Done => (2, String::new()),
            Self::Stopped => (3, String::new()),
        };
        v1::LayoutProgress { number, state, why }
    }

    /// Parses a progress message into the plan's number and its progress.
    pub fn from_message(read: v1::LayoutProgress) -> Result<(u64, Self), BadMessage> {
        let progress = match read.state {
            0 => Self::Running,
            1 => Self::Stalled(read.why),
            2 => Self::Done,
            3 => Self::Stopped,
            other => {
                return Err(BadMessage::Field { field: "progress", why: format!("unknown value {other}") });
            }
        };
        Ok((read.number, progress))
    }
}

impl LayoutPlan {
    /// Converts a plan to its row. `None` becomes the empty row.
    pub(crate) fn to_row(plan: Option<&Self>) -> v1::LayoutPlan {
        let Some(plan) = plan else { return v1::LayoutPlan::default() };
        let shard = |it: &PlannedShard| v1::PlannedShard { id: id_bytes(it.id.0), epoch: it.epoch.0 };
        let moved = |it: &PlannedMove| v1::PlannedMove {
            source: id_bytes(it.shards[0].0),
            target: id_bytes(it.shards[1].0),
            source_primary: id_bytes(it.primaries[0].0),
            target_primary: id_bytes(it.primaries[1].0),
            slots: runs(&it.slots),
        };
        v1::LayoutPlan {
            layout: Some((&plan.layout).into()),
            shards: plan.shards.iter().map(shard).collect(),
            leaving: plan.leaving.iter().map(|node| id_bytes(node.0)).collect(),
            moves: plan.moves.iter().map(moved).collect(),
            progress: Some(plan.progress.to_message(plan.number)),
        }
    }

    /// Parses a row, returning `None` if it contains no plan.
    pub(crate) fn from_row(read: v1::LayoutPlan) -> Result<Option<Arc<Self>>, BadMessage> {
        let Some(layout) = read.layout.map(Layout::try_from).transpose()? else { return Ok(None) };
        if read.shards.len() != layout.shards.len() {
            return Err(BadMessage::Missing("an id for each shard of the layout"));
        }
        let shard = |it: v1::PlannedShard| {
            Ok::<_, BadMessage>(PlannedShard {
                id: ShardId::from_slice(&it.id)?,
                epoch: ShardEpoch(it.epoch),
            })
        };
        let moved = |it: v1::PlannedMove| {
            Ok::<_, BadMessage>(PlannedMove {
                shards: [ShardId::from_slice(&it.source)?, ShardId::from_slice(&it.target)?],
                primaries: [NodeId::from_slice(&it.source_primary)?, NodeId::from_slice(&it.target_primary)?],
                slots: ranges(it.slots)?,
            })
        };
        let (number, progress) = Progress::from_message(read.progress.unwrap_or_default())?;
        Ok(Some(Arc::new(Self {
            number,
            layout,
            shards: read.shards.into_iter().map(shard).collect::<Result<_, _>>()?,
            leaving: nodes(&read.leaving)?,
            moves: read.moves.into_iter().map(moved).collect::<Result<_, _>>()?,
            progress,
        })))
    }
}
