//! Timestamps in the replication log. While `log-retention` is set, a primary records which position it had
//! reached at which time.
//!
//! Point-in-time recovery must find a time in the log. But batches carry no time, and primaries change and
//! slots move between a backup and a mistake. So the log itself carries stamps.
//!
//! A stamp is stored as the key of a marker effect that belongs to no copy. It therefore changes no data,
//! reaches every replica and WAL, and is discarded if the log tail that contains it is.
//!
//! Each shard is cut by its own clock, about 0.1 s apart, and an idle shard still writes and fsyncs every
//! second. The alternatives are worse:
//!
//! * A time in every frame is a clock read on the hot path, and does not say who owned a slot.
//! * An index beside the segments fails on a replica, which knows only when a batch arrived.
//! * The meta group's history names the owners, but has another clock and another retention.
//! * A real cut every second makes all clients wait for the slowest primary.
//!
//! The retained log is lost with the nodes. Revisit that if users need point-in-time recovery of a cluster
//! that is gone; a subcommand could then archive the frames continuously.

use crate::engine::Engine;
use crate::log::{Frame, FrameError, Kind};
use crate::view::role::ShardRole;
use capstan_node_store::effect::KeyChange;
use capstan_node_store::frame::FRAME_HEADER_BYTES;
use capstan_node_store::{Change, Effect, codec as effects};
use capstan_proto::codec;
use capstan_proto::env::{BootInstant, UnixMs};
use capstan_proto::ids::{Position, ShardId, Version};
use capstan_proto::settings::LOG_RETENTION;
use capstan_proto::slot::{SLOTS, Slot, SlotRange};
use capstan_proto::topology::Topology;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch::Receiver;

const FORMAT: u8 = 1;
const MARKER: Change<'static> = Change::Key(KeyChange::Marker { copy: 0, piece: 0 });
/// The interval between the timestamps that a primary writes into its log while the log grows.
const STAMP_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between the timestamps that a primary writes into an idle log. Without them, a point-in-time
/// restore could not tell an idle log from a truncated one.
const IDLE_STAMP_INTERVAL: Duration = Duration::from_secs(1);

/// A timestamp in the replication log, for point-in-time restores: the state of a shard at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Stamp {
    /// The time on the primary's clock.
    pub time: UnixMs,
    /// The end of the log at `time`. The stamp itself is in a later batch.
    pub position: Position,
    /// The version of the cluster state in force.
    pub version: Version,
    /// The slots of which the shard had all keys.
    pub slots: Vec<SlotRange>,
    /// Whether the shard had no slots: it owned none, had none open, and was not the target of a migration.
    pub is_bare: bool,
    /// The approximate number of keys in the shard.
    pub keys: u64,
}

/// One record of a frame, as a point-in-time restore needs it.
#[derive(Debug)]
pub enum LogRecord<'a> {
    /// A timestamp.
    Stamp(Stamp),
    /// An encoded effect that clears the slot.
    Emptied(Slot, &'a [u8]),
    /// Any other encoded effect on the slot.
    Changed(Slot, &'a [u8]),
}

/// Calls `each` for every record in `frame`, which is from a shard with these `databases`.
pub fn each_record(
    frame: &Frame,
    databases: capstan_node_store::Databases,
    each: &mut dyn FnMut(LogRecord<'_>),
) -> Result<(), FrameError> {
    let (clear, mut flushed, mut rest) = (Change::Key(KeyChange::Clear), Vec::new(), frame.body());
    if frame.kind() == Kind::NodeWide {
        let change = frame.node_wide_change()?;
        for effect in Slot::all().filter_map(|slot| change.on_slot(slot, databases)) {
            effects::encode(&effect, &mut flushed);
        }
        rest = &flushed;
    }
    while !rest.is_empty() {
        let (effect, after) = effects::decode(rest)?;
        let bytes = &rest[..rest.len() - after.len()];
        if effect.change == clear {
            each(LogRecord::Emptied(effect.slot, bytes));
        } else if !matches!(effect.change, Change::Key(KeyChange::Marker { .. } | KeyChange::Bookmark(_))) {
            each(LogRecord::Changed(effect.slot, bytes));
        } else if let Ok(stamp) = codec::decode::<Stamp>(FORMAT, effect.key)
            && stamp.slots.iter().all(|run| run.first <= run.last && run.last.number() < SLOTS)
        {
            each(LogRecord::Stamp(stamp));
        }
        rest = after;
    }
    Ok(())
}

/// What `run` remembers of the last timestamp that it wrote: when it was written, the version of the cluster
/// state, and in `grown` the total bytes logged up to and including it. If the total is still the same, the
/// log is idle.
#[derive(Clone, Copy, Default)]
struct LastStamp {
    at: BootInstant,
    version: Version,
    total_bytes: u64,
}

/// Writes timestamps into the log while this node is a primary and `log-retention` is set. Runs until the
/// node stops.
pub async fn run(core: Arc<Engine>, mut in_force: Receiver<Version>, duty: Receiver<ShardRole>) {
    let mut last = LastStamp::default();
    loop {
        if core.topology().setting_number(LOG_RETENTION) == 0 || duty.borrow().primary_role().is_none() {
            let Ok(()) = in_force.changed().await else { return };
            continue;
        }
        // Writing a timestamp locks a lane, which the control thread must never do. So spawn a task for it.
        let of = Arc::clone(&core);
        let stamping = core.spawn(async move { stamp(&of, last) });
        last = stamping.await.ok().flatten().unwrap_or(last);
        tokio::time::sleep(STAMP_INTERVAL).await;
    }
}

/// Writes a timestamp into the log. Returns `None` if none is due, or none can be written at this moment.
fn stamp(core: &Engine, last: LastStamp) -> Option<LastStamp> {
    let (clock, view) = (&core.env.clock, core.view_snapshot());
    // Write no timestamp during a planned failover: the primary may already have declared its log complete
    // (rule `commit-ends-attempt`).
    let shard = view.shard().filter(|shard| view.leads(shard) && shard.phase.planned().is_none())?;
    let version = view.topology().version;
    let is_idle = (core.log.last_and_total_bytes().1, version) == (last.total_bytes, last.version);
    (!is_idle || clock.boot().since(last.at) >= IDLE_STAMP_INTERVAL).then_some(())?;
    let (slots, is_bare) = complete_slots(view.topology(), shard.id);
    let keys = core.lanes.by_database().iter().map(|database| database.keys).sum();
    let mut lane = (0..core.lanes.count()).find_map(|number| core.lanes.enter(number).ok())?;
    let (time, (position, grown), at) = (clock.wall(), core.log.last_and_total_bytes(), clock.boot());
    let is_one_moment = clock.wall() == time && core.topology().version == version;
    let leads = core.serving.covers(at) && core.log.primary_epoch() == shard.epoch;
    (is_one_moment && leads).then_some(())?;
    let key = codec::encode(FORMAT, &Stamp { time, position, version, slots, is_bare, keys }).ok()?;
    let (effect, mut bytes) =
        (Effect { slot: lane.slot_at(0)?.0, db: 0, key: &key, change: MARKER }, Vec::new());
    lane.apply(&effect);
    drop(lane);
    effects::encode(&effect, &mut bytes);
    Some(LastStamp { at, version, total_bytes: grown + (FRAME_HEADER_BYTES + bytes.len()) as u64 })
}

/// Returns the slots of which `shard` has all keys, and whether it has no slots at all, not even open or
/// arriving ones. Slots that are open at any shard are excluded from the list, because their keys may be in
/// two places.
fn complete_slots(topology: &Topology, shard: ShardId) -> (Vec<SlotRange>, bool) {
    let mut slots = Vec::from_iter(
        topology.runs_of(shard).iter().map(|run| SlotRange { first: run.first, last: run.last }),
    );
    let is_bare = slots.is_empty()
        && topology.open.keys().all(|(_, at)| *at != shard)
        && topology.migrations.values().all(|migration| migration.target != Some(shard));
    if !topology.open.is_empty() {
        let open = BTreeSet::from_iter(topology.open.keys().map(|(slot, _)| *slot));
        slots = SlotRange::of(
            &slots.iter().flat_map(SlotRange::slots).filter(|slot| !open.contains(slot)).collect(),
        );
    }
    (slots, is_bare)
}
