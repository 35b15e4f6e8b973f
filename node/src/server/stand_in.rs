//! A thread that does the batcher's work while the batcher task waits behind clients' commands.
//!
//! The batcher is a task of the worker threads, because waking another thread for each batch would slow every
//! write down. Under overload that task can wait for seconds. This thread then publishes the batches, sends
//! their replies, and keeps the links to the replicas alive. Otherwise it only reads a few counters.

use capstan_node_engine::engine::Engine;
use capstan_node_engine::replication::{ECHO_INTERVAL, send_keepalives};
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// The thread takes over when two consecutive checks find the same batch waiting.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A handle to the thread, which ends when this is dropped.
pub(super) struct StandIn {
    _stop: mpsc::SyncSender<()>,
}

impl StandIn {
    pub(super) fn start(engine: Arc<Engine>) -> io::Result<Self> {
        let (_stop, stopped) = mpsc::sync_channel(0);
        std::thread::Builder::new().name("stand-in".into()).spawn(move || run(&engine, &stopped))?;
        Ok(Self { _stop })
    }
}

fn run(engine: &Engine, stopped: &mpsc::Receiver<()>) {
    let (mut was_waiting, mut last_keepalive) = (None, engine.now());
    while stopped.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let waiting = engine.awaiting_batcher();
        if std::mem::replace(&mut was_waiting, waiting) == waiting && waiting.is_some() {
            engine.stand_in_for_batcher();
        }
        let now = engine.now();
        if engine.workers.are_late(now) && now.since(last_keepalive) >= ECHO_INTERVAL {
            last_keepalive = now;
            send_keepalives(engine);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::NodeCore;
    use capstan_node_engine::config::Config;
    use capstan_node_engine::log::LogWanted;
    use capstan_node_store::{Change, Effect};
    use capstan_proto::env::Env;
    use capstan_proto::ids::ShardEpoch;
    use capstan_proto::slot::Slot;

    #[tokio::test]
    async fn batch_is_published_although_the_batcher_task_never_runs() {
        let core = NodeCore::new(Env::real(), Config::default());
        let (log, lanes) = (&core.engine.log, &core.engine.lanes);
        log.open_epoch(ShardEpoch(1));
        log.begin(LogWanted::Yes);
        let (_stand_in, batch) = (StandIn::start(core.engine.clone()).expect("a thread"), log.sent() + 1);
        let slot = Slot::of_key(b"key");
        lanes.lock(lanes.of(slot)).apply(&Effect {
            slot,
            db: 0,
            key: b"key",
            change: Change::set(b"1", None),
        });
        let published = log.until(|log| log.is_sent(batch).then_some(()));
        tokio::time::timeout(Duration::from_secs(60), published).await.expect("the thread takes over");
    }
}
