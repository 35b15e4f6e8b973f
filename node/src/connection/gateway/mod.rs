//! The turns of a connection to the gateway port. `forwarding` plans each step, and this module performs it.
//!
//! A step is finished before the next is planned, so a client has at most one request on each link. Push messages
//! are held back during a step, so that an invalidation never precedes the reply that it concerns.

mod rounds;
mod tasks;

use super::{Connection, End};
use crate::commands::framework::session::ReplyMode;
use crate::dispatch::{self, NextStep, RunSummary, Scratch};
use crate::forwarding::batch::Next;
use crate::forwarding::pipeline::Pipeline;
use crate::forwarding::plan::{self, Step};
use crate::gateway::OffReason;
use capstan_node_engine::engine::outbox::ReplyConditions;
use capstan_node_engine::engine::output;
use capstan_node_resp::Reply;
use capstan_proto::rules::Rule;
use rounds::LinkUse;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// A node applies the live cluster state only after it has loaded its data.
const STILL_LOADING: &[u8] =
    b"-LOADING This node is loading its data, so its gateway is off: connect to the gateway of another node\r\n";
/// How often a waiting client looks whether the node has registered.
const REGISTRATION_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Connection {
    /// Performs the next step of a gateway client. Returns whether all input has been processed.
    pub(super) async fn forward(&mut self) -> Result<bool, End> {
        if self.client_guard.client().is_killed() {
            return Err(End::Closed);
        }
        let has_waited = std::mem::take(&mut self.forwarding.was_slow)
            || self.core.gateway.has_just_resumed(self.core.now());
        if has_waited
            && !self.input.pending().is_empty()
            && self.core.engine.env.rules.on(Rule::RetryNeedsClient)
        {
            Box::pin(self.check_still_connected()).await?;
        }
        let off_reason = OffReason::of(&self.core.engine.view());
        if let Some(reason) = off_reason.filter(|_| !self.input.pending().is_empty()) {
            return Box::pin(self.wait_or_refuse(reason)).await.map(|()| false);
        }
        self.outbox.begin_turn();
        let Self { core, session, forwarding, input, .. } = self;
        let (step, last_command) =
            Scratch::with(|scratch| plan::plan(core, session, forwarding, input, scratch));
        let (mut out, mut is_drained) = (Reply::over(Vec::new(), self.session.resp), false);
        let ran = RunSummary { last_command, ..RunSummary::default() };
        match step {
            Step::Local(count) => return Box::pin(self.turn(Some(count))).await.map(|_| false),
            Step::Info { is_explicit } => return Box::pin(self.run_info(is_explicit)).await.map(|()| false),
            Step::Drained => is_drained = true,
            Step::Failed(error) => {
                dispatch::protocol_error(&self.core, &self.session, &mut self.input, &mut out, error);
                self.session.closing = true;
            }
            Step::Paused => self.wait_while_paused().await?,
            Step::Forward { mut pipeline, is_drained: is_last } => {
                self.begin_waiting(&ran);
                out = self.run_pipeline(&mut pipeline, LinkUse::Any).await?;
                is_drained = is_last && self.input.pending().is_empty();
            }
            Step::Alone { task, command, args, is_silent } => {
                self.begin_waiting(&ran);
                let reply = Box::pin(self.run_task(task, command.spec, args)).await?;
                out.raw(if is_silent { &[] } else { &reply });
            }
        }
        self.record_activity(&ran, &NextStep::Drained);
        self.end_forwarding_turn(out).await?;
        if self.session.closing { Err(End::Closed) } else { Ok(is_drained) }
    }

    /// Waits for the registration of a node that has just started. Otherwise refuses the client for `reason`.
    async fn wait_or_refuse(&mut self, reason: OffReason) -> Result<(), End> {
        if reason == OffReason::Unregistered && self.core.gateway.is_starting(self.core.now()) {
            tokio::time::sleep(REGISTRATION_POLL_INTERVAL).await;
            // The next step first checks that the client is still connected.
            self.forwarding.was_slow = true;
            return Ok(());
        }
        let reply = if self.core.disk.is_open() { reason.reply() } else { STILL_LOADING };
        self.send(reply.to_vec(), ReplyConditions::default()).await?;
        Err(End::Closed)
    }

    fn begin_waiting(&mut self, ran: &RunSummary) {
        if self.input.pending().len() <= super::LONG_INPUT_BYTES {
            // Other connections run before this one continues, and each would allocate a buffer.
            self.input.release_buffer();
        }
        self.record_activity(ran, &NextStep::Later);
    }

    async fn end_forwarding_turn(&mut self, out: Reply) -> Result<(), End> {
        match self.outbox.end_turn(&self.core.engine, out, ReplyConditions::default()) {
            true => Ok(()),
            false => Box::pin(self.limit_output()).await,
        }
    }

    /// Forwards the commands of `pipeline`. Returns the replies that have not been sent on the way.
    async fn run_pipeline(
        &mut self,
        pipeline: &mut Pipeline,
        mut link_use: LinkUse<'_>,
    ) -> Result<Reply, End> {
        let mut next = self.run_round(&mut pipeline.batch, &mut link_use).await?;
        while next != Next::Done {
            let is_outcome_known = next != Next::OutcomeUnknown;
            let out = self.take_replies(pipeline);
            let next_round = Box::pin(async {
                self.send(out.into_bytes(), ReplyConditions::default()).await?;
                self.prepare_round(&mut pipeline.batch, next).await?;
                self.run_round(&mut pipeline.batch, &mut link_use).await
            })
            .await;
            next = match next_round {
                Ok(next) => next,
                // The server is closing the connection. Only a blocked command can still be in flight, and no
                // reply waits behind it.
                Err(_) if is_outcome_known && self.client_guard.client().is_killed() => {
                    pipeline.batch.end_early();
                    self.session.closing = true;
                    return Ok(self.take_replies(pipeline));
                }
                Err(end) => return Err(end),
            };
        }
        if let Some(db) = pipeline.batch.final_db.filter(|_| pipeline.may_select) {
            self.session.db = db;
        }
        Ok(self.take_replies(pipeline))
    }

    /// Returns the replies of the leading commands of `pipeline` that are answered.
    fn take_replies(&self, pipeline: &mut Pipeline) -> Reply {
        let mut out = Reply::over(output::borrow(), self.session.resp);
        pipeline.write_replies(&mut out);
        if pipeline.partial_writes > 0 {
            let counters = &self.core.gateway.counters;
            counters.partial_writes.fetch_add(std::mem::take(&mut pipeline.partial_writes), Relaxed);
        }
        out
    }

    /// Runs INFO with the key counts of all shards. Client libraries send INFO when they connect, so it does without
    /// the counts while a shard is down, unless it names their section.
    async fn run_info(&mut self, is_explicit: bool) -> Result<(), End> {
        self.begin_waiting(&RunSummary::default());
        match self.gather_keyspace(is_explicit).await? {
            Ok(lines) => self.session.keyspace = Some(lines),
            Err(error) if is_explicit && self.session.reply == ReplyMode::On => {
                let Self { core, session, input, .. } = self;
                Scratch::with(|scratch| dispatch::skip_next(core, session, input, scratch));
                let mut out = Reply::over(Vec::new(), self.session.resp);
                out.raw(&error);
                self.record_activity(&RunSummary::default(), &NextStep::Drained);
                return self.end_forwarding_turn(out).await;
            }
            Err(_) => {}
        }
        let ran = self.turn(Some(1)).await;
        self.session.keyspace = None;
        ran.map(drop)
    }
}
