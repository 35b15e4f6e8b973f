//! Which batch was when: while `log-retention` is set, a primary says so in its own log (decision 0025).
//!
//! A stamp is the key of a marker that belongs to no copy. So it changes nothing, reaches every replica and every disk, and is
//! given up with the tail that it stands in.

use crate::engine::Engine;
use crate::log::{Frame, FrameError, Kind};
use crate::store::effect::KeyChange;
use crate::store::frame::HEAD;
use crate::store::log::take_logged;
use crate::store::{Change, Effect, codec as effects};
use crate::view::role::Duty;
use capstan_proto::codec;
use capstan_proto::env::{Boot, UnixMs};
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
/// A log that grows is stamped so often.
const EVERY: Duration = Duration::from_millis(100);
/// And one that does not: else nobody could tell it from one whose end is missing.
const IDLE_EVERY: Duration = Duration::from_secs(1);

/// What was so at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Stamp {
    /// On the primary's clock.
    pub time: UnixMs,
    /// Where the log ended within that millisecond. The stamp itself comes later.
    pub position: Position,
    /// The cluster state in force.
    pub version: Version,
    /// The shard had every key of these.
    pub slots: Vec<SlotRange>,
    /// It had no slot, nor a part of one.
    pub is_bare: bool,
    /// About how many keys it had.
    pub keys: u64,
}

/// What a frame tells somebody who follows slots through time.
#[derive(Debug)]
pub enum LogRecord<'a> {
    /// The time.
    Stamp(Stamp),
    /// The effect that empties a slot.
    Emptied(Slot, &'a [u8]),
    /// Any other.
    Changed(Slot, &'a [u8]),
}

/// Shows all that a frame tells.
pub fn each_record(frame: &Frame, each: &mut dyn FnMut(LogRecord<'_>)) -> Result<(), FrameError> {
    let (clear, mut flushed, mut rest) = (Change::Key(KeyChange::Clear), Vec::new(), frame.body());
    if frame.kind() == Kind::NodeWide {
        if !matches!(frame.whole_node_change()?, crate::store::NodeWide::SwapDb(..)) {
            // A cluster has one database.
            Slot::all().for_each(|slot| {
                effects::encode(&Effect { slot, db: 0, key: b"", change: clear }, &mut flushed)
            });
        }
        rest = &flushed;
    }
    while !rest.is_empty() {
        let (effect, after) = effects::decode(rest)?;
        let bytes = &rest[..rest.len() - after.len()];
        if effect.change == clear {
            each(LogRecord::Emptied(effect.slot, bytes));
        } else if !matches!(effect.change, Change::Key(KeyChange::Marker { .. })) {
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

/// The last stamp: when, under which state, and how many bytes the log has taken if nothing has come but that.
#[derive(Clone, Copy, Default)]
struct Last {
    at: Boot,
    version: Version,
    grown: u64,
}

/// Stamps while this node leads and the setting says so. Runs until the life ends.
pub async fn run(core: Arc<Engine>, mut in_force: Receiver<Version>, duty: Receiver<Duty>) {
    let mut last = Last::default();
    loop {
        if core.topology().setting_number(LOG_RETENTION) == 0 || duty.borrow().lead().is_none() {
            let Ok(()) = in_force.changed().await else { return };
            continue;
        }
        // No lane is ever taken on the control path's own thread.
        let of = Arc::clone(&core);
        let stamping = core.spawn(async move { stamp(&of, last) });
        last = stamping.await.ok().flatten().unwrap_or(last);
        tokio::time::sleep(EVERY).await;
    }
}

/// Nothing if none is due, or none can be made at this moment.
fn stamp(core: &Engine, last: Last) -> Option<Last> {
    let (clock, view) = (&core.env.clock, core.view_snapshot());
    // Under an attempt the log may have its last batch already (rule `commit-ends-attempt`).
    let shard = view.shard().filter(|shard| view.leads(shard) && shard.phase.planned().is_none())?;
    let version = view.topology().version;
    let is_idle = (core.log.grown().1, version) == (last.grown, last.version);
    (!is_idle || clock.boot().since(last.at) >= IDLE_EVERY).then_some(())?;
    let (slots, is_bare) = standing(view.topology(), shard.id);
    let keys = core.lanes.by_database().iter().map(|database| database.keys).sum();
    let mut lane = (0..core.lanes.count()).find_map(|number| core.lanes.enter(number).ok())?;
    let (time, (position, grown), at) = (clock.wall(), core.log.grown(), clock.boot());
    let is_one_moment = clock.wall() == time && core.topology().version == version;
    let leads = core.serving.covers(at) && core.log.leads() == shard.epoch;
    (is_one_moment && leads).then_some(())?;
    let key = codec::encode(FORMAT, &Stamp { time, position, version, slots, is_bare, keys }).ok()?;
    let (effect, mut bytes) =
        (Effect { slot: lane.slot_at(0)?.0, db: 0, key: &key, change: MARKER }, Vec::new());
    lane.apply(&effect);
    drop(lane);
    // No reply is to wait for it.
    take_logged();
    effects::encode(&effect, &mut bytes);
    Some(Last { at, version, grown: grown + (HEAD + bytes.len()) as u64 })
}

/// A stamp's slots, and whether it is bare. The keys of a slot that is open anywhere may be in two places. Pure.
fn standing(topology: &Topology, shard: ShardId) -> (Vec<SlotRange>, bool) {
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
