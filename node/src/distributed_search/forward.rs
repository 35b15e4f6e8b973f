//! Continues a cursor that another node holds, because cluster clients choose the node for FT.CURSOR themselves.
//!
//! The id of a cursor starts with some bits of its node's id. The client's node asks each node that fits them.

use super::Search;
use super::cursors::{self, Read};
use super::threads::Thread;
use capstan_node_live_indexes::{Failure, Pace, Query};
use capstan_node_resp::{Reply, Resp};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::NodeId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// How long a client waits for the node that holds its cursor, which may have to fetch several batches.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How often that wait checks whether the node has been marked as failed.
const FAILURE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// An FT.CURSOR command. Requires feature level 10.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct CursorRequest {
    pub(crate) id: u64,
    pub(crate) action: CursorAction,
    pub(crate) is_resp3: bool,
    /// The prefixes of the index that the client has named and may read, or `None` if it may read every key.
    pub(crate) permitted_prefixes: Option<Vec<Vec<u8>>>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) enum CursorAction {
    Read { count: Option<usize> },
    Delete,
}

impl Search {
    /// Returns the other nodes that may hold cursor `id`.
    pub(crate) fn possible_holders(&self, id: u64) -> Vec<NodeId> {
        let topology = self.engine.topology();
        let others =
            topology.nodes.values().filter(|row| self.engine.id() != Some(&row.id) && !row.is_failed());
        let holders = others.map(|row| row.id).filter(|node| cursors::may_hold(node, id));
        if self.peers_know_all_commands() { holders.collect() } else { Vec::new() }
    }

    /// Returns the reply of the one among `holders` that has the cursor.
    pub(crate) async fn forward(
        self: Arc<Self>,
        holders: Vec<NodeId>,
        request: CursorRequest,
    ) -> Result<Vec<u8>, Failure> {
        let deadline = self.engine.now().after(TIMEOUT);
        for node in holders {
            if let Some(reply) = self.ask_while_running(node, &request, deadline).await? {
                return Ok(reply);
            }
        }
        Err(cursors::not_found())
    }

    /// Returns the reply of `node`, or `None` if it has no such cursor.
    async fn ask_while_running(
        &self,
        node: NodeId,
        request: &CursorRequest,
        deadline: BootInstant,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let mut reply = Box::pin(self.ask_cursor_holder(node, request, deadline));
        let is_running = || self.engine.topology().nodes.get(&node).is_some_and(|row| !row.is_failed());
        let why = loop {
            match tokio::time::timeout(FAILURE_CHECK_INTERVAL, &mut reply).await {
                Ok(Ok(reply)) => return reply,
                Ok(Err(error)) => break error.to_string(),
                Err(_) if is_running() && self.engine.now() < deadline => {}
                Err(_) => break "it did not answer".to_owned(),
            }
        };
        Err(Failure::Refused(format!(
            "ERR The node that holds the cursor cannot be reached ({why}). Rows may be lost, so run the aggregation again"
        )))
    }

    /// Runs a request of another node. Returns `None` if this node has no such cursor for that client.
    pub(super) async fn run_forwarded(
        self: &Arc<Self>,
        request: CursorRequest,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let CursorRequest { id, action, is_resp3, permitted_prefixes } = request;
        let Ok(schema) = self.cursors.schema(id) else { return Ok(None) };
        if permitted_prefixes.is_some_and(|prefixes| prefixes != schema.definition.prefixes) {
            return Ok(None);
        }
        let (search, resp) = (Arc::clone(self), if is_resp3 { Resp::Three } else { Resp::Two });
        let run = move |_: &Pace<'_>| {
            let mut out = Reply::over(Vec::new(), resp);
            Ok((search.cursors.run(id, action, &mut out)?, out.into_bytes()))
        };
        let deadline = self.engine.now().after(Query::STEP_TIMEOUT);
        match self.work_on_thread(Thread::Pooled, deadline, Box::new(run)).await? {
            (Read::Done, reply) => Ok(Some(reply)),
            (Read::Needs(remainder), _) => {
                Arc::clone(self).fetch_and_read(id, remainder, resp).await.map(Some)
            }
        }
    }
}
