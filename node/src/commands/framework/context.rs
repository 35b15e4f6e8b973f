//! The context of a command that may use the whole node: the server, cluster and generic key commands.

use super::DataCtx;
use super::invoke::call::Within;
use super::lookup::CommandTable;
use super::session::Session;
use crate::core::NodeCore;
use capstan_node_resp::{Reply, Resp};
use capstan_node_store::Data;
use capstan_proto::env::UnixMs;

/// The context of a command handler. The fields are separate so that a value borrowed from `data` can be
/// written to `out`.
#[allow(missing_debug_implementations)]
pub struct Ctx<'a> {
    pub core: &'a NodeCore,
    /// The rows of all commands.
    pub table: &'static CommandTable,
    /// The connection's state.
    pub session: &'a mut Session,
    /// The reply.
    pub out: &'a mut Reply,
    /// The keyspace. The lanes of the command's keys are already locked; a command without keys locks lanes
    /// one at a time.
    pub data: Data<'a>,
    /// The wall-clock time. It is the same for all commands that a connection runs together, and so for a
    /// whole transaction.
    pub now: UnixMs,
    /// Where the command comes from: directly from the connection, a transaction or a script.
    pub within: Within,
    /// The newest batch that the earlier commands of this chunk have written to, or 0. `session.written` includes
    /// it only after the chunk.
    pub earlier_batch: u64,
}

impl<'a> Ctx<'a> {
    /// Borrows the part of this context that a data-type command may use.
    #[inline(always)]
    pub(crate) fn narrow(&mut self) -> DataCtx<'_, 'a> {
        let Self { core, table, session, out, data, now, within, .. } = self;
        DataCtx { out, data, now: *now, within: *within, core, table, session }
    }

    /// Changes the protocol version for all further output. Switching to RESP2 also turns off the client's
    /// maintenance notifications, which need RESP3.
    pub fn set_resp(&mut self, resp: Resp) {
        if let Some(client) = self.session.client.as_ref().filter(|_| resp != self.session.resp) {
            let earlier = client.set_push_resp(resp);
            // Send the pushes that are still encoded in the old version first. Inside EXEC they are dropped,
            // because they cannot be inserted into its reply.
            if self.within == Within::Connection {
                self.out.raw(&earlier);
            }
        }
        self.session.resp = resp;
        self.session.notices.take_if(|_| resp == Resp::Two);
        self.out.set_resp(resp);
    }
}
