//! Waiting while a connection is paused, by a failover or migration of its next command's slot, by a switchover,
//! by a gap in the lease, or by CLIENT PAUSE.
//!
//! A client that gives up during such a wait disconnects, and may repeat its command or send a newer one on
//! another connection. Its waiting commands must then never run. So the socket is read during the wait, and
//! checked once more after it. A command that only waits for a slow command is not affected, because a client
//! may send commands and close its connection at once.

use super::{Connection, End, Read};
use crate::clients::peer::PeerState;
use crate::core::NodeCore;
use capstan_node_engine::config::Key;
use capstan_node_engine::engine::outbox::PENDING_BYTES_MAX;
use capstan_node_engine::view::slot_pause::PauseAction;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Maximum pending input, in bytes, up to which a connection reads during a gap or a pause of slots. TCP's
/// flow control then stops the client.
const READ_AHEAD_BYTES_MAX: usize = 16 << 20;
/// An upper bound on the bytes in the kernels' buffers of one connection; Linux defaults to at most 4 MiB for
/// sending and 6 MiB for receiving. A client that delivers more after a wait was still connected at its end.
const IN_FLIGHT_BYTES_MAX: usize = 16 << 20;
/// By how many bytes the checks after repeated waits may take the input beyond `client-query-buffer-limit`.
const EXCESS_BYTES_MAX: u64 = 4 * IN_FLIGHT_BYTES_MAX as u64;
/// If a socket had this many unread bytes, its receive window may have been closed. More input, and the end
/// of the stream, may then still be on the client's host.
const FULL_WINDOW_BYTES: usize = 16 << 10;
/// How long a check waits for more input, in total, after the receive window has opened. What a client has
/// left behind arrives in one burst, so a client that sends now and then is not waited for any longer.
const INPUT_WAIT_MAX: Duration = Duration::from_millis(250);
/// The time after which the check of a socket stops reading from a client that keeps sending.
const CHECK_TIME_MAX: Duration = Duration::from_secs(2);
/// Input that is read within this time after a gap may have arrived during the gap, if the worker threads
/// were busy or the process was suspended.
const READ_DELAY_MAX: Duration = Duration::from_millis(500);

/// What a connection does when a waiting client has sent as much as it may.
#[derive(Debug, Clone, Copy)]
pub(super) enum WhenFull {
    /// Disconnects the client, as Redis does during CLIENT PAUSE.
    Disconnect,
    /// Stops reading, so that the client sees only a delay.
    StopReading,
}

impl Connection {
    /// Waits until the paused command should be retried. Fails if the client has disconnected or was killed.
    pub(super) async fn wait_while_paused(&mut self) -> Result<(), End> {
        // Boxed, so that this rarely needed future does not enlarge the task of every connection.
        Box::pin(async {
            let core = self.core.clone();
            if std::mem::take(&mut self.session.is_paused) {
                self.client_guard.client().note_blocked(true);
                self.read_during(core.pause.wait(&*core.engine.env.clock), WhenFull::Disconnect).await?;
                self.client_guard.client().note_blocked(false);
            } else {
                self.read_during(wait_until_servable(&core), WhenFull::StopReading).await?;
            }
            self.check_still_connected().await
        })
        .await
    }

    /// Returns whether a gap in the lease has ended since the client was last known to be connected. Its
    /// input may have waited through that gap, for example behind a withheld reply.
    #[inline]
    pub(super) fn has_waited_through_gap(&self) -> bool {
        self.connected_in_tenure != self.core.engine.serving.tenure_count()
    }

    /// Records that input has arrived on an idle connection, so that a gap long before does not concern it.
    #[inline]
    pub(super) fn note_fresh_input(&mut self) {
        self.connected_in_tenure = tenure_of_fresh_input(&self.core, self.connected_in_tenure);
        self.forwarding.was_slow = false;
    }

    /// Reads the socket until `wait` completes. Fails as soon as the client disconnects.
    pub(super) async fn read_during<T>(
        &mut self,
        wait: impl Future<Output = T>,
        when_full: WhenFull,
    ) -> Result<T, End> {
        let mut wait = std::pin::pin!(wait);
        loop {
            let pending = self.input.pending().len();
            let is_over_limit = pending as u64 > self.core.config().size(Key::ClientQueryBufferLimit);
            let may_read = match when_full {
                WhenFull::Disconnect if is_over_limit => return Err(self.exceeded_query_limit()),
                WhenFull::Disconnect => true,
                WhenFull::StopReading => !is_over_limit && pending < READ_AHEAD_BYTES_MAX,
            };
            tokio::select! {
                biased;
                result = &mut wait => return Ok(result),
                read = self.read(), if may_read => self.handle_read_ahead(read?).await?,
            }
        }
    }

    /// Fails if the client has left during a gap. A link is retired instead, so that it refuses its buffered
    /// commands: only the gateway can tell whether their clients are still connected.
    pub(super) async fn check_after_gap(&mut self) -> Result<(), End> {
        let Some(link) = &mut self.session.link else { return self.check_still_connected().await };
        link.is_retired = true;
        self.connected_in_tenure = self.core.engine.serving.tenure_count();
        Ok(())
    }

    /// Fails if the client has disconnected. The end of the stream may be behind input that did not fit into
    /// the socket, so this reads on until the client has nothing more to send, or has proved to be there.
    pub(super) async fn check_still_connected(&mut self) -> Result<(), End> {
        self.connected_in_tenure = self.core.engine.serving.tenure_count();
        let (began, pending_before) = (self.core.now(), self.input.pending().len());
        let pending_max =
            self.core.config().size(Key::ClientQueryBufferLimit).saturating_add(EXCESS_BYTES_MAX);
        let mut wait_left = INPUT_WAIT_MAX;
        loop {
            let (pending, now) = (self.input.pending().len(), self.core.now());
            let (received, state) = (pending - pending_before, self.client_guard.client().peer_state());
            match state {
                PeerState::Closed => return Err(End::Closed),
                // A client that has not logged in must not make the node buffer much.
                PeerState::HasInput if !self.session.authenticated => return Ok(()),
                PeerState::Quiet if received < FULL_WINDOW_BYTES || wait_left.is_zero() => return Ok(()),
                PeerState::Quiet | PeerState::HasInput => {}
            }
            if received > IN_FLIGHT_BYTES_MAX || now.since(began) > CHECK_TIME_MAX {
                return Ok(());
            }
            if pending as u64 > pending_max {
                return Err(self.exceeded_query_limit());
            }
            // The next round asks the kernel again, so a timeout needs no handling.
            if let Ok(read) = tokio::time::timeout(wait_left, self.read()).await {
                self.handle_read_ahead(read?).await?;
            }
            if state == PeerState::Quiet {
                wait_left = wait_left.saturating_sub(self.core.now().since(now));
            }
        }
    }

    /// Handles the result of a read behind a waiting command.
    pub(super) async fn handle_read_ahead(&mut self, read: Option<Read>) -> Result<(), End> {
        match read {
            Some(Read { len: 0, .. }) => Err(End::Closed),
            Some(_) => {
                self.client_guard.client().note_query_buffer(self.input.size());
                Ok(())
            }
            None => self.drain_output_to(PENDING_BYTES_MAX).await,
        }
    }

    /// Counts a client that has exceeded `client-query-buffer-limit`, and returns the end of its connection.
    pub(super) fn exceeded_query_limit(&self) -> End {
        self.core.gauges.query_limit_disconnects.fetch_add(1, Ordering::Relaxed);
        End::Killed
    }
}

/// Returns the tenure count at which input or a connection has arrived that was noticed just now. The wait
/// for it began at the count `before`.
#[inline]
pub(super) fn tenure_of_fresh_input(core: &NodeCore, before: u64) -> u64 {
    let serving = &core.engine.serving;
    let current = serving.tenure_count();
    if before != current && serving.tenure_age(core.now()) > READ_DELAY_MAX { current } else { before }
}

/// Waits until a gap in the lease ends, the ACL users are confirmed after one, or a pause of slots changes.
async fn wait_until_servable(core: &NodeCore) {
    let (engine, now) = (&core.engine, core.now());
    let awaits_users = core.acl.remaining_wait(now).is_some();
    let is_in_gap = engine.serving.remaining_wait(now).is_some();
    let is_paused = [engine.pauses.action_for_slot(now, None), engine.pauses.action_for_writes(now)]
        .contains(&PauseAction::Wait);
    tokio::select! {
        biased;
        () = core.acl.until_trust_changes(), if awaits_users => {}
        () = engine.serving.until_gap_ends(&*engine.env.clock), if is_in_gap => {}
        () = engine.pauses.changed(&*engine.env.clock), if is_paused => {}
        () = engine.readers.until_batch_ends(), if engine.readers.are_waiting() => {}
        else => {}
    }
}
