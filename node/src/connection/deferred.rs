//! Finishes a command whose handler has left its reply for later, or has taken the connection over.

use super::{Connection, End};
use crate::clients::blocking::Unblock;
use crate::clients::deferred_reply::{DeferredReply, OnDisconnect};
use crate::clients::departure;
use crate::core::NodeCore;
use crate::dispatch;
use crate::gateway::origin::Origin;
use crate::gateway::wire::Control;
use capstan_node_engine::config::Key;
use capstan_node_engine::engine::outbox::PENDING_BYTES_MAX;
use capstan_node_engine::engine::output;
use capstan_node_resp::Reply;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

/// How often a blocked link looks whether its gateway has failed.
const GATEWAY_CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl Connection {
    /// Waits for the reply of a command that completes later, such as BLPOP, and sends it. If a disconnect
    /// cancels the command, the socket is read meanwhile to detect one, so that no element is popped for a
    /// client that is gone. Input that arrives meanwhile counts as one request against
    /// `client-query-buffer-limit`.
    pub(super) async fn await_deferred_reply(&mut self) -> Result<(), End> {
        if let Some(pouring) = self.session.rdb_transfer.take() {
            return self.send_rdb(pouring).await;
        }
        if let Some(request) = self.session.feed.take() {
            return Box::pin(self.send_feed(request)).await;
        }
        if let Some(request) = self.session.standby_link.take() {
            return Box::pin(self.serve_link(request)).await;
        }
        let Some(DeferredReply { mut answer, on_disconnect: if_left }) = self.session.later.take() else {
            return Ok(());
        };
        self.client_guard.client().note_blocked(true);
        let was_strict = self.core.engine.log.in_sync().is_strict();
        let most = self.core.config().size(Key::ClientQueryBufferLimit);
        let outbox = self.outbox.clone();
        let mut answer = poll_fn(|context| outbox.poll_answer(answer.as_mut(), context));
        let (core, id) = (Arc::clone(&self.core), self.client_guard.client().id);
        let origin = self.session.link.as_ref().and_then(|link| link.origin);
        let answer = loop {
            if self.input.pending().len() as u64 > most {
                break Err(self.exceeded_query_limit());
            }
            if self.session.link.is_some() && Control::Cancel.is_at_end_of(self.input.pending()) {
                self.core.blocking.return_to_gateway(id);
            }
            tokio::select! {
                biased;
                answer = &mut answer => break Ok(answer),
                () = Box::pin(until_gateway_fails(&core, origin)) => core.blocking.return_to_gateway(id),
                read = self.read(), if if_left == OnDisconnect::Cancel => {
                    if let Err(end) = async { self.handle_read_ahead(read?).await }.await {
                        break if self.was_served_while_closing() { Ok((&mut answer).await) } else { Err(end) };
                    }
                }
            }
        };
        // The slowest commands are those whose clients have given up.
        if let Some(call) = self.session.timed_call.take() {
            call.finish(&self.core, &self.session);
        }
        let answer = answer?;
        self.client_guard.client().note_blocked(false);
        if let Err(error) = &answer.reply
            && dispatch::link::stops_after_blocking(&self.core, &mut self.session, error)
        {
            outbox.answered(&self.core.engine, Vec::new(), Default::default());
            return Ok(());
        }
        if answer
            .reply
            .as_ref()
            .is_err_and(|error| departure::closes_instead_of_replying(&self.core.engine, error))
        {
            return Err(End::Closed);
        }
        let conditions = answer.conditions_on(&self.core.engine, was_strict);
        let mut out = Reply::over(output::borrow(), self.session.resp);
        match answer.reply {
            Ok(Some(bytes)) => out.raw(&bytes),
            Ok(None) => out.null_array(),
            Err(error) => {
                dispatch::count_late_error(&self.core, self.client_guard.client().last_command(), &error);
                out.error(&error);
            }
        }
        if !self.session.wants_late_answer() {
            out.truncate(0);
        }
        self.session.note_written(answer.conditions.tenure.epoch, answer.conditions.batch);
        if outbox.answered(&self.core.engine, out.into_bytes(), conditions) {
            return Ok(());
        }
        self.drain_output_to(PENDING_BYTES_MAX).await
    }

    /// Ends the wait of a blocked client that the server is closing. Returns whether an element may have been taken
    /// for the client just before, so that it must get its answer.
    fn was_served_while_closing(&self) -> bool {
        let (client, blocking) = (self.client_guard.client(), &self.core.blocking);
        client.is_killed() && blocking.has(client.id) && !blocking.unblock(client.id, Unblock::Timeout)
    }
}

/// Waits until the gateway of a link may be gone, or for ever if the client is no link. The kernel keeps the links of
/// a frozen gateway open, and their blocked commands would take elements for clients that have long left. A gateway
/// that is only cut off from the meta group sends the command again.
async fn until_gateway_fails(core: &NodeCore, origin: Option<Origin>) {
    let Some(origin) = origin else { return std::future::pending().await };
    loop {
        tokio::time::sleep(GATEWAY_CHECK_INTERVAL).await;
        if origin.may_be_gone(&core.engine.view()) {
            return;
        }
    }
}
