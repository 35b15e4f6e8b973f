//! Sends the requests of a batch, round after round, and waits between rounds without losing sight of the client.

use super::super::paused::WhenFull;
use super::super::{Connection, End};
use crate::core::NodeCore;
use crate::forwarding::batch::{Batch, Next, Request, Target};
use crate::gateway::frames;
use crate::gateway::link::{Pending, Response};
use crate::gateway::pool::{Borrowed, Sharing, is_given_up};
use crate::gateway::wire::{self, Caller};
use bytes::Bytes;
use capstan_node_engine::engine::stopping::SHUTDOWN_GRACE;
use capstan_node_engine::view::View;
use capstan_node_lua::Sha;
use capstan_node_resp::Reply;
use capstan_proto::ids::NodeId;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::task::JoinSet;

/// How long the other shards have to supply a script. The client then gets NOSCRIPT, and sends the script itself.
const SCRIPT_FETCH_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a node has to respond to a blocked command that the gateway has cancelled.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(3);

const _: () = assert!(CANCEL_TIMEOUT.as_millis() < SHUTDOWN_GRACE.as_millis());

/// The links that a batch uses.
pub(super) enum LinkUse<'a> {
    /// Those of the pool.
    Any,
    /// Those of the pool. The one that was used last is stored here.
    Keep(&'a mut Option<Borrowed>),
    /// This one, for all parts.
    Only(&'a Borrowed),
}

impl Connection {
    /// Runs all rounds of `batch`, and returns the reply of each part.
    pub(super) async fn run_batch(
        &mut self,
        batch: &mut Batch,
        mut link_use: LinkUse<'_>,
    ) -> Result<Vec<Bytes>, End> {
        loop {
            match self.run_round(batch, &mut link_use).await? {
                Next::Done => return Ok(batch.take_replies()),
                next => self.prepare_round(batch, next).await?,
            }
        }
    }

    /// Sends one request to each node that has parts to run, and records the responses.
    pub(super) async fn run_round(
        &mut self,
        batch: &mut Batch,
        link_use: &mut LinkUse<'_>,
    ) -> Result<Next, End> {
        let only_link = if let LinkUse::Only(link) = link_use { Some(*link) } else { None };
        let requests = {
            let view = self.core.engine.view();
            if batch.caller.on_any_node {
                batch.leave_out(|node| node != view.me() && is_given_up(&view, node));
            }
            batch.requests(|target| only_link.map_or_else(|| locate(&view, target), |link| Ok(link.node)))
        };
        let home_db = self.core.lanes().home(batch.caller.db).map_or(0, |_| batch.caller.db);
        let mut exchanges =
            Vec::<(Request, Option<Borrowed>, Option<Pending>)>::with_capacity(requests.len());
        for request in requests {
            let sharing = if request.may_wait { Sharing::Exclusive } else { Sharing::Shared { home_db } };
            let link = match link_use {
                LinkUse::Only(_) => Ok(None),
                LinkUse::Any | LinkUse::Keep(_) => {
                    self.core.gateway.links.borrow(request.node, sharing).await.map(Some)
                }
            };
            match link {
                Ok(link) => exchanges.push((request, link, None)),
                Err(cause) => batch.record(request, Response::not_sent(cause)),
            }
        }
        let now = self.core.now();
        if batch.must_check_client(now) {
            Box::pin(self.check_still_connected()).await?;
        }
        for (request, link, pending) in &mut exchanges {
            *pending = link.as_ref().or(only_link).map(|link| link.send(batch.encode(request, now)));
        }
        for (request, link, pending) in exchanges {
            let Some(pending) = pending else { continue };
            let response = match batch.may_block && request.may_wait {
                true => {
                    let write_link = link.as_ref().filter(|_| batch.has_write(&request));
                    Box::pin(self.await_blocked(pending, write_link)).await?
                }
                false => pending.response().await,
            };
            batch.record(request, response);
            if let LinkUse::Keep(kept) = link_use {
                **kept = link;
            }
        }
        Ok(self.end_round(batch))
    }

    fn end_round(&mut self, batch: &mut Batch) -> Next {
        let (now, counters) = (self.core.now(), &self.core.gateway.counters);
        let next = batch.end_round(now);
        batch.written.drain(..).for_each(|(shard, position)| self.forwarding.written.record(shard, position));
        if let Some(tracking) = &self.session.tracking {
            let may_cache_script_reply = self.forwarding.may_cache_script_reply;
            for used in batch.script_keys.drain(..) {
                self.core.gateway.invalidate_after_scripts(
                    &self.core.engine,
                    &used,
                    tracking.id,
                    may_cache_script_reply,
                );
            }
        }
        self.forwarding.was_slow |= batch.has_waited_long(now) && !batch.may_block;
        if batch.retries + batch.timeouts > 0 {
            counters.retries.fetch_add(std::mem::take(&mut batch.retries), Relaxed);
            counters.timeouts.fetch_add(std::mem::take(&mut batch.timeouts), Relaxed);
        }
        next
    }

    /// Waits for the response to a command that may block. If the client leaves, the caller drops the link, which
    /// cancels the command.
    ///
    /// `write_link` is the command's link, if the command takes something. If the server closes the connection, the
    /// client is still there, and must get what the node may have taken for it already.
    async fn await_blocked(
        &mut self,
        pending: Pending,
        write_link: Option<&Borrowed>,
    ) -> Result<Response, End> {
        // Push messages must not wait for the command.
        self.end_forwarding_turn(Reply::default()).await?;
        self.client_guard.client().note_blocked(true);
        let mut response = std::pin::pin!(pending.response());
        let outcome = self.read_during(response.as_mut(), WhenFull::Disconnect).await;
        self.client_guard.client().note_blocked(false);
        match (outcome, write_link) {
            (Err(end), Some(link)) if self.client_guard.client().is_killed() => {
                link.cancel();
                tokio::time::timeout(CANCEL_TIMEOUT, response).await.map_err(|_| end)
            }
            (outcome, _) => outcome,
        }
    }

    /// Does what `next` demands before another round.
    pub(super) async fn prepare_round(&mut self, batch: &mut Batch, next: Next) -> Result<(), End> {
        match next {
            Next::Done | Next::Round(Duration::ZERO) => {}
            Next::Round(pause) => self.read_during(tokio::time::sleep(pause), WhenFull::StopReading).await?,
            Next::FetchScript { node, sha } => {
                let fetched =
                    tokio::time::timeout(SCRIPT_FETCH_TIMEOUT, fetch_script(&self.core, node, Sha(sha)))
                        .await;
                if !matches!(fetched, Ok(Some(()))) {
                    batch.note_script_is_unknown();
                }
            }
            Next::OutcomeUnknown => {
                self.core.gateway.counters.unknown_outcomes.fetch_add(1, Relaxed);
                tracing::debug!(
                    client = self.client_guard.client().id,
                    "closed: the outcome of a write is unknown"
                );
                return Err(End::Closed);
            }
        }
        Ok(())
    }
}

fn locate(view: &View, target: Target) -> Result<NodeId, String> {
    match target {
        Target::Slot(slot) => {
            let owner = view.topology().owner(slot).ok_or_else(|| format!("no shard owns slot {slot}"))?;
            locate(view, Target::Shard(owner))
        }
        Target::Shard(shard) => {
            Ok(view.topology().shards.get(&shard).ok_or("its shard was removed")?.primary)
        }
        Target::Node(node) => Ok(node),
    }
}

/// Copies a script to `node` from another primary. A client that has sent a script once expects it everywhere.
async fn fetch_script(core: &NodeCore, node: NodeId, sha: Sha) -> Option<()> {
    let call = |node, words: [&[u8]; 3]| {
        let (links, mut command) = (Arc::clone(&core.gateway.links), Vec::new());
        wire::encode_command(words.into_iter(), &mut command);
        async move { links.call(node, Caller::default(), &command).await.replies.pop() }
    };
    let (view, mut asked) = (core.engine.view_snapshot(), JoinSet::new());
    let primaries = view.topology().shards.values().map(|shard| shard.primary);
    for other in primaries.filter(|other| *other != node && !is_given_up(&view, *other)) {
        asked.spawn(call(other, [b"SCRIPT", b"SHOW", &sha.hex()]));
    }
    while let Some(joined) = asked.join_next().await {
        if let Some(source) = joined.ok().flatten().as_deref().and_then(frames::string) {
            asked.detach_all();
            return call(node, [b"SCRIPT", b"LOAD", source])
                .await
                .filter(|reply| !frames::is_error(reply))
                .map(drop);
        }
    }
    None
}
