//! The background task of `value-compression`, which trains dictionaries and converts the stored keys.
//!
//! Conversion runs on a worker thread in short slices, like compaction. Each blocking thread would put the new entries into
//! pages of its own, which stay partly empty.

use crate::core::NodeCore;
use capstan_node_engine::config::Mode;
use capstan_node_engine::engine::Engine;
use capstan_node_engine::engine::offload::Offload;
use capstan_node_engine::view::role::Role;
use capstan_node_store::compaction::Progress;
use capstan_node_store::compression::{Converter, TrainingReason};
use capstan_node_store::raw::Heap;
use std::sync::Arc;
use std::time::Duration;

/// The interval at which an idle task compresses the latest edited values.
const TICK: Duration = Duration::from_millis(100);
/// How long the task works without a pause.
const SLICE: Duration = Duration::from_millis(1);
/// A pause is this many times as long as the work before it, unless the node is short of memory.
const PAUSE_FACTOR: u32 = 3;

/// Never returns, unless the runtime shuts down.
pub(crate) async fn run(core: Arc<NodeCore>) {
    let (engine, mut converter) = (&core.engine, Converter::default());
    let compression = engine.lanes.compression();
    loop {
        if compression.is_training_due() {
            let shared = Arc::clone(engine);
            let training = move || {
                shared.lanes.compression().train(TrainingReason::Routine);
                // Training leaves a few MiB of free pages, which this thread may never use again.
                Heap::collect_own_pages();
                shared.lanes.give_memory_back();
            };
            let Some(()) = Offload::of(&engine.env).run(training).await else { return };
        }
        let (began, was_converting) = (core.now(), converter.is_converting());
        let bytes_before = engine.lanes.memory();
        let progress = work(engine, &mut converter);
        if was_converting {
            engine.memory.note_conversion(bytes_before.saturating_sub(engine.lanes.memory()));
        }
        review_tolerance(&core);
        if was_converting && !converter.is_converting() {
            Heap::collect_own_pages();
            engine.lanes.give_memory_back();
        }
        let is_full = engine.memory.is_above_threshold();
        match progress {
            _ if compression.is_training_due() => tokio::task::yield_now().await,
            Progress::More if is_full && compression.awaits_first_conversion() => {
                tokio::task::yield_now().await
            }
            Progress::More if is_full => tokio::time::sleep(SLICE).await,
            Progress::More => tokio::time::sleep(core.now().since(began).min(TICK) * PAUSE_FACTOR).await,
            Progress::Done if compression.is_on() || converter.is_converting() => {
                let _ = tokio::time::timeout(TICK, compression.work_available.notified()).await;
            }
            Progress::Done => compression.work_available.notified().await,
        }
    }
}

/// Works for one slice of time, or until a dictionary must be trained.
fn work(engine: &Engine, converter: &mut Converter) -> Progress {
    let until = engine.now().after(SLICE);
    loop {
        let progress = converter.step(&engine.lanes, engine.memory.has_room_to_expand());
        if progress == Progress::Done || engine.now() >= until || engine.lanes.compression().is_training_due()
        {
            return progress;
        }
    }
}

fn review_tolerance(core: &NodeCore) {
    let engine = &core.engine;
    if engine.mode == Mode::Cluster && engine.role() != Role::Primary {
        engine.memory.tolerate_copied_data();
    } else if engine.is_following() {
        engine.memory.tolerate_followed_data();
    } else if !core.disk.is_loading() && core.replication.unfinished_index().is_none() {
        engine.memory.reduce_tolerance();
    }
}
