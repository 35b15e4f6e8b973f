//! The background task of `value-compression`, which trains dictionaries and converts the stored keys.

use crate::core::NodeCore;
use capstan_node_engine::config::Mode;
use capstan_node_engine::engine::Engine;
use capstan_node_engine::engine::offload::Offload;
use capstan_node_engine::view::role::Role;
use capstan_node_store::compaction::Progress;
use capstan_node_store::compression::Converter;
use std::sync::Arc;
use std::time::Duration;

/// The interval at which an idle task compresses the latest edited values.
const TICK: Duration = Duration::from_millis(100);
/// How long the task works without a pause.
const SLICE: Duration = Duration::from_millis(5);
/// A pause is this many times as long as the work before it, unless the node is short of memory.
const PAUSE_FACTOR: u32 = 3;

/// Never returns, unless the runtime shuts down.
pub(crate) async fn run(core: Arc<NodeCore>) {
    let (engine, mut converter) = (&core.engine, Converter::default());
    let (compression, mut freed_bytes) = (engine.lanes.compression(), 0);
    loop {
        let (shared, began, bytes_before) = (Arc::clone(engine), core.now(), engine.lanes.memory());
        let was_converting = converter.is_converting();
        let working = Offload::of(&engine.env).run(move || (work(&shared, &mut converter), converter));
        let Some((progress, returned)) = working.await else { return };
        converter = returned;
        review_tolerance(&core);
        if was_converting || converter.is_converting() {
            freed_bytes += bytes_before.saturating_sub(engine.lanes.memory());
        } else if std::mem::take(&mut freed_bytes) > 0 {
            engine.lanes.give_memory_back();
        }
        match progress {
            Progress::More if engine.memory.is_above_threshold() || compression.awaits_first_dictionary() => {
            }
            Progress::More => tokio::time::sleep(core.now().since(began).min(TICK) * PAUSE_FACTOR).await,
            Progress::Done if compression.is_on() || converter.is_converting() => {
                let _ = tokio::time::timeout(TICK, compression.work_available.notified()).await;
            }
            Progress::Done => compression.work_available.notified().await,
        }
    }
}

/// Works for one slice of time. Blocking.
fn work(engine: &Engine, converter: &mut Converter) -> Progress {
    let until = engine.now().after(SLICE);
    loop {
        let progress = converter.step(&engine.lanes, engine.memory.has_room_to_expand());
        if progress == Progress::Done || engine.now() >= until {
            return progress;
        }
    }
}

fn review_tolerance(core: &NodeCore) {
    let engine = &core.engine;
    if engine.mode == Mode::Cluster && engine.role() != Role::Primary || engine.is_following() {
        engine.memory.tolerate_copied_data();
    } else if !core.disk.is_loading() && core.replication.unfinished_index().is_none() {
        engine.memory.reduce_tolerance();
    }
}
