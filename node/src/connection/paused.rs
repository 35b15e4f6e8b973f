//! Waiting while a connection is paused, by a failover or migration of its next command's slot, by a gap in
//! the lease, or by CLIENT PAUSE.

use super::{Connection, End, Read};
use crate::config::Key;
use crate::engine::Engine;
use crate::engine::outbox::PENDING_BYTES_MAX;
use crate::view::slot_pause::PauseAction;
use std::sync::atomic::Ordering;

impl Connection {
    /// Waits until the paused command should be retried.
    pub(super) async fn wait_while_paused(&mut self) -> Result<(), End> {
        if std::mem::take(&mut self.session.is_paused) {
            // Boxed, so that this rarely needed future does not enlarge the task of every connection.
            return Box::pin(self.wait_for_client_unpause()).await;
        }
        Box::pin(wait_for_slot(&self.core.engine)).await;
        Ok(())
    }

    /// Waits for the end of CLIENT PAUSE. Reads the socket meanwhile, because the command of a client that
    /// disconnects or is killed must not run after the pause.
    async fn wait_for_client_unpause(&mut self) -> Result<(), End> {
        let core = self.core.clone();
        let mut over = std::pin::pin!(core.pause.wait(&*core.engine.env.clock));
        self.place.client().note_blocked(true);
        loop {
            if self.input.pending().len() as u64 > core.config().size(Key::ClientQueryBufferLimit) {
                core.gauges.query_limit_disconnects.fetch_add(1, Ordering::Relaxed);
                return Err(End::Killed);
            }
            tokio::select! {
                biased;
                () = &mut over => break,
                read = self.read() => match read? {
                    Some(Read { len: 0, .. }) => return Err(End::Closed),
                    Some(_) => {}
                    None => self.drain_output_to(PENDING_BYTES_MAX).await?,
                },
            }
        }
        self.place.client().note_blocked(false);
        Ok(())
    }
}

/// Waits until a gap in the lease ends, or a pause of slots changes.
async fn wait_for_slot(engine: &Engine) {
    let now = engine.now();
    let is_in_gap = engine.serving.remaining_wait(now).is_some();
    let is_paused = engine.pauses.action_for_slot(now, None) == PauseAction::Wait;
    tokio::select! {
        biased;
        () = engine.serving.until_gap_ends(&*engine.env.clock), if is_in_gap => {}
        () = engine.pauses.changed(&*engine.env.clock), if is_paused => {}
        else => {}
    }
}
