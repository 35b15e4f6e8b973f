//! Decides when the graphs of vector indexes are written to `vector-graphs/`: regularly, and at shutdown.
//!
//! They do not follow the checkpoints, because linking goes on long after the writes that cause a checkpoint.

use super::Persistence;
use crate::engine::stopping::SHUTDOWN_GRACE;
use crate::log::wal::dir::WalDir;
use std::sync::Arc;
use std::time::Duration;

const DIR_NAME: &str = "vector-graphs";
/// The wait after a round, as a multiple of the time that it took, and its limits.
const WAIT_FACTOR: u32 = 50;
const WAIT_MIN: Duration = Duration::from_secs(1);
const WAIT_MAX: Duration = Duration::from_secs(600);
const WAIT_AFTER_FAILURE: Duration = Duration::from_secs(60);
/// How often the files of dropped indexes are removed. By the first time, a node knows its indexes.
const CLEANING_INTERVAL: Duration = Duration::from_secs(60);

pub(super) fn open(core: &Persistence, wal_dir: &WalDir) {
    if !core.engine.env.disk.inline() {
        core.engine.indexes.set_graph_dir(Arc::clone(&wal_dir.files), &wal_dir.root.with_file_name(DIR_NAME));
    }
}

pub(super) async fn store_regularly(core: &Persistence) -> ! {
    let (mut wait, mut cleaned) = (WAIT_MIN, core.engine.now());
    while !core.engine.env.disk.inline() {
        tokio::time::sleep(wait).await;
        let began = core.engine.now();
        if began.since(cleaned) >= CLEANING_INTERVAL {
            let indexes = Arc::clone(&core.engine.indexes);
            // The next time tries again.
            let _ = core.engine.env.on_disk(move |_| indexes.remove_unused_graphs()).await;
            cleaned = began;
        }
        let wait_min = if store(core, None).await { WAIT_MIN } else { WAIT_AFTER_FAILURE };
        wait = (core.engine.now().since(began) * WAIT_FACTOR).clamp(wait_min, WAIT_MAX);
    }
    std::future::pending().await
}

/// A graph that is not written in time keeps its previous file. Returns false if a thread may still change the directory.
pub async fn store_at_shutdown(core: &Persistence) -> bool {
    tokio::time::timeout(SHUTDOWN_GRACE, store(core, Some(SHUTDOWN_GRACE * 4 / 5))).await.is_ok()
}

/// Returns false after an error. Without a `time_limit`, it ends when the node begins to stop.
async fn store(core: &Persistence, time_limit: Option<Duration>) -> bool {
    if core.engine.config.is_persistence_off() || core.engine.indexes.catalog().iter().len() == 0 {
        return true;
    }
    let (engine, began) = (Arc::clone(&core.engine), core.engine.now());
    let stored = core.engine.env.on_disk(move |_| {
        engine.indexes.store_graphs(&|| {
            time_limit.map_or(engine.stopping.has_begun(), |limit| engine.now().since(began) >= limit)
        })
    });
    stored.await.inspect_err(|error| tracing::warn!(%error, "cannot write to {DIR_NAME}/: no data is at risk, but a start would have to link more vectors")).is_ok()
}
